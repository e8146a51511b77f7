//! A client that was away hears of the disconnect of its socket.

use super::*;

/// The packets and the disconnect that a claim returns.
pub(super) fn told(applied: &Applied) -> Option<(Vec<LogPosition>, &MissedDisconnect)> {
    let [Effect::DisconnectMissed { missed, .. }] = &applied.effects[..] else { return None };
    Some((missed.backlog.window_packets().iter().map(|packet| packet.position).collect(), missed))
}

fn first_claim(n: u8) -> Change {
    claim(n, LogPosition::default(), 7)
}

#[test]
fn client_gets_the_packets_before_the_disconnect_and_the_disconnect_once() {
    let mut log = Log::at(FeatureLevel::FOURTH);
    log.propose(1, up(1, LARGE_WINDOW, &["a"]));
    log.propose(1, detached(1, 0));
    let before = log.position(2, packet(to(&["a"])));
    log.propose(2, disconnect(1));
    assert!(log.state.socket(socket(1)).is_none());
    log.propose(2, packet(Target::default()));
    log.state = State::decode(log.state.encode()).unwrap();

    let Change::SocketClaim(mut forged) = first_claim(1) else { unreachable!() };
    forged.pid = Pid::from_bits([9; 15]);
    assert!(log.propose(2, Change::SocketClaim(forged)).effects.is_empty());
    let applied = log.propose(2, first_claim(1));
    let (packets, missed) = told(&applied).unwrap();
    assert_eq!((packets, missed.is_unsent, missed.has_gap), (vec![before], true, false));
    assert_eq!(log.propose(2, first_claim(1)).outcome, Outcome::UnknownSocket);
    assert!(log.state.windows.is_empty());
}

#[test]
fn disconnect_counts_as_sent_only_if_the_node_has_reported_the_end() {
    type End = fn(&mut Log);
    let ends: [(End, bool); 4] = [
        (|log| drop(log.propose(1, gone(1))), false),
        (|log| drop(log.propose(1, detached(1, 0))), true),
        (|log| drop(log.declare_down(2, 1, 0)), true),
        // The client is back before its node is declared dead.
        (|_log| {}, true),
    ];
    for (end, is_unsent) in ends {
        let mut log = Log::at(FeatureLevel::FOURTH);
        log.propose(1, up(1, LARGE_WINDOW, &[]));
        log.propose(2, disconnect(1));
        end(&mut log);
        assert_eq!(told(&log.propose(2, first_claim(1))).unwrap().1.is_unsent, is_unsent);
    }
}

#[test]
fn gap_is_found_after_the_rooms_of_the_socket_are_forgotten() {
    let own = socket(1);
    for room in ["a", own.as_str()] {
        let mut log = Log::at(FeatureLevel::FOURTH);
        log.propose(1, up(1, RecoveryTerms { max_bytes: 800, ..LARGE_WINDOW }, &["a"]));
        log.propose(1, detached(1, 0));
        log.propose(2, packet(to(&[room])));
        log.propose(2, disconnect(1));
        for _ in 0..3 {
            log.propose(2, packet(to(&["b"])));
        }
        assert!(told(&log.propose(2, first_claim(1))).unwrap().1.has_gap);
    }
}

#[test]
fn disconnect_that_closes_also_ends_the_other_sockets_of_the_lost_connection() {
    for (close, is_declared_dead) in [(false, true), (true, true), (true, false)] {
        let mut log = Log::at(FeatureLevel::FOURTH);
        let Change::SocketUp(mut second) = up(2, LARGE_WINDOW, &[]) else { unreachable!() };
        (second.namespace, second.session) = ("/chat".into(), session(1));
        log.propose(1, up(1, LARGE_WINDOW, &[]));
        log.propose(1, Change::SocketUp(second));
        if is_declared_dead {
            log.declare_down(2, 1, 0);
        }
        let (namespace, target) = ("/".into(), Box::default());
        log.propose(2, Change::DisconnectMatching { namespace, target, close });
        let is_kept = log.state.windows["/chat"].disconnects.get(&socket(2).to_bits()).is_some();
        assert_eq!((log.state.is_recoverable(&socket(2).to_bits()), is_kept), (!close, close));
    }
}

#[test]
fn disconnect_expires_with_the_window() {
    let mut log = Log::at(FeatureLevel::FOURTH);
    log.propose(1, up(1, LARGE_WINDOW, &[]));
    log.propose(1, detached(1, 0));
    log.propose_at(2, 500, disconnect(1));
    assert_eq!(log.state.next_window_expiries(1_499).len(), 0);
    let due = log.state.next_window_expiries(1_500).remove(0);
    log.propose_at(2, 1_500, due);
    assert!(log.state.windows.is_empty());
}
