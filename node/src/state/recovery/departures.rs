//! Lists *departed* sockets, which ended without their owner, until an application has been told.
//!
//! A socket's own node normally tells the socket's handlers about its end. Nobody can do this if
//! the node is dead or if the socket was detached. An application can register a hook for such
//! sockets. Its node announces the hook with [`HearDeparted`](crate::state::Change::HearDeparted).
//!
//! One node runs its hook for each of these sockets, and then confirms it with
//! [`DepartedTold`](crate::state::Change::DepartedTold). The list of unconfirmed sockets is
//! replicated, so another node continues if this one dies. The hook can then run twice for the
//! last sockets.

use std::sync::Arc;

use imbl::{OrdSet, Vector};
use smallvec::SmallVec;

use crate::state::change::id::{SessionId, SocketId};
use crate::state::change::{Namespace, NodeId, Owner};

/// The maximum number of sockets in the list. Beyond it, the state forgets the oldest ones. One
/// socket takes about 150 bytes.
const MAX_DEPARTED: usize = 100_000;

/// Why a socket ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Departure {
    /// Its node died or restarted, and the client could not recover it.
    NodeDown,
    /// Its client did not come back in time, or a packet that it missed was no longer kept.
    WindowEnded,
    /// An application disconnected the socket while it was detached.
    Disconnected,
}

/// A socket that ended without its owner, as it was at its end.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Departed {
    pub(crate) socket: SocketId,
    pub(crate) namespace: Namespace,
    pub(crate) session: SessionId,
    /// The last node that had the socket.
    pub(crate) node: NodeId,
    pub(crate) departure: Departure,
    pub(in crate::state) rooms: SmallVec<Arc<str>, 1>,
    pub(in crate::state) stamp_ms: u64,
}

impl Departed {
    /// The socket's rooms, without the one named after its own id.
    pub(crate) fn rooms(&self) -> impl Iterator<Item = &str> {
        self.rooms.iter().map(|room| &**room)
    }
}

#[derive(Clone, Debug, Default, PartialEq)]
pub(in crate::state) struct Departures {
    /// The number of the first socket in `waiting`. The others follow without a gap.
    pub(super) first: u64,
    pub(super) waiting: Vector<Arc<Departed>>,
    /// The live incarnations whose applications have a hook. While there are none, the state adds
    /// only the sockets of incarnations that ended when there still was a listener.
    pub(super) listeners: OrdSet<Owner>,
}

impl Departures {
    pub(in crate::state) fn restored(
        first: u64,
        listeners: impl IntoIterator<Item = Owner>,
    ) -> Self {
        Self { first, waiting: Vector::new(), listeners: listeners.into_iter().collect() }
    }

    pub(in crate::state) fn restore(&mut self, departed: Departed) {
        self.waiting.push_back(Arc::new(departed));
    }

    pub(in crate::state) fn first(&self) -> u64 {
        self.first
    }

    pub(in crate::state) fn waiting(&self) -> impl Iterator<Item = &Departed> {
        self.waiting.iter().map(|departed| &**departed)
    }

    pub(in crate::state) fn listeners(&self) -> impl Iterator<Item = &Owner> {
        self.listeners.iter()
    }

    /// Whether any application has a hook for these sockets.
    pub(in crate::state) fn has_listeners(&self) -> bool {
        !self.listeners.is_empty()
    }

    /// Forgets the hook of an incarnation that has ended.
    pub(in crate::state) fn remove_listener(&mut self, owner: Owner) {
        self.listeners.remove(&owner);
    }

    pub(super) fn end(&self) -> u64 {
        self.first + self.waiting.len() as u64
    }

    pub(super) fn push(&mut self, departed: Departed) {
        if self.waiting.len() == MAX_DEPARTED {
            self.waiting.pop_front();
            self.first += 1;
        }
        self.waiting.push_back(Arc::new(departed));
    }

    pub(super) fn drop_before(&mut self, end: u64) {
        let gone = end.min(self.end()).saturating_sub(self.first);
        self.first += gone;
        let gone = usize::try_from(gone).expect("the count is at most the list's length");
        self.waiting = self.waiting.skip(gone);
    }
}
