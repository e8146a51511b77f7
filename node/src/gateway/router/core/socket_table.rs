//! The connections and sockets of this node, and their indexes.
//!
//! An entry stays until a worker has handled its end.

use std::collections::BTreeSet;

use bytestring::ByteString;
use tokio::time::Instant;

use super::connection_queue::ConnectionQueue;
use super::pending_acks::PendingAcks;
use super::socket_progress::{ConnectPhase, NeededFrame, SocketProgress};
use super::{CrashCounts, Item, LastEvents, WorkerId};
use crate::gateway::FastMap;
use crate::gateway::protocol::{ConnectionNumber, RecoveredSocket, SocketNumber};
use crate::state::{Namespace, SocketId};

/// The `sid` of a connection, and the hash of its placement key. With placement by namespace, a
/// client has a connection here for each of its keys.
pub(crate) type ConnectionKey = (ByteString, Option<u64>);

/// The properties of a socket that never change.
pub(crate) struct SocketDetails {
    pub(crate) id: SocketId,
    /// During a recovery, two sockets have the same id. Their claim keys differ.
    pub(crate) claim: u64,
    /// See `AgentUpdate::Socket`.
    pub(crate) claimed_at: u64,
    pub(crate) namespace: Namespace,
    pub(crate) is_recovered: bool,
    /// The size of its handshake and its `auth`.
    pub(crate) handshake_bytes: usize,
    /// The worker that keeps the request of its handshake.
    pub(crate) preferred_worker: Option<WorkerId>,
}

pub(crate) struct RoutedSocket {
    details: SocketDetails,
    connection: ConnectionNumber,
    pub(crate) progress: SocketProgress,
    /// Whether an [`Item::Rooms`] for this socket is queued and not yet sent.
    pub(super) has_stale_rooms: bool,
    /// Whether an [`Item::Session`] is queued and not yet sent.
    pub(super) has_stale_session: bool,
    /// The worker whose `done` for an [`Item::Admitted`] must release the CONNECT.
    pub(super) admitted_by: Option<WorkerId>,
    pub(super) last_events: LastEvents,
    pub(super) acks: PendingAcks,
    pub(super) crashes: CrashCounts,
    /// When its worker got the `connect` frame. `None` after the verdict.
    pub(super) connect_sent_at: Option<Instant>,
}

impl RoutedSocket {
    pub(crate) fn details(&self) -> &SocketDetails {
        &self.details
    }

    pub(crate) fn connection(&self) -> ConnectionNumber {
        self.connection
    }

    /// Whether another worker keeps the request of its handshake.
    pub(super) fn lacks_request_at(&self, worker: WorkerId) -> bool {
        self.details.preferred_worker.is_some_and(|keeper| keeper != worker)
    }

    /// Turns an [`Item::Announce`] into the item that the present worker needs, if it needs one.
    pub(super) fn announce(&mut self, number: SocketNumber) -> Option<Item> {
        let bytes = self.details.handshake_bytes;
        Some(match self.progress.announce()? {
            NeededFrame::Connect(stage) => Item::Connect(number, stage, bytes),
            NeededFrame::Connected => Item::Connected(number),
        })
    }
}

#[derive(Default)]
pub(crate) struct RoutedConnection {
    key: ConnectionKey,
    sockets: Vec<SocketNumber>,
    /// The epoch of its placement key at its present worker.
    pub(crate) epoch: Option<u64>,
    /// The worker that keeps its request, until the first assignment.
    pub(super) preferred_worker: Option<WorkerId>,
    pub(crate) queue: ConnectionQueue,
}

impl RoutedConnection {
    pub(crate) fn placement_key(&self) -> Option<u64> {
        self.key.1
    }
}

/// Lends the sockets, but lets only this file add or remove one.
#[derive(Default)]
pub(super) struct Sockets(FastMap<SocketNumber, RoutedSocket>);

impl Sockets {
    pub(super) fn get_mut(&mut self, number: SocketNumber) -> Option<&mut RoutedSocket> {
        self.0.get_mut(&number)
    }
}

