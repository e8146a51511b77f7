//! Identifies the socket and the connection of an event.

use std::collections::BTreeSet;

use foldhash::fast::RandomState;
use hashbrown::HashSet;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) struct Sender {
    /// A random number that identifies a socket on its connection.
    pub(crate) socket: u64,
    /// Differs between the open connections of this node.
    pub(crate) connection: u32,
}

pub(super) type EndedSockets = HashSet<u64, RandomState>;

pub(super) fn count_distinct(connections: impl Iterator<Item = u32>) -> u64 {
    connections.collect::<BTreeSet<_>>().len() as u64
}
