//! The limit that the windows of several namespaces share.

use super::*;

const NAMESPACES: [&str; 4] = ["/", "/a", "/b", "/own"];

/// Has room for ten packets of [`packet_in`].
const TERMS: RecoveryTerms =
    RecoveryTerms { max_bytes: 10 * (KEPT_PACKET_BYTES + 16), ..LARGE_WINDOW };

pub(super) fn shared(change: Change) -> Change {
    let Change::SocketUp(up) = change else { unreachable!() };
    Change::SharedSocketUp(up)
}

/// Socket `n` is in the namespace `n % 4`.
fn namespace_of(n: u8) -> &'static str {
    NAMESPACES[usize::from(n) % NAMESPACES.len()]
}

fn up_in(n: u8, terms: RecoveryTerms) -> Change {
    let Change::SocketUp(mut up) = socket_up(n, namespace_of(n), &[]) else { unreachable!() };
    up.recovery = Some(terms);
    if namespace_of(n) == "/own" { Change::SocketUp(up) } else { Change::SharedSocketUp(up) }
}

fn packet_in(namespace: &str) -> Change {
    let Change::Packet(packet) = packet(Target::default()) else { unreachable!() };
    Change::Packet(Box::new(Packet { namespace: namespace.into(), ..*packet }))
}

fn claim_in(n: u8, key: u64) -> Change {
    let Change::SocketClaim(mut claim) = claim(n, LogPosition::default(), key) else {
        unreachable!()
    };
    claim.namespace = namespace_of(n).into();
    Change::SocketClaim(claim)
}

fn with_sockets() -> Log {
    let mut log = Log::at(FeatureLevel::EIGHTH);
    for n in 1..=4 {
        log.propose(1, up_in(n, TERMS));
    }
    log
}

#[test]
fn largest_window_shrinks_first() {
    let mut log = with_sockets();
    for (namespace, count) in [("/a", 3), ("/b", 50), ("/own", 50), ("/", 2)] {
        for _ in 0..count {
            log.propose(1, packet_in(namespace));
        }
    }
    assert_eq!(NAMESPACES.map(|name| log.state.windows[name].packets_len()), [2, 3, 5, 10]);
    assert_eq!(missed(&log.propose(2, claim_in(1, 7))).unwrap().len(), 3);
    assert_eq!(log.propose(2, claim_in(2, 7)).outcome, EVICTED);
}

#[test]
fn one_advice_covers_all_shared_windows() {
    let mut log = with_sockets();
    for namespace in ["/", "/a", "/b"].repeat(5) {
        log.propose(1, packet_in(namespace));
    }
    let short = log.state.short_windows(500, 1_000);
    assert_eq!(short.iter().map(|it| &*it.namespace).collect::<Vec<_>>(), ["*"]);
    assert_eq!(log.state.window_coverage(500), 0.5);
}

#[test]
fn kept_data_has_one_limit_too() {
    let (mut log, text) = (with_sockets(), "d".repeat(TERMS.max_bytes as usize));
    for n in 1..=3 {
        log.propose(1, detached_with(n, 0, &text));
    }
    let is_kept = [1, 2, 3].map(|n| data(&log.propose(2, claim_in(n, 7))).is_some());
    assert_eq!(is_kept, [true, false, true]);
}

fn a_change() -> impl Strategy<Value = Change> {
    let n = || 1..=8_u8;
    let namespace = || prop::sample::select(NAMESPACES.to_vec());
    let terms = (400..4_000_u64).prop_map(|max_bytes| RecoveryTerms { max_bytes, ..TERMS });
    prop_oneof![
        3 => (n(), terms).prop_map(|(n, terms)| up_in(n, terms)),
        12 => namespace().prop_map(packet_in),
        3 => (n(), 0..2_u64).prop_map(|(n, claim)| detached_with(n, claim, "data")),
        3 => n().prop_map(|n| claim_in(n, 1)),
        2 => (n(), 0..2_u64).prop_map(|(n, claim)| Change::SocketGone { socket: socket(n), claim }),
        1 => namespace().prop_map(|name| Change::WindowExpired { namespace: name.into() }),
    ]
}

proptest! {
    /// A snapshot has no sizes, so it also shows whether the state has followed each window.
    #[test]
    fn shared_windows_never_exceed_their_limit(changes in prop::collection::vec(a_change(), 1..80)) {
        let mut log = Log::at(FeatureLevel::EIGHTH);
        for (change, step) in changes.into_iter().zip(0..) {
            log.propose_at(1, step * 50, change);
            let shared = log.state.windows.values().filter(|window| window.is_shared);
            let bytes: u64 = shared.map(|window| window.bytes()).sum();
            prop_assert!(bytes <= log.state.shared_windows.max_bytes);
            prop_assert_eq!(&State::decode(log.state.encode()).unwrap(), &log.state);
        }
    }
}
