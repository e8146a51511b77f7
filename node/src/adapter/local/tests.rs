//! Tests of the local sockets, partly against a simple model.

use std::collections::{BTreeMap, BTreeSet};

use proptest::prelude::*;
use serde_json::json;

use super::*;
use crate::adapter::packets::outbox::{Outbox, OutboxLimits};
use crate::state::{CallerLink, LogPosition, NO_CLAIM, SessionFilter};

fn recipient() -> Arc<Recipient> {
    let limits = OutboxLimits { max_bytes: 1024, max_packets: 16, ..OutboxLimits::default() };
    Arc::new(Recipient::new(SocketId::random(), Arc::new(Outbox::new(limits))))
}

fn session(value: serde_json::Value) -> Option<Arc<SessionValue>> {
    Some(Arc::new(SessionValue::parse(&value.to_string()).expect("a session is an object")))
}

fn met(local: &Local, target: &Target, plane: Plane) -> Vec<SocketId> {
    local.matching(target, plane)
}

fn to(rooms: &[&str]) -> Target {
    Target {
        rooms: rooms.iter().map(|room| ByteString::from(*room)).collect(),
        ..Target::default()
    }
}

#[test]
fn filters_find_their_sockets_with_more_keys_than_get_an_index() {
    let local = Local::new(1);
    let sockets: Vec<_> = (0..200).map(|_| recipient()).collect();
    for (number, socket) in sockets.iter().enumerate() {
        let values = json!({"team": "red", format!("key {number}"): true});
        local.insert(socket.clone(), &[], session(values), |_| {});
    }
    for (number, socket) in sockets.iter().enumerate().cycle().take(1000) {
        let filter = json!({"team": "red", format!("key {number}"): true}).try_into().ok();
        assert_eq!(met(&local, &Target { filter, ..to(&[]) }, Plane::Replicated), [socket.id]);
    }
    assert_eq!(local.shards[0].locked().values.sizes(), (64, 200 + 63));
}

#[test]
fn new_connection_replaces_the_old_one_of_the_same_socket() {
    let local = Local::new(1);
    let [old, new] = [0, 1].map(|claim| {
        let there = recipient();
        Arc::new(Recipient::claiming(SocketId::from_bits([7; 15]), there.outbox.clone(), claim))
    });
    local.insert(old.clone(), &["x".into()], None, |_| {});
    local.insert(new.clone(), &["x".into()], None, |_| {});
    local.remove_recipient(&old);
    assert_eq!(local.matching(&to(&["x"]), Plane::Replicated), [new.id]);
    local.remove_recipient(&new);
    assert!(local.matching(&to(&["x"]), Plane::Replicated).is_empty());
}

#[test]
fn old_connection_that_ends_during_a_recovery_does_not_remove_the_new_one() {
    let (local, old) = (Local::new(1), recipient());
    let new = Arc::new(Recipient::claiming(old.id, old.outbox.clone(), 1));
    std::thread::scope(|scope| {
        let recoveries = scope.spawn(|| {
            for _ in 0..20_000 {
                local.insert(old.clone(), &[], None, |_| {});
                local.insert(new.clone(), &[], None, |_| {});
                assert!(local.get(&new.id).is_some(), "the recovered socket was removed");
            }
        });
        while !recoveries.is_finished() {
            local.remove_recipient(&old);
        }
    });
}

#[test]
fn socket_in_several_of_the_rooms_is_visited_once() {
    let local = Local::new(4);
    let [a, b] = [recipient(), recipient()];
    local.insert(a.clone(), &["x".into(), "y".into()], None, |_| {});
    local.insert(b.clone(), &["y".into()], None, |_| {});
    let met = met(&local, &to(&["x", "y"]), Plane::Replicated);
    assert_eq!(met.len(), 2);
    assert_eq!(BTreeSet::from_iter(met), BTreeSet::from([a.id, b.id]));
}