#[derive(Default)]
pub(crate) struct SocketTable {
    connections: FastMap<ConnectionNumber, RoutedConnection>,
    sockets: Sockets,
    /// The connections that have not closed.
    by_sid: FastMap<ConnectionKey, ConnectionNumber>,
    /// The sockets that have not ended.
    by_claim: FastMap<(SocketId, u64), SocketNumber>,
    /// The newest socket with each id.
    by_id: FastMap<SocketId, SocketNumber>,
    /// The sockets that a newer one has replaced in `by_id`.
    displaced: BTreeSet<(SocketId, SocketNumber)>,
}

impl SocketTable {
    /// Returns the socket's connection. The first socket creates it, and gives it its number.
    pub(super) fn insert(
        &mut self,
        number: SocketNumber,
        key: ConnectionKey,
        details: SocketDetails,
        phase: ConnectPhase,
    ) -> ConnectionNumber {
        let connection = *self.by_sid.entry(key.clone()).or_insert(ConnectionNumber(number.0));
        let preferred_worker = details.preferred_worker;
        let new = || RoutedConnection { key, preferred_worker, ..RoutedConnection::default() };
        self.connections.entry(connection).or_insert_with(new).sockets.push(number);
        self.by_claim.insert((details.id, details.claim), number);
        let socket = RoutedSocket {
            details,
            connection,
            progress: SocketProgress::new(phase),
            has_stale_rooms: false,
            has_stale_session: false,
            admitted_by: None,
            last_events: LastEvents::Kept,
            acks: PendingAcks::default(),
            crashes: CrashCounts::default(),
            connect_sent_at: None,
        };
        self.sockets.0.insert(number, socket);
        connection
    }

    /// Makes a new socket the newest one with its id. Returns the socket that it displaces.
    pub(super) fn set_newest(&mut self, number: SocketNumber) -> Option<SocketNumber> {
        let id = self.socket(number)?.details.id;
        let previous = self.by_id.insert(id, number)?;
        self.displaced.insert((id, previous));
        Some(previous)
    }

    /// Returns `None` if the socket had ended before.
    pub(super) fn end_socket(&mut self, number: SocketNumber) -> Option<&mut RoutedSocket> {
        let socket = self.sockets.get_mut(number).filter(|it| !it.progress.has_ended())?;
        socket.progress.handle_end();
        self.by_claim.remove(&(socket.details.id, socket.details.claim));
        Some(socket)
    }

    /// Returns the socket's connection.
    pub(super) fn remove_socket(&mut self, number: SocketNumber) -> Option<ConnectionNumber> {
        self.end_socket(number);
        let RoutedSocket { details, connection, .. } = self.sockets.0.remove(&number)?;
        if self.newest_with(details.id) == Some(number) {
            self.by_id.remove(&details.id);
        }
        self.displaced.remove(&(details.id, number));
        self.connection_mut(connection)?.sockets.retain(|other| *other != number);
        Some(connection)
    }

    /// Returns false if the connection had closed before.
    pub(super) fn close(&mut self, number: ConnectionNumber) -> bool {
        self.is_open(number) && self.by_sid.remove(&self.connections[&number].key).is_some()
    }

    /// The connection must be closed, and must have no sockets left.
    pub(super) fn remove(&mut self, number: ConnectionNumber) -> Option<RoutedConnection> {
        self.connections.remove(&number)
    }

    pub(super) fn is_open(&self, number: ConnectionNumber) -> bool {
        self.connection(number).is_some_and(|it| self.by_sid.get(&it.key) == Some(&number))
    }

    pub(crate) fn socket(&self, number: SocketNumber) -> Option<&RoutedSocket> {
        self.sockets.0.get(&number)
    }

    pub(super) fn socket_mut(&mut self, number: SocketNumber) -> Option<&mut RoutedSocket> {
        self.sockets.get_mut(number)
    }

    pub(crate) fn connection(&self, number: ConnectionNumber) -> Option<&RoutedConnection> {
        self.connections.get(&number)
    }

    pub(super) fn connection_mut(
        &mut self,
        key: ConnectionNumber,
    ) -> Option<&mut RoutedConnection> {
        self.connections.get_mut(&key)
    }

