//! What a dead node leaves behind ends in small steps, and in time for its clients.

use prost::Message as _;

use super::recovery::{LARGE_WINDOW, detached, packet, up};
use super::*;
use crate::state::sessions::SPARE_AFTER_MS;

#[test]
fn only_sessions_that_nobody_can_return_to_are_freed_and_only_after_their_hook() {
    let mut log = Log::at(FeatureLevel::FOURTH);
    log.propose(2, Change::HearDeparted);
    let Change::SocketUp(mut kept) = socket_up(3, "/", &[]) else { unreachable!() };
    kept.keep_session_ms = SESSION_TTL_MS;
    let ups = [socket_up(1, "/", &[]), socket_up(2, "/", &[]), up(4, LARGE_WINDOW, &[])];
    for change in ups.into_iter().chain([Change::SocketUp(kept)]) {
        log.propose(1, change);
    }
    log.propose(2, socket_up(5, "/", &[]));
    // The socket of session 6 is still in its middleware.
    for n in 1..=6 {
        log.propose(2, put(n, log.revision(n), r#"{"a":1}"#));
    }
    let each = log.state.sessions_bytes() / 6;
    assert_eq!(log.state.lost_sessions_bytes(0, |_| false), 0);
    assert_eq!(log.state.lost_sessions_bytes(0, |node| node == 1), 4 * each);
    log.declare_down(2, 1, 0);
    assert_eq!(log.state.lost_sessions_bytes(0, |_| false), 4 * each);
    log.propose(2, Change::DropEndedSockets { max_dropped: 100 });
    assert_eq!(log.state.sessions_to_free(0, 0, 100), []);
    assert_eq!(log.state.sessions_to_free(60_000, u64::MAX, 100), []);

    log.propose(2, Change::DepartedTold { end: u64::MAX });
    let lost = [1, 2].map(|n| Change::SessionDestroy { session: session(n) });
    assert_eq!(log.state.sessions_to_free(0, 0, 100), lost);
    assert_eq!(log.state.sessions_to_free(0, 5 * each, 100), lost[..1]);
    assert_eq!(log.state.sessions_to_free(0, 6 * each, 100), []);
    assert_eq!(log.state.sessions_to_free(59_999, u64::MAX, 100), []);
    assert_eq!(log.state.sessions_to_free(60_000, u64::MAX, 100), lost, "also with free memory");
    for change in lost {
        log.propose(2, change);
    }
    assert_eq!(log.state.lost_sessions_bytes(0, |_| false), 0);
}

#[test]
fn only_empty_sessions_that_stay_unused_end_early() {
    let mut log = Log::at(FeatureLevel::FIFTH);
    let touch = |n| Change::SessionTouch { session: session(n), keep_ms: SESSION_TTL_MS };
    log.propose_all(1, 0, (1..=5).map(touch).collect());
    log.propose(1, put(1, log.revision(1), r#"{"a":1}"#));
    log.propose(1, socket_up(2, "/", &[]));
    assert_eq!(log.state.empty_sessions_to_free(SPARE_AFTER_MS, 0, 100), []);

    log.state.feature_level = FeatureLevel::SIXTH;
    let bytes = log.state.sessions_bytes();
    assert_eq!(log.state.empty_sessions_to_free(SPARE_AFTER_MS - 1, 0, 100), []);
    assert_eq!(log.state.empty_sessions_to_free(SPARE_AFTER_MS, bytes, 100), []);
    assert_eq!(log.state.empty_sessions_to_free(SPARE_AFTER_MS, bytes - 1, 100).len(), 1);
    let changes = log.state.empty_sessions_to_free(SPARE_AFTER_MS, 0, 100);
    assert_eq!(changes.len(), 3);
    log.propose_at(2, SPARE_AFTER_MS, touch(3));
    log.propose_all(1, SPARE_AFTER_MS, changes);
    let stays = [1, 2, 3, 4, 5].map(|n| log.state.session(session(n)).is_some());
    assert_eq!(stays, [true, true, true, false, false]);
}

#[test]
fn from_level_four_sockets_expire_in_steps() {
    for (level, expected) in [(FeatureLevel::THIRD, &[0][..]), (FeatureLevel::FOURTH, &[56, 0])] {
        let mut log = Log::at(level);
        for n in 0..=u8::MAX {
            log.propose(1, up(n, LARGE_WINDOW, &[]));
            log.propose(1, detached(n, 0));
        }
        let mut left = Vec::new();
        while let Some(step) = log.state.next_window_expiries(1_000).pop() {
            log.propose_at(2, 1_000, step);
            left.push(log.state.window_stats().detached);
        }
        assert_eq!(left, expected);
    }
}

#[test]
fn short_window_names_a_size_for_the_needed_time() {
    let mut log = Log::new();
    log.propose(1, up(1, RecoveryTerms { max_age_ms: 120_000, max_bytes: 1 << 20 }, &[]));
    log.propose(1, packet(Target::default()));
    assert_eq!(log.state.short_windows(5_000, 45_000), []);
    for _ in 0..4_000 {
        log.propose(1, packet(Target::default()));
    }
    let short = ShortWindow { namespace: "/".into(), covered_ms: 5_000, needed_bytes: 12 << 20 };
    assert_eq!(log.state.short_windows(5_000, 45_000), [short]);
    assert_eq!(log.state.short_windows(45_000, 45_000), []);
}

#[test]
fn snapshot_with_long_lists_has_the_bytes_of_one_message() {
    let mut log = Log::at(FeatureLevel::FOURTH);
    log.propose(1, Change::WindowKeys(["user".into()].into()));
    log.propose(1, up(1, LARGE_WINDOW, &["a"]));
    for key in 0..3 {
        log.propose(1, packet(to(&["a"])));
        log.propose(1, Change::Once(Once { key: [key; 16], digest: 1, count: 0, max_keys: None }));
    }
    let bytes = log.state.encode();
    let whole = flotilla_proto::state::Snapshot::decode(&bytes[..]).unwrap();
    assert_eq!((whole.windows[0].packets.len(), whole.once_keys.len()), (3, 3));
    assert_eq!(whole.encode_to_vec(), bytes);
}
