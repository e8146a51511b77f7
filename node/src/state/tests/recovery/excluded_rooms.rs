//! Packets that exclude a room, after the state has forgotten that a socket was in that room.

use super::*;

/// Socket 1 joins and leaves more rooms than the state remembers.
fn hop(log: &mut Log) {
    for n in 0..70 {
        let room = format!("quiet{n}");
        log.propose(1, join(1, &[&room]));
        log.propose(1, leave(1, &[&room]));
    }
}

/// Socket 1 is in `room` while a packet excludes that room. Then it leaves the room.
fn excluded_once(level: FeatureLevel, room: &str) -> (Log, LogPosition) {
    let mut log = Log::at(level);
    log.propose(1, up(1, LARGE_WINDOW, &[room]));
    let excluded = log.position(2, packet(except(&[room, room])));
    log.propose(1, leave(1, &[room]));
    (log, excluded)
}

#[test]
fn packet_that_excluded_a_forgotten_room_is_not_replayed() {
    for room in ["muted", socket(2).as_str()] {
        let (log, _) = excluded_once(FeatureLevel::SECOND, room);
        let restored = Log { index: log.index, state: State::decode(log.state.encode()).unwrap() };
        for mut log in [log, restored] {
            hop(&mut log);
            let applied = log.propose(2, claim(1, LogPosition::default(), 7));
            assert_eq!(
                (missed(&applied), applied.outcome),
                (None, Outcome::Refused(ClaimRefusal::History))
            );
        }
    }
}

#[test]
fn client_that_has_a_later_packet_is_recovered() {
    let (mut log, _) = excluded_once(FeatureLevel::SECOND, "muted");
    let seen = log.position(2, packet(Target::default()));
    hop(&mut log);
    assert_eq!(missed(&log.propose(2, claim(1, seen, 7))), Some(vec![]));
}

#[test]
fn exclusions_before_the_join_and_after_the_leave_do_not_prevent_recovery() {
    let mut log = Log::at(FeatureLevel::SECOND);
    log.propose(1, up(1, LARGE_WINDOW, &[]));
    log.propose(1, up(2, LARGE_WINDOW, &["muted"]));
    let before = log.position(2, packet(except(&["muted"])));
    log.propose(1, join(1, &["muted"]));
    let during = log.position(2, packet(except(&["other"])));
    log.propose(1, leave(1, &["muted"]));
    let after = log.position(2, packet(except(&["muted"])));
    hop(&mut log);
    let applied = log.propose(2, claim(1, LogPosition::default(), 7));
    assert_eq!(missed(&applied), Some(vec![before, during, after]));
}

#[test]
fn first_level_has_the_result_of_the_released_version() {
    let (mut log, excluded) = excluded_once(FeatureLevel::FIRST, "muted");
    hop(&mut log);
    assert_eq!(missed(&log.propose(2, claim(1, LogPosition::default(), 7))), Some(vec![excluded]));
}

#[test]
fn search_for_the_last_packet_of_a_room_skips_at_most_64_that_exclude_the_socket() {
    let mut log = Log::new();
    log.propose(1, up(1, LARGE_WINDOW, &["a"]));
    let last = |log: &Log| log.state.windows["/"].last_packet_in("a", &socket(1).to_bits());
    let own = || packet(Target { except: rooms(&[socket(1).as_str()]), ..to(&["a", "a"]) });
    let meant = log.position(1, packet(to(&["a"])));
    for _ in 0..63 {
        log.propose(1, own());
    }
    assert_eq!(last(&log), meant);
    let newest = log.position(1, own());
    assert_eq!(last(&log), newest);
}
