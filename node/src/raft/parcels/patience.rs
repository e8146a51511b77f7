//! Decides how long another node may take for a call about parcels. It does no I/O.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::state::NodeId;

pub(super) const MIN_PATIENCE: Duration = Duration::from_millis(50);
const MAX_PATIENCE: Duration = Duration::from_secs(1);

/// Node ids are never used again, so all are forgotten when there are this many.
const MAX_NODES: usize = 1024;

/// A node may take three times as long as for its last call. After that, a sender puts its packets into
/// the log, and a node that fetches also asks the next one that has the parcel.
#[derive(Debug, Default)]
pub(super) struct Patience(BTreeMap<NodeId, Duration>);

impl Patience {
    pub(super) fn with(&self, node: NodeId) -> Duration {
        self.0.get(&node).map_or(MIN_PATIENCE, |took| (3 * *took).clamp(MIN_PATIENCE, MAX_PATIENCE))
    }

    /// Notes how long a call took, or after what time it was given up.
    pub(super) fn note(&mut self, node: NodeId, took: Duration) {
        if self.0.len() >= MAX_NODES {
            self.0.clear();
        }
        self.0.insert(node, took);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn patience_grows_after_each_timeout_and_falls_with_a_quick_answer() {
        let mut patience = Patience::default();
        let timeouts = [(); 5].map(|()| {
            let waited = patience.with(2);
            patience.note(2, waited);
            waited.as_millis()
        });
        assert_eq!(timeouts, [50, 150, 450, 1000, 1000]);
        assert_eq!(patience.with(3), MIN_PATIENCE);
        patience.note(2, Duration::from_millis(1));
        assert_eq!(patience.with(2), MIN_PATIENCE);
    }
}