#[test]
fn own_id_is_a_room_that_others_may_join() {
    let local = Local::new(2);
    let [a, b] = [recipient(), recipient()];
    local.insert(a.clone(), &[], None, |_| {});
    local.insert(b.clone(), &[], None, |_| {});
    let own = to(&[a.id.as_str()]);
    assert_eq!(met(&local, &own, Plane::Replicated), [a.id]);
    local.commit_rooms(&b.id, &own.rooms, RoomAction::Join);
    assert_eq!(met(&local, &own, Plane::Replicated).len(), 2);
}

#[test]
fn except_and_filter_exclude_sockets() {
    let local = Local::new(1);
    let [a, b, c] = [recipient(), recipient(), recipient()];
    local.insert(a, &["muted".into()], session(json!({"n": 1})), |_| {});
    local.insert(b.clone(), &[], session(json!({"n": 1.0})), |_| {});
    local.insert(c, &[], None, |_| {});
    let filter = Some(SessionFilter::try_from(json!({"n": 1})).unwrap());
    let target =
        Target { filter, except: ["muted".into()].into_iter().collect(), ..Target::default() };
    assert_eq!(met(&local, &target, Plane::Replicated), [b.id]);
}

#[test]
fn join_counts_for_direct_packets_at_once_and_for_replicated_ones_when_committed() {
    let local = Local::new(1);
    let a = recipient();
    local.insert(a.clone(), &[], None, |_| {});
    let room = to(&["r"]);
    local.begin_room_call(&a.id, &room.rooms, RoomAction::Join);
    assert_eq!(met(&local, &room, Plane::Direct), [a.id]);
    assert_eq!(met(&local, &room, Plane::Replicated), []);
    local.commit_rooms(&a.id, &room.rooms, RoomAction::Join);
    local.end_room_call(&a.id, NO_CLAIM, &room.rooms);
    assert_eq!(met(&local, &room, Plane::Replicated), [a.id]);
    assert_eq!(met(&local, &room, Plane::Direct), [a.id]);
}

#[test]
fn replicated_packets_skip_orphaned_sockets() {
    let local = Local::new(2).with_session_keys(&SessionKeys::new(["n"]));
    let [a, b] = [recipient(), recipient()];
    local.insert(a.clone(), &["x".into(), "y".into()], session(json!({"n": 1})), |_| {});
    let [first, second] = [1, 2].map(|index| LogPosition { index, position: 0 });
    local.orphan_all(first);
    local.insert(b.clone(), &["x".into()], None, |_| {});
    let all = Target::default();
    assert_eq!(met(&local, &all, Plane::Replicated), [b.id]);
    assert_eq!(met(&local, &to(&["x", "y"]), Plane::Replicated), [b.id]);
    assert_eq!(met(&local, &to(&[a.id.as_str()]), Plane::Replicated), []);
    let mut parts = Vec::new();
    let rooms: [&[ByteString]; 1] = [&["x".into()]];
    local.visit_parts(&rooms, &all, Plane::Replicated, None, None, |recipient, _, _| {
        parts.push(recipient.id)
    });
    assert_eq!(parts, [b.id]);
    assert_eq!(met(&local, &to(&["x"]), Plane::Direct).len(), 2);

    // An orphaned socket has received all packets up to the position at which it became orphaned.
    local.orphan_all(second);
    let positions: BTreeMap<_, _> =
        local.orphaned().into_iter().map(|(recipient, at)| (recipient.id, at)).collect();
    assert_eq!(positions, BTreeMap::from([(a.id, first), (b.id, second)]));
    assert!(local.get_orphaned(&a.id, 7).is_none(), "another connection");
    assert!(local.get_orphaned(&a.id, 0).is_some());
    local.remove(&b.id);

    local.reclaim(&a.id, &["y".into(), "z".into()], session(json!({"n": 2})));
    assert!(!local.has_orphaned() && local.orphaned().is_empty());
    for plane in [Plane::Replicated, Plane::Direct] {
        assert_eq!(met(&local, &to(&["x"]), plane), []);
        assert_eq!(met(&local, &to(&["z"]), plane), [a.id]);
    }
    let of_session =
        |n: u64| Target { filter: Some(json!({"n": n}).try_into().unwrap()), ..Target::default() };
    assert_eq!(met(&local, &of_session(1), Plane::Replicated), []);
    assert_eq!(met(&local, &of_session(2), Plane::Replicated), [a.id]);
}

