//! Tests how the use of buckets decides where keys go, and when buckets are freed.

use super::*;
use crate::state::buckets::UNUSED_MS;

const START_MS: u64 = 1000;

impl Log {
    /// The worker's agent has the same number as its name.
    fn add_worker(&mut self, name: u64) {
        self.step(
            1,
            START_MS,
            name,
            WorkerStep::Up {
                name,
                application: "chat".into(),
                program: "".into(),
                data: None,
                profile: None,
            },
        );
    }

    /// A client with this key connects to `node`.
    fn open_key(&mut self, node: NodeId, stamp_ms: u64, key: u16) -> KeyPlace {
        self.propose_all(node, stamp_ms, vec![Change::PlaceBucket(key)]);
        self.assert_indexes_match_rows();
        self.state.place_of(key.into()).unwrap()
    }

    fn release(&mut self, node: NodeId, stamp_ms: u64, buckets: &[u16], frees_unused: bool) {
        let release = Change::ReleaseBuckets { buckets: buckets.into(), frees_unused };
        self.propose_all(node, stamp_ms, vec![release]);
        self.assert_indexes_match_rows();
    }

    fn assert_indexes_match_rows(&self) {
        assert_eq!(State::decode(self.state.encode()).unwrap().workers, self.state.workers);
    }

    fn has_worker_for(&self, key: u64) -> bool {
        self.state.place_of(key).is_some()
    }
}

fn with_workers(level: FeatureLevel, names: &[u64]) -> Log {
    let mut log = Log::at(level);
    names.iter().for_each(|name| log.add_worker(*name));
    log
}

#[test]
fn new_keys_spread_by_the_keys_in_use_also_after_a_worker_was_replaced() {
    let mut log = with_workers(FeatureLevel::SIXTH, &[100, 200, 300]);
    for key in 0..30 {
        let place = log.open_key(2, START_MS, key);
        assert_eq!(place.agent, [100, 200, 300][usize::from(key % 3)], "idle workers take turns");
        log.release(2, START_MS, &[key], false);
    }
    log.step(1, START_MS, 300, WorkerStep::Gone { may_return: false });
    log.add_worker(400);
    let mut agents = [30, 31, 32, 33, 34, 35].map(|key| log.open_key(2, START_MS, key).agent);
    agents.sort_unstable();
    assert_eq!(agents, [100, 100, 200, 200, 400, 400]);
}

/// Opens the keys, and closes those at once that do not `stay`. Returns their workers.
fn visit(log: &mut Log, keys: std::ops::Range<u16>, stays: impl Fn(u16) -> bool) -> Vec<u64> {
    let open = |key| {
        let agent = log.open_key(2, START_MS, key).agent;
        if !stays(key) {
            log.release(2, START_MS, &[key], false);
        }
        agent
    };
    keys.map(open).collect()
}

fn count_of(agent: u64, agents: &[u64]) -> usize {
    agents.iter().filter(|it| **it == agent).count()
}

#[test]
fn short_visits_spread_beside_a_key_in_use() {
    let mut log = with_workers(FeatureLevel::SEVENTH, &[100, 200]);
    let agents = visit(&mut log, 0..13, |key| key == 0);
    assert!((5..=7).contains(&count_of(100, &agents[1..])), "{agents:?}");
}

#[test]
fn long_visits_spread_in_any_rhythm_with_short_ones() {
    for (period, first) in [(2, 0), (2, 1), (3, 0), (4, 1)] {
        let mut log = with_workers(FeatureLevel::SEVENTH, &[100, 200]);
        visit(&mut log, 0..20 * period, |key| key % period == first);
        let in_use = log.state.workers.buckets.load_of(100).in_use;
        assert!((7..=13).contains(&in_use), "{in_use} of 20, with a period of {period}");
    }
}

#[test]
fn new_worker_catches_up_only_with_the_keys_in_use() {
    for level_before in [FeatureLevel::SIXTH, FeatureLevel::SEVENTH] {
        let mut log = with_workers(level_before, &[100, 200]);
        visit(&mut log, 0..70, |key| key >= 60);
        log.state.feature_level = FeatureLevel::SEVENTH;
        log.add_worker(300);
        let agents = visit(&mut log, 70..90, |_| true);
        assert_eq!([100, 200, 300].map(|agent| count_of(agent, &agents)), [5, 5, 10]);
    }
}

