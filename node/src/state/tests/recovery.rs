//! Connection state recovery: first each rule by example, then all rules against a model. The
//! model delivers every packet to every socket at once.

mod data_copies;
mod digests;
mod disconnects;
mod excluded_rooms;
mod filters;
mod reclaim;
mod runs;
mod shared_windows;
mod socket_rooms;

use std::collections::BTreeMap;

use proptest::prelude::*;

use super::*;
use crate::protocol::socketio::Payload;

pub(super) const LARGE_WINDOW: RecoveryTerms =
    RecoveryTerms { max_age_ms: 1_000, max_bytes: 1 << 20 };

pub(super) fn up(n: u8, terms: RecoveryTerms, names: &[&str]) -> Change {
    let Change::SocketUp(mut up) = socket_up(n, "/", names) else { unreachable!() };
    up.recovery = Some(terms);
    Change::SocketUp(up)
}

pub(super) fn packet(target: Target) -> Change {
    Change::Packet(Box::new(Packet {
        namespace: "/".into(),
        target,
        payload: Payload { json: r#"["m"]"#.into(), attachments: Vec::new() },
        ack: None,
        uncompressed: false,
    }))
}

fn except(names: &[&str]) -> Target {
    Target { except: rooms(names), ..Target::default() }
}

pub(super) fn detached(n: u8, claim: u64) -> Change {
    Change::SocketDetached { socket: socket(n), claim, data: None }
}

fn detached_with(n: u8, claim: u64, data: &str) -> Change {
    Change::SocketDetached { socket: socket(n), claim, data: Some(data.into()) }
}

pub(super) fn claim(n: u8, offset: LogPosition, key: u64) -> Change {
    Change::SocketClaim(Box::new(SocketClaim {
        socket: socket(n),
        pid: Pid::from_bits([n; 15]),
        namespace: "/".into(),
        offset,
        key,
        renews: false,
    }))
}

pub(super) fn disconnect(n: u8) -> Change {
    Change::DisconnectMatching {
        namespace: "/".into(),
        target: to(&[socket(n).as_str()]).into(),
        close: false,
    }
}

/// The positions of the packets that a claim returns. None if the state refuses the claim.
pub(super) fn missed(applied: &Applied) -> Option<Vec<LogPosition>> {
    applied.effects.iter().find_map(|effect| match effect {
        Effect::SocketRecovered { recovered, .. } => {
            Some(recovered.backlog.window_packets().iter().map(|packet| packet.position).collect())
        }
        _ => None,
    })
}

/// The socket data that a claim returns.
fn data(applied: &Applied) -> Option<&str> {
    applied.effects.iter().find_map(|effect| match effect {
        Effect::SocketRecovered { recovered, .. } => recovered.data.as_deref(),
        _ => None,
    })
}

impl Log {
    /// Proposes a single change, and returns its position.
    fn position(&mut self, node: NodeId, change: Change) -> LogPosition {
        self.propose(node, change);
        LogPosition { index: self.index, position: 0 }
    }

    fn is_detached(&self, n: u8) -> bool {
        self.state.socket(socket(n)).unwrap().is_detached()
    }
}

#[test]
fn room_that_is_joined_repeatedly_is_recorded_once() {
    let mut log = Log::new();
    log.propose(1, up(1, LARGE_WINDOW, &["a", "a"]));
    log.propose(1, join(1, &["b", "a", "c", "b"]));
    log.propose(1, join(1, &["c"]));
    let history = log.state.history(&socket(1).to_bits()).unwrap();
    let recorded: Vec<&str> = history.intervals.iter().map(|interval| &*interval.room).collect();
    assert_eq!(recorded, ["a", "b", "c"]);
}

#[test]
fn detached_socket_stays_in_its_rooms_but_is_not_counted() {
    let mut log = Log::new();
    log.propose(1, up(1, LARGE_WINDOW, &["a"]));
    log.propose(1, detached(1, 0));
    assert!(log.is_detached(1));
    assert_eq!(log.rooms_of_socket(1), ["a"]);
    assert_eq!(log.state.sockets_of(1), 0);
    assert!(log.state.nodes_of_target("/", &to(&["a"])).is_empty());
    assert!(log.state.nodes_of_target("/", &Target::default()).is_empty());
    assert!(log.state.matching("/", &to(&["a"])).is_empty());
    assert_eq!(log.state.window_stats().detached, 1);
}

#[test]
fn window_covers_less_than_its_max_age_only_when_its_size_evicts() {
    let mut log = Log::new();
    log.propose(1, up(1, RecoveryTerms { max_age_ms: 1_000, max_bytes: 1_000 }, &[]));
    assert_eq!(log.state.window_coverage(0), 1.0);
    // Three packets fit.
    for stamp_ms in [100, 200, 300] {
        log.propose_at(1, stamp_ms, packet(Target::default()));
        assert_eq!(log.state.window_coverage(stamp_ms), 1.0);
    }
    log.propose_at(1, 400, packet(Target::default()));
    assert_eq!([450, 700, 5_000].map(|now| log.state.window_coverage(now)), [0.25, 0.5, 1.0]);
}

#[test]
fn claim_moves_the_socket_and_its_missed_packets_to_another_node() {
    let mut log = Log::new();
    log.propose(1, up(1, LARGE_WINDOW, &["a"]));
    log.propose(1, put(1, 0, r#"{"u":"x"}"#));
    let seen = log.position(2, packet(to(&["a"])));
    log.propose(1, detached(1, 0));
    let one = log.position(2, packet(to(&["a", "b"])));
    log.propose(2, packet(to(&["b"])));
    log.propose(2, packet(except(&["a"])));
    let two = log.position(3, packet(Target::default()));
    let three = log.position(3, packet(to(&[socket(1).as_str()])));
    let applied = log.propose(2, claim(1, seen, 7));
    assert_eq!(
        (&applied.outcome, missed(&applied)),
        (&Outcome::Applied, Some(vec![one, two, three]))
    );
    let Effect::SocketRecovered { owner, recovered, .. } = &applied.effects[0] else { panic!() };
    assert_eq!((*owner, recovered.claim), (log.owner(2), 7));
    assert_eq!(recovered.rooms, rooms(&["a"]));
    assert_eq!(&**recovered.value.as_ref().unwrap().text(), r#"{"u":"x"}"#);
    assert_eq!(log.state.socket(socket(1)).unwrap().owner(), log.owner(2));
    assert_eq!(log.state.nodes_of_room("/", "a").to_vec(), [2]);
}

#[test]
fn socket_data_is_kept_while_the_socket_is_detached() {
    let mut log = Log::new();
    log.propose(1, up(1, LARGE_WINDOW, &[]));
    log.propose(1, detached_with(1, 0, r#"{"a":1}"#));
    assert_eq!(log.state.window_stats().data_bytes, 7);
    log.state = State::decode(log.state.encode()).unwrap();
    assert_eq!(data(&log.propose(2, claim(1, LogPosition::default(), 7))), Some(r#"{"a":1}"#));
    assert_eq!(log.state.window_stats().data_bytes, 0);
    // If the socket was still connected, or its node died, the state has no data for it.
    assert_eq!(data(&log.propose(3, claim(1, LogPosition::default(), 8))), None);
    log.declare_down(1, 3, 0);
    assert_eq!(data(&log.propose(1, claim(1, LogPosition::default(), 9))), None);
    // The late end of an old connection is ignored, with its data.
    log.propose(1, detached_with(1, 8, r#"{"a":2}"#));
    assert_eq!(log.state.window_stats().data_bytes, 0);
}

#[test]
fn data_of_detached_sockets_is_bounded_and_removed_with_them() {
    let mut log = Log::new();
    let terms = RecoveryTerms { max_age_ms: 1_000, max_bytes: 16 };
    for n in 1..=3 {
        log.propose(1, up(n, terms, &[]));
        log.propose(1, detached_with(n, 0, r#"{"a":1}"#));
    }
    assert_eq!(log.state.window_stats().data_bytes, 14);
    assert_eq!(data(&log.propose(2, claim(3, LogPosition::default(), 7))), None);
    log.propose(2, disconnect(1));
    assert_eq!(log.state.window_stats().data_bytes, 7);
    log.propose_at(2, 1_000, Change::WindowExpired { namespace: "/".into() });
    assert_eq!(log.state.window_stats().data_bytes, 0);
}

#[test]
fn client_that_received_nothing_gets_all_packets_since_its_connect() {
    let mut log = Log::new();
    log.propose(1, up(9, LARGE_WINDOW, &[]));
    log.propose(1, packet(Target::default()));
    log.propose(1, up(1, LARGE_WINDOW, &[]));
    let one = log.position(1, packet(Target::default()));
    log.propose(1, detached(1, 0));
    let older = LogPosition { index: 2, position: 9 };
    assert_eq!(missed(&log.propose(2, claim(1, LogPosition::default(), 5))), Some(vec![one]));
    assert_eq!(missed(&log.propose(3, claim(1, older, 6))), Some(vec![one]));
}

#[test]
fn packets_are_matched_with_the_state_at_their_log_position() {
    let mut log = Log::new();
    log.propose(1, up(1, LARGE_WINDOW, &["a"]));
    log.propose(1, put(1, 0, r#"{"u":"x"}"#));
    let by_user = |name| Target {
        filter: Some(SessionFilter::try_from(json!({"u": name})).unwrap().exact(true)),
        ..Target::default()
    };
    let one = log.position(2, packet(to(&["a"])));
    let two = log.position(2, packet(by_user("x")));
    log.propose(2, packet(by_user("y")));
    log.propose(1, leave(1, &["a"]));
    log.propose(2, packet(to(&["a"])));
    let revision = log.revision(1);
    log.propose(1, put(1, revision, r#"{"u":"y"}"#));
    log.propose(2, packet(by_user("x")));
    let three = log.position(2, packet(by_user("y")));
    log.propose(1, join(1, &["a"]));
    let four = log.position(2, packet(to(&["a"])));
    let applied = log.propose(3, claim(1, LogPosition::default(), 5));
    assert_eq!(missed(&applied), Some(vec![one, two, three, four]));
}

#[test]
fn half_open_connection_is_taken_over_and_its_end_changes_nothing() {
    let mut log = Log::new();
    log.propose(1, up(1, LARGE_WINDOW, &[]));
    let applied = log.propose(2, claim(1, LogPosition::default(), 7));
    let taken = Effect::SocketTaken {
        namespace: "/".into(),
        owner: log.owner(1),
        socket: socket(1),
        claim: 0,
    };
    assert_eq!(applied.effects[0], taken);
    for (node, end) in [(1, detached(1, 0)), (1, gone(1)), (2, detached(1, 0)), (2, gone(1))] {
        assert_eq!(log.propose(node, end).outcome, Outcome::UnknownSocket);
    }
    log.declare_down(3, 1, 0);
    assert!(!log.is_detached(1));
    // The latest claim wins, even if it comes from the same node.
    log.propose(2, claim(1, LogPosition::default(), 8));
    assert_eq!(log.propose(2, detached(1, 7)).outcome, Outcome::UnknownSocket);
    assert_eq!(log.propose(2, detached(1, 8)).outcome, Outcome::Applied);
}

#[test]
fn recoverable_sockets_of_a_dead_node_are_detached_and_others_end() {
    let mut log = Log::new();
    log.propose(1, up(1, LARGE_WINDOW, &["a"]));
    log.propose(1, socket_up(2, "/", &["a"]));
    log.declare_down(2, 1, 100);
    assert!(log.is_detached(1));
    assert!(log.state.socket(socket(2)).is_none());
    let one = log.position(2, packet(to(&["a"])));
    assert_eq!(missed(&log.propose(3, claim(1, LogPosition::default(), 7))), Some(vec![one]));
}

#[test]
fn only_the_holder_of_the_pid_gets_the_socket() {
    let mut log = Log::new();
    log.propose(1, up(1, LARGE_WINDOW, &[]));
    let forged = |change: fn(&mut SocketClaim)| {
        let Change::SocketClaim(mut forged) = claim(1, LogPosition::default(), 7) else {
            unreachable!()
        };
        change(&mut forged);
        Change::SocketClaim(forged)
    };
    let future = |claim: &mut SocketClaim| claim.offset = LogPosition { index: 1_000, position: 0 };
    for (change, outcome) in [
        (
            forged(|claim| claim.pid = Pid::from_bits([9; 15])),
            Outcome::Refused(ClaimRefusal::OtherPid),
        ),
        (forged(|claim| claim.namespace = "/other".into()), Outcome::UnknownSocket),
        (forged(future), Outcome::UnknownSocket),
        (claim(2, LogPosition::default(), 7), Outcome::UnknownSocket),
    ] {
        let before = log.state.clone();
        let applied = log.propose(2, change);
        assert_eq!((applied.outcome, applied.effects.len()), (outcome, 0));
        assert_eq!(log.state.socket(socket(1)).unwrap().owner(), log.owner(1));
        assert_eq!(log.state.window_stats(), before.window_stats());
    }
}

#[test]
fn packet_that_expects_an_ack_is_not_replayed() {
    let mut log = Log::new();
    log.propose(1, up(1, LARGE_WINDOW, &[]));
    let Change::Packet(mut asking) = packet(Target::default()) else { unreachable!() };
    asking.ack = Some(3);
    log.propose(1, Change::Packet(asking));
    assert_eq!(missed(&log.propose(2, claim(1, LogPosition::default(), 7))), Some(vec![]));
}

#[test]
fn socket_that_is_disconnected_while_detached_cannot_be_recovered() {
    let mut log = Log::new();
    log.propose(1, up(1, LARGE_WINDOW, &[]));
    log.propose(1, detached(1, 0));
    log.propose(2, disconnect(1));
    assert!(log.state.socket(socket(1)).is_none());
    let applied = log.propose(2, claim(1, LogPosition::default(), 7));
    assert_eq!(applied.outcome, Outcome::UnknownSocket);
}

#[test]
fn disconnected_socket_cannot_be_recovered_before_its_owner_acts() {
    let ends: [fn(&mut Log); 3] = [
        |log| {
            log.declare_down(2, 1, 100);
        },
        // The connection was lost at the same moment.
        |log| assert_eq!(log.propose(1, detached(1, 0)).outcome, Outcome::Applied),
        // The client comes back before any node has noticed the loss.
        |_log| {},
    ];
    for end in ends {
        let mut log = Log::new();
        log.propose(1, up(1, LARGE_WINDOW, &["a"]));
        log.propose(2, disconnect(1));
        log.state = State::decode(log.state.encode()).unwrap();
        end(&mut log);
        let applied = log.propose(3, claim(1, LogPosition::default(), 7));
        let is_known = log.state.socket(socket(1)).is_some();
        let disconnected = Outcome::Refused(ClaimRefusal::Disconnected);
        let outcome = if is_known { disconnected } else { Outcome::UnknownSocket };
        assert_eq!((applied.outcome, applied.effects.len()), (outcome, 0));
        if is_known {
            log.propose(1, gone(1));
        }
        assert!(log.state.socket(socket(1)).is_none());
        assert_eq!(log.state.window_stats(), WindowStats::default());
    }
}

#[test]
fn socket_that_missed_an_evicted_packet_ends_and_its_owner_is_told() {
    let terms = RecoveryTerms { max_bytes: 1_000, ..LARGE_WINDOW };
    let mut log = Log::new();
    log.propose(1, up(1, terms, &["a"]));
    log.propose(1, up(2, terms, &[]));
    let seen = log.position(1, packet(to(&["a"])));
    log.propose(1, packet(to(&["a"])));
    for _ in 0..3 {
        log.propose(1, packet(to(&["b"])));
    }
    assert!(log.state.window_stats().bytes <= 1_000);
    let applied = log.propose(2, claim(1, seen, 7));
    assert_eq!(applied.outcome, EVICTED);
    assert!(matches!(applied.effects[..], [Effect::SocketTaken { claim: 0, .. }]));
    assert!(log.state.socket(socket(1)).is_none());
}

#[test]
fn client_that_missed_nothing_comes_back_though_its_last_packet_is_evicted() {
    let terms = RecoveryTerms { max_bytes: 1_000, ..LARGE_WINDOW };
    let mut log = Log::new();
    log.propose(1, up(1, terms, &["a"]));
    let seen = log.position(1, packet(Target::default()));
    let mine = socket(1);
    for _ in 0..10 {
        log.propose(1, packet(to(&["b"])));
        log.propose(1, packet(except(&[mine.as_str()])));
    }
    log.propose(1, join(1, &["b"]));
    assert_eq!(missed(&log.propose(2, claim(1, seen, 7))), Some(vec![]));
}

#[test]
fn own_packets_to_a_room_that_was_left_are_not_missed() {
    let terms = RecoveryTerms { max_bytes: 1_100, ..LARGE_WINDOW };
    let mut log = Log::new();
    log.propose(1, up(1, terms, &["a"]));
    let mine = socket(1);
    log.propose(1, packet(Target { rooms: rooms(&["a"]), ..except(&[mine.as_str()]) }));
    log.propose(1, leave(1, &["a"]));
    log.propose(1, packet(to(&["a"])));
    let kept = log.position(1, packet(to(&[mine.as_str()])));
    log.propose(1, packet(to(&["a"])));
    log.propose(1, packet(to(&["a"])));
    assert_eq!(log.state.window_stats().packets, 3);
    assert_eq!(missed(&log.propose(2, claim(1, LogPosition::default(), 7))), Some(vec![kept]));
}

#[test]
fn evicted_packets_to_a_left_room_still_count_as_missed() {
    let terms = RecoveryTerms { max_bytes: 1_000, ..LARGE_WINDOW };
    let mut log = Log::new();
    log.propose(1, up(1, terms, &["a"]));
    log.propose(1, up(2, terms, &[]));
    let seen = log.position(1, packet(Target::default()));
    let one = log.position(1, packet(to(&["a"])));
    log.propose(1, leave(1, &["a"]));
    let early = log.state.clone();
    for _ in 0..10 {
        log.propose(1, packet(to(&["c"])));
    }
    // Another socket creates the room again.
    log.propose(1, join(2, &["a"]));
    log.propose(1, packet(to(&["a"])));
    log.propose(1, join(1, &["b"]));
    log.propose(1, leave(1, &["b"]));
    assert_eq!(log.propose(2, claim(1, seen, 7)).outcome, Outcome::Refused(ClaimRefusal::History));
    let mut log = Log { index: early.index(), state: early };
    assert_eq!(missed(&log.propose(2, claim(1, seen, 7))), Some(vec![one]));
}

#[test]
fn packets_and_detached_sockets_older_than_the_window_are_removed() {
    let mut log = Log::new();
    log.propose_at(1, 5_000, up(1, LARGE_WINDOW, &[]));
    log.propose_at(1, 5_000, up(2, LARGE_WINDOW, &[]));
    log.propose_at(1, 5_000, packet(Target::default()));
    log.propose_at(1, 5_500, packet(Target::default()));
    log.propose_at(1, 5_200, detached(1, 0));
    assert_eq!(log.state.next_window_expiries(5_999).len(), 0);
    let due = log.state.next_window_expiries(6_000);
    log.propose_at(2, 6_000, due[0].clone());
    assert_eq!(log.state.window_stats().packets, 1);
    // The window had already seen the time 5,500 when the socket was detached.
    assert!(log.is_detached(1));
    log.propose_at(2, 6_500, due[0].clone());
    assert!(log.state.socket(socket(1)).is_none() && log.state.socket(socket(2)).is_some());
    assert_eq!(log.state.window_stats(), WindowStats::default());
    log.propose(1, gone(2));
    assert!(log.state.windows.is_empty());
}

#[test]
fn record_of_left_rooms_is_bounded_and_older_positions_are_lost() {
    let mut log = Log::new();
    log.propose(1, up(1, LARGE_WINDOW, &[]));
    let mut left = Vec::new();
    for n in 0..200 {
        let room = format!("r{n}");
        log.propose(1, join(1, &[&room]));
        left.push(log.position(1, packet(to(&[&room]))));
        log.propose(1, leave(1, &[&room]));
    }
    let history = log.state.windows["/"].history(&socket(1).to_bits()).unwrap();
    assert!(history.intervals.iter().count() < 100);
    let mut other = Log { index: log.index, state: log.state.clone() };
    assert_eq!(missed(&log.propose(2, claim(1, left[180], 7))).unwrap(), left[181..]);
    let refused = other.propose(2, claim(1, left[10], 7));
    assert_eq!(refused.outcome, Outcome::Refused(ClaimRefusal::History));
}

// ---- the model --------------------------------------------------------------------------------

#[derive(Clone, Debug)]
enum Step {
    Up(u8, Vec<&'static str>),
    Move(u8, Vec<&'static str>, bool),
    Write(u8, &'static str),
    Packet(Target),
    Detach(u8),
    Gone(u8),
    /// A client comes back. It has missed this number of its last packets.
    Claim(u8, usize),
    /// A node reclaims a socket: the node, the socket, and how many of its last packets it has
    /// missed. If the flag is set, the node names a connection that is not the socket's last one.
    Reclaim(u64, u8, usize, bool),
    Expire(u64),
    NodeDies(u64),
    /// Some rows of ended incarnations are removed.
    Drop(u32),
    Snapshot,
    /// From feature level 4 on: the windows get a session key.
    Key(&'static str),
    /// From feature level 4 on: the socket's node says when it had no packets for it.
    Spans(u8),
    /// From feature level 4 on: the application disconnects the socket.
    Disconnect(u8),
}

/// The packets that each socket should receive, in order.
#[derive(Default)]
struct Model {
    meant: BTreeMap<u8, Vec<LogPosition>>,
    rooms: BTreeMap<u8, Vec<&'static str>>,
    sessions: BTreeMap<u8, serde_json::Map<String, serde_json::Value>>,
    /// The data of each detached socket.
    data: BTreeMap<u8, String>,
    /// The packets of the sockets that were disconnected, and whose clients have not come back.
    disconnected: BTreeMap<u8, Vec<LogPosition>>,
}

impl Model {
    fn handle_packet(&mut self, target: &Target, position: LogPosition) {
        for (n, meant) in &mut self.meant {
            let id = socket(*n);
            let is_in = |room: &ByteString| {
                **room == *id.as_str() || self.rooms[n].iter().any(|joined| **joined == **room)
            };
            let session = self.sessions.get(n).cloned().unwrap_or_default();
            if (target.rooms.is_empty() || target.rooms.iter().any(is_in))
                && !target.except.iter().any(is_in)
                && target.filter.as_ref().is_none_or(|filter| filter.matches(&session))
            {
                meant.push(position);
            }
        }
    }

    fn forget(&mut self, n: u8) {
        self.meant.remove(&n);
        self.rooms.remove(&n);
        self.sessions.remove(&n);
        self.data.remove(&n);
    }
}

const SOCKETS: u8 = 5;

const SESSIONS: [&str; 6] = [
    r#"{"u":"x"}"#,
    r#"{"u":"y"}"#,
    r#"{"u":"x","t":1}"#,
    r#"{"u":["x"]}"#,
    r#"{"user":7}"#,
    r#"{"user":"7"}"#,
];

fn a_room() -> impl Strategy<Value = &'static str> {
    prop::sample::select(vec!["a", "b", "c"])
}

fn a_target() -> impl Strategy<Value = Target> {
    let filter = prop::option::weighted(
        0.3,
        prop::sample::select(vec![
            json!({"u": "x"}),
            json!({"u": "y"}),
            json!({"t": 1.0}),
            json!({"t": 1, "u": "x"}),
            json!({"user": 7}),
            json!({"user": "7"}),
            json!({}),
        ])
        .prop_map(|filter| SessionFilter::try_from(filter).unwrap().with_user_twin(true)),
    );
    let own = (1..=SOCKETS).prop_map(|n| ByteString::from(socket(n).as_str()));
    let named = || a_room().prop_map(ByteString::from);
    let rooms = prop_oneof![
        3 => prop::collection::vec(named(), 0..3),
        1 => own.clone().prop_map(|own| vec![own]),
    ];
    let except = prop_oneof![
        4 => Just(vec![]),
        1 => own.prop_map(|own| vec![own]),
        1 => named().prop_map(|room| vec![room]),
    ];
    // A long list of names is searched in another way.
    let long = |names: Vec<ByteString>, is_long: bool| {
        let unused = if is_long && !names.is_empty() { 0..9 } else { 0..0 };
        let unused = unused.map(|n| ["z", "A", "m"][n % 3].repeat(n + 2).into());
        names.into_iter().chain(unused).collect()
    };
    (rooms, except, filter, prop::bool::weighted(0.1)).prop_map(
        move |(rooms, except, filter, is)| Target {
            rooms: long(rooms, is),
            except: long(except, is),
            filter,
        },
    )
}

fn a_step() -> impl Strategy<Value = Step> {
    let n = || 1..=SOCKETS;
    let rooms = || prop::collection::vec(a_room(), 0..3);
    prop_oneof![
        4 => (n(), rooms()).prop_map(|(n, rooms)| Step::Up(n, rooms)),
        6 => (n(), rooms(), any::<bool>()).prop_map(|(n, rooms, joins)| Step::Move(n, rooms, joins)),
        5 => (n(), prop::sample::select(SESSIONS.to_vec()))
            .prop_map(|(n, text)| Step::Write(n, text)),
        20 => a_target().prop_map(Step::Packet),
        3 => n().prop_map(Step::Detach),
        1 => n().prop_map(Step::Gone),
        6 => (n(), 0..8_usize).prop_map(|(n, back)| Step::Claim(n, back)),
        4 => (1..=3_u64, n(), 0..8_usize, prop::bool::weighted(0.2))
            .prop_map(|(node, n, back, stale)| Step::Reclaim(node, n, back, stale)),
        2 => (0..100_u64).prop_map(Step::Expire),
        1 => (1..=3_u64).prop_map(Step::NodeDies),
        1 => (1..=3_u32).prop_map(Step::Drop),
        1 => Just(Step::Snapshot),
        1 => prop::sample::select(vec!["u", "t", "user"]).prop_map(Step::Key),
        2 => n().prop_map(Step::Spans),
        1 => n().prop_map(Step::Disconnect),
    ]
}

/// A history that grows with each step. Nodes propose while they are alive, and register again
/// after their death.
struct History {
    log: Log,
    model: Model,
    clock_ms: u64,
    next_key: u64,
}

impl History {
    fn new(level: FeatureLevel) -> Self {
        Self { log: Log::at(level), model: Model::default(), clock_ms: 0, next_key: 1 }
    }

    fn propose(&mut self, node: NodeId, change: Change) -> (Applied, LogPosition) {
        self.clock_ms += 7;
        let applied = self.log.propose_at(node, self.clock_ms, change);
        (applied, LogPosition { index: self.log.index, position: 0 })
    }

    fn owner_of(&self, n: u8) -> Option<NodeId> {
        let owner = self.log.state.socket(socket(n))?.owner();
        (owner != Owner::NOBODY).then_some(owner.node)
    }

    fn claim_of(&self, n: u8) -> u64 {
        self.log.state.claim_of(&socket(n).to_bits())
    }

    fn take(&mut self, step: Step, terms: RecoveryTerms) {
        let has_level_four = self.log.state.feature_level() >= FeatureLevel::FOURTH;
        match step {
            Step::Key(_) | Step::Spans(_) | Step::Disconnect(_) if !has_level_four => {}
            Step::Key(key) => drop(self.propose(1, Change::WindowKeys(vec![key.into()]))),
            Step::Spans(n) => self.report_spans(n),
            Step::Disconnect(n) => self.disconnect(n),
            Step::Claim(n, back) if self.model.disconnected.contains_key(&n) => {
                self.hear_disconnect(n, back);
            }
            Step::Up(n, rooms) => {
                if self.log.state.socket(socket(n)).is_none()
                    && !self.model.disconnected.contains_key(&n)
                {
                    let mut change = up(n, terms, &rooms);
                    // The window changes between its own limit and the shared one.
                    if self.log.state.feature_level() >= FeatureLevel::EIGHTH && n > 1 {
                        change = shared_windows::shared(change);
                    }
                    self.propose(1 + u64::from(n) % 3, change);
                    let mut joined = rooms;
                    joined.sort_unstable();
                    joined.dedup();
                    self.model.meant.insert(n, vec![]);
                    self.model.rooms.insert(n, joined);
                }
            }
            Step::Move(n, rooms, joins) => self.change_rooms(n, &rooms, joins),
            Step::Write(n, text) => {
                if self.log.state.socket(socket(n)).is_some() {
                    let revision = self.log.revision(n);
                    self.propose(1, put(n, revision, text));
                    self.model
                        .sessions
                        .insert(n, SessionValue::parse(text).unwrap().object().into_owned());
                }
            }
            Step::Packet(target) => {
                let (_, position) = self.propose(2, packet(target.clone()));
                self.model.handle_packet(&target, position);
            }
            Step::Detach(n) => {
                if let Some(node) = self.owner_of(n) {
                    let text = format!(r#"{{"at":{}}}"#, self.clock_ms);
                    self.propose(node, detached_with(n, self.claim_of(n), &text));
                    self.model.data.insert(n, text);
                    assert!(self.log.is_detached(n));
                }
            }
            Step::Gone(n) => {
                if self.log.state.socket(socket(n)).is_some() {
                    // The socket is detached. Its client may have left it on a node that was
                    // declared dead.
                    let node = self.owner_of(n).unwrap_or_else(|| 1 + u64::from(n) % 3);
                    let claim = self.claim_of(n);
                    self.propose(node, Change::SocketGone { socket: socket(n), claim });
                    assert!(self.log.state.socket(socket(n)).is_none());
                    self.model.forget(n);
                }
            }
            Step::Claim(n, back) => self.come_back(n, back),
            Step::Reclaim(node, n, back, is_stale) => self.reclaim_as(node, n, back, is_stale),
            Step::Expire(ahead_ms) => {
                self.clock_ms += ahead_ms;
                self.propose(3, Change::WindowExpired { namespace: "/".into() });
                for n in 1..=SOCKETS {
                    if self.log.state.socket(socket(n)).is_none() {
                        self.model.forget(n);
                    }
                }
            }
            Step::NodeDies(node) => {
                let by = 1 + node % 3;
                self.log.declare_down(by, node, self.clock_ms);
                self.log.register(node, self.log.index);
            }
            Step::Drop(max_dropped) => {
                self.propose(1, Change::DropEndedSockets { max_dropped });
            }
            Step::Snapshot => {
                let back = State::decode(self.log.state.encode()).unwrap();
                assert_eq!(back, self.log.state);
                self.log.state = back;
            }
        }
    }

    /// Reports all spans between the socket's packets, up to now.
    fn report_spans(&mut self, n: u8) {
        let Some(meant) = self.model.meant.get(&n) else { return };
        let starts = [LogPosition::default()].into_iter().chain(meant.iter().copied());
        let now = LogPosition { index: self.log.index, position: 0 };
        let ends = meant.iter().map(|packet| packet.before()).chain([now]);
        let spans = starts.zip(ends).map(|(after, through)| EmptySpan { after, through }).collect();
        self.propose(1, Change::EmptySpans { socket: socket(n), spans });
    }

    fn disconnect(&mut self, n: u8) {
        let Some(meant) = self.model.meant.get(&n).cloned() else { return };
        self.propose(3, disconnect(n));
        if let Some(node) = self.owner_of(n) {
            self.propose(node, Change::SocketGone { socket: socket(n), claim: self.claim_of(n) });
        }
        self.model.forget(n);
        self.model.disconnected.insert(n, meant);
    }

    /// The client of a disconnected socket comes back without its last `back` packets.
    fn hear_disconnect(&mut self, n: u8, back: usize) {
        let meant = self.model.disconnected.remove(&n).unwrap();
        let has = meant.len().saturating_sub(back);
        let offset = has.checked_sub(1).map(|last| meant[last]).unwrap_or_default();
        let (applied, _) = self.propose(2, claim(n, offset, 7));
        match disconnects::told(&applied) {
            Some((packets, missed)) if missed.has_gap => assert!(meant.ends_with(&packets)),
            Some((packets, _)) => assert_eq!(packets, meant[has..]),
            None => assert_eq!(applied.outcome, Outcome::UnknownSocket, "it has expired"),
        }
    }

    fn change_rooms(&mut self, n: u8, rooms: &[&'static str], joins: bool) {
        let Some(in_now) = self.model.rooms.get_mut(&n) else { return };
        for room in rooms {
            in_now.retain(|joined| joined != room);
            if joins {
                in_now.push(room);
            }
        }
        let (namespace, target) = ("/".into(), to(&[socket(n).as_str()]));
        let rooms = super::rooms(rooms);
        self.propose(
            3,
            if joins {
                Change::JoinMatching { namespace, target: target.into(), rooms }
            } else {
                Change::LeaveMatching { namespace, target: target.into(), rooms }
            },
        );
    }

    /// The client has received all but its last `back` packets.
    fn come_back(&mut self, n: u8, back: usize) {
        self.next_key += 1;
        let key = self.next_key;
        self.claim(1 + key % 3, n, back, |offset| claim(n, offset, key));
    }

    /// A node reclaims a socket whose client has received all but its last `back` packets.
    fn reclaim_as(&mut self, node: NodeId, n: u8, back: usize, is_stale: bool) {
        let key = self.claim_of(n) + u64::from(is_stale) * 1_000;
        match self.owner_of(n) {
            _ if !self.model.meant.contains_key(&n) => {}
            None if !is_stale => {
                self.claim(node, n, back, |offset| reclaim::reclaim(n, offset, key));
            }
            owner => {
                let before = self.log.state.socket(socket(n)).map(|row| row.owner());
                let (applied, _) =
                    self.propose(node, reclaim::reclaim(n, LogPosition::default(), key));
                let is_its_own = owner == Some(node) && !is_stale;
                let outcome = if is_its_own { Outcome::Applied } else { Outcome::UnknownSocket };
                assert_eq!((applied.outcome, applied.effects.len()), (outcome, 0));
                assert_eq!(self.log.state.socket(socket(n)).map(|row| row.owner()), before);
            }
        }
    }

    fn claim(&mut self, node: NodeId, n: u8, back: usize, claim: impl Fn(LogPosition) -> Change) {
        let Some(meant) = self.model.meant.get(&n).cloned() else { return };
        let has = meant.len().saturating_sub(back);
        let offset = has.checked_sub(1).map(|last| meant[last]).unwrap_or_default();
        let oldest = self.log.state.windows["/"].oldest();
        let is_gone = meant[has..].iter().any(|position| *position < oldest);
        let (applied, _) = self.propose(node, claim(offset));
        match missed(&applied) {
            Some(missed) => {
                assert_eq!(data(&applied), self.model.data.remove(&n).as_deref());
                assert!(!is_gone, "a gap that nobody would notice");
                assert_eq!(missed, meant[has..]);
            }
            None => {
                assert!(matches!(applied.outcome, Outcome::Refused(_)), "{applied:?}");
                assert!(self.log.state.socket(socket(n)).is_none());
                self.model.forget(n);
            }
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(400))]

    #[test]
    fn recovered_socket_gets_exactly_its_missed_packets(
        steps in prop::collection::vec(a_step(), 1..150),
        packets in 2..20_u64,
        level in prop_oneof![model::a_level(), Just(FeatureLevel::FOURTH), Just(FeatureLevel::EIGHTH)],
    ) {
        let max_bytes = packets * (KEPT_PACKET_BYTES + 8);
        let mut history = History::new(level);
        for step in steps {
            history.take(step, RecoveryTerms { max_age_ms: 400, max_bytes });
        }
    }

    /// Without excluded rooms, and with no other filters than those for one key of the window, the
    /// state knows exactly which packets a socket has missed. With any other target, it knows that
    /// from the spans of the socket's node. It must not refuse a client that missed no evicted
    /// packet.
    #[test]
    fn socket_that_missed_no_evicted_packet_is_recovered(
        steps in prop::collection::vec(a_step(), 1..150),
        (level, has_spans) in prop::sample::select(vec![
            (FeatureLevel::FIRST, false),
            (FeatureLevel::FOURTH, false),
            (FeatureLevel::FOURTH, true),
        ]),
    ) {
        let terms = RecoveryTerms { max_age_ms: 400, max_bytes: 2_000 };
        let mut history = History::new(level);
        let has_keys = level == FeatureLevel::FOURTH && !has_spans;
        for key in ["u", "t", "user"].into_iter().filter(|_| has_keys) {
            history.take(Step::Key(key), terms);
        }
        for step in steps {
            let is_known = match &step {
                Step::Packet(target) => {
                    let by_key = |filter: &SessionFilter| {
                        has_keys && filter.pairs().len() == 1 && target.rooms.is_empty()
                    };
                    has_spans
                        || (target.filter.as_ref().is_none_or(by_key)
                            && target.except.iter().all(|room| room.parse::<SocketId>().is_ok()))
                }
                Step::Spans(_) => has_spans,
                _ => true,
            };
            let Step::Claim(n, back) = step else {
                if is_known {
                    history.take(step, terms);
                }
                continue;
            };
            let Some(meant) = history.model.meant.get(&n).cloned() else { continue };
            let has = meant.len().saturating_sub(back);
            let oldest = history.log.state.windows["/"].oldest();
            let is_gone = meant[has..].iter().any(|position| *position < oldest);
            if has_spans {
                history.report_spans(n);
            }
            history.come_back(n, back);
            prop_assert_eq!(history.log.state.socket(socket(n)).is_none(), is_gone);
        }
    }
}
