//! The calls of a namespace that find its sockets and act on them, on all nodes.

use std::time::Duration;

use bytestring::ByteString;
use serde::Serialize;

use super::server_side;
use crate::adapter::Phase;
use crate::server::broadcast::ack_emit::AckEmit;
use crate::server::broadcast::into_rooms::IntoRooms;
use crate::server::broadcast::operator::Operator;
use crate::server::broadcast::receipts::{Agreed, EmitError};
use crate::server::broadcast::remote_sockets::RemoteSocket;
use crate::server::broadcast::socket_details::FetchedSockets;
use crate::server::broadcast::typed_event::EventFor;
use crate::server::objects::namespace_object::NamespaceHandle;
use crate::server::objects::socket_object::Socket;
use crate::state::{SocketId, Target};

impl NamespaceHandle {
    /// Returns the sockets of the namespace that are connected to this node. For the sockets of
    /// all nodes, use [`fetch_sockets`](Self::fetch_sockets).
    pub fn sockets(&self) -> Vec<Socket> {
        let all = self.0.adapter.current_or_retired().local_recipients(&Target::default());
        all.iter()
            .filter(|recipient| recipient.phase() != Phase::Provisional)
            .filter_map(|recipient| Socket::of(recipient))
            .collect()
    }

    /// Returns the number of sockets of the namespace on this node, including provisional ones.
    /// Costs less than [`sockets`](Self::sockets).
    pub(crate) fn local_count(&self) -> usize {
        self.0.adapter.current_or_retired().local_count()
    }

    /// Returns a socket by its id, if it is connected to this node.
    pub fn socket(&self, id: SocketId) -> Option<Socket> {
        let recipient = self.0.adapter.current_or_retired().local_recipient(&id)?;
        // The connect handlers have not run for a provisional socket.
        if recipient.phase() == Phase::Provisional { None } else { Socket::of(&recipient) }
    }

    /// Returns all rooms with the number of their members on all nodes, sorted by name.
    ///
    /// Does not include the rooms that are named after the id of a socket. The numbers include
    /// sockets that are disconnected but can still be recovered.
    pub fn rooms(&self) -> Vec<(ByteString, usize)> {
        let view = self.0.adapter.view();
        let mut rooms: Vec<_> =
            view.rooms_of(self.name()).map(|(name, len)| (ByteString::from(name), len)).collect();
        rooms.sort_unstable();
        rooms
    }

    /// Selects all sockets of the namespace, on all nodes.
    pub fn operator(&self) -> Operator {
        Operator::new(self.0.adapter.clone())
    }

    /// Selects the sockets in these rooms: see [`Operator::to`].
    pub fn to(&self, rooms: impl IntoRooms) -> Operator {
        self.operator().to(rooms)
    }

    /// Same as [`to`](Self::to) (`in` in Socket.IO, which is a keyword of Rust).
    pub fn within(&self, rooms: impl IntoRooms) -> Operator {
        self.operator().to(rooms)
    }

    /// Selects the sockets that are in none of these rooms: see [`Operator::except`].
    pub fn except(&self, rooms: impl IntoRooms) -> Operator {
        self.operator().except(rooms)
    }

    /// Selects the sockets whose session matches `filter`: see [`Operator::session`].
    pub fn session(&self, filter: impl Serialize) -> Operator {
        self.operator().session(filter)
    }

    /// Selects the sockets of this node: see [`Operator::local`].
    pub fn local(&self) -> Operator {
        self.operator().local()
    }

    /// Selects all sockets, for emits without the agreement of the cluster: see
    /// [`Operator::direct`].
    pub fn direct(&self) -> Operator {
        self.operator().direct()
    }

    /// Selects all sockets, for events that may be lost: see [`Operator::volatile`].
    pub fn volatile(&self) -> Operator {
        self.operator().volatile()
    }

    /// Selects all sockets, with this compression: see [`Operator::compress`].
    pub fn compress(&self, compress: bool) -> Operator {
        self.operator().compress(compress)
    }

    /// Selects all sockets, and waits this long for their acks: see [`Operator::timeout`].
    pub fn timeout(&self, timeout: Duration) -> Operator {
        self.operator().timeout(timeout)
    }

    /// Sends an event to all sockets of the namespace: see [`Operator::emit`].
    pub fn emit<A: Serialize>(&self, event: impl EventFor<A>, args: A) -> Agreed {
        self.operator().emit(event, args)
    }

    /// Sends the event `message` to all sockets of the namespace.
    pub fn send(&self, args: impl Serialize) -> Agreed {
        self.operator().send(args)
    }

    /// Sends an event to all sockets of the namespace, and expects an ack from each.
    pub fn emit_with_ack<E: EventFor<A>, A: Serialize>(&self, event: E, args: A) -> E::AckEmit {
        self.operator().emit_with_ack(event, args)
    }

    /// Returns all sockets of the namespace, on all nodes: see [`Operator::fetch_sockets`].
    pub fn fetch_sockets(&self) -> Vec<RemoteSocket> {
        self.operator().fetch_sockets()
    }

    /// Returns the ids of all sockets of the namespace, on all nodes.
    pub fn all_sockets(&self) -> Vec<SocketId> {
        self.operator().all_sockets()
    }

    /// Returns all sockets of the namespace with their handshake and data: see
    /// [`Operator::fetch_details`].
    pub async fn fetch_details(&self) -> FetchedSockets {
        self.operator().fetch_details().await
    }

    /// Sends an event to the application on every other live node (`serverSideEmit` in Socket.IO).
    ///
    /// Each node gets the event at most once, and after the earlier events of this node. Returns
    /// an error if the name of the event is reserved, or if the arguments cannot be written as
    /// JSON.
    pub fn server_side_emit(&self, event: &str, args: impl Serialize) -> Result<(), EmitError> {
        server_side::emit(&self.0.adapter, event, &args)
    }

    /// Like [`server_side_emit`](Self::server_side_emit), and waits for one answer from each node.
    ///
    /// The result is [`AckError::Partial`](crate::server::AckError::Partial) if a node has no
    /// handler, does not answer, or answers too late. A node that dies is not waited for.
    pub fn server_side_emit_with_ack(&self, event: &str, args: impl Serialize) -> AckEmit {
        server_side::emit_with_ack(&self.0.adapter, event, &args)
    }

    /// Makes all sockets of the namespace join the rooms.
    pub fn sockets_join(&self, rooms: impl IntoRooms) -> Agreed {
        self.operator().sockets_join(rooms)
    }

    /// Makes all sockets of the namespace leave the rooms.
    pub fn sockets_leave(&self, rooms: impl IntoRooms) -> Agreed {
        self.operator().sockets_leave(rooms)
    }

    /// Disconnects all sockets of the namespace: see [`Operator::disconnect_sockets`].
    pub fn disconnect_sockets(&self, close: bool) -> Agreed {
        self.operator().disconnect_sockets(close)
    }
}
