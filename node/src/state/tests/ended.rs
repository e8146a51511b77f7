//! The end of an incarnation: one entry ends all its sockets, and later entries remove their rows.

use super::recovery::{LARGE_WINDOW, up};
use super::*;

fn drop_some(max_dropped: u32) -> Change {
    Change::DropEndedSockets { max_dropped }
}

/// Node 1 had the sockets 1 to 5 and was declared dead. The client of socket 5 can come back.
fn ended(level: FeatureLevel) -> Log {
    let mut log = Log::at(level);
    log.propose(3, Change::HearDeparted);
    for n in 1..=4 {
        log.propose(1, socket_up(n, "/", &["a"]));
    }
    log.propose(1, up(5, LARGE_WINDOW, &["a"]));
    log.propose(2, socket_up(6, "/", &["a"]));
    log.declare_down(2, 1, 0);
    log
}

#[test]
fn ended_sockets_are_invisible_before_their_rows_are_dropped() {
    let mut log = ended(FeatureLevel::SECOND);
    let mut rows = Vec::new();
    loop {
        assert_eq!(log.state.matching("/", &to(&["a"])), [socket(6)]);
        assert_eq!(log.state.sockets().count(), 2);
        assert!(log.state.socket(socket(1)).is_none());
        assert!(log.state.socket(socket(5)).unwrap().is_detached());
        rows.push(log.state.sockets.len());
        if !log.state.has_ended_sockets() {
            break;
        }
        log.propose(2, drop_some(2));
    }
    assert_eq!(rows, [6, 4, 2, 2]);
}

#[test]
fn first_level_drops_all_rows_at_once() {
    let log = ended(FeatureLevel::FIRST);
    assert!(!log.state.has_ended_sockets());
    assert_eq!(log.state.sockets.len(), 2);
}

#[test]
fn each_ended_socket_is_listed_once() {
    let mut log = ended(FeatureLevel::SECOND);
    let mut told = Vec::new();
    while log.state.has_ended_sockets() {
        // In the meantime, a socket connects with an id that the dead node had.
        log.propose(2, socket_up(4, "/", &[]));
        log.propose(2, drop_some(1));
        let (departed, end) = log.state.departed(usize::MAX);
        told.extend(departed.iter().map(|one| one.socket));
        log.propose(3, Change::DepartedTold { end });
    }
    told.sort_unstable_by_key(|id| id.to_bits());
    assert_eq!(told, [1, 2, 3, 4].map(socket));
}

#[test]
fn sockets_of_the_last_node_with_a_hook_are_listed_too() {
    let mut log = Log::at(FeatureLevel::SECOND);
    log.propose(1, Change::HearDeparted);
    log.propose(1, socket_up(1, "/", &[]));
    log.register(1, 9);
    log.propose(2, drop_some(9));
    assert_eq!(log.state.departed(9).0.len(), 1);
}

#[test]
fn decoded_snapshot_continues_to_drop_rows() {
    let mut log = ended(FeatureLevel::SECOND);
    log.propose(2, drop_some(2));
    let mut copy = Log { state: State::decode(log.state.encode()).unwrap(), index: log.index };
    assert_eq!(copy.state, log.state);
    while log.state.has_ended_sockets() {
        assert_eq!(log.propose(2, drop_some(1)), copy.propose(2, drop_some(1)));
        assert_eq!(copy.state, log.state);
    }
}

#[test]
fn incarnation_without_sockets_leaves_nothing_to_drop() {
    let mut log = Log::at(FeatureLevel::SECOND);
    log.propose(2, socket_up(1, "/", &[]));
    log.register(1, 9);
    assert!(!log.state.has_ended_sockets());
}
