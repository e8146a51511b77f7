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

/// Many rooms are found by the addresses of their names, which a snapshot does not keep.
#[test]
fn socket_with_many_rooms_leaves_and_joins_alike_after_a_snapshot() {
    let names: Vec<String> = (0..20).map(|number| format!("room {number}")).collect();
    let names: Vec<&str> = names.iter().map(String::as_str).collect();
    let run = |is_restored: bool| {
        let mut log = Log::at(FeatureLevel::LATEST);
        log.propose(1, up(1, LARGE_WINDOW, &names));
        log.propose(1, up(2, LARGE_WINDOW, &["other", "room 3"]));
        if is_restored {
            log.state = State::decode(log.state.encode()).unwrap();
        }
        log.propose(1, leave(1, &["room 3", "room 4", "room 4", "other"]));
        log.propose(2, packet(to(&["room 3", "room 4"])));
        log.propose(1, join(1, &["room 5", "room 4", "other", "other"]));
        let wanted = log.position(2, packet(to(&["other"])));
        log.propose(1, leave(1, &["other", "room 5"]));
        log.propose(2, packet(to(&["other", "room 5"])));
        assert_eq!(
            missed(&log.propose(2, claim(1, LogPosition::default(), 7))),
            Some(vec![wanted])
        );
        assert_eq!(log.rooms_of_socket(1), [&names[..3], &names[6..], &["room 4"]].concat());
        log.state.encode()
    };
    assert_eq!(run(false), run(true));
}
