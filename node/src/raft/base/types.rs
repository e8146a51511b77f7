//! The types that openraft is configured with.

use std::fmt;

use bytes::Bytes;
use openraft::impls::leader_id_std;

use super::runtime::Runtime;

openraft::declare_raft_types!(
    /// The configuration of openraft for this cluster.
    pub(crate) TypeConfig:
        D = EncodedProposal,
        R = ProposalResult,
        NodeId = u64,
        Node = MemberInfo,
        LeaderId = leader_id_std::LeaderId<Self::Term, Self::NodeId>,
        AsyncRuntime = Runtime,
);

pub(crate) type LogId = openraft::alias::LogIdOf<TypeConfig>;
pub(crate) type Entry = openraft::alias::EntryOf<TypeConfig>;
pub(crate) type Payload = openraft::alias::PayloadOf<TypeConfig>;
pub(crate) type Vote = openraft::alias::VoteOf<TypeConfig>;
pub(crate) type StoredMembership = openraft::alias::StoredMembershipOf<TypeConfig>;
pub(crate) type Membership = openraft::Membership<u64, MemberInfo>;
pub(crate) type SnapshotMeta = openraft::alias::SnapshotMetaOf<TypeConfig>;
pub(crate) type Snapshot = openraft::alias::SnapshotOf<TypeConfig, Bytes>;

/// A proposal as its proposer encoded it. The nodes replicate and store these bytes, and decode
/// them only to apply the changes.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct EncodedProposal(pub(crate) Bytes);

impl fmt::Debug for EncodedProposal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} bytes", self.0.len())
    }
}

impl fmt::Display for EncodedProposal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{self:?}")
    }
}

/// The state machine's result for a committed proposal. The proposer learns the outcomes of the
/// changes when it applies them itself.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct ProposalResult {
    /// Nothing was applied, because the proposer's incarnation is not alive, or its sequence
    /// numbers have a gap.
    pub(crate) refused: bool,
}

/// Whether this vote means the same as none. Each start stores one, to measure the disk.
pub(in crate::raft) fn is_placeholder(vote: &Vote) -> bool {
    vote.leader_id.term == 0 && !vote.committed
}

/// A member of the raft group.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct MemberInfo {
    pub(crate) name: String,
    /// `host:port` of the gRPC services of the node.
    pub(crate) address: String,
}