#[test]
fn keys_of_a_lost_worker_count_for_their_next_worker() {
    let mut log = with_workers(FeatureLevel::SIXTH, &[100]);
    log.open_key(2, START_MS, 1);
    log.step(1, START_MS, 100, WorkerStep::Gone { may_return: false });
    assert_eq!(log.state.held_buckets(), 0);
    log.add_worker(200);
    log.add_worker(300);
    assert_eq!([1, 2].map(|key| log.open_key(2, START_MS, key).agent), [200, 300]);
}

#[test]
fn bucket_is_freed_long_after_its_last_user_and_returns_with_a_higher_epoch() {
    let mut log = with_workers(FeatureLevel::SIXTH, &[100]);
    let first = log.open_key(2, START_MS, 1);
    assert_eq!(log.open_key(3, START_MS, 1), first);
    log.release(2, START_MS, &[1], true);
    let left_ms = 10 * UNUSED_MS;
    log.release(2, left_ms, &[1], true);
    assert_eq!(log.state.place_of(1), Some(first), "the other node still uses it");

    log.release(3, left_ms, &[1], true);
    assert!(!log.state.needs_bucket_cleanup(left_ms + UNUSED_MS - 1, true));
    log.release(2, left_ms + UNUSED_MS - 1, &[], true);
    log.release(2, left_ms + UNUSED_MS, &[], false);
    assert_eq!(log.state.place_of(1), Some(first));
    assert!(log.state.needs_bucket_cleanup(left_ms + UNUSED_MS, true));
    log.release(2, left_ms + UNUSED_MS, &[], true);
    assert_eq!((log.has_worker_for(1), log.state.held_buckets()), (false, 0));
    // Even with a clock that has gone back.
    assert!(log.open_key(2, 0, 1).epoch > first.epoch);
}

#[test]
fn new_use_keeps_an_overdue_bucket_and_begins_no_epoch() {
    let mut log = with_workers(FeatureLevel::SIXTH, &[100]);
    let first = log.open_key(2, START_MS, 1);
    log.release(2, START_MS, &[1], true);
    let epoch = log.state.workers.epoch;
    log.open_key(3, 2 * UNUSED_MS, 1);
    log.release(2, 4 * UNUSED_MS, &[], true);
    assert_eq!((log.state.place_of(1), log.state.workers.epoch), (Some(first), epoch));
}

#[test]
fn uses_of_a_dead_node_end() {
    let mut log = with_workers(FeatureLevel::SIXTH, &[100]);
    log.open_key(3, START_MS, 1);
    assert!(!log.state.needs_bucket_cleanup(START_MS, false));
    log.declare_down(2, 3, START_MS);
    assert!(log.state.needs_bucket_cleanup(START_MS, false));
    log.release(2, UNUSED_MS, &[], true);
    assert!(log.has_worker_for(1));
    log.release(2, 2 * UNUSED_MS, &[], true);
    assert!(!log.has_worker_for(1));
}

#[test]
fn new_use_removes_only_the_ended_users_of_its_own_bucket() {
    let mut log = with_workers(FeatureLevel::SIXTH, &[100]);
    log.open_key(3, START_MS, 1);
    log.open_key(3, START_MS, 2);
    log.declare_down(2, 3, START_MS);
    log.open_key(2, START_MS, 1);
    assert!(log.state.needs_bucket_cleanup(START_MS, false));
    log.open_key(2, START_MS, 2);
    assert!(!log.state.needs_bucket_cleanup(START_MS, false));
}

#[test]
fn cleanup_of_many_buckets_takes_long() {
    let mut log = with_workers(FeatureLevel::SIXTH, &[100]);
    let cleanup = [Change::ReleaseBuckets { buckets: Vec::new().into(), frees_unused: true }];
    assert!(!log.state.takes_long(&cleanup));
    log.propose_all(2, START_MS, (0..1000).map(Change::PlaceBucket).collect());
    assert!(log.state.takes_long(&cleanup));
}

#[test]
fn buckets_from_before_level_six_wait_for_the_reports_of_their_nodes() {
    let mut log = with_workers(FeatureLevel::FIFTH, &[100]);
    let first = log.open_key(2, START_MS, 1);
    log.open_key(2, START_MS, 2);
    assert_eq!(log.state.buckets_used_by(2), None);
    log.state.feature_level = FeatureLevel::SIXTH;
    let raised_ms = 10 * UNUSED_MS;
    log.release(3, raised_ms, &[], true);
    assert_eq!(log.open_key(2, raised_ms, 1), first);
    assert!(log.has_worker_for(2));
    log.release(3, raised_ms + UNUSED_MS, &[], true);
    assert_eq!([1, 2].map(|key| log.has_worker_for(key)), [true, false]);
}
