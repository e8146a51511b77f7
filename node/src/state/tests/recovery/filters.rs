//! Packets for other sessions do not refuse a recovery.

use super::*;

/// Has room for two packets.
const SMALL_WINDOW: RecoveryTerms = RecoveryTerms { max_bytes: 800, ..LARGE_WINDOW };

fn to_session(filter: serde_json::Value) -> Change {
    packet(Target { filter: Some(filter.try_into().unwrap()), ..Target::default() })
}

/// The socket 1 belongs to the user 7, and its node has died.
fn quiet_user(keys: &[&str]) -> Log {
    let mut log = Log::at(FeatureLevel::FOURTH);
    log.propose(1, put(1, 0, r#"{"user":7,"team":"a"}"#));
    log.propose(1, up(1, SMALL_WINDOW, &[]));
    log.propose(2, Change::WindowKeys(rooms(keys).into_vec()));
    log.declare_down(2, 1, 0);
    log
}

fn evict_all(log: &mut Log) {
    for _ in 0..3 {
        log.propose(2, packet(to(&["elsewhere"])));
    }
    let restored = State::decode(log.state.encode()).unwrap();
    assert_eq!(restored, log.state);
    log.state = restored;
}

#[test]
fn evicted_packet_refuses_only_the_sessions_that_it_may_have_been_for() {
    let unindexed = Outcome::Refused(ClaimRefusal::UnindexedFilter);
    for (filter, outcome) in [
        (json!({"user": 8}), Outcome::Applied),
        (json!({"user": "7"}), Outcome::Applied),
        (json!({"user": 8, "team": "a"}), Outcome::Applied),
        (json!({"user": 7.0}), EVICTED),
        (json!({"team": "b"}), unindexed),
    ] {
        let mut log = quiet_user(&["user"]);
        log.propose(2, to_session(filter.clone()));
        evict_all(&mut log);
        assert_eq!(
            log.propose(2, claim(1, LogPosition::default(), 7)).outcome,
            outcome,
            "{filter}"
        );
    }
}

#[test]
fn packet_from_before_its_key_is_still_replayed_and_still_missed() {
    let mut log = quiet_user(&[]);
    let early = log.position(2, to_session(json!({"user": 7})));
    log.propose(2, Change::WindowKeys(vec!["user".into()]));
    let late = log.position(2, to_session(json!({"user": 7})));
    let mut kept = Log { index: log.index, state: State::decode(log.state.encode()).unwrap() };
    assert_eq!(
        missed(&kept.propose(2, claim(1, LogPosition::default(), 7))),
        Some(vec![early, late])
    );
    log.propose(2, packet(to(&["elsewhere"])));
    let refused = log.propose(2, claim(1, LogPosition::default(), 7));
    assert_eq!(refused.outcome, Outcome::Refused(ClaimRefusal::UnindexedFilter));
}

#[test]
fn room_of_a_value_ends_with_its_last_member_and_packet() {
    let mut log = quiet_user(&["user"]);
    for user in [7, 8] {
        log.propose(2, to_session(json!({"user": user})));
    }
    evict_all(&mut log);
    assert_eq!(log.state.windows["/"].values.channels().count(), 1);
    log.propose(2, put(1, log.revision(1), "{}"));
    assert_eq!(log.state.windows["/"].values.channels().count(), 0);
    assert_eq!(missed(&log.propose(2, claim(1, LogPosition::default(), 7))), None);
}

#[test]
fn windows_get_the_first_eight_keys_of_any_node_from_level_four_on() {
    let names = || (0..10).map(|n| format!("k{n}"));
    let mut log = Log::at(FeatureLevel::THIRD);
    log.state = log.state.with_session_keys(SessionKeys::new(names()));
    assert_eq!(log.state.missing_window_keys(), None);
    log.state.feature_level = FeatureLevel::FOURTH;
    log.propose(1, log.state.missing_window_keys().unwrap());
    assert!(log.state.window_keys.0.iter().map(|(name, _)| name.to_string()).eq(names().take(8)));
    assert_eq!(log.state.missing_window_keys(), None);
}
