//! Compares the state with the rules of `docs/guides/token-authentication.md`, for generated sequences.
//!
//! The model has names in place of hashes. The state goes through a snapshot at each step.

use std::collections::BTreeSet;

use proptest::prelude::*;
use serde_json::{Map, Value};

use super::logins::{login, merge, recovery, step};
use super::recovery::{LARGE_WINDOW, claim, detached, disconnect, missed, packet, up};
use super::*;

/// A room, or a value of the session's key `role`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Right {
    Room(&'static str),
    Role(&'static str),
}

type Rights = BTreeSet<Right>;

#[derive(Clone, Debug)]
enum Step {
    Give {
        right: Right,
        is_call: bool,
    },
    Take {
        right: Right,
        is_call: bool,
    },
    Renew(Rights),
    Reconnect,
    LoseConnection,
    /// The node is declared dead. It then returns, and reclaims the socket.
    PauseNode {
        calls_reconnect: bool,
    },
    /// With the last token, or with another one.
    Recover(Option<Rights>),
}

fn a_token() -> impl Strategy<Value = Rights> {
    let rooms = prop::sample::subsequence(vec![Right::Room("a"), Right::Room("b")], 0..=2);
    let role = prop::sample::subsequence(vec![Right::Role("guest"), Right::Role("admin")], 0..=1);
    (rooms, role).prop_map(|(rooms, role)| rooms.into_iter().chain(role).collect())
}

fn a_step() -> impl Strategy<Value = Step> {
    let all = vec![Right::Room("a"), Right::Room("b"), Right::Role("guest"), Right::Role("admin")];
    let change = (prop::sample::select(all), prop::bool::weighted(0.7));
    prop_oneof![
        3 => change.clone().prop_map(|(right, is_call)| Step::Give { right, is_call }),
        2 => change.prop_map(|(right, is_call)| Step::Take { right, is_call }),
        2 => a_token().prop_map(Step::Renew),
        2 => Just(Step::Reconnect),
        1 => Just(Step::LoseConnection),
        1 => any::<bool>().prop_map(|calls_reconnect| Step::PauseNode { calls_reconnect }),
        4 => prop::option::of(a_token()).prop_map(Step::Recover),
    ]
}

/// The rooms and the session of a token.
fn claims(token: &Rights) -> (Vec<&'static str>, Value) {
    let (mut names, mut session) = (vec!["user:ann"], json!({}));
    for right in token {
        match *right {
            Right::Room(name) => names.push(name),
            Right::Role(role) => session["role"] = role.into(),
        }
    }
    (names, session)
}

fn change(n: u8, right: Right, gives: bool, is_call: bool) -> Change {
    let id = rooms(&[socket(n).as_str()]);
    let target =
        if is_call { Target { rooms: id, ..Target::default() } } else { Target::by_id(id) };
    let namespace = "/".into();
    match (right, gives) {
        (Right::Room(name), true) => {
            Change::JoinMatching { namespace, target: target.into(), rooms: rooms(&[name]) }
        }
        (Right::Room(name), false) => {
            Change::LeaveMatching { namespace, target: target.into(), rooms: rooms(&[name]) }
        }
        (Right::Role(role), true) => {
            let set = Map::from_iter([("role".to_owned(), role.into())]);
            merge(target, SessionEdit { set, remove: Vec::new() })
        }
        (Right::Role(_), false) => {
            merge(target, SessionEdit { set: Map::new(), remove: vec!["role".to_owned()] })
        }
    }
}

fn reconnect(n: u8) -> Change {
    reconnect_in(ReconnectMode::RequireGiven, n)
}

fn reconnect_in(mode: ReconnectMode, n: u8) -> Change {
    let target = to(&[socket(n).as_str()]).into();
    Change::ReconnectMatching { namespace: "/".into(), target, mode }
}

fn reclaim(n: u8, key: u64) -> Change {
    let Change::SocketClaim(claim) = claim(n, LogPosition::default(), key) else { unreachable!() };
    Change::SocketClaim(Box::new(SocketClaim { renews: true, ..*claim }))
}

/// One socket, as the table describes it.
#[derive(Default)]
struct Model {
    number: u8,
    claim: u64,
    is_offline: bool,
    token: Rights,
    has: Rights,
    from_calls: Rights,
    /// After `reconnect`: what calls had given until then.
    to_confirm: Option<Rights>,
}

impl Model {
    fn connect(log: &mut Log, number: u8, token: Rights) -> Self {
        let (names, session) = claims(&token);
        step(log, 1, login(number, 1, &names, &session, vec![up(number, LARGE_WINDOW, &names)]));
        step(log, 1, put(number, 0, &session.to_string()));
        Self { number, has: token.clone(), token, ..Self::default() }
    }

    fn set(&mut self, right: Right, gives: bool) {
        let is_role = |right: &Right| matches!(right, Right::Role(_));
        self.has.retain(|other| *other != right && !(is_role(other) && is_role(&right)));
        self.has.extend(gives.then_some(right));
        self.from_calls = &self.from_calls & &self.has;
    }

    fn is_connected(&self) -> bool {
        !self.is_offline && self.to_confirm.is_none()
    }

    fn run(&mut self, log: &mut Log, next: Step) {
        let n = self.number;
        match next {
            Step::Give { right, is_call } => {
                step(log, 2, change(n, right, true, is_call));
                self.set(right, true);
                self.from_calls.extend(is_call.then_some(right));
            }
            Step::Take { right, is_call } => {
                step(log, 2, change(n, right, false, is_call));
                self.set(right, false);
            }
            Step::Renew(token) => self.renew(log, token),
            Step::Reconnect => {
                step(log, 2, reconnect(n));
                self.to_confirm.get_or_insert_default().append(&mut self.from_calls);
            }
            Step::LoseConnection => {
                step(log, 1, detached(n, self.claim));
                self.is_offline = true;
            }
            Step::PauseNode { calls_reconnect } => {
                log.declare_down(2, 1, 0);
                if calls_reconnect {
                    self.run(log, Step::Reconnect);
                }
                log.register(1, log.index);
                if !self.is_offline {
                    let outcome = step(log, 1, reclaim(n, self.claim)).outcome;
                    assert_eq!(outcome == Outcome::Applied, self.is_connected());
                }
            }
            Step::Recover(token) => self.recover(log, token.unwrap_or_else(|| self.token.clone())),
        }
    }

    fn renew(&mut self, log: &mut Log, token: Rights) {
        let lost = (&self.token - &token).into_iter().map(|right| (right, false));
        let mut edits: Vec<_> = (&token - &self.token).into_iter().map(|it| (it, true)).collect();
        edits.splice(..0, lost);
        let changes = edits.iter().map(|(right, gives)| change(self.number, *right, *gives, false));
        let (names, session) = claims(&token);
        let Change::Login(mut login) = login(self.number, 1, &names, &session, changes.collect())
        else {
            unreachable!()
        };
        login.claim = self.claim;
        let is_applied = step(log, 1, Change::Login(login)).outcome == Outcome::Applied;
        assert_eq!(is_applied, self.is_connected());
        if is_applied {
            for (right, gives) in edits {
                self.set(right, gives);
            }
            self.token = token;
        }
    }

    fn recover(&mut self, log: &mut Log, token: Rights) {
        let (names, session) = claims(&token);
        let outcome = step(log, 1, recovery(self.number, &names, &session)).outcome;
        let to_confirm = self.to_confirm.take();
        let is_enough = to_confirm.iter().chain([&self.token]).all(|it| token.is_superset(it));
        assert_eq!(outcome == Outcome::Applied, is_enough);
        if !is_enough {
            *self = Self::connect(log, self.number + 1, token);
            return;
        }
        for right in if to_confirm.is_some() { token.clone() } else { &token - &self.token } {
            self.set(right, true);
        }
        (self.token, self.claim, self.is_offline) = (token, 7, false);
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(128))]

    #[test]
    fn socket_has_the_rights_of_the_table(
        token in a_token(),
        steps in prop::collection::vec(a_step(), 1..24),
    ) {
        let mut log = Log::at(FeatureLevel::FIFTH);
        let mut model = Model::connect(&mut log, 1, token);
        for next in steps {
            model.run(&mut log, next);
            let (names, values) = claims(&model.has);
            let found = log.rooms_of_socket(model.number);
            prop_assert_eq!(BTreeSet::from_iter(found), BTreeSet::from_iter(names));
            let session = log.state.session(session(model.number)).unwrap();
            prop_assert_eq!(json!(session.value.object()), values);
        }
    }
}

