//! Decides which buckets of placement keys this node must use, and which it can release.
//!
//! `state/buckets.rs` says what the cluster does with these reports.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};

use imbl::OrdSet;
use imbl::ordset::DiffItem;

use crate::state::{KeyPlace, NodeId, State, bucket_of};

/// One report names up to this many buckets of each kind, so that no log entry takes long.
const REPORTED_AT_ONCE: usize = 2000;

/// For each bucket that has got its first connection or lost its last one, whether it has any now.
pub(crate) type BucketChanges = BTreeMap<u16, bool>;

/// How many connections of this node have a placement key in each bucket.
#[derive(Default)]
pub(crate) struct BucketCounts {
    counts: BTreeMap<u16, u32>,
    changes: BucketChanges,
}

impl BucketCounts {
    pub(crate) fn add(&mut self, key: Option<u64>) {
        let Some(bucket) = key.map(bucket_of) else { return };
        let count = self.counts.entry(bucket).or_default();
        *count += 1;
        if *count == 1 {
            self.changes.insert(bucket, true);
        }
    }

    pub(crate) fn remove(&mut self, key: Option<u64>) {
        let Some(bucket) = key.map(bucket_of) else { return };
        if let Entry::Occupied(mut count) = self.counts.entry(bucket) {
            *count.get_mut() -= 1;
            if *count.get() == 0 {
                count.remove();
                self.changes.insert(bucket, false);
            }
        }
    }

    /// Takes constant time, because the caller holds the router's lock.
    pub(crate) fn take_changes(&mut self) -> BucketChanges {
        std::mem::take(&mut self.changes)
    }
}

/// The changes for buckets that this node has proposed, and that its state may not show yet.
pub(crate) struct BucketUses {
    node: NodeId,
    /// The buckets with an unfinished or recent `PlaceBucket`.
    pub(crate) asked: BTreeSet<u16>,
    /// The buckets for which handshakes have waited, since the last report and since the one before.
    /// Their connections will follow, so a release would cost two more log entries.
    expected: [BTreeSet<u16>; 2],
    /// The buckets whose last change was a release. The state may still list this node as a user.
    released: BTreeSet<u16>,
    /// The buckets that had connections at the last report.
    connected: BTreeSet<u16>,
    /// The uses of this node in the state, at the last report.
    listed: OrdSet<u16>,
    /// The buckets in which `connected` and `listed` may differ. A report visits only these.
    unsettled: BTreeSet<u16>,
}

/// The differences between the connections of a node and its uses in the state.
#[derive(Debug, Default, PartialEq)]
pub(crate) struct UseReport {
    /// These buckets have connections from an earlier incarnation.
    pub(crate) unlisted: Vec<u16>,
    pub(crate) unused: Vec<u16>,
}

/// The next step for the connections that wait with one key.
pub(crate) enum KeyStep {
    Assign(KeyPlace),
    AskForBucket,
    AwaitWorker,
}

impl BucketUses {
    pub(crate) fn new(node: NodeId) -> Self {
        Self {
            node,
            asked: BTreeSet::new(),
            expected: Default::default(),
            released: BTreeSet::new(),
            connected: BTreeSet::new(),
            listed: OrdSet::new(),
            unsettled: BTreeSet::new(),
        }
    }

    pub(crate) fn step_for(&self, state: &State, key: u64, reports_uses: bool) -> KeyStep {
        let may_be_freed = || reports_uses && !self.is_protected(state, bucket_of(key));
        match state.place_of(key) {
            Some(place) if place.epoch.is_some() && may_be_freed() => KeyStep::AskForBucket,
            Some(place) => KeyStep::Assign(place),
            None if state.takes_buckets() => KeyStep::AskForBucket,
            None => KeyStep::AwaitWorker,
        }
    }

    /// Whether the cluster cannot free the bucket before this node's next release.
    fn is_protected(&self, state: &State, bucket: u16) -> bool {
        !self.released.contains(&bucket)
            && state.buckets_used_by(self.node).is_some_and(|used| used.contains(&bucket))
    }

    pub(crate) fn expect_connection(&mut self, key: u64) {
        self.expected[0].insert(bucket_of(key));
    }

    /// A `PlaceBucket` was applied. The log has it after all earlier releases of this node.
    pub(crate) fn confirm(&mut self, bucket: u16) {
        self.released.remove(&bucket);
    }

    /// `changes` are those since the last report. The caller must propose the changes for the
    /// report. A difference is reported again until the state agrees.
    pub(crate) fn report(&mut self, state: &State, changes: BucketChanges) -> UseReport {
        self.note_connections(changes);
        self.note_uses(state);
        let Self { asked, expected, released, connected, listed, unsettled, .. } = self;
        released.retain(|bucket| listed.contains(bucket));
        unsettled.retain(|bucket| connected.contains(bucket) != listed.contains(bucket));

        let buckets = || unsettled.iter().copied();
        // The name of a worker needs no bucket, and a waiting connection asks for its own.
        let is_unlisted = |bucket: &u16| connected.contains(bucket) && state.serves_bucket(*bucket);
        let unlisted = buckets().filter(is_unlisted).take(REPORTED_AT_ONCE).collect();
        // The confirmation of an earlier `PlaceBucket` must not arrive after a release.
        let is_unused = |bucket: &u16| {
            [&*connected, asked, &expected[0], &expected[1]].iter().all(|it| !it.contains(bucket))
        };
        let unused: Vec<u16> = buckets().filter(is_unused).take(REPORTED_AT_ONCE).collect();
        released.extend(&unused);
        expected[1] = std::mem::take(&mut expected[0]);
        UseReport { unlisted, unused }
    }

