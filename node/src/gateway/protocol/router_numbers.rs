//! The numbers by which frames name sockets, connections and questions.
//!
//! Each router chooses its own numbers, but a worker serves many routers. So an agent gives each
//! router a *slot*, and the router adds this slot to each number that it writes into a frame. The
//! agent can then pass frames on without rewriting them.

use std::fmt;

use serde::{Deserialize, Serialize};

/// Tells the routers of one agent apart. Less than [`SLOTS`].
pub(crate) type RouterSlot = u64;

/// The slot of the router on the node where the worker has linked. A move keeps all slots.
pub(crate) const FIRST_SLOT: RouterSlot = 0;

/// A router's numbers are multiples of this, so that the remainder is free for the slot. For
/// example, a worker's number 2051 is number 2048 of the router in slot 3.
pub(crate) const SLOTS: u64 = 1024;

pub(crate) fn slot_of(number: u64) -> RouterSlot {
    number % SLOTS
}

pub(crate) fn without_slot(number: u64) -> u64 {
    number - slot_of(number)
}

/// `s` in the worker protocol. A recovered socket keeps its id, but gets a new number.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub(crate) struct SocketNumber(pub(crate) u64);

impl SocketNumber {
    /// Turns the router's number into the worker's.
    pub(crate) fn with_slot(self, slot: RouterSlot) -> Self {
        Self(self.0 + slot)
    }

    pub(crate) fn without_slot(self) -> Self {
        Self(without_slot(self.0))
    }

    pub(crate) fn slot(self) -> RouterSlot {
        slot_of(self.0)
    }
}

impl fmt::Display for SocketNumber {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// `c` in the worker protocol. It has the same value as the number of its first socket.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub(crate) struct ConnectionNumber(pub(crate) u64);

impl ConnectionNumber {
    /// Turns the router's number into the worker's.
    pub(crate) fn with_slot(self, slot: RouterSlot) -> Self {
        Self(self.0 + slot)
    }
}

impl fmt::Display for ConnectionNumber {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}
