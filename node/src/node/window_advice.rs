//! Tells the operator which `max_bytes` a recovery window needs.
//!
//! Clients notice a dead machine only after `engine.ping_interval` and `engine.ping_timeout`. A
//! window that covers less than that has lost their packets when they come back.

use std::collections::HashMap;
use std::time::Duration;

use tracing::warn;

use super::Node;
use crate::state::{Namespace, ShortWindow};
use crate::util::ticks::sleep_about;

const CHECK_INTERVAL: Duration = Duration::from_secs(5);

impl Node {
    pub(super) fn watch_recovery_windows(&self) {
        let (raft, engine) = (self.backbone.raft.clone(), &self.config.base.engine);
        let needed = engine.ping_interval + engine.ping_timeout;
        let watching = async move {
            let mut advice = Advice::default();
            loop {
                sleep_about(CHECK_INTERVAL).await;
                let (now_ms, needed_ms) = (raft.cluster_time_ms(), needed.as_millis() as u64);
                let short = raft.read_state(|state| state.short_windows(now_ms, needed_ms));
                for ShortWindow { namespace, covered_ms, needed_bytes } in advice.news(short) {
                    warn!(
                        ?namespace,
                        covered = ?Duration::from_millis(covered_ms),
                        ?needed,
                        max_bytes = needed_bytes,
                        "recovery window is too short for the clients of a dead machine; \
                         set recovery.max_bytes to this value"
                    );
                }
            }
        };
        self.tasks.spawn(self.stop_tasks.clone().run_until_cancelled_owned(watching));
    }
}

/// The size that was last named for each window that is still too short.
#[derive(Default)]
struct Advice(HashMap<Namespace, u64>);

impl Advice {
    /// Keeps the windows that have become too short, or that need half as much again.
    fn news(&mut self, mut short: Vec<ShortWindow>) -> Vec<ShortWindow> {
        let named = std::mem::take(&mut self.0);
        short.retain(|ShortWindow { namespace, needed_bytes, .. }| {
            let before = named.get(namespace).filter(|bytes| *needed_bytes / 3 < **bytes / 2);
            self.0.insert(namespace.clone(), *before.unwrap_or(needed_bytes));
            before.is_none()
        });
        short
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn size_is_named_once_until_it_grows_or_the_window_was_long_enough() {
        let mut advice = Advice::default();
        let told = [Some(60), Some(80), Some(90), Some(60), None, Some(60)].map(|needed| {
            let window =
                |needed_bytes| ShortWindow { namespace: "/".into(), covered_ms: 1, needed_bytes };
            advice.news(needed.map(window).into_iter().collect()).len()
        });
        assert_eq!(told, [1, 0, 1, 0, 0, 1]);
    }
}
