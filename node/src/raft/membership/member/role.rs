//! The role of this node in raft, for its metrics.

use openraft::ServerState;

/// The role of a node in raft.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    Leader,
    Follower,
    /// The node tries to become the leader.
    Candidate,
    /// The node gets the log, but does not vote.
    Learner,
}

impl Role {
    pub(in crate::raft) fn of(state: ServerState) -> Option<Self> {
        match state {
            ServerState::Leader => Some(Self::Leader),
            ServerState::Follower => Some(Self::Follower),
            ServerState::Candidate => Some(Self::Candidate),
            ServerState::Learner => Some(Self::Learner),
            ServerState::Shutdown => None,
        }
    }

    /// The label of the metric.
    pub(crate) fn as_str(self) -> &'static str {
        match self {
            Self::Leader => "leader",
            Self::Follower => "follower",
            Self::Candidate => "candidate",
            Self::Learner => "learner",
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::metrics::RAFT_ROLES;

    #[test]
    fn metric_has_a_label_for_every_role() {
        let roles = [Role::Leader, Role::Follower, Role::Candidate, Role::Learner];
        assert_eq!(roles.map(Role::as_str), RAFT_ROLES);
        assert_eq!(Role::of(ServerState::Shutdown), None);
    }
}