#[test]
fn socket_keeps_no_value_of_a_call_through_a_shared_session() {
    for (is_call, enters_first) in [(true, true), (true, false), (false, true), (false, false)] {
        let mut log = Log::at(FeatureLevel::FIFTH);
        Model::connect(&mut log, 1, Rights::new());
        let Change::SocketUp(mut up) = up(2, LARGE_WINDOW, &[]) else { unreachable!() };
        up.session = session(1);
        let enter = login(2, 1, &["user:ann"], &json!({}), vec![Change::SocketUp(up)]);
        let give = change(1, Right::Role("admin"), true, is_call);
        log.propose_all(1, 0, if enters_first { vec![enter, give] } else { vec![give, enter] });
        step(&mut log, 2, reconnect(1));
        let outcome = step(&mut log, 2, recovery(2, &["user:ann"], &json!({}))).outcome;
        assert_eq!(outcome == Outcome::Applied, !is_call, "{enters_first}");
    }
}

#[test]
fn reconnect_ends_only_one_connection_of_a_socket_without_a_token() {
    let mut log = Log::at(FeatureLevel::FIFTH);
    log.propose_all(
        1,
        0,
        vec![up(1, LARGE_WINDOW, &[]), change(1, Right::Room("a"), true, true), reconnect(1)],
    );
    log.register(1, 1);
    assert_eq!(step(&mut log, 1, reclaim(1, 0)).outcome, Outcome::UnknownSocket);
    assert_eq!(step(&mut log, 1, claim(1, LogPosition::default(), 7)).outcome, Outcome::Applied);
    log.register(1, 2);
    assert_eq!(step(&mut log, 1, reclaim(1, 7)).outcome, Outcome::Applied);
    assert_eq!(log.rooms_of_socket(1), ["a"]);
}