    pub(super) fn queue_and_sockets(
        &mut self,
        number: ConnectionNumber,
    ) -> Option<(&mut ConnectionQueue, &mut Sockets)> {
        Some((&mut self.connections.get_mut(&number)?.queue, &mut self.sockets))
    }

    pub(crate) fn queues(&self) -> impl Iterator<Item = &ConnectionQueue> {
        self.connections.values().map(|connection| &connection.queue)
    }

    pub(super) fn sockets_of(&self, number: ConnectionNumber) -> &[SocketNumber] {
        self.connection(number).map_or(&[], |connection| &connection.sockets)
    }

    /// The sockets of all these connections.
    pub(super) fn sockets_in<'a>(
        &'a self,
        connections: impl IntoIterator<Item = &'a ConnectionNumber>,
    ) -> impl Iterator<Item = (SocketNumber, &'a RoutedSocket)> {
        let numbers = connections.into_iter().flat_map(|number| self.sockets_of(*number));
        numbers.map(|number| (*number, &self.sockets.0[number]))
    }

    pub(crate) fn with_claim(&self, id: SocketId, claim: u64) -> Option<SocketNumber> {
        self.by_claim.get(&(id, claim)).copied()
    }

    pub(crate) fn newest_with(&self, id: SocketId) -> Option<SocketNumber> {
        self.by_id.get(&id).copied()
    }

    /// The socket of a connection in this namespace, unless it has ended.
    pub(super) fn in_namespace(&self, key: &ConnectionKey, name: &str) -> Option<SocketNumber> {
        let mut open =
            self.sockets_in(self.by_sid.get(key)).filter(|it| !it.1.progress.has_ended());
        open.find(|(_, socket)| socket.details.namespace == name).map(|(number, _)| number)
    }

    pub(crate) fn worker_of(&self, socket: SocketNumber) -> Option<WorkerId> {
        self.connection(self.socket(socket)?.connection)?.queue.worker()
    }

    /// Whether a worker has yet to handle the end of an older connection of the socket.
    pub(crate) fn serves_older(&self, socket: RecoveredSocket) -> bool {
        let id = SocketId::from_bits(socket.id);
        let displaced = self.displaced.range((id, SocketNumber(0))..=(id, SocketNumber(u64::MAX)));
        displaced.map(|(_, number)| *number).chain(self.newest_with(id)).any(|number| {
            self.sockets.0[&number].details.claimed_at < socket.claimed_at
                && self.worker_of(number).is_some()
        })
    }

    pub(crate) fn socket_count(&self) -> usize {
        self.sockets.0.len()
    }

    #[cfg(any(test, feature = "planted-bugs"))]
    pub(crate) fn leftovers(&self) -> usize {
        let indexes = self.by_sid.len() + self.by_claim.len() + self.by_id.len();
        self.connections.len() + self.socket_count() + self.displaced.len() + indexes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    impl SocketTable {
        /// The router's property test calls this after each step.
        pub(crate) fn assert_consistent(&self) {
            for (number, socket) in &self.sockets.0 {
                let SocketDetails { id, claim, .. } = socket.details;
                assert!(self.sockets_of(socket.connection).contains(number));
                let is_open = self.with_claim(id, claim) == Some(*number);
                assert_eq!(is_open, !socket.progress.has_ended());
                assert!(!is_open || self.is_open(socket.connection));
            }
            let listed: usize = self.connections.values().map(|it| it.sockets.len()).sum();
            assert_eq!(listed, self.socket_count());
            for (key, number) in &self.by_sid {
                assert_eq!(self.connections[number].key, *key);
            }
            let details = |number: &SocketNumber| &self.sockets.0[number].details;
            for (key, number) in &self.by_claim {
                assert_eq!((details(number).id, details(number).claim), *key);
            }
            for (id, number) in &self.by_id {
                assert!(details(number).id == *id && !self.displaced.contains(&(*id, *number)));
            }
            assert!(self.displaced.iter().all(|(id, number)| details(number).id == *id));
        }
    }
}
