//! The methods of [`Socket`]. This file implements [`SocketHandler`], through which the adapter
//! calls a socket.

pub(super) mod companions;
pub(super) mod conn;
pub(super) mod interceptors;
mod restore_data;
mod socket_data;
mod socket_emits;
mod socket_listeners;
mod socket_rooms;

use std::sync::{Arc, Weak};

use super::objects::socket_object::{Socket, SocketInner};
use crate::adapter::SocketHandler;
use crate::socketio::Payload;

impl Socket {
    /// Lets the adapter call this socket, and lets [`Socket::of`] find it.
    pub(super) fn attach_to_recipient(&self) {
        let inner: Weak<SocketInner> = Arc::downgrade(&self.0);
        self.recipient().set_handler(inner);
    }
}

impl SocketHandler for SocketInner {
    fn handle_outgoing(self: Arc<Self>, event: &Payload) {
        Socket(self).call_outgoing(event);
    }

    fn data(self: Arc<Self>) -> Option<String> {
        Socket(self).data_to_keep()
    }

    fn restore(self: Arc<Self>, data: Option<&str>) {
        Socket(self).restore_data(data);
    }
}
