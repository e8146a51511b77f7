//! A join, leave, disconnect or session write for many sockets, which is applied in slices.

use super::session_merge::SessionMerge;
use super::target::Target;
use super::{Namespace, Rooms};

#[derive(Clone, Debug, PartialEq)]
pub(crate) struct SlicedCall {
    pub(crate) change: SlicedChange,
    pub(crate) key: Option<CallKey>,
}

/// The variants of `Change` that can be applied in slices.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum SlicedChange {
    Join { namespace: Namespace, target: Box<Target>, rooms: Rooms },
    Leave { namespace: Namespace, target: Box<Target>, rooms: Rooms },
    Disconnect { namespace: Namespace, target: Box<Target>, close: bool },
    SessionMerge(Box<SessionMerge>),
}

/// Lets a caller find its running call. For a call by HTTP, this is the key of its `Once`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct CallKey(pub(crate) [u8; 16]);

impl CallKey {
    /// For the calls of a worker's process, so that its next agent can wait for them.
    pub(crate) fn of_process(process: u64) -> Self {
        Self(u128::from(process).to_be_bytes())
    }
}

impl SlicedCall {
    pub(crate) fn selection(&self) -> (&Namespace, &Target) {
        match &self.change {
            SlicedChange::Join { namespace, target, .. }
            | SlicedChange::Leave { namespace, target, .. }
            | SlicedChange::Disconnect { namespace, target, .. } => (namespace, target),
            SlicedChange::SessionMerge(merge) => (&merge.namespace, &merge.target),
        }
    }
}
