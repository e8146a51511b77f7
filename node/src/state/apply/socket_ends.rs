//! Describes the sockets that lose their connection in one log entry, for the command `explain`.
//!
//! These descriptions are not part of the replicated state. The caller of `State::apply` takes
//! them, or else the next entry discards them.

use std::vec::Drain;

use serde_json::Value;

use crate::state::State;
use crate::state::change::Owner;
use crate::state::change::id::{SocketBits, SocketId};
use crate::state::change::login::{MAX_USER_BYTES, USER_KEY};
use crate::state::nodes::NodeStatus;
use crate::state::sockets::SocketRow;

/// What a log entry says about the end of a socket's connection.
#[derive(Clone, Debug)]
pub(crate) enum EndRecord {
    Ended(LoggedEnd),
    /// A node that was declared dead has reclaimed the socket. Its connection was open all along,
    /// so this record cancels the socket's previous end.
    Reclaimed {
        socket: SocketId,
        stamp_ms: u64,
    },
}

/// A socket that has ended or was detached. Of its session, only the user is kept.
#[derive(Clone, Debug)]
pub(crate) struct LoggedEnd {
    id: SocketBits,
    row: SocketRow,
    pub(crate) user: Option<Box<Value>>,
    pub(crate) stamp_ms: u64,
    pub(crate) cause: LoggedCause,
}

/// The log has no disconnect reasons, so only the socket's own node knows more than this.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LoggedCause {
    Disconnected,
    /// The socket ended while its node was draining.
    NodeStopping,
    /// The node was declared dead, or has restarted, without having ended the socket.
    NodeLost,
}

impl LoggedEnd {
    pub(crate) fn id(&self) -> SocketId {
        SocketId::from_bits(self.id)
    }

    pub(crate) fn namespace(&self) -> &str {
        &self.row.scope.namespace
    }

    pub(crate) fn owner(&self) -> Owner {
        self.row.scope.owner
    }

    pub(crate) fn rooms(&self) -> impl Iterator<Item = &str> {
        self.row.rooms.iter().map(|room| &**room)
    }
}

/// The ends in the last applied entry.
#[derive(Clone, Debug, Default)]
pub(in crate::state) struct EntryEnds(pub(super) Vec<EndRecord>);

/// Two states are equal regardless of the entries that have led to them.
impl PartialEq for EntryEnds {
    fn eq(&self, _other: &Self) -> bool {
        true
    }
}

impl State {
    pub(crate) fn take_socket_ends(&mut self) -> Drain<'_, EndRecord> {
        self.entry_ends.0.drain(..)
    }

    /// Must be called before the socket leaves its session, which may end with it. A detached
    /// socket is ignored, because it was noted when it lost its connection.
    pub(super) fn note_end(&mut self, id: &SocketBits, row: SocketRow, stamp_ms: u64) {
        let owner = row.scope.owner;
        if owner == Owner::NOBODY {
            return;
        }
        let node = self.nodes.get(owner.node).filter(|node| node.incarnation == owner.incarnation);
        let cause = match node.map(|node| node.status) {
            Some(NodeStatus::Alive) => LoggedCause::Disconnected,
            Some(NodeStatus::Draining) => LoggedCause::NodeStopping,
            Some(NodeStatus::Down) | None => LoggedCause::NodeLost,
        };
        let user = self.sessions.get(&row.session).and_then(|session| session.get(USER_KEY));
        let user = user
            .filter(|it| it.is_number() || it.as_str().is_some_and(|it| it.len() <= MAX_USER_BYTES))
            .map(|user| Box::new(user.into_owned()));
        self.entry_ends.0.push(EndRecord::Ended(LoggedEnd { id: *id, row, user, stamp_ms, cause }));
    }

    pub(super) fn note_reclaim(&mut self, socket: SocketId, stamp_ms: u64) {
        self.entry_ends.0.push(EndRecord::Reclaimed { socket, stamp_ms });
    }

    /// Like [`note_end`](Self::note_end), for a socket that is about to be detached.
    pub(super) fn note_detachment(&mut self, id: &SocketBits, stamp_ms: u64) {
        if let Some(row) = self.sockets.get(id).cloned() {
            self.note_end(id, row, stamp_ms);
        }
    }
}
