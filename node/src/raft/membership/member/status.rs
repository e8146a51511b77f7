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

impl Status {
    /// A draining node stays draining, and a node that is starting or down has no lease to lose.
    pub(in crate::raft) fn may_become(self, next: Self) -> bool {
        match (self, next) {
            (Self::Draining, _) | (Self::Starting | Self::Down, Self::Fenced) => false,
            _ => self != next,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::Status::{Down, Draining, Fenced, Ready, Starting};

    #[test]
    fn draining_is_final_and_only_a_ready_node_is_fenced() {
        for status in [Starting, Ready, Fenced, Down] {
            assert!(status.may_become(Draining) && !Draining.may_become(status));
            assert_eq!(status.may_become(Fenced), status == Ready);
        }
    }
}
