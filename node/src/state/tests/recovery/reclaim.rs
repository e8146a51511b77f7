//! Reclaims: a node that was declared dead gets back the sockets whose clients are still
//! connected.

use super::*;

pub(super) fn reclaim(n: u8, offset: LogPosition, key: u64) -> Change {
    let Change::SocketClaim(mut claim) = claim(n, offset, key) else { unreachable!() };
    claim.renews = true;
    Change::SocketClaim(claim)
}

/// Node 1 has socket 1 in room `a` and has sent it one packet. Then node 1 is declared dead.
fn declared_dead() -> (Log, LogPosition) {
    let mut log = Log::new();
    log.propose(1, up(1, LARGE_WINDOW, &["a"]));
    let seen = log.position(2, packet(to(&["a"])));
    log.declare_down(2, 1, 0);
    (log, seen)
}

#[test]
fn next_incarnation_reclaims_the_socket_and_its_missed_packets() {
    let (mut log, seen) = declared_dead();
    let one = log.position(2, packet(to(&["a"])));
    log.propose(
        3,
        Change::JoinMatching {
            namespace: "/".into(),
            target: to(&["a"]).into(),
            rooms: rooms(&["b"]),
        },
    );
    let registered = log.register(1, 7);
    assert_eq!(registered.outcome, Outcome::Registered { incarnation: log.index, last_seq: 1 });
    let two = log.position(2, packet(to(&["b"])));
    let applied = log.propose(1, reclaim(1, seen, 0));
    assert_eq!((&applied.outcome, missed(&applied)), (&Outcome::Applied, Some(vec![one, two])));
    let Effect::SocketRecovered { owner, recovered, .. } = &applied.effects[0] else { panic!() };
    assert_eq!((*owner, recovered.claim), (log.owner(1), 0));
    assert_eq!(recovered.rooms, rooms(&["a", "b"]));
    assert_eq!(log.state.socket(socket(1)).unwrap().owner(), log.owner(1));
    assert_eq!(log.state.window_stats().detached, 0);
    // The socket now belongs to the node like any other.
    assert_eq!(log.propose(1, detached(1, 0)).outcome, Outcome::Applied);
    assert!(log.is_detached(1));
}

#[test]
fn second_reclaim_changes_nothing() {
    let (mut log, seen) = declared_dead();
    log.register(1, 7);
    log.propose(1, reclaim(1, seen, 0));
    let before = log.state.socket(socket(1)).unwrap().owner();
    let again = log.propose(1, reclaim(1, seen, 0));
    assert_eq!((again.outcome, again.effects.len()), (Outcome::Applied, 0));
    assert_eq!(log.state.socket(socket(1)).unwrap().owner(), before);
}

#[test]
fn socket_that_was_claimed_elsewhere_cannot_be_reclaimed() {
    let (mut log, seen) = declared_dead();
    log.register(1, 7);
    log.propose(2, claim(1, seen, 5));
    for key in [0, 5] {
        let refused = log.propose(1, reclaim(1, seen, key));
        assert_eq!((refused.outcome, refused.effects.len()), (Outcome::UnknownSocket, 0));
    }
    assert_eq!(log.state.socket(socket(1)).unwrap().owner(), log.owner(2));
    // The old connection cannot reclaim the socket even after the newer connection is lost.
    log.propose(2, detached(1, 5));
    assert_eq!(log.propose(1, reclaim(1, seen, 0)).outcome, Outcome::UnknownSocket);
    assert!(log.is_detached(1));
}

#[test]
fn client_can_claim_a_reclaimed_socket() {
    let (mut log, seen) = declared_dead();
    log.register(1, 7);
    log.propose(1, reclaim(1, seen, 0));
    let applied = log.propose(2, claim(1, seen, 5));
    let taken = Effect::SocketTaken {
        namespace: "/".into(),
        owner: log.owner(1),
        socket: socket(1),
        claim: 0,
    };
    assert_eq!(applied.effects[0], taken);
    assert_eq!(log.propose(1, reclaim(1, seen, 0)).outcome, Outcome::UnknownSocket);
}

#[test]
fn socket_that_missed_an_evicted_packet_is_not_reclaimed() {
    let terms = RecoveryTerms { max_bytes: 1_000, ..LARGE_WINDOW };
    let mut log = Log::new();
    log.propose(1, up(1, terms, &["a"]));
    let seen = log.position(2, packet(to(&["a"])));
    log.declare_down(2, 1, 0);
    for _ in 0..4 {
        log.propose(2, packet(to(&["a"])));
    }
    log.register(1, 7);
    let applied = log.propose(1, reclaim(1, seen, 0));
    assert_eq!((applied.outcome, applied.effects.len()), (EVICTED, 0));
    assert!(log.state.socket(socket(1)).is_none());
}

#[test]
fn socket_that_left_while_its_node_was_declared_dead_ends() {
    let (mut log, seen) = declared_dead();
    log.register(1, 7);
    assert_eq!(log.propose(1, gone(1)).outcome, Outcome::Applied);
    assert!(log.state.socket(socket(1)).is_none());
    assert!(log.state.windows.is_empty());
    // The end of a connection is ignored if it was not the last one that had the socket.
    let (mut log, _) = declared_dead();
    log.register(1, 7);
    log.propose(2, claim(1, seen, 5));
    log.propose(2, detached(1, 5));
    assert_eq!(log.propose(1, gone(1)).outcome, Outcome::UnknownSocket);
    assert!(log.is_detached(1));
}
