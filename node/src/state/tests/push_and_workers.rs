//! Tests the changes for push and workers, and that a snapshot keeps what they store.

use super::*;
use crate::state::once_keys::KEPT_MS;
use crate::state::workers::RETURN_MS;

impl Log {
    /// Applies changes as one proposal. A copy from a snapshot must do exactly the same.
    pub(super) fn propose_all(
        &mut self,
        node: NodeId,
        stamp_ms: u64,
        changes: Vec<Change>,
    ) -> Vec<Applied> {
        let proposal = Proposal { changes, ..self.next(node, stamp_ms, Vec::new()) };
        let mut copy = State::decode(self.state.encode()).unwrap();
        let (mut applied, mut by_copy) = (Vec::new(), Vec::new());
        self.index += 1;
        self.state.apply(self.index, proposal.clone(), &mut applied);
        copy.apply(self.index, proposal, &mut by_copy);
        assert_eq!((&by_copy, copy.dump()), (&applied, self.state.dump()));
        assert_eq!(copy.sessions_bytes(), self.state.sessions_bytes());
        applied
    }

    pub(super) fn step(
        &mut self,
        node: NodeId,
        stamp_ms: u64,
        agent: u64,
        step: WorkerStep,
    ) -> Outcome {
        self.propose_all(node, stamp_ms, vec![Change::Worker { agent, step }]).remove(0).outcome
    }

    /// The agent that serves a key, after its bucket was asked for.
    fn place(&mut self, stamp_ms: u64, key: u64) -> Option<u64> {
        self.propose_all(3, stamp_ms, vec![Change::PlaceBucket(bucket_of(key))]);
        self.state.place_of(key).map(|place| place.agent)
    }

    fn text_of_session(&self, n: u8) -> String {
        self.state.session(session(n)).unwrap().value.text().to_string()
    }
}

fn up(name: u64) -> WorkerStep {
    WorkerStep::Up {
        name,
        application: "chat".into(),
        program: "".into(),
        data: None,
        profile: None,
    }
}

fn merge(target: Target, set: serde_json::Value, remove: &[&str]) -> Change {
    let remove = remove.iter().map(|key| (*key).to_owned()).collect();
    let edit = SessionEdit { set: serde_json::from_value(set).unwrap(), remove };
    let merge = SessionMerge {
        namespace: "/".into(),
        target,
        edit,
        salt: 7,
        max_bytes: 30,
        max_total_bytes: 10_000,
    };
    Change::SessionMerge(Box::new(merge))
}

#[test]
fn known_key_skips_exactly_its_changes_on_any_node_until_it_expires() {
    let mut log = Log::at(FeatureLevel::THIRD);
    log.propose(1, socket_up(1, "/", &[]));
    let mut call = |node, stamp_ms, digest, [first, second, later]: [&str; 3]| {
        let add = |room| {
            let (namespace, target) = ("/".into(), Target::default().into());
            Change::JoinMatching { namespace, target, rooms: rooms(&[room]) }
        };
        let once = Change::Once(Once { key: [1; 16], digest, count: 2, max_keys: None });
        let applied =
            log.propose_all(node, stamp_ms, vec![once, add(first), add(second), add(later)]);
        (applied[0].outcome.clone(), log.rooms_of_socket(1).concat())
    };
    assert_eq!(call(1, 0, 5, ["a", "b", "c"]), (Outcome::Applied, "abc".into()));
    assert_eq!(
        call(2, KEPT_MS - 1, 6, ["d", "e", "f"]),
        (Outcome::KnownKey { digest: 5 }, "abcf".into())
    );
    assert_eq!(call(2, KEPT_MS, 6, ["g", "h", "i"]), (Outcome::Applied, "abcfghi".into()));
}