/// Nodes of 0.1.3 must compute the same state.
#[test]
fn calls_leave_no_record_below_level_five() {
    let mut log = Log::at(FeatureLevel::FOURTH);
    Model::connect(&mut log, 1, Rights::new());
    let rights = |log: &Log| log.state.history(&socket(1).to_bits()).unwrap().rights.clone();
    let before = rights(&log);
    let [room, role] = [Right::Room("a"), Right::Role("admin")].map(|it| change(1, it, true, true));
    log.propose_all(2, 0, vec![room, role, reconnect(1)]);
    assert_eq!(rights(&log), before);
}

#[test]
fn reconnect_for_a_new_socket_ends_each_kind_of_socket() {
    let mut log = Log::at(FeatureLevel::SIXTH);
    for n in 1..=3 {
        Model::connect(&mut log, n, Rights::new());
        step(&mut log, 2, change(n, Right::Room("a"), true, false));
    }
    step(&mut log, 2, reconnect_in(ReconnectMode::NewSocket, 1));
    step(&mut log, 1, detached(2, 0));
    step(&mut log, 2, reconnect_in(ReconnectMode::NewSocket, 2));
    let recover = |log: &mut Log, n| step(log, 2, recovery(n, &["user:ann"], &json!({}))).outcome;
    assert_eq!(recover(&mut log, 1), Outcome::Refused(ClaimRefusal::Disconnected));
    log.declare_down(2, 1, 0);
    step(&mut log, 2, reconnect_in(ReconnectMode::NewSocket, 3));
    for n in 1..=3 {
        assert_ne!(recover(&mut log, n), Outcome::Applied);
    }
}

/// The socket has got the room `a` from a call, and `reconnect` has followed.
fn with_unconfirmed_room() -> Log {
    let mut log = Log::at(FeatureLevel::SIXTH);
    Model::connect(&mut log, 1, Rights::new());
    step(&mut log, 2, change(1, Right::Room("a"), true, true));
    step(&mut log, 2, reconnect_in(ReconnectMode::LeaveGivenRooms, 1));
    log
}

#[test]
fn no_recovery_replays_the_packets_of_a_room_that_reconnect_has_taken() {
    for leaves_first in [false, true] {
        let mut log = with_unconfirmed_room();
        log.propose_all(2, 0, vec![packet(to(&["a"])), packet(to(&["user:ann"]))]);
        let expected = vec![LogPosition { index: log.index, position: 1 }];
        if leaves_first {
            step(&mut log, 2, change(1, Right::Room("a"), false, true));
        }
        assert_eq!(State::decode(log.state.encode()).unwrap(), log.state);
        for _attempt in 0..2 {
            let applied = step(&mut log, 2, recovery(1, &["user:ann"], &json!({})));
            assert_eq!(missed(&applied).as_ref(), Some(&expected));
            assert_eq!(log.rooms_of_socket(1), ["user:ann"]);
        }
    }
}

#[test]
fn socket_is_not_recovered_if_leaving_a_given_room_is_not_enough() {
    let leave_rooms = || reconnect_in(ReconnectMode::LeaveGivenRooms, 1);
    for later in [
        vec![packet(Target { except: rooms(&["a"]), ..Target::default() })],
        vec![change(1, Right::Role("admin"), true, true), leave_rooms()],
        vec![change(1, Right::Room("a"), true, true)],
        vec![reconnect(1)],
        vec![packet(to(&["a"])), disconnect(1)],
    ] {
        let mut log = with_unconfirmed_room();
        log.propose_all(2, 0, later.clone());
        let applied = step(&mut log, 2, recovery(1, &["user:ann"], &json!({})));
        assert!(matches!(applied.outcome, Outcome::Refused(_)), "{later:?}");
        let replays = |effect: &Effect| matches!(effect, Effect::DisconnectMissed { .. });
        assert!(!applied.effects.iter().any(replays), "{later:?}");
    }
}

#[test]
fn packet_for_one_worker_is_never_replayed() {
    let mut log = Log::at(FeatureLevel::SIXTH);
    let mut target = Target::default();
    target.restrict_to_worker(9);
    log.propose_all(1, 0, vec![up(1, LARGE_WINDOW, &[]), packet(target)]);
    assert_eq!(missed(&step(&mut log, 2, claim(1, LogPosition::default(), 7))), Some(Vec::new()));
}
