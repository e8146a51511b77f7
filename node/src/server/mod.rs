//! The Socket.IO server API for applications.
//!
//! [`Io`] is the server, a [`NamespaceHandle`] is a namespace, and a [`Socket`] is one client in
//! one namespace. An [`Operator`] selects the sockets for a call.
//!
//! `emit`, `join`, `leave` and similar calls act when you call them, and in this order. They return
//! a future. Await it to learn the outcome, or drop it.
//!
//! To read the code, start with `broadcast/operator.rs`, which needs only the adapter. Then read
//! `io.rs`, `namespace/`, `socket/` and `handlers/`. These four refer to each other, as Socket.IO's
//! objects do: the server has namespaces, a namespace has handlers, a handler gets a socket, and a
//! socket knows its server. `session/` adds sessions to them. Last, `connection/` turns the packets
//! of a client into calls of its handlers.

/// Compiles the examples on these pages as documentation tests.
#[cfg(doctest)]
mod guide {
    #[doc = include_str!("../../../docs/server-api/README.md")]
    mod start {}
    #[doc = include_str!("../../../docs/server-api/handlers.md")]
    mod handlers {}
    #[doc = include_str!("../../../docs/server-api/emitting.md")]
    mod emitting {}
    #[doc = include_str!("../../../docs/server-api/rooms.md")]
    mod rooms {}
    #[doc = include_str!("../../../docs/server-api/namespaces.md")]
    mod namespaces {}
    #[doc = include_str!("../../../docs/server-api/hooks.md")]
    mod hooks {}
}

mod broadcast;
mod connection;
mod handlers;
mod io;
mod namespace;
mod session;
mod socket;

pub use broadcast::ack_emit::{AckEmit, AckError};
pub use broadcast::into_rooms::IntoRooms;
pub use broadcast::operator::Operator;
pub use broadcast::parent_operator::ParentOperator;
pub use broadcast::receipts::{Agreed, EmitError};
pub use broadcast::remote_sockets::RemoteSocket;
pub use broadcast::server_side::ServerEvent;
pub use broadcast::socket_details::{FetchedSockets, SocketDetails};
pub use connection::conn::Conn;
pub use connection::handshake_details::HandshakeDetails;
pub use handlers::event_values::EventError;
pub use handlers::event_values::{Args, Reason};
pub use handlers::extract::{Auth, Data, EventName, Transport};
pub use handlers::handler::{Handler, HandlerArgs, HandlerFn};
pub use handlers::handler_context::{Context, ExtractError, FromContext, Occasion};
pub use handlers::handler_result::HandlerResult;
pub use handlers::listeners::{Event, ListenerId};
pub(crate) use handlers::warning_limit::WarningLimit;
pub use io::{Io, Settings};
pub use namespace::NamespaceHandle;
pub use namespace::connect_error::ConnectError;
pub use namespace::departed_sockets::GoneSocket;
pub use namespace::dynamic::{InvalidPattern, ParentNamespace};
pub(crate) use namespace::namespace_table::NamespaceGuard;
pub use session::session_results::{Reading, SessionError};
pub use session::{
    Secret, Session, SessionConfig, SessionCookieConfig, SessionLayer, SessionService,
    SessionSource, SessionUpdate,
};
pub use socket::Socket;
pub use socket::ack::{Ack, Answered};
pub(crate) use socket::companions::{Companion, SharedAck};

pub use crate::adapter::{Part, Projector, RoomEvent};
pub use crate::transport::{
    ConnectionError, Engine, ErrorContext, Exchange, Forbidden, Halt, Handshake,
};
