//! A run must have the results that its packets have one by one. `digests.rs` compares the states
//! of long logs.

use super::*;

fn packets(count: usize) -> Vec<Change> {
    (0..count).map(|number| packet(to(&[&number.to_string()]))).collect()
}

/// Applies each list of changes with the same first sequence number, with runs and without.
fn assert_runs_change_nothing(proposals: &[Vec<Change>]) {
    let results = [Change::into_runs, |changes| changes].map(|convert| {
        let mut log = Log::at(FeatureLevel::NINTH);
        log.propose(1, up(1, LARGE_WINDOW, &["1"]));
        let head = log.next(1, 0, Vec::new());
        let mut results = Vec::new();
        for changes in proposals {
            let (verdict, mut applied) =
                log.apply(Proposal { changes: convert(changes.clone()), ..head });
            Applied::split_runs(&mut applied);
            results.push((verdict, applied));
        }
        (results, log.state)
    });
    assert_eq!(results[0], results[1]);
}

#[test]
fn repeated_proposal_applies_only_the_new_packets_of_a_run() {
    assert_runs_change_nothing(&[packets(2), packets(5), packets(5), packets(3)]);
}

#[test]
fn known_key_skips_only_the_packets_of_its_call() {
    let once = vec![Change::Once(Once { key: [1; 16], digest: 1, count: 2, max_keys: None })];
    assert_runs_change_nothing(&[[once.clone(), packets(3), once, packets(5)].concat()]);
}
