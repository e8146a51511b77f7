//! Keeps the new addresses that callers claim for members, and the members that have a clone.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

use tokio::sync::Notify;
use tokio::time::Instant;

use crate::raft::base::types::MemberInfo;
use crate::state::NodeId;
use crate::util::lock::Lock as _;

/// An original that has responded beside its clone keeps its address for this long. A clone asks
/// several times a second, so it would otherwise win at the first slow response.
const PROTECTION: Duration = Duration::from_secs(8);

/// Only ids of members are added, which limits the size.
#[derive(Debug, Default)]
pub(crate) struct AddressClaims {
    state: Mutex<ClaimState>,
    has_unchecked: Notify,
}

#[derive(Debug, Default)]
struct ClaimState {
    unchecked: BTreeMap<NodeId, MemberInfo>,
    protected_until: BTreeMap<NodeId, Instant>,
}

impl AddressClaims {
    pub(super) fn add(&self, node: NodeId, claimed: MemberInfo) {
        self.state().unchecked.insert(node, claimed);
        self.has_unchecked.notify_one();
    }

    /// Waits for claims, and takes the last one for each member.
    pub(super) async fn take(&self) -> BTreeMap<NodeId, MemberInfo> {
        self.has_unchecked.notified().await;
        std::mem::take(&mut self.state().unchecked)
    }

    pub(super) fn protect(&self, node: NodeId) {
        self.state().protected_until.insert(node, Instant::now() + PROTECTION);
    }

    pub(super) fn is_protected(&self, node: NodeId) -> bool {
        let mut state = self.state();
        state.protected_until.retain(|_, until| Instant::now() < *until);
        state.protected_until.contains_key(&node)
    }

    fn state(&self) -> MutexGuard<'_, ClaimState> {
        self.state.locked()
    }
}
