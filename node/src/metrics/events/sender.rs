//! Identifies the socket and the connection of an event.

use std::collections::BTreeSet;

use foldhash::fast::RandomState;
use hashbrown::HashSet;

use super::visitor::PublicAddress;

/// The alerts page for this many clients.
const MIN_ADDRESSES: u64 = 3;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) struct Sender {
    /// A random number that identifies a socket on its connection.
    pub(crate) socket: u64,
    /// Differs between the open connections of this node.
    pub(crate) connection: u32,
    pub(crate) address: Option<PublicAddress>,
}

pub(super) type EndedSockets = HashSet<u64, RandomState>;

/// The number of affected clients, by their open connections and by their addresses.
///
/// A client that reconnects has one address at each node, and the alerts add up the nodes. So
/// addresses count only if this node alone has seen enough of them.
pub(super) fn count_clients(connections: u64, addresses: u64) -> u64 {
    if addresses >= MIN_ADDRESSES { addresses.max(connections) } else { connections }
}

pub(super) fn count_distinct(connections: impl Iterator<Item = u32>) -> u64 {
    connections.collect::<BTreeSet<_>>().len() as u64
}
