//! Shares the cluster's feature level, so that readers need not lock the state.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use tracing::info;

use crate::state::FeatureLevel;

/// The cluster's feature level, as far as this node has applied the log. Clones share the value.
#[derive(Clone, Debug)]
pub(crate) struct AgreedLevel(Arc<AtomicU32>);

impl AgreedLevel {
    pub(in crate::raft) fn new(level: FeatureLevel) -> Self {
        Self(Arc::new(AtomicU32::new(level.number())))
    }

    pub(crate) fn get(&self) -> FeatureLevel {
        FeatureLevel::from_number(self.0.load(Ordering::Acquire))
    }

    pub(in crate::raft) fn set(&self, level: FeatureLevel) {
        self.0.store(level.number(), Ordering::Release);
        info!(%level, "the cluster has raised its feature level");
    }
}
