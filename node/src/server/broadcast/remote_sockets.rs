//! Sockets on any node, as the replicated state has them.

use std::sync::Arc;
use std::time::Duration;

use bytestring::ByteString;
use serde::Serialize;

use super::into_rooms::IntoRooms;
use super::operator::Operator;
use super::receipts::Agreed;
use super::typed_event::EventFor;
use crate::adapter::Adapter;
use crate::server::base::socketio2_clients;
use crate::state::{NodeId, SessionId, SocketId};

/// A socket on any node (`RemoteSocket` in Socket.IO), as it was when it was fetched.
///
/// ```
/// # use flotilla::prelude::*;
/// # async fn example(io: Io) -> anyhow::Result<()> {
/// for socket in io.to("players").fetch_sockets() {
///     socket.emit("your rooms", &socket.rooms);
/// }
/// # Ok(())
/// # }
/// ```
#[derive(Clone)]
pub struct RemoteSocket {
    pub id: SocketId,
    /// The node that the client is connected to.
    pub node: NodeId,
    pub session: SessionId,
    /// The rooms of the socket, without the room that is named after its id.
    pub rooms: Vec<ByteString>,
    pub(in crate::server) adapter: Arc<Adapter>,
}

impl RemoteSocket {
    /// Returns the id by which the client knows the socket: see
    /// [`Socket::client_id`](crate::server::Socket::client_id).
    pub fn client_id(&self) -> ByteString {
        let client_id = socketio2_clients::find_client_id(self.adapter.name(), &self.rooms);
        client_id.unwrap_or_else(|| self.id.as_str().into())
    }

    /// Returns an operator for this socket alone, for example `socket.itself().volatile()`.
    pub fn itself(&self) -> Operator {
        Operator::for_socket(self.adapter.clone(), self.id)
    }

    /// Sends an event to this client: see [`Operator::emit`].
    pub fn emit<A: Serialize>(&self, event: impl EventFor<A>, args: A) -> Agreed {
        self.itself().emit(event, args)
    }

    /// Sends an event to this client, and expects an ack.
    pub fn emit_with_ack<E: EventFor<A>, A: Serialize>(&self, event: E, args: A) -> E::AckEmit {
        self.itself().emit_with_ack(event, args)
    }

    /// Returns an operator for this socket that waits this long for an ack.
    pub fn timeout(&self, timeout: Duration) -> Operator {
        self.itself().timeout(timeout)
    }

    /// Makes the socket join the rooms. The result is `Ok` also if the socket has ended, or has
    /// too many rooms to join these.
    pub fn join(&self, rooms: impl IntoRooms) -> Agreed {
        self.itself().sockets_join(rooms)
    }

    /// Makes the socket leave the rooms.
    pub fn leave(&self, rooms: impl IntoRooms) -> Agreed {
        self.itself().sockets_leave(rooms)
    }

    /// Disconnects the socket: see [`Operator::disconnect_sockets`].
    pub fn disconnect(&self, close: bool) -> Agreed {
        self.itself().disconnect_sockets(close)
    }
}