#[test]
fn merge_changes_the_matching_sessions_that_stay_within_the_limit() {
    let mut log = Log::at(FeatureLevel::THIRD);
    for (n, room) in [(1, "a"), (2, "a"), (3, "a"), (4, "b")] {
        log.propose(1, socket_up(n, "/", &[room]));
    }
    let long = r#"{"name":"a rather long name"}"#;
    for change in [put(2, 0, r#"{"old":1,"kept":2}"#), put(3, 0, long), put(4, 0, "{}")] {
        log.propose(1, change);
    }
    let applied = log.propose_all(2, 0, vec![merge(to(&["a"]), json!({"team": 7}), &["old"])]);
    assert_eq!(applied[0].outcome, Outcome::SessionTooLarge);
    let texts = [1, 2, 3, 4].map(|n| log.text_of_session(n));
    assert_eq!(texts, [r#"{"team":7}"#, r#"{"kept":2,"team":7}"#, long, "{}"]);

    let revision = log.revision(1);
    let target = Target { filter: json!({"team": 7}).try_into().ok(), ..Target::default() };
    assert_eq!(log.state.matching("/", &target), [socket(1), socket(2)]);
    log.propose_all(2, 0, vec![merge(target, json!({"team": 7}), &[])]);
    assert_eq!(log.revision(1), revision, "nothing has changed");
}

#[test]
fn merge_into_many_sessions_stops_at_the_limit_of_all() {
    let mut log = Log::at(FeatureLevel::THIRD);
    (1..=100).for_each(|n| drop(log.propose(1, socket_up(n, "/", &[]))));
    let applied = log.propose_all(2, 0, vec![merge(Target::default(), json!({"team": 7}), &[])]);
    assert_eq!(applied[0].outcome, Outcome::SessionsFull);
    assert!((10_000..11_000).contains(&log.state.sessions_bytes()));
}

#[test]
fn keys_stay_with_their_worker_until_it_is_gone() {
    let mut log = Log::at(FeatureLevel::THIRD);
    assert_eq!(log.place(0, 1), None);
    log.step(1, 0, 10, up(100));
    assert_eq!([1, 2].map(|key| log.place(0, key)), [Some(10); 2]);
    log.step(2, 0, 20, up(200));
    assert_eq!([1, 2, 3, 100, 200].map(|key| log.place(0, key).unwrap()), [10, 10, 20, 10, 20]);

    log.step(1, 0, 10, WorkerStep::Draining);
    assert_eq!([1, 4, 5, 6].map(|key| log.place(0, key).unwrap()), [10, 20, 20, 20]);
    log.step(1, 0, 10, WorkerStep::Gone { may_return: false });
    assert_eq!([1, 100].map(|key| log.place(0, key)), [Some(20); 2]);
}

#[test]
fn worker_of_a_dead_node_keeps_its_keys_if_it_returns_in_time() {
    for (returns_ms, agent) in [(RETURN_MS - 1, 11), (RETURN_MS, 20)] {
        let mut log = Log::at(FeatureLevel::THIRD);
        log.step(1, 0, 10, up(100));
        log.place(0, 1);
        log.step(2, 0, 20, up(200));
        log.declare_down(2, 1, 0);
        assert_eq!(log.place(0, 1), None);
        log.place(returns_ms, 1);
        log.step(2, returns_ms, 11, up(100));
        assert_eq!(log.place(returns_ms, 1), Some(agent));
    }
}

#[test]
fn epoch_of_a_key_grows_with_each_move_and_only_then() {
    let mut log = Log::at(FeatureLevel::FOURTH);
    let mut places = Vec::new();
    let mut note = |log: &mut Log| {
        log.place(0, 1);
        let place = log.state.place_of(1).unwrap();
        places.push((place.agent, place.epoch.unwrap()));
    };
    let gone = || WorkerStep::Gone { may_return: false };
    // Three links with one name, all older than the bucket.
    for (node, agent) in [(1, 10), (2, 20), (3, 30), (3, 31)] {
        log.step(node, 0, agent, up(100));
    }
    note(&mut log);
    log.step(3, 0, 31, gone());
    log.step(3, 0, 40, up(200));
    log.place(0, 2);
    note(&mut log);
    log.declare_down(3, 1, 0);
    assert_eq!(log.state.place_of(1), None, "the next link has no epoch yet");
    note(&mut log);
    for (node, agent) in [(2, 20), (3, 30)] {
        log.step(node, 0, agent, gone());
        note(&mut log);
    }
    assert_eq!(places[0], places[1]);
    assert!(places[1..].is_sorted_by(|a, b| a.0 < b.0 && a.1 < b.1), "{places:?}");
    assert_eq!(log.state.place_of(200).unwrap().epoch, None, "a name can return to its worker");
}

#[test]
fn link_that_moves_keeps_its_keys_and_their_epoch_when_its_old_node_ends() {
    let mut log = Log::at(FeatureLevel::SIXTH);
    log.step(1, 0, 10, up(100));
    log.place(0, 1);
    let before = log.state.place_of(1).unwrap();
    log.step(2, 50, 10, up(100));
    log.step(1, 60, 10, WorkerStep::Gone { may_return: false });
    log.declare_down(3, 1, 0);
    log.place(10_000, 1);
    assert_eq!(log.state.place_of(1), Some(before));
}

#[test]
fn workers_of_two_programs_are_never_listed_together_but_one_without_a_program_joins_any() {
    let mut log = Log::at(FeatureLevel::ELEVENTH);
    let of = |name, program: &str| WorkerStep::Up {
        name,
        application: "chat".into(),
        program: program.into(),
        data: None,
        profile: None,
    };
    for (agent, program) in [(10, ""), (11, "chat.js"), (12, ""), (13, "chat.js")] {
        assert_eq!(log.step(1, 0, agent, of(agent, program)), Outcome::Applied);
    }
    assert_eq!(log.step(2, 0, 20, of(20, "staff.js")), Outcome::OtherProgram("chat.js".into()));
    for agent in [11, 13] {
        log.step(1, 0, agent, WorkerStep::Gone { may_return: false });
    }
    assert_eq!(log.step(2, 0, 21, of(20, "staff.js")), Outcome::Applied);
}

#[test]
fn workers_of_two_applications_are_never_listed_together() {
    let mut log = Log::at(FeatureLevel::THIRD);
    let other = || WorkerStep::Up {
        name: 200,
        application: "game".into(),
        program: "".into(),
        data: None,
        profile: None,
    };
    log.step(1, 0, 10, up(100));
    assert_eq!(log.step(2, 0, 20, other()), Outcome::OtherApplication("chat".into()));
    assert_eq!(log.state.place_of(200), None);
    log.declare_down(2, 1, 0);
    assert_eq!(log.step(2, 0, 21, other()), Outcome::Applied);
}

fn ticket() -> Change {
    Change::Ticket(Box::new(Ticket::for_rooms(&[&["a"], &["b"], &["c"]])))
}

#[test]
fn ticket_takes_a_number_for_each_packet_and_is_applied_once() {
    let mut log = Log::at(FeatureLevel::THIRD);
    let before = log.state.node(1).unwrap().last_seq;
    let once = || Change::Once(Once { key: [1; 16], digest: 1, count: 3, max_keys: None });
    let changes = vec![once(), ticket(), once(), ticket(), ticket()];
    let first = Proposal { changes: changes.clone(), ..log.next(1, 0, Vec::new()) };
    let applied = log.propose_all(1, 0, changes);
    let results = applied.iter().map(|change| (change.seq - before, change.effects.len()));
    assert_eq!(results.collect::<Vec<_>>(), [(1, 0), (4, 1), (5, 0), (8, 0), (11, 1)]);
    assert_eq!(applied[3].outcome, Outcome::Skipped);
    let mut again = Vec::new();
    let verdict = log.state.apply(log.index + 1, first, &mut again);
    assert_eq!((verdict, again), (Verdict::Applied { skipped: 5 }, Vec::new()));
    assert_eq!(log.state.node(1).unwrap().last_seq, before + 11);
}

#[test]
fn no_client_recovers_across_a_ticket() {
    let mut log = Log::at(FeatureLevel::THIRD);
    let up = |n| recovery::up(n, recovery::LARGE_WINDOW, &[]);
    log.propose_all(1, 0, vec![up(1), up(2), recovery::packet(Target::default())]);
    let before = LogPosition { index: log.index, position: 2 };
    log.propose_all(1, 0, vec![ticket()]);
    let after = LogPosition { index: log.index, position: 2 };
    let claims = vec![recovery::claim(1, before, 7), recovery::claim(2, after, 8)];
    let outcomes = log.propose_all(1, 0, claims).into_iter().map(|claim| claim.outcome);
    assert_eq!(outcomes.collect::<Vec<_>>(), [EVICTED, Outcome::Applied]);
}

#[test]
fn notice_is_an_effect_of_its_own_in_both_of_its_forms() {
    let mut log = Log::at(FeatureLevel::THIRD);
    let notice = AddressedNotice { to: 2, namespace: "/".into(), message: "n".into() };
    let (target, payload) =
        (Target::of_notice(2), crate::protocol::socketio::Payload::ack("{}", Vec::new()));
    let packet = Packet { namespace: "/".into(), target, payload, ack: None, uncompressed: false };
    let changes = vec![Change::Notice(Box::new(notice)), Change::Packet(Box::new(packet))];
    for applied in log.propose_all(1, 0, changes) {
        assert!(matches!(applied.effects[..], [Effect::Notice { to: 2, .. }]), "{applied:?}");
    }
}
