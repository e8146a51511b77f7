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

#[test]
fn each_lost_connection_is_described_once_with_its_cause() {
    use crate::state::LoggedCause::{Disconnected, NodeLost, NodeStopping};

    let mut log = Log::at(FeatureLevel::SECOND);
    for (node, number) in [(1, 1), (1, 2), (2, 3), (3, 4)] {
        log.propose(node, socket_up(number, "/", &["a"]));
        log.propose(node, put(number, 0, &format!(r#"{{"user":{number},"token":"private"}}"#)));
    }
    let take_ends = |log: &mut Log| {
        let describe = |record: EndRecord| {
            let EndRecord::Ended(end) = record else { panic!("no socket was reclaimed") };
            assert!(end.rooms().eq(["a"]));
            (end.id(), end.user.and_then(|user| user.as_u64()), end.cause, end.stamp_ms)
        };
        Vec::from_iter(log.state.take_socket_ends().map(describe))
    };
    log.propose_at(1, 10, gone(1));
    assert_eq!(take_ends(&mut log), [(socket(1), Some(1), Disconnected, 10)]);
    log.propose(1, Change::NodeDraining);
    log.propose_at(1, 20, gone(2));
    assert_eq!(take_ends(&mut log), [(socket(2), Some(2), NodeStopping, 20)]);
    log.declare_down(3, 2, 30);
    let to_socket = |number| to(&[socket(number).as_str()]);
    assert!(log.state.is_empty_target("/", &to_socket(3)));
    assert!(!log.state.is_empty_target("/", &to_socket(4)));
    log.propose_at(3, 40, drop_some(9));
    assert_eq!(take_ends(&mut log), [(socket(3), Some(3), NodeLost, 30)]);
    log.register(3, 99);
    assert!(log.state.is_empty_target("/", &to(&["a"])), "its last row has ended");
    log.propose(3, drop_some(9));
    assert!(matches!(take_ends(&mut log)[..], [(_, Some(4), NodeLost, _)]));
    log.propose(3, drop_some(9));
    assert_eq!(take_ends(&mut log), []);
}
