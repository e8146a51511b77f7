//! Calls of [`Io`] that are short for the same call on the namespace `/`, as in Socket.IO.

use std::time::Duration;

use serde::Serialize;

use crate::server::broadcast::ack_emit::AckEmit;
use crate::server::broadcast::into_rooms::IntoRooms;
use crate::server::broadcast::operator::Operator;
use crate::server::broadcast::receipts::{Agreed, EmitError};
use crate::server::broadcast::remote_sockets::RemoteSocket;
use crate::server::broadcast::socket_details::FetchedSockets;
use crate::server::broadcast::typed_event::EventFor;
use crate::server::objects::server_object::Io;
use crate::state::SocketId;

/// These methods call the method of [`NamespaceHandle`](crate::server::NamespaceHandle) with the
/// same name, on the namespace `/`.
impl Io {
    pub fn within(&self, rooms: impl IntoRooms) -> Operator {
        self.to(rooms)
    }

    pub fn local(&self) -> Operator {
        self.operator().local()
    }

    pub fn direct(&self) -> Operator {
        self.operator().direct()
    }

    pub fn volatile(&self) -> Operator {
        self.operator().volatile()
    }

    pub fn compress(&self, compress: bool) -> Operator {
        self.operator().compress(compress)
    }

    pub fn timeout(&self, timeout: Duration) -> Operator {
        self.operator().timeout(timeout)
    }

    pub fn send(&self, args: impl Serialize) -> Agreed {
        self.operator().send(args)
    }

    pub fn emit_with_ack<E: EventFor<A>, A: Serialize>(&self, event: E, args: A) -> E::AckEmit {
        self.operator().emit_with_ack(event, args)
    }

    pub fn fetch_sockets(&self) -> Vec<RemoteSocket> {
        self.operator().fetch_sockets()
    }

    pub fn all_sockets(&self) -> Vec<SocketId> {
        self.operator().all_sockets()
    }

    pub async fn fetch_details(&self) -> FetchedSockets {
        self.operator().fetch_details().await
    }

    pub fn sockets_join(&self, rooms: impl IntoRooms) -> Agreed {
        self.operator().sockets_join(rooms)
    }

    pub fn sockets_leave(&self, rooms: impl IntoRooms) -> Agreed {
        self.operator().sockets_leave(rooms)
    }

    pub fn disconnect_sockets(&self, close: bool) -> Agreed {
        self.operator().disconnect_sockets(close)
    }

    pub fn server_side_emit(&self, event: &str, args: impl Serialize) -> Result<(), EmitError> {
        self.of("/").server_side_emit(event, args)
    }

    pub fn server_side_emit_with_ack(&self, event: &str, args: impl Serialize) -> AckEmit {
        self.of("/").server_side_emit_with_ack(event, args)
    }
}

impl Io {
    /// Selects all sockets of `/`, on all nodes.
    pub fn operator(&self) -> Operator {
        self.of("/").operator()
    }

    /// Selects the sockets of `/` in these rooms: see [`Operator::to`].
    pub fn to(&self, rooms: impl IntoRooms) -> Operator {
        self.operator().to(rooms)
    }

    /// Selects the sockets of `/` that are in none of these rooms: see [`Operator::except`].
    pub fn except(&self, rooms: impl IntoRooms) -> Operator {
        self.operator().except(rooms)
    }

    /// Sends an event to all sockets of `/`: see [`Operator::emit`].
    pub fn emit<A: Serialize>(&self, event: impl EventFor<A>, args: A) -> Agreed {
        self.operator().emit(event, args)
    }
}
