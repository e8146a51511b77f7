//! Tracks whether this node is the only member of the raft group.
//!
//! Such a node may deliver packets without the log. `adapter/namespace/emits.rs` explains
//! when it does, and which guarantees hold.

use std::sync::atomic::{AtomicBool, Ordering};

/// Whether this node is the only member of the raft group.
#[derive(Debug, Default)]
pub(crate) struct SingleNode {
    /// This node leads, and the group has no other member, not even a learner. The value comes
    /// from openraft's metrics, which are a moment late.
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