#[test]
fn join_that_is_committed_after_its_timeout_counts() {
    let local = Local::new(1);
    let a = recipient();
    local.insert(a.clone(), &[], None, |_| {});
    let room = to(&["r"]);
    local.begin_room_call(&a.id, &room.rooms, RoomAction::Join);
    local.end_room_call(&a.id, NO_CLAIM, &room.rooms);
    assert_eq!(met(&local, &room, Plane::Direct), []);
    local.commit_rooms(&a.id, &room.rooms, RoomAction::Join);
    assert_eq!(met(&local, &room, Plane::Direct), [a.id]);
    local.commit_rooms(&a.id, &room.rooms, RoomAction::Leave);
    assert_eq!(met(&local, &room, Plane::Direct), []);
    assert!(local.shards[0].lock().unwrap().rooms.is_empty());
}

#[test]
fn failed_join_is_undone() {
    let local = Local::new(1);
    let a = recipient();
    local.insert(a.clone(), &[], None, |_| {});
    let room = to(&["r"]);
    local.begin_room_call(&a.id, &room.rooms, RoomAction::Join);
    local.end_room_call(&a.id, NO_CLAIM, &room.rooms);
    assert_eq!(met(&local, &room, Plane::Direct), []);
    assert!(local.shards[0].lock().unwrap().rooms.is_empty());
}

#[test]
fn commit_of_a_join_does_not_undo_a_later_leave() {
    let local = Local::new(1);
    let a = recipient();
    local.insert(a.clone(), &[], None, |_| {});
    let room = to(&["r"]);
    local.begin_room_call(&a.id, &room.rooms, RoomAction::Join);
    local.begin_room_call(&a.id, &room.rooms, RoomAction::Leave);
    local.commit_rooms(&a.id, &room.rooms, RoomAction::Join);
    local.end_room_call(&a.id, NO_CLAIM, &room.rooms);
    assert_eq!(met(&local, &room, Plane::Direct), []);
    assert_eq!(met(&local, &room, Plane::Replicated), [a.id]);
    local.commit_rooms(&a.id, &room.rooms, RoomAction::Leave);
    local.end_room_call(&a.id, NO_CLAIM, &room.rooms);
    assert_eq!(met(&local, &room, Plane::Replicated), []);
    assert!(local.shards[0].lock().unwrap().rooms.is_empty());
}

#[test]
fn removed_socket_leaves_its_rooms_and_frees_its_slot() {
    let local = Local::new(1);
    let [a, b] = [recipient(), recipient()];
    local.insert(a.clone(), &["r".into()], None, |_| {});
    assert!(local.remove(&a.id).is_some());
    assert!(local.remove(&a.id).is_none());
    local.insert(b.clone(), &[], None, |_| {});
    assert_eq!(met(&local, &to(&["r"]), Plane::Replicated), []);
    assert_eq!(met(&local, &Target::default(), Plane::Replicated), [b.id]);
    assert_eq!(local.shards[0].lock().unwrap().sockets.len(), 1);
}

/// The state of six sockets, in the simplest form.
#[derive(Clone, Debug, Default)]
struct Model(BTreeMap<usize, ModelSocket>);

#[derive(Clone, Debug, Default)]
struct ModelSocket {
    session: Option<i64>,
    replicated: BTreeSet<usize>,
    /// For each room: how many calls have no answer yet, and whether the last one was a join.
    calls: BTreeMap<usize, (usize, bool)>,
}

impl ModelSocket {
    fn is_in(&self, room: usize, plane: Plane) -> bool {
        let called = self.calls.get(&room).filter(|(pending, _)| *pending > 0);
        match (plane, called) {
            (Plane::Direct, Some((_, joined))) => *joined,
            _ => self.replicated.contains(&room),
        }
    }
}

