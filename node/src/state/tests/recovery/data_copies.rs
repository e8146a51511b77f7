//! The copies of `socket.data`.

use super::shared_windows::shared;
use super::*;
use crate::state::{NewData, PatchPiece, TextPatch};

const TERMS: RecoveryTerms = RecoveryTerms { max_bytes: 1_000, ..LARGE_WINDOW };

fn write(n: u8, claim: u64, data: &str, read_at: Option<u64>) -> Change {
    let data = NewData::Whole(data.into());
    Change::CopyData(Box::new(CopyData { socket: socket(n), claim, data, read_at }))
}

/// Appends `text` to the first `len` bytes of the copy.
fn patch(n: u8, base: u64, len: u32, text: &str) -> Change {
    let pieces = vec![PatchPiece(String::new(), 0, len), PatchPiece(text.into(), 0, 0)];
    let data = NewData::Patch { base, patch: TextPatch(pieces) };
    Change::CopyData(Box::new(CopyData { socket: socket(n), claim: 0, data, read_at: Some(0) }))
}

fn copy(log: &Log, n: u8) -> Option<&str> {
    log.state.data_copy(socket(n)).unwrap().text.as_deref()
}

fn with_copy(data: &str) -> Log {
    with_copy_at(FeatureLevel::TENTH, data)
}

fn with_copy_at(level: FeatureLevel, data: &str) -> Log {
    let mut log = Log::at(level);
    for n in 1..=3 {
        log.propose(1, up(n, TERMS, &[]));
    }
    log.propose(1, write(1, 0, data, Some(0)));
    log
}

#[test]
fn copy_outlives_its_node_and_ignores_an_older_claim() {
    let mut log = with_copy("first");
    log.declare_down(2, 1, 0);
    log.propose(2, claim(1, LogPosition::default(), 7));
    for read_at in [None, Some(log.index)] {
        log.propose(2, write(1, 0, "late", read_at));
        assert_eq!(copy(&log, 1), Some("first"));
    }
    log.propose(2, write(1, 7, "second", Some(0)));
    assert_eq!(copy(&log, 1), Some("second"));
}

#[test]
fn repeated_data_of_a_worker_wins_over_the_end_of_its_connection_only() {
    let mut log = with_copy_at(FeatureLevel::ELEVENTH, "first");
    let data = NewData::Last("repeated".into());
    let write = CopyData { socket: socket(1), claim: 0, data, read_at: None };
    log.propose_all(2, 0, vec![Change::CopyData(Box::new(write))]);
    for (key, expected) in [(0, "repeated"), (7, "own")] {
        let end =
            Change::SocketDetached { socket: socket(1), claim: key, data: Some("own".into()) };
        log.propose_all(1, 0, vec![end]);
        let history = log.state.history(&socket(1).to_bits()).unwrap();
        assert_eq!(history.data.as_deref(), Some(expected));
        log.propose(1, claim(1, LogPosition::default(), key + 7));
    }
}

#[test]
fn older_data_of_the_owner_does_not_undo_the_data_of_a_join() {
    let mut log = with_copy("first");
    let joined = log.position(2, write(1, 0, "joined", None)).index;
    log.propose(1, write(1, 0, "older", Some(joined - 1)));
    assert_eq!(copy(&log, 1), Some("joined"));
    log.propose(1, write(1, 0, "newer", Some(joined)));
    assert_eq!(copy(&log, 1), Some("newer"));
}

#[test]
fn data_of_a_detached_socket_becomes_its_copy_at_the_claim() {
    let mut log = with_copy("first");
    log.propose(1, detached_with(1, 0, "last"));
    assert_eq!(copy(&log, 1), None);
    assert_eq!(data(&log.propose(2, claim(1, LogPosition::default(), 7))), Some("last"));
    assert_eq!(copy(&log, 1), Some("last"));
}

#[test]
fn copy_beyond_the_limit_is_dropped_and_displaces_nothing() {
    let large = "d".repeat(900);
    let mut log = with_copy(&large);
    log.propose(1, packet(Target::default()));
    log.propose(1, detached_with(3, 0, &large));
    log.propose(1, write(2, 0, "small", Some(0)));
    log.propose(1, write(2, 0, &large, Some(0)));
    assert_eq!([copy(&log, 1), copy(&log, 2)], [Some(&*large), None]);
    let stats = log.state.window_stats();
    assert_eq!((stats.packets, stats.data_bytes), (1, 900));
}

#[test]
fn patch_applies_only_to_its_base_and_within_the_limit() {
    let mut log = with_copy("first");
    log.propose(1, patch(1, 1, 5, " second"));
    log.propose(1, patch(1, 1, 5, " other"));
    assert_eq!(copy(&log, 1), Some("first second"));
    log.propose(1, patch(1, 2, 5, &"d".repeat(1000)));
    assert_eq!(copy(&log, 1), None);
    log.propose(1, patch(1, 3, 0, "without a base"));
    assert_eq!(copy(&log, 1), None);
}

#[test]
fn late_write_replaces_the_data_of_a_detached_socket_from_level_10_on() {
    let recovered = |level| {
        let mut log = with_copy_at(level, "first");
        log.propose(1, detached_with(1, 0, "at the end"));
        log.propose(2, write(1, 0, "late", None));
        log.propose(2, claim(1, LogPosition::default(), 7));
        assert_eq!(log.state.window_stats().data_bytes, 0);
        log.state.data_copy(socket(1)).map(|copy| (copy.text.clone().unwrap(), copy.version))
    };
    assert_eq!(recovered(FeatureLevel::NINTH), Some(("at the end".into(), 0)));
    assert_eq!(recovered(FeatureLevel::TENTH), Some(("late".into(), 3)));
}

fn a_change() -> impl Strategy<Value = Change> {
    let with_data = || (1..=4_u8, 0..2_u64, (1..700_usize).prop_map(|len| "d".repeat(len)));
    prop_oneof![
        2 => (1..=4_u8).prop_map(|n| shared(up(n, TERMS, &[]))),
        6 => with_data().prop_map(|(n, claim, data)| write(n, claim, &data, None)),
        4 => (with_data(), 1..4_u64, 0..300_u32).prop_map(|((n, _, data), base, len)| patch(n, base, len, &data)),
        2 => with_data().prop_map(|(n, claim, data)| detached_with(n, claim, &data)),
        2 => (1..=4_u8).prop_map(|n| claim(n, LogPosition::default(), 1)),
        1 => (1..=4_u8).prop_map(disconnect),
    ]
}

proptest! {
    #[test]
    fn copies_keep_their_limit_and_survive_a_snapshot(changes in prop::collection::vec(a_change(), 1..40)) {
        let mut log = Log::at(FeatureLevel::TENTH);
        for change in changes {
            log.propose(1, change);
            prop_assert!(log.state.shared_windows.copy_bytes() <= TERMS.max_bytes);
            prop_assert_eq!(&State::decode(log.state.encode()).unwrap(), &log.state);
        }
    }
}
