//! The types that contain each other, with their constructors and accessors.
//!
//! The server has namespaces, a namespace has handlers, a handler gets a socket, and a socket
//! knows its server. So these four files import each other. They run no handler and send no
//! packet: the other folders of `server/` add the methods for that.

mod current_server;
pub(super) mod handler_call;
pub(super) mod namespace_object;
pub(super) mod server_object;
pub(super) mod socket_object;