#[derive(Clone, Debug)]
enum Step {
    Insert {
        socket: usize,
        rooms: BTreeSet<usize>,
        session: Option<i64>,
    },
    Remove {
        socket: usize,
    },
    Session {
        socket: usize,
        value: i64,
    },
    /// `Call` is a call of the application, `Commit` the change in the log, if there is one, and
    /// `EndCall` the answer to the call.
    Call {
        socket: usize,
        room: usize,
        joins: bool,
    },
    Commit {
        socket: usize,
        room: usize,
        joins: bool,
    },
    EndCall {
        socket: usize,
        room: usize,
    },
    Visit {
        rooms: BTreeSet<usize>,
        except: BTreeSet<usize>,
        /// So many further names in `except` are those of no room.
        padding: usize,
        filter: Option<i64>,
        direct: bool,
    },
}

const SOCKETS: usize = 6;
/// The name of the last one is the id of the first socket.
const ROOMS: usize = 4;

fn step() -> impl Strategy<Value = Step> {
    let rooms = || proptest::collection::btree_set(0..ROOMS, 0..3);
    let membership = || (0..SOCKETS, 0..ROOMS - 1);
    prop_oneof![
        3 => (0..SOCKETS, rooms(), proptest::option::of(0..3_i64))
            .prop_map(|(socket, rooms, session)| Step::Insert { socket, rooms, session }),
        1 => (0..SOCKETS).prop_map(|socket| Step::Remove { socket }),
        1 => (0..SOCKETS, 0..3_i64).prop_map(|(socket, value)| Step::Session { socket, value }),
        4 => (membership(), any::<bool>())
            .prop_map(|((socket, room), joins)| Step::Call { socket, room, joins }),
        4 => (membership(), any::<bool>())
            .prop_map(|((socket, room), joins)| Step::Commit { socket, room, joins }),
        4 => membership().prop_map(|(socket, room)| Step::EndCall { socket, room }),
        6 => (rooms(), rooms(), 0..20_usize, proptest::option::of(0..3_i64), any::<bool>())
            .prop_map(|(rooms, except, padding, filter, direct)| {
                Step::Visit { rooms, except, padding, filter, direct }
            }),
    ]
}

proptest! {
    #[test]
    fn visited_sockets_are_those_of_a_simple_model(
        steps in proptest::collection::vec(step(), 0..80),
        shards in 1..4_usize,
        indexed in any::<bool>(),
    ) {
        let keys = SessionKeys::new(indexed.then_some("n"));
        let local = Local::new(shards).with_session_keys(&keys);
        let sockets: Vec<_> = (0..SOCKETS).map(|_| recipient()).collect();
        let mut model = Model::default();
        for step in steps {
            take_step(&local, &sockets, &mut model, step);
        }
        for recipient in &sockets {
            local.remove(&recipient.id);
        }
        for shard in &local.shards {
            prop_assert!(shard.locked().rooms.is_empty(), "a room is left behind");
            prop_assert!(shard.locked().values.sizes().1 == 0, "a session is left behind");
        }
    }
}

