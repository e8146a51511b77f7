//! Chooses election timeouts that leave a slow disk enough time to store votes.
//!
//! A vote counts only once it is on disk. So each node measures its disk at the start: it stores
//! its present vote again. If that is slow, its election timeouts are longer than the settings
//! say.

use std::io;
use std::time::Duration;

use openraft::RaftLogReader;
use openraft::storage::RaftLogStorage;
use tokio::time::Instant;
use tracing::warn;

use crate::raft::base::types::{Vote, is_placeholder};
use crate::raft::config::RaftConfig;
use crate::raft::storage::log::LogStore;
use crate::state::NodeId;

/// An election waits for up to four syncs: one of the candidate and one of a voter, and each of
/// them may have to wait for another sync that has already begun.
const SYNCS_PER_ELECTION: u32 = 4;

/// The longest sync time that is taken into account. For a slower disk the operator must set the
/// timeouts.
const MAX_SYNC_TIME: Duration = Duration::from_millis(500);

/// A follower that hears nothing from a leader starts an election after a random time between
/// these two.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ElectionTimeouts {
    pub(crate) min: Duration,
    pub(crate) max: Duration,
}

impl ElectionTimeouts {
    /// The timeouts of the settings, or longer ones if the disk of the log needs them.
    pub(crate) async fn for_disk(
        settings: &RaftConfig,
        node: NodeId,
        log: &mut LogStore,
    ) -> io::Result<Self> {
        let mut sync_time = store_vote(node, log).await?;
        for _ in 0..2 {
            if Self::for_sync_time(settings, sync_time).min > settings.election_timeout_min {
                // The disk may have been busy for a moment, so the fastest sync counts.
                sync_time = sync_time.min(store_vote(node, log).await?);
            }
        }
        let timeouts = Self::for_sync_time(settings, sync_time);
        if timeouts.min > settings.election_timeout_min {
            warn!(
                ?sync_time,
                ?timeouts,
                "the disk is slow, so elections take longer than the settings say"
            );
        }
        Ok(timeouts)
    }

    fn for_sync_time(settings: &RaftConfig, sync_time: Duration) -> Self {
        let syncs_time = sync_time.min(MAX_SYNC_TIME) * SYNCS_PER_ELECTION;
        let min = settings.election_timeout_min.max(syncs_time);
        Self { min, max: settings.election_timeout_max.max(min * 3 / 2) }
    }
}

/// Stores the present vote again, and returns how long that took.
async fn store_vote(node: NodeId, log: &mut LogStore) -> io::Result<Duration> {
    // To openraft, this vote means the same as none. A stored one may have an earlier id.
    let stored = log.read_vote().await?.filter(|vote| !is_placeholder(vote));
    let vote = stored.unwrap_or_else(|| Vote::new(0, node));
    let start = Instant::now();
    log.save_vote(&vote).await?;
    Ok(start.elapsed())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_slow_disk_makes_elections_take_longer() {
        let timeouts = |sync_ms| {
            let sync_time = Duration::from_millis(sync_ms);
            let ElectionTimeouts { min, max } =
                ElectionTimeouts::for_sync_time(&RaftConfig::default(), sync_time);
            (min.as_millis(), max.as_millis())
        };
        assert_eq!(timeouts(5), (250, 500));
        assert_eq!(timeouts(62), (250, 500));
        assert_eq!(timeouts(100), (400, 600));
        assert_eq!(timeouts(500), (2_000, 3_000));
        assert_eq!(timeouts(60_000), (2_000, 3_000));
    }
}
