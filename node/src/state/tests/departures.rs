//! Departed sockets are listed until an application has been told.

use super::recovery::{LARGE_WINDOW, claim, detached, disconnect, packet, up};
use super::*;

const NO_PACKET: LogPosition = LogPosition { index: 0, position: 0 };

fn expire(log: &mut Log, stamp_ms: u64) {
    log.propose_at(2, stamp_ms, Change::WindowExpired { namespace: "/".into() });
}

/// The listed sockets: the id, the last node that had the socket, and the reason for its end.
fn listed(log: &Log) -> Vec<(SocketId, NodeId, Departure)> {
    let (departed, _) = log.state.departed(usize::MAX);
    departed.iter().map(|one| (one.socket, one.node, one.departure)).collect()
}

#[test]
fn no_socket_is_listed_while_no_application_has_a_hook() {
    let mut log = Log::new();
    log.propose(1, socket_up(1, "/", &[]));
    log.propose(2, up(2, LARGE_WINDOW, &[]));
    log.propose(2, detached(2, 0));
    log.declare_down(2, 1, 0);
    expire(&mut log, 5_000);
    assert_eq!((listed(&log), log.state.departures_end()), (vec![], 0));
}

#[test]
fn sockets_of_a_dead_node_are_listed_until_they_are_confirmed() {
    let mut log = Log::new();
    log.propose(2, Change::HearDeparted);
    log.propose(1, socket_up(1, "/", &["a"]));
    log.propose(1, up(2, LARGE_WINDOW, &[]));
    log.propose(2, socket_up(3, "/", &[]));
    log.declare_down(2, 1, 0);
    // The client of socket 2 can still come back.
    assert_eq!(listed(&log), [(socket(1), 1, Departure::NodeDown)]);
    let (departed, end) = log.state.departed(1);
    assert_eq!(departed[0].rooms().collect::<Vec<_>>(), ["a"]);
    assert_eq!((&*departed[0].namespace, departed[0].session), ("/", session(1)));
    expire(&mut log, 5_000);
    log.propose(3, Change::DepartedTold { end });
    assert_eq!(listed(&log), [(socket(2), 1, Departure::WindowEnded)]);
    // Two nodes can confirm the same sockets. The second confirmation changes nothing.
    log.propose(2, Change::DepartedTold { end });
    assert_eq!(listed(&log).len(), 1);
    log.propose(2, Change::DepartedTold { end: u64::MAX });
    assert_eq!((listed(&log), log.state.departures_end()), (vec![], 2));
}

#[test]
fn detached_socket_is_listed_whatever_ended_it() {
    let mut log = Log::new();
    log.propose(1, Change::HearDeparted);
    let tight = RecoveryTerms { max_age_ms: 1_000, max_bytes: KEPT_PACKET_BYTES + 10 };
    for n in 1..=4 {
        log.propose(3, up(n, tight, &[]));
    }
    for n in 1..=3 {
        log.propose(3, detached(n, 0));
    }
    log.propose(2, disconnect(1));
    // The window has room for one packet, so the second one evicts the first.
    log.propose(2, packet(Target::default()));
    log.propose(2, packet(Target::default()));
    let refused = log.propose(1, claim(2, NO_PACKET, 5));
    assert_eq!(refused.outcome, EVICTED);
    expire(&mut log, 1_000);
    // Socket 4 was connected, so its own node tells its handlers.
    assert_eq!(log.propose(1, claim(4, NO_PACKET, 6)).outcome, EVICTED);
    assert_eq!(
        listed(&log),
        [
            (socket(1), 3, Departure::Disconnected),
            (socket(2), 3, Departure::WindowEnded),
            (socket(3), 3, Departure::WindowEnded),
        ]
    );
}

#[test]
fn snapshot_contains_listed_sockets_and_hooks() {
    let mut log = Log::new();
    log.propose(1, Change::HearDeparted);
    for n in 1..=2 {
        log.propose(2, socket_up(n, "/", &["a", "b"]));
    }
    log.declare_down(1, 2, 7);
    log.propose(1, Change::DepartedTold { end: 1 });
    let back = State::decode(log.state.encode()).unwrap();
    assert_eq!(back, log.state);
    assert!(back.has_departure_listener(log.owner(1)));
    assert_eq!(back.departed(9).1, 2);
}

#[test]
fn leader_runs_its_hook_or_else_another_node() {
    let mut log = Log::new();
    assert_eq!(log.state.hook_node(Some(1)), None);
    log.propose(3, Change::HearDeparted);
    log.propose(2, Change::HearDeparted);
    assert_eq!(log.state.hook_node(Some(3)), Some(3));
    assert_eq!(log.state.hook_node(Some(1)), Some(2));
    assert_eq!(log.state.hook_node(None), None, "the next leader tells");
    // A hook counts until its process has ended, also for the sockets of that process.
    log.propose(2, socket_up(1, "/", &[]));
    log.propose(3, socket_up(2, "/", &[]));
    log.register(3, 9);
    log.register(2, 9);
    assert_eq!(listed(&log).len(), 2);
    assert_eq!(log.state.hook_node(Some(2)), None);
    log.propose(3, Change::HearDeparted);
    assert_eq!(log.state.hook_node(Some(2)), Some(3));
}

#[test]
fn listed_socket_is_forgotten_after_an_hour() {
    let mut log = Log::new();
    log.propose(1, Change::HearDeparted);
    log.propose(2, socket_up(1, "/", &[]));
    log.propose(3, socket_up(2, "/", &[]));
    log.declare_down(1, 2, 1_000);
    log.declare_down(1, 3, 2_000);
    assert_eq!(log.state.departures_to_expire(3_600_999), None);
    let change = log.state.departures_to_expire(3_601_000).unwrap();
    log.propose(1, change);
    assert_eq!(listed(&log), [(socket(2), 3, Departure::NodeDown)]);
}
