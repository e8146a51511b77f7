//! Every way to select sockets has the result of a full scan, but not its cost.

use super::*;

/// 120 sockets of three nodes. Most are in `/`, and those of node 2 can recover.
pub(super) fn crowd() -> Log {
    let mut log = Log::at(FeatureLevel::FOURTH);
    log.state = log.state.with_session_keys(SessionKeys::new(["user", "team"]));
    for n in 0..120 {
        let (node, namespace) = (u64::from(n % 3) + 1, if n % 40 == 7 { "/tiny" } else { "/" });
        let mut up =
            socket_up(n, namespace, &[&format!("half{}", n % 2), &format!("ten{}", n / 10)]);
        if let (Change::SocketUp(up), 2) = (&mut up, node) {
            up.recovery = Some(RecoveryTerms { max_age_ms: 1000, max_bytes: 1000 });
        }
        log.propose(node, up);
        let value = json!({"user": n % 40, "team": n % 4, "floor": n % 5});
        log.propose(node, put(n, 0, &value.to_string()));
    }
    log
}

fn filtered(names: &[&str], filter: serde_json::Value) -> Target {
    Target { filter: filter.try_into().ok(), ..to(names) }
}

pub(super) fn targets() -> Vec<Target> {
    let (id, mut targets) = (socket(6), Vec::new());
    for names in [&[][..], &["half0"], &["ten4", "half1", id.as_str()], &[id.as_str()], &["none"]] {
        for filter in [json!(null), json!({"user": 6}), json!({"team": 3}), json!({"floor": 1})] {
            let target = filtered(names, filter);
            targets.extend([Target { except: rooms(&["ten4"]), ..target.clone() }, target]);
        }
    }
    targets
}

fn compare_with_scan(state: &State, namespace: &str, target: &Target) {
    let scanned = state.sockets().filter(|socket| {
        let is_in =
            |room: &ByteString| room == socket.id().as_str() || socket.rooms().any(|it| room == it);
        let session = &state.session(socket.session()).unwrap().value.object().into_owned();
        socket.namespace() == namespace
            && (target.rooms.is_empty() || target.rooms.iter().any(is_in))
            && !target.except.iter().any(is_in)
            && target.filter.as_ref().is_none_or(|filter| filter.matches(session))
    });
    let (detached, connected): (Vec<_>, Vec<_>) = scanned.partition(SocketView::is_detached);
    let size = RoomSize { connected: connected.len(), detached: detached.len() };
    assert_eq!(state.target_size(namespace, target), size, "{target:?}");
    assert_eq!(state.selects_any(namespace, target), size != RoomSize::default(), "{target:?}");
    let ids: Vec<_> = connected.iter().map(SocketView::id).collect();
    for limit in [2, 1000] {
        let mut after = None;
        for page in ids.chunks(limit).chain([&[][..]]) {
            assert_eq!(state.matching_page(namespace, target, after, limit), page, "{target:?}");
            after = page.last().copied();
        }
    }
}

#[test]
fn pages_and_counts_agree_with_a_scan_also_while_dead_nodes_have_rows() {
    let mut log = crowd();
    let down = |node| Change::NodeDown { node, incarnation: log.owner(node).incarnation };
    for change in [gone(0), down(2), Change::DropEndedSockets { max_dropped: 99 }, down(3)] {
        log.propose(1, change);
        for target in targets() {
            compare_with_scan(&log.state, "/", &target);
            compare_with_scan(&log.state, "/tiny", &target);
        }
    }
}

#[test]
fn leave_for_everybody_visits_only_the_members() {
    let Log { state, index } = crowd();
    for target in targets().into_iter().filter(|target| target.rooms.is_empty()) {
        for rooms in [rooms(&[]), rooms(&["ten3", "ten4"])] {
            let [mut narrow, mut wide] = [(); 2].map(|()| Log { state: state.clone(), index });
            let change = Change::leave_matching("/".into(), target.clone(), rooms.clone());
            assert!(narrow.propose(1, change).effects.len() <= 20);
            wide.propose(
                1,
                Change::LeaveMatching {
                    namespace: "/".into(),
                    target: target.clone().into(),
                    rooms,
                },
            );
            assert_eq!(narrow.state, wide.state);
        }
    }
}

#[test]
fn only_changes_that_visit_many_sockets_take_long() {
    let state = crowd().state;
    let join = |namespace: &str, target: Target, count| Change::JoinMatching {
        namespace: namespace.into(),
        target: target.into(),
        rooms: (0..count).map(|n| format!("new{n}").into()).collect(),
    };
    assert!(state.takes_long(&[join("/", to(&[]), 50)]));
    assert!(state.takes_long(&vec![join("/", to(&[]), 1); 50]));
    assert!(state.takes_long(&[join("/", to(&[]), 1), join("/", to(&["new0"]), 50)]));
    assert!(!state.takes_long(&[join("/tiny", to(&[]), 50)]));
    assert!(!state.takes_long(&[join("/", filtered(&["half0"], json!({"user": 6})), 50)]));
    assert!(!state.takes_long(&vec![Change::leave_matching("/".into(), to(&[]), rooms(&[])); 50]));
}