fn take_step(local: &Local, sockets: &[Arc<Recipient>], model: &mut Model, step: Step) {
    let name = |room: usize| match room {
        3 => ByteString::from(sockets[0].id.as_str()),
        room => format!("room {room}").into(),
    };
    let id = |socket: usize| sockets[socket].id;
    match step {
        Step::Insert { socket, rooms, session: value } => {
            if model.0.contains_key(&socket) {
                return;
            }
            // The server never lets a socket join the room of its own id.
            let rooms: BTreeSet<_> =
                rooms.into_iter().filter(|room| (*room, socket) != (3, 0)).collect();
            let names: Vec<_> = rooms.iter().map(|room| name(*room)).collect();
            let value_object = value.and_then(|n| session(json!({"n": n})));
            local.insert(sockets[socket].clone(), &names, value_object, |_| {});
            let calls = BTreeMap::new();
            model.0.insert(socket, ModelSocket { session: value, replicated: rooms, calls });
        }
        Step::Remove { socket } => {
            let was_there = model.0.remove(&socket).is_some();
            assert_eq!(local.remove(&id(socket)).is_some(), was_there);
        }
        Step::Session { socket, value } => {
            local.set_session(&id(socket), session(json!({"n": value})).unwrap());
            if let Some(row) = model.0.get_mut(&socket) {
                row.session = Some(value);
            }
        }
        Step::Call { socket, room, joins } => {
            local.begin_room_call(
                &id(socket),
                &[name(room)],
                if joins { RoomAction::Join } else { RoomAction::Leave },
            );
            if let Some(row) = model.0.get_mut(&socket) {
                let (pending, last) = row.calls.entry(room).or_default();
                (*pending, *last) = (*pending + 1, joins);
            }
        }
        Step::Commit { socket, room, joins } => {
            local.commit_rooms(
                &id(socket),
                &[name(room)],
                if joins { RoomAction::Join } else { RoomAction::Leave },
            );
            let Some(row) = model.0.get_mut(&socket) else { return };
            if joins {
                row.replicated.insert(room)
            } else {
                row.replicated.remove(&room)
            };
        }
        Step::EndCall { socket, room } => {
            local.end_room_call(&id(socket), NO_CLAIM, &[name(room)]);
            if let Some((pending, _)) =
                model.0.get_mut(&socket).and_then(|row| row.calls.get_mut(&room))
            {
                *pending = pending.saturating_sub(1);
            }
        }
        Step::Visit { rooms, except, padding, filter, direct } => {
            let plane = if direct { Plane::Direct } else { Plane::Replicated };
            let unused = (0..padding).map(|number| format!("unused {number}").into());
            let target = Target {
                rooms: rooms.iter().map(|room| name(*room)).collect(),
                except: except.iter().map(|room| name(*room)).chain(unused).collect(),
                filter: filter.map(|n| SessionFilter::try_from(json!({"n": n})).unwrap()),
            };
            let is_in = |socket: usize, row: &ModelSocket, room: usize| {
                (room, socket) == (3, 0) || row.is_in(room, plane)
            };
            let wanted: BTreeSet<_> = model
                .0
                .iter()
                .filter(|(socket, row)| {
                    let is_meant = |room: &usize| is_in(**socket, row, *room);
                    (rooms.is_empty() || rooms.iter().any(is_meant))
                        && !except.iter().any(is_meant)
                        && filter.is_none_or(|n| row.session == Some(n))
                })
                .map(|(socket, _)| id(*socket))
                .collect();
            let met = met(local, &target, plane);
            assert_eq!(met.len(), wanted.len(), "each is visited once");
            assert_eq!(BTreeSet::from_iter(met), wanted);
        }
    }
}

/// Which socket is visited for which part, in order, and whether it is the socket's last part.
fn visited(
    local: &Local,
    parts: &[&[ByteString]],
    target: &Target,
) -> Vec<(SocketId, usize, bool)> {
    let mut visited = Vec::new();
    local.visit_parts(parts, target, Plane::Replicated, None, None, |recipient, part, is_last| {
        visited.push((recipient.id, part, is_last));
    });
    visited
}

#[test]
fn parts_are_visited_in_order_and_each_sockets_last_one_is_marked() {
    let local = Local::new(1);
    let [a, b, c] = [recipient(), recipient(), recipient()];
    local.insert(a.clone(), &["x".into(), "x2".into(), "y".into()], None, |_| {});
    local.insert(b.clone(), &["y".into(), "z".into()], None, |_| {});
    local.insert(c.clone(), &["z".into()], session(json!({"team": 7})), |_| {});
    let rooms = |names: &[&str]| to(names).rooms;
    let [x, y, z] = [rooms(&["x", "x2"]), rooms(&["y"]), rooms(&["z", "nobody"])];
    let parts: [&[ByteString]; 3] = [&x, &y, &z];
    let (a, b, c) = (a.id, b.id, c.id);
    let mut all = visited(&local, &parts, &Target::default());
    all.sort_by_key(|(id, part, _)| (*part, *id != a, *id != b));
    let expected = [(a, 0, false), (a, 1, true), (b, 1, false), (b, 2, true), (c, 2, true)];
    assert_eq!(all, expected);
    // The visit of the next packet does not see counts of this one.
    assert_eq!(visited(&local, &parts[..1], &Target::default()), [(a, 0, true)]);
    let filtered = Target {
        filter: Some(SessionFilter::try_from(json!({"team": 7})).unwrap()),
        except: rooms(&["x"]),
        ..Target::default()
    };
    assert_eq!(visited(&local, &parts, &filtered), [(c, 2, true)]);
}

