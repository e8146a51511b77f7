//! Rooms that are named after a socket, and that another socket has joined.

use super::*;

/// Socket 2 misses a packet to the room of socket 1. The window evicts it, and socket 1 ends.
fn claim_after_the_named_socket_has_ended(level: FeatureLevel) -> Outcome {
    let keeps_nothing = RecoveryTerms { max_bytes: 1, ..LARGE_WINDOW };
    let room = socket(1);
    let mut log = Log::at(level);
    log.propose(1, up(1, keeps_nothing, &[]));
    log.propose(1, up(2, keeps_nothing, &[room.as_str()]));
    log.propose(1, detached(2, 0));
    log.propose(2, packet(to(&[room.as_str()])));
    log.propose(1, Change::SocketGone { socket: room, claim: 0 });
    log.propose(2, claim(2, LogPosition::default(), 7)).outcome
}

#[test]
fn gap_is_found_after_the_named_socket_has_ended() {
    assert_eq!(claim_after_the_named_socket_has_ended(FeatureLevel::SECOND), EVICTED);
}

#[test]
fn first_level_has_the_result_of_the_released_version() {
    assert_eq!(claim_after_the_named_socket_has_ended(FeatureLevel::FIRST), Outcome::Applied);
}

fn by_id(n: u8) -> Target {
    Target::by_id(rooms(&[socket(n).as_str()]))
}

#[test]
fn packet_for_one_socket_is_replayed_only_to_that_socket() {
    let mut log = Log::at(FeatureLevel::SECOND);
    log.propose(1, up(1, LARGE_WINDOW, &[]));
    log.propose(1, up(2, LARGE_WINDOW, &[socket(1).as_str()]));
    let private = log.position(2, packet(by_id(1)));
    for (n, packets) in [(1, vec![private]), (2, vec![])] {
        assert_eq!(missed(&log.propose(2, claim(n, LogPosition::default(), 7))), Some(packets));
    }
}

#[test]
fn state_selects_by_id_only_from_the_second_level_on() {
    for (level, selected) in [(FeatureLevel::FIRST, 2), (FeatureLevel::SECOND, 1)] {
        let mut log = Log::at(level);
        log.propose(1, up(1, LARGE_WINDOW, &[]));
        log.propose(2, up(2, LARGE_WINDOW, &[socket(1).as_str()]));
        assert_eq!(log.state.matching("/", &by_id(1)).len(), selected);
        assert_eq!(log.state.nodes_of_target("/", &by_id(1)).len(), selected);
    }
}
