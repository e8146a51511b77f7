//! Keeps the cluster's time with most clocks, which the nodes report when they renew their leases.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use openraft::async_runtime::watch::WatchReceiver;
use tokio::time::Instant;
use tracing::warn;

use crate::raft::base::cluster_clock::TOLERANCE_MS;
use crate::raft::membership::discovery::findings::Finding;
use crate::raft::membership::raft_shared::RaftShared;
use crate::state::{NodeId, State};

/// A report that was delayed looks like a slow clock. So an offset counts only as far as this many
/// reports in a row confirm it, each at least [`REPORT_GAP`] after the last.
const REPORTS: usize = 4;
const REPORT_GAP: Duration = Duration::from_millis(400);

/// How far the clocks are ahead of the cluster's time. It does no I/O, and time is an argument.
#[derive(Debug, Default)]
pub(super) struct ClockOffsets(BTreeMap<NodeId, Vec<(i64, Instant)>>);

impl ClockOffsets {
    fn note(&mut self, node: NodeId, ahead_ms: i64, now: Instant) {
        let reports = self.0.entry(node).or_default();
        if reports.last().is_none_or(|(_, at)| now >= *at + REPORT_GAP) {
            reports.drain(..reports.len().saturating_sub(REPORTS - 1));
            reports.push((ahead_ms, now));
        }
    }

    fn confirmed(&self) -> impl Iterator<Item = (NodeId, i64)> {
        let offsets = |reports: &[(i64, Instant)]| reports.iter().map(|(ms, _)| *ms).collect();
        self.0.iter().map(move |(node, reports)| (*node, shared_by(REPORTS, offsets(reports))))
    }

    pub(super) fn largest_ms(&self) -> u64 {
        self.confirmed().map(|(_, ms)| ms.unsigned_abs()).max().unwrap_or(0)
    }

    /// The step for which most of `nodes` ask.
    fn correction(&self, nodes: usize) -> Option<i64> {
        let step = shared_by(nodes / 2 + 1, self.confirmed().map(|(_, ms)| ms).collect());
        (step.abs() > TOLERANCE_MS).then_some(step)
    }

    /// The median, at which the time starts. It needs reports of most `nodes`. If these disagree,
    /// it waits a moment for the others.
    fn start(&self, nodes: usize) -> Option<i64> {
        let mut latest: Vec<_> = self.0.values().filter_map(|all| Some(all.last()?.0)).collect();
        latest.sort_unstable();
        let agree = latest.last()? - latest[0] <= TOLERANCE_MS;
        let has_waited = self.0.values().all(|reports| reports.len() == REPORTS);
        let is_enough =
            latest.len() >= nodes || (latest.len() * 2 > nodes && (agree || has_waited));
        // Of two middle values, take the earlier one.
        is_enough.then(|| latest[(latest.len() - 1) / 2])
    }
}

/// The offset that at least `count` of `offsets` reach in the same direction, or 0.
fn shared_by(count: usize, mut offsets: Vec<i64>) -> i64 {
    let Some(others) = offsets.len().checked_sub(count) else { return 0 };
    offsets.sort_unstable();
    offsets[others].max(0) + offsets[count - 1].min(0)
}

/// Notes the clock of a node. A node that reports 0 counts as agreeing.
pub(super) fn note_clock(shared: &RaftShared, node: NodeId, clock_ms: u64) {
    let mut notes = shared.leader_state.notes();
    let ahead_ms = clock_ms.wrapping_sub(shared.clock.now_ms()).cast_signed();
    notes.clocks.note(node, if clock_ms > 0 { ahead_ms } else { 0 }, Instant::now());
}

/// Starts or corrects the cluster's time, and reports the clocks that differ from it.
pub(in crate::raft) fn keep_time(shared: &RaftShared, view: &State) {
    let clock = &shared.clock;
    note_clock(shared, shared.me, clock.system_ms());
    // The voters count before they have registered. Otherwise the first leader of a new cluster
    // could be a majority by itself.
    let membership = shared.consensus.server_metrics().borrow_watched().membership_config.clone();
    let alive = view.nodes().map(|(node, _)| node).filter(|node| view.alive(*node).is_some());
    let nodes = alive.chain(membership.voter_ids()).collect::<BTreeSet<_>>().len();

    let offsets = &mut shared.leader_state.notes().clocks;
    offsets.0.retain(|node, _| *node == shared.me || view.alive(*node).is_some());
    let step = if clock.is_known() { offsets.correction(nodes) } else { offsets.start(nodes) };
    if let Some(step_ms) = step {
        if clock.is_known() {
            warn!(step_ms, "most clocks differ from the cluster's time, so it follows them");
        }
        clock.set_cluster_time(clock.now_ms().saturating_add_signed(step_ms));
        offsets.0.clear();
    } else if clock.is_known() {
        clock.log_difference();
        // A report may itself take up to the tolerance.
        let wrong = offsets.confirmed().filter(|(_, ms)| ms.abs() > 2 * TOLERANCE_MS);
        for member in wrong.filter_map(|(node, _)| membership.get_node(&node)) {
            shared.findings.note(Finding::WrongClock(member.name.clone()));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR: i64 = 3_600_000;

    /// Each row is one round of reports, with a value for each node.
    fn offsets<const NODES: usize>(rounds: &[[i64; NODES]]) -> ClockOffsets {
        let (mut offsets, start) = (ClockOffsets::default(), Instant::now());
        for (round, reports) in (0..).zip(rounds) {
            (0..)
                .zip(reports)
                .for_each(|(node, ms)| offsets.note(node, *ms, start + REPORT_GAP * round));
        }
        offsets
    }

    #[test]
    fn time_starts_at_the_median_of_most_clocks() {
        assert_eq!(offsets(&[[0, -HOUR, 20 - HOUR]]).start(3), Some(20 - HOUR));
        assert_eq!(offsets(&[[0, -5]]).start(3), Some(-5));
        assert_eq!(offsets(&[[0, -5]]).start(4), None);
        assert_eq!(offsets(&[[0, -HOUR]]).start(3), None, "the third clock will decide");
        assert_eq!(offsets(&[[0, -HOUR]; REPORTS]).start(3), Some(-HOUR), "the earlier of two");
    }

    #[test]
    fn time_follows_only_a_majority() {
        for hour in [HOUR, -HOUR] {
            assert_eq!(offsets(&[[hour]; REPORTS]).correction(1), Some(hour));
            assert_eq!(offsets(&[[hour, 2 * hour, 0]; REPORTS]).correction(3), Some(hour));
            assert_eq!(offsets(&[[hour, 0, 0]; REPORTS]).correction(3), None);
            assert_eq!(offsets(&[[hour, -hour, 0]; REPORTS]).correction(3), None);
            assert_eq!(offsets(&[[hour, 0]; REPORTS]).correction(2), None);
            assert_eq!(offsets(&[[hour, hour]; REPORTS]).correction(5), None);
        }
    }

    #[test]
    fn delayed_reports_do_not_move_the_time() {
        let offsets = offsets(&[[0; 3], [0; 3], [-9000; 3], [-9000; 3], [-9000; 3]]);
        assert_eq!((offsets.correction(3), offsets.largest_ms()), (None, 0));
    }
}