const WORKER_NODE: u64 = 1;
const OTHER_NODE: u64 = 2;
const LINK: CallerLink = CallerLink { process: 7, number: 1 };

/// The log indexes from 1 to 6 at which a packet of `sender` reaches any socket.
fn reaching(local: &Local, target: &Target, sender: u64) -> Vec<u64> {
    let reaches = |index: &u64| {
        let (origin, mut is_reached) = (PacketOrigin { index: *index, sender }, false);
        local
            .visit_recipients(target, Plane::Replicated, Some(origin), None, |_| is_reached = true);
        is_reached
    };
    (1..=6).filter(reaches).collect()
}

#[test]
fn early_changes_count_in_their_order_for_the_entries_that_follow_their_calls() {
    let (local, socket, room) = (Local::new(1), recipient(), ["r".into()]);
    local.insert(socket.clone(), &[], None, |_| {});
    let begin = |action, after_index| {
        let change = EarlyChange { action, after_index, exempt_sender: None, link: LINK };
        local.begin_early_change(&socket.id, &room, change).unwrap()
    };
    let (join, leave) = (begin(RoomAction::Join, 2), begin(RoomAction::Leave, 4));
    assert_eq!(reaching(&local, &to(&["r"]), OTHER_NODE), [3, 4]);
    let outside = Target { except: room.iter().cloned().collect(), ..Target::default() };
    assert_eq!(reaching(&local, &outside, OTHER_NODE), [1, 2, 5, 6]);

    local.commit_rooms(&socket.id, &room, RoomAction::Join);
    local.end_early_change(&socket.id, &room, join);
    assert_eq!(reaching(&local, &to(&["r"]), OTHER_NODE), [1, 2, 3, 4]);
    local.commit_rooms(&socket.id, &room, RoomAction::Leave);
    local.end_early_change(&socket.id, &room, leave);
    assert!(!local.may_match(&to(&["r"])));
}

#[test]
fn early_changes_of_a_replaced_link_stop_counting_but_those_of_the_next_link_count() {
    let (local, socket) = (Local::new(1), recipient());
    local.insert(socket.clone(), &["left".into()], None, |_| {});
    let begin = |room: &str, action, link| {
        let change = EarlyChange { action, after_index: 4, exempt_sender: None, link };
        local.begin_early_change(&socket.id, &[room.into()], change).unwrap()
    };
    let reached = || ["left", "joined"].map(|room| reaching(&local, &to(&[room]), OTHER_NODE));
    begin("left", RoomAction::Leave, LINK);
    begin("joined", RoomAction::Join, LINK);
    local.early_links.mark_replaced(|_| false);
    assert_eq!(reached(), [vec![1, 2, 3, 4], vec![5, 6]]);

    local.early_links.mark_replaced(|link| link == LINK);
    assert_eq!(reached(), [vec![1, 2, 3, 4, 5, 6], vec![]]);

    begin("left", RoomAction::Leave, CallerLink { number: 2, ..LINK });
    local.early_links.mark_replaced(|link| link == LINK);
    assert_eq!(reached(), [vec![1, 2, 3, 4], vec![]]);
}

#[test]
fn early_join_spares_the_emits_of_its_worker_and_ends_with_its_failure_or_its_socket() {
    let (local, socket, room) = (Local::new(1), recipient(), ["r".into()]);
    let exempt_sender = Some(WORKER_NODE);
    let change =
        EarlyChange { action: RoomAction::Join, after_index: 5, exempt_sender, link: LINK };
    local.insert(socket.clone(), &[], None, |_| {});
    let failed = local.begin_early_change(&socket.id, &room, change).unwrap();
    assert_eq!(reaching(&local, &to(&["r"]), OTHER_NODE), [6]);
    assert!(reaching(&local, &to(&["r"]), WORKER_NODE).is_empty());
    local.end_early_change(&socket.id, &room, failed);
    assert!(local.rooms_of(&socket.id).is_empty());

    local.begin_early_change(&socket.id, &room, change);
    local.remove(&socket.id);
    local.insert(recipient(), &[], None, |_| {});
    assert!(reaching(&local, &to(&["r"]), OTHER_NODE).is_empty());
}
