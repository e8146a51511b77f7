//! A call in slices has the result of the whole change, whatever happens between the slices.

use super::selection::{crowd, targets};
use super::*;
use crate::state::CallKey;

fn merge(target: Target, value: serde_json::Value) -> Change {
    Change::SessionMerge(Box::new(SessionMerge {
        namespace: "/".into(),
        target,
        edit: SessionEdit { set: serde_json::from_value(value).unwrap(), remove: Vec::new() },
        salt: 7,
        max_bytes: 40,
        max_total_bytes: u64::MAX,
    }))
}

fn changes(target: &Target) -> [Change; 4] {
    let namespace = Namespace::from("/");
    let boxed = || Box::new(target.clone());
    [
        Change::JoinMatching { namespace: "/".into(), target: boxed(), rooms: rooms(&["ten4"]) },
        Change::leave_matching("/".into(), target.clone(), rooms(&["half0", "half1"])),
        // This is too large for the sessions of users with two digits.
        merge(target.clone(), json!({"team": "0123456789"})),
        Change::DisconnectMatching { namespace, target: boxed(), close: true },
    ]
}

impl Log {
    fn with_sockets(count: u8) -> Self {
        let mut log = Self::at(FeatureLevel::EIGHTH);
        (1..=count).for_each(|n| _ = log.propose(1, socket_up(n, "/", &["half0"])));
        log
    }

    /// Changes one socket. A copy from a snapshot must do the same.
    fn slice(&mut self) -> Effects {
        self.propose_all(3, 0, vec![Change::NextSlice { budget: 1 }]).remove(0).effects
    }

    fn finish_calls(&mut self) -> Vec<Effect> {
        let mut effects = Vec::new();
        while self.state.running_calls() > 0 {
            effects.extend(self.propose(1, Change::NextSlice { budget: 20 }).effects);
        }
        effects
    }
}

#[test]
fn slices_have_the_effects_of_the_whole_change_also_while_a_dead_node_has_rows() {
    let mut log = crowd();
    log.state.feature_level = FeatureLevel::EIGHTH;
    log.declare_down(1, 2, 0);
    for change in targets().iter().flat_map(changes) {
        let [mut whole, mut sliced] = [(); 2].map(|()| Log { state: log.state.clone(), ..log });
        let expected = whole.propose(1, change.clone());
        sliced.propose(3, change.clone().in_slices(None));
        let mut effects = sliced.finish_calls();
        let Some(Effect::CallEnded { outcome, .. }) = effects.pop() else { panic!("{change:?}") };
        effects.retain(|effect| *effect != Effect::CallAdvanced);
        assert_eq!(
            (outcome, &effects[..]),
            (expected.outcome, &expected.effects[..]),
            "{change:?}"
        );
        assert!(sliced.state.sockets == whole.state.sockets, "{change:?}");
    }
}

#[test]
fn snapshot_keeps_each_kind_of_call_and_another_node_finishes_it() {
    for change in changes(&Target { filter: json!({}).try_into().ok(), ..to(&["half0"]) }) {
        let mut log = Log::with_sockets(3);
        log.propose(2, change.in_slices(Some(CallKey([1; 16]))));
        log.declare_down(1, 2, 0);
        for _ in 0..2 {
            assert!(matches!(log.slice()[..], [_, Effect::CallAdvanced]));
            let restored = State::decode(log.state.encode()).unwrap();
            assert_eq!(restored.sliced_calls, log.state.sliced_calls);
        }
        assert!(matches!(log.slice()[..], [_, Effect::CallEnded { .. }]));
        assert!(log.slice().is_empty());
    }
}

#[test]
fn each_slice_reports_its_failed_joins_and_the_state_keeps_none_of_them() {
    let mut log = Log::with_sockets(3);
    let names: Vec<String> =
        (1..max_rooms(log.state.feature_level())).map(|number| number.to_string()).collect();
    let names: Vec<&str> = names.iter().map(String::as_str).collect();
    for n in [1, 3] {
        log.propose(1, join(n, &names));
    }
    let [join_all, ..] = changes(&to(&[]));
    let effects = log.propose(2, join_all.in_slices(None)).effects;
    let [Effect::CallRuns { began }] = effects[..] else { panic!("{effects:?}") };
    let failures = [(); 3].map(|()| {
        let effects = log.slice();
        let restored = State::decode(log.state.encode()).unwrap();
        assert_eq!(restored.sliced_calls, log.state.sliced_calls);
        effects.contains(&Effect::CallJoinsFailed { began, sockets: 1 })
    });
    assert_eq!(failures, [true, false, true]);
    assert_eq!(log.rooms_of_socket(2), ["half0", "ten4"]);
}

#[test]
fn later_call_wins_for_every_socket() {
    let mut log = Log::with_sockets(3);
    let [join, ..] = changes(&to(&[]));
    log.propose(1, join.in_slices(None));
    log.slice();
    log.propose(2, Change::leave_matching("/".into(), to(&[]), rooms(&["ten4"])).in_slices(None));
    log.finish_calls();
    assert_eq!([1, 2, 3].map(|n| log.rooms_of_socket(n)), [["half0"]; 3]);
}

#[test]
fn session_of_several_sockets_is_written_once() {
    let mut log = Log::with_sockets(1);
    for n in [2, 3] {
        let Change::SocketUp(up) = socket_up(n, "/", &[]) else { unreachable!() };
        log.propose(1, Change::SocketUp(Box::new(SocketUp { session: session(1), ..*up })));
    }
    log.propose(1, merge(to(&[]), json!({"seen": false})).in_slices(None));
    log.slice();
    log.propose(2, merge(to(&["half0"]), json!({"seen": true})));
    assert_eq!([log.slice().len(), log.slice().len(), log.state.running_calls()], [1, 1, 0]);
    assert_eq!(log.state.session(session(1)).unwrap().value.object()["seen"], true);
}

#[test]
fn retry_with_the_same_key_waits_for_the_running_call() {
    let mut log = Log::with_sockets(2);
    let call = |log: &mut Log, digest| {
        let once = Once { key: [1; 16], digest, count: 1, max_keys: None };
        let change = merge(to(&[]), json!({"a": 1})).in_slices(Some(CallKey(once.key)));
        let applied = log.propose_all(1, 0, vec![Change::Once(once), change]);
        applied.into_iter().flat_map(|it| it.effects).collect::<Vec<_>>()
    };
    let first = call(&mut log, 7);
    assert!(matches!(first[..], [Effect::CallRuns { .. }]));
    log.slice();
    assert_eq!((call(&mut log, 7), call(&mut log, 8)), (first, vec![]));
    log.slice();
    assert_eq!((call(&mut log, 7), log.state.running_calls()), (vec![], 0));
}

#[test]
fn threshold_counts_each_socket_once_and_uses_the_index() {
    let state = crowd().state;
    let of_user = Target { filter: json!({"user": 6}).try_into().ok(), ..to(&[]) };
    for (target, count) in [(to(&[]), 117), (to(&["half0", "ten1", "none"]), 65), (of_user, 3)] {
        assert!(state.may_visit_more_than(count - 1, "/", &target));
        let is_large = [count - 1, count].map(|most| state.visits_more_than(most, "/", &target));
        assert_eq!(is_large, [true, false], "{target:?}");
    }
}
