//! Whether this node may serve clients.

/// The status of this node in its cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Status {
    /// The node is not registered yet, or its cluster has no leader.
    Starting,
    /// The node is registered and holds its lease.
    Ready,
    /// The lease has run out, or is about to. The node must act as if the cluster had declared it
    /// dead.
    Fenced,
    /// The cluster has declared this node dead, and the node no longer owns its sockets in the
    /// replicated state.
    Down,
    Draining,
}