    fn note_connections(&mut self, changes: BucketChanges) {
        for (bucket, has_connections) in changes {
            if has_connections {
                self.connected.insert(bucket);
            } else {
                self.connected.remove(&bucket);
            }
            self.unsettled.insert(bucket);
        }
    }

    /// The uses also change without a connection: a new incarnation has none, and a `PlaceBucket`
    /// may be applied after its timeout. `diff` skips the parts that both sets share.
    fn note_uses(&mut self, state: &State) {
        let listed = state.buckets_used_by(self.node).cloned().unwrap_or_default();
        self.unsettled.extend(self.listed.diff(&listed).map(|item| match item {
            DiffItem::Add(bucket) | DiffItem::Remove(bucket) => *bucket,
        }));
        self.listed = listed;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::{Change, Proposal};
    use crate::state::{FeatureLevel, NodeUp, WorkerStep};

    const NODE: NodeId = 1;
    const WORKER_NAME: u64 = 100;

    fn apply(state: &mut State, change: Change) {
        let proposal = Proposal {
            node: NODE,
            incarnation: state.alive(NODE).unwrap_or(0),
            first_seq: state.node(NODE).map_or(0, |row| row.last_seq + 1),
            stamp_ms: 1,
            changes: vec![change],
        };
        state.apply(state.index() + 1, proposal, &mut Vec::new());
    }

    /// Bucket 1 is from stored data below feature level 6. This node uses the buckets 2 and 3.
    fn state() -> State {
        let up = NodeUp { boot: 1, name: "n1".into(), address: "".into(), version: "".into() };
        let step = WorkerStep::Up {
            name: WORKER_NAME,
            application: "chat".into(),
            program: "".into(),
            data: None,
            profile: None,
        };
        let mut state = State::default();
        for change in [
            Change::NodeUp(Box::new(up)),
            Change::RaiseFeatureLevel { level: FeatureLevel::FIFTH },
            Change::Worker { agent: 10, step },
            Change::PlaceBucket(1),
            Change::RaiseFeatureLevel { level: FeatureLevel::SIXTH },
            Change::PlaceBucket(2),
            Change::PlaceBucket(3),
        ] {
            apply(&mut state, change);
        }
        state
    }

    fn opened(keys: &[u64]) -> BucketChanges {
        keys.iter().map(|key| (bucket_of(*key), true)).collect()
    }

    #[test]
    fn key_is_assigned_only_while_the_cluster_cannot_free_its_bucket() {
        let uses = BucketUses::new(NODE);
        let step = |key| uses.step_for(&state(), key, true);
        assert!(matches!([2, WORKER_NAME].map(step), [KeyStep::Assign(_), KeyStep::Assign(_)]));
        assert!(matches!([1, 4].map(step), [KeyStep::AskForBucket, KeyStep::AskForBucket]));
        assert!(matches!(uses.step_for(&state(), 1, false), KeyStep::Assign(_)));
        assert!(matches!(uses.step_for(&State::default(), 1, true), KeyStep::AwaitWorker));
    }

    #[test]
    fn report_has_the_differences_between_connections_and_uses() {
        let report = BucketUses::new(NODE).report(&state(), opened(&[1, 2, WORKER_NAME]));
        assert_eq!(report, UseReport { unlisted: vec![1], unused: vec![3] });
    }

    #[test]
    fn bucket_is_unprotected_from_the_proposal_of_its_release_to_the_next_confirmation() {
        let state = state();
        let mut uses = BucketUses::new(NODE);
        uses.asked.insert(2);
        assert_eq!(uses.report(&state, opened(&[])).unused, [3]);
        assert_eq!([1, 2, 3].map(|bucket| uses.is_protected(&state, bucket)), [false, true, false]);
        uses.confirm(3);
        assert!(uses.is_protected(&state, 3));
    }

    #[test]
    fn difference_is_reported_until_the_state_agrees_and_then_costs_nothing() {
        let mut state = state();
        let mut uses = BucketUses::new(NODE);
        let first = uses.report(&state, opened(&[1, 2]));
        assert_eq!(uses.report(&state, opened(&[])), first);
        apply(&mut state, Change::PlaceBucket(1));
        apply(&mut state, Change::ReleaseBuckets { buckets: vec![3].into(), frees_unused: false });
        assert_eq!(uses.report(&state, opened(&[])), UseReport::default());
        assert!(uses.unsettled.is_empty());
        assert_eq!(uses.report(&state, [(2, false)].into()).unused, [2]);
    }

    #[test]
    fn uses_that_change_without_a_connection_are_reported() {
        let mut state = state();
        let mut uses = BucketUses::new(NODE);
        assert_eq!(uses.report(&state, opened(&[2, 3])), UseReport::default());
        apply(&mut state, Change::PlaceBucket(4));
        apply(&mut state, Change::ReleaseBuckets { buckets: vec![3].into(), frees_unused: false });
        let report = uses.report(&state, opened(&[]));
        assert_eq!(report, UseReport { unlisted: vec![3], unused: vec![4] });
    }

    #[test]
    fn only_the_first_and_the_last_connection_of_a_bucket_are_changes() {
        let mut counts = BucketCounts::default();
        let same_bucket = Some(7 + (1 << 16));
        counts.add(Some(7));
        counts.add(None);
        assert_eq!(counts.take_changes(), opened(&[7]));
        counts.add(same_bucket);
        counts.remove(Some(7));
        assert!(counts.take_changes().is_empty());
        counts.remove(same_bucket);
        assert_eq!(counts.take_changes(), BucketChanges::from([(7, false)]));
    }
}
