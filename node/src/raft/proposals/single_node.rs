//! Decides whether a single node may deliver a packet without the log.
//!
//! A node that is a cluster by itself needs no consensus on the order of packets. It delivers a
//! packet in the thread of the caller that emits it, and writes no log entry. The packet still has
//! the guarantees of the log:
//!
//! - It follows all that this node has proposed. If a change is queued or in flight, or the
//!   delivery task of the namespace is not done with all its batches, the packet goes through the
//!   log.
//! - No other node can miss it. The raft group has no other member, not even a learner, and no
//!   other node is registered. Once this process begins to admit another node, all packets go
//!   through the log until the process ends.
//! - Namespaces with recovery keep their packets, so these always go through the log.

use std::sync::atomic::{AtomicBool, Ordering};

/// Whether this node is the only member of the raft group.
#[derive(Debug, Default)]
pub(crate) struct SingleNode {
    /// This node leads, and the group has no other member, not even a learner. The value comes from
    /// openraft's metrics, which are a moment late.
    is_only_member: AtomicBool,
    /// This process has admitted another node, or was about to. No other process can do that while
    /// this node is the only member. The value stays true until the process ends.
    had_others: AtomicBool,
}

impl SingleNode {
    pub(in crate::raft) fn set_only_member(&self, is_only_member: bool) {
        self.is_only_member.store(is_only_member, Ordering::Release);
    }

    /// Call this before another node becomes a member.
    pub(in crate::raft) fn end(&self) {
        self.had_others.store(true, Ordering::Release);
    }

    pub(in crate::raft) fn is_only_member(&self) -> bool {
        self.is_only_member.load(Ordering::Acquire) && !self.had_others.load(Ordering::Acquire)
    }
}
