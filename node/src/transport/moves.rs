//! Closes some connections for a rebalance, so that their clients move to other nodes.
//!
//! A connection ends as in a drain (`connection/planned_close.rs`). But this node keeps running,
//! so a busy connection is never cut off: it stays.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use super::Transport;
use super::shutdown::{ACK_WAIT, STEP, due};
use crate::adapter::{MoveStage, Outbox};

/// How long the last connection may take to finish its work.
const BUSY_TIMEOUT: Duration = Duration::from_secs(1);

impl Transport {
    /// The number of connections that this node has ever had.
    pub(crate) fn opened_count(&self) -> usize {
        self.connections.opened()
    }

    /// Asks `count` connections to end, evenly over `window`. Returns how many have ended.
    pub(crate) async fn move_clients(
        &self,
        count: usize,
        spared: usize,
        window: Duration,
    ) -> usize {
        let connections = self.connections.clone();
        // This visits every connection, and the present thread serves clients.
        let choosing = move || choose(connections.outboxes(), count, spared);
        let outboxes = tokio::task::spawn_blocking(choosing).await.unwrap_or_default();
        let is_open = |outbox: &&Arc<Outbox>| outbox.closing().is_none();
        let mut stages =
            [(MoveStage::AfterNextAck, Duration::ZERO, 0), (MoveStage::WhenIdle, ACK_WAIT, 0)];
        let begun = Instant::now();
        while begun.elapsed() < window + BUSY_TIMEOUT && outboxes.iter().rfind(is_open).is_some() {
            for (stage, delay, asked) in &mut stages {
                let Some(elapsed) = begun.elapsed().checked_sub(*delay) else { continue };
                let due = due(elapsed, window, outboxes.len());
                outboxes[*asked..due].iter().for_each(|outbox| outbox.set_move_stage(*stage));
                *asked = due;
            }
            tokio::time::sleep(STEP).await;
        }
        outboxes.iter().for_each(|outbox| outbox.set_move_stage(MoveStage::WasBusy));
        outboxes.len() - outboxes.iter().filter(is_open).count()
    }
}

/// Chooses the oldest connections after the `spared` oldest. If these are too few, spared ones
/// follow, and then those that were busy at an earlier attempt.
fn choose(mut all: Vec<Arc<Outbox>>, count: usize, spared: usize) -> Vec<Arc<Outbox>> {
    all.retain(|outbox| outbox.closing().is_none());
    all.sort_by_cached_key(|outbox| outbox.number());
    let (old, new) = all.split_at(spared.min(all.len()));
    let in_order = new.iter().chain(old.iter().rev());
    let (busy, others): (Vec<_>, Vec<_>) =
        in_order.partition(|outbox| outbox.has_move_stage(MoveStage::WasBusy));
    others.into_iter().chain(busy).take(count).cloned().collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::adapter::OutboxLimits;

    #[test]
    fn spared_and_busy_connections_are_chosen_last() {
        let all = [(); 5].map(|()| Arc::new(Outbox::new(OutboxLimits::default())));
        all.iter().enumerate().for_each(|(number, outbox)| outbox.set_number(number));
        all[3].set_move_stage(MoveStage::WasBusy);
        let chosen = |count, spared| -> Vec<usize> {
            let chosen = choose(all.iter().rev().cloned().collect(), count, spared);
            chosen.iter().filter_map(|it| all.iter().position(|one| Arc::ptr_eq(one, it))).collect()
        };
        assert_eq!(chosen(9, 2), [2, 4, 1, 0, 3]);
        assert_eq!(chosen(2, 9), [4, 2]);
    }
}
