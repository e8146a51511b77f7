//! Tests of a node that registers with a new incarnation while it has open sockets.

use std::collections::BTreeSet;

use super::*;
use crate::protocol::engineio::CloseReason;
use crate::state::Outcome;

const DIRECT: EmitFlags =
    EmitFlags { direct: true, volatile: false, local: false, uncompressed: false };

impl Node {
    pub(super) fn recoverable(&self) -> Arc<Adapter> {
        let recovery = Some(RecoveryConfig::default());
        self.adapter.cluster.recoverable_adapter(
            &"/back".into(),
            DeliveryMode::Replicated,
            recovery,
        )
    }
}

/// A socket that the cluster has connected, and its `pid`.
pub(super) async fn connect(adapter: &Arc<Adapter>) -> (Arc<Recipient>, String) {
    let recipient = recipient();
    let session = SessionId::random();
    adapter.connect(recipient.clone(), session, rooms("r")).await.unwrap();
    let connect = take(&recipient).remove(0);
    let pid: serde_json::Value = serde_json::from_str(&connect["40/back,".len()..]).unwrap();
    (recipient, pid["pid"].as_str().unwrap().to_owned())
}

/// Takes the events that wait for a client, each as its name and arguments.
fn events(recipient: &Recipient) -> Vec<Vec<serde_json::Value>> {
    let packets = take(recipient);
    packets.iter().map(|text| serde_json::from_str(&text["42/back,".len()..]).unwrap()).collect()
}

fn names(recipient: &Recipient) -> Vec<String> {
    let name = |event: Vec<serde_json::Value>| event[0].as_str().unwrap().to_owned();
    events(recipient).into_iter().map(name).collect()
}

async fn emit(adapter: &Arc<Adapter>, name: &str) {
    adapter.emit(room("r"), event(name), EmitFlags::default()).await.unwrap();
}

/// Imitates what the log contains when a node is declared dead and registers again: nobody owns
/// its sockets, and its next packets belong to another incarnation.
async fn declare_dead(adapter: &Arc<Adapter>, socket: &Recipient) {
    adapter.handle_new_incarnation();
    let detached = Change::SocketDetached { socket: socket.id, claim: socket.claim, data: None };
    assert_eq!(adapter.propose(detached).await, Ok(Outcome::Applied));
}

async fn reclaimed(adapter: &Arc<Adapter>) {
    adapter.reclaim_sockets();
    until("the sockets to be this node's again", || !adapter.local.has_orphaned()).await;
}

#[tokio::test]
async fn reclaimed_socket_gets_each_missed_packet_once() {
    let node = Node::start(1).await;
    let adapter = node.recoverable();
    let (socket, _) = connect(&adapter).await;
    emit(&adapter, "before").await;
    declare_dead(&adapter, &socket).await;
    // A client that connects meanwhile gets a normal socket.
    let (other, _) = connect(&adapter).await;
    emit(&adapter, "one").await;
    emit(&adapter, "two").await;
    assert_eq!(names(&socket), ["before"]);
    reclaimed(&adapter).await;
    emit(&adapter, "after").await;
    assert_eq!(names(&socket), ["one", "two", "after"]);
    assert_eq!(names(&other), ["one", "two", "after"]);
    assert_eq!(socket.outbox.closing(), None);
    let view = adapter.view();
    let row = view.socket(socket.id).unwrap();
    assert_eq!(row.owner().node, adapter.node_id());
}

#[tokio::test]
async fn reclaimed_socket_has_the_rooms_that_others_gave_it_meanwhile() {
    let node = Node::start(1).await;
    let adapter = node.recoverable();
    let (socket, _) = connect(&adapter).await;
    declare_dead(&adapter, &socket).await;
    let own = room(socket.id.as_str());
    adapter.join_matching(own.clone(), rooms("new")).await.unwrap();
    adapter.leave_matching(own, rooms("r")).await.unwrap();
    reclaimed(&adapter).await;
    for plane in [Plane::Replicated, Plane::Direct] {
        assert_eq!(adapter.local.matching(&room("new"), plane), [socket.id]);
        assert_eq!(adapter.local.matching(&room("r"), plane), []);
    }
}

#[tokio::test]
async fn direct_packets_reach_an_orphaned_socket_without_an_offset() {
    let node = Node::start(1).await;
    let adapter = node.recoverable();
    let (socket, pid) = connect(&adapter).await;
    emit(&adapter, "before").await;
    let offset = events(&socket)[0].last().unwrap().as_str().unwrap().to_owned();
    declare_dead(&adapter, &socket).await;
    emit(&adapter, "missed").await;
    // A client takes any text at the end of an event for an offset.
    adapter.emit(room("r"), event("direct"), DIRECT).await.unwrap();
    let direct = events(&socket);
    assert_eq!(direct, [[serde_json::json!("direct"), serde_json::Value::Null]]);

    // So if the client loses its connection now, it still gets the packet that it missed.
    adapter.lose_connection(&socket);
    let auth = serde_json::json!({ "pid": pid, "offset": offset }).to_string();
    let claim = adapter.claim_of(&auth).unwrap();
    let back = Arc::new(Recipient::claiming(socket.id, recipient().outbox.clone(), claim.key));
    adapter.claim(back.clone(), &claim).await.unwrap();
    assert!(take(&back)[0].starts_with(r#"42/back,["missed""#));
    adapter.emit(room("r"), event("direct"), DIRECT).await.unwrap();
    assert!(events(&back)[0].last().unwrap().is_string(), "no socket is orphaned");
}

#[tokio::test]
async fn socket_that_was_claimed_elsewhere_is_closed() {
    let node = Node::start(1).await;
    let adapter = node.recoverable();
    let (socket, pid) = connect(&adapter).await;
    declare_dead(&adapter, &socket).await;
    let claim = adapter.claim_of(&serde_json::json!({ "pid": pid }).to_string()).unwrap();
    let elsewhere = Change::SocketClaim(Box::new(crate::state::SocketClaim {
        socket: socket.id,
        pid: adapter.view().socket(socket.id).unwrap().pid(),
        namespace: "/back".into(),
        offset: crate::state::LogPosition::default(),
        key: claim.key,
        renews: false,
    }));
    assert_eq!(adapter.propose(elsewhere).await, Ok(Outcome::Applied));
    emit(&adapter, "for the other").await;
    reclaimed(&adapter).await;
    assert_eq!(socket.outbox.closing(), Some(CloseReason::ServerShutdown));
    assert_eq!(names(&socket), Vec::<String>::new());
    // The end of the old connection does not end the socket.
    adapter.lose_connection(&socket);
    emit(&adapter, "x").await;
    assert!(!adapter.view().socket(socket.id).unwrap().is_detached());
}

#[tokio::test]
async fn new_connection_to_the_same_node_replaces_the_orphaned_socket() {
    let node = Node::start(1).await;
    let adapter = node.recoverable();
    let (socket, pid) = connect(&adapter).await;
    declare_dead(&adapter, &socket).await;
    let claim = adapter.claim_of(&serde_json::json!({ "pid": pid }).to_string()).unwrap();
    let back = Arc::new(Recipient::claiming(socket.id, recipient().outbox.clone(), claim.key));
    adapter.claim(back.clone(), &claim).await.unwrap();
    assert!(socket.outbox.closing().is_some());
    take(&back);
    reclaimed(&adapter).await;
    emit(&adapter, "x").await;
    assert_eq!((names(&back), names(&socket)), (vec!["x".to_owned()], vec![]));
    assert_eq!(back.outbox.closing(), None);
}

#[tokio::test]
async fn orphaned_socket_whose_connection_ends_is_not_reclaimed() {
    let node = Node::start(1).await;
    let adapter = node.recoverable();
    let [(lost, _), (gone, _)] = [connect(&adapter).await, connect(&adapter).await];
    adapter.handle_new_incarnation();
    for socket in [&lost, &gone] {
        let detached = Change::SocketDetached { socket: socket.id, claim: 0, data: None };
        assert_eq!(adapter.propose(detached).await, Ok(Outcome::Applied));
    }
    adapter.lose_connection(&lost);
    adapter.leave_namespace(&gone);
    assert!(!adapter.local.has_orphaned());
    adapter.reclaim_sockets();
    emit(&adapter, "x").await;
    assert!(adapter.view().socket(lost.id).unwrap().is_detached());
    assert!(adapter.view().socket(gone.id).is_none());
}

#[tokio::test]
async fn new_incarnation_closes_the_sockets_of_a_namespace_without_recovery() {
    let node = Node::start(1).await;
    let socket = node.connect().await;
    node.adapter.handle_new_incarnation();
    assert_eq!(socket.outbox.closing(), Some(CloseReason::ServerShutdown));
    assert!(node.adapter.local.get(&socket.id).is_none());
}

/// Emits increasing stats until `end` is cancelled. Returns those that were committed, and those
/// that were refused.
async fn count(adapter: Arc<Adapter>, end: CancellationToken) -> [Vec<u64>; 2] {
    let (mut agreed, mut refused) = (Vec::new(), Vec::new());
    for number in 0.. {
        let name = number.to_string();
        match adapter.emit(Target::default(), event(&name), EmitFlags::default()).await {
            Ok(_) => agreed.push(number),
            Err(ErrorKind::Timeout) => {}
            Err(_) => refused.push(number),
        }
        if end.is_cancelled() {
            break;
        }
        tokio::task::yield_now().await;
    }
    [agreed, refused]
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn node_that_registers_again_and_again_keeps_its_clients() {
    let node = Node::start(1).await;
    let adapter = node.recoverable();
    let raft = &adapter.cluster.raft;
    let (socket, _) = connect(&adapter).await;
    let end = CancellationToken::new();
    let counting = node.tasks.spawn(count(adapter.clone(), end.clone()));
    let mut received = Vec::new();
    for round in 0..5 {
        let before = raft.incarnation();
        raft.register_again();
        until("another incarnation", || {
            received.extend(names(&socket));
            raft.incarnation().is_some_and(|now| Some(now) != before)
        })
        .await;
        let named = rooms(&format!("room {round}"));
        // The node accepts proposals only after it has claimed its sockets.
        let joined = loop {
            match adapter.join(socket.id, named.clone()).await {
                Err(ErrorKind::NoQuorum | ErrorKind::Timeout) => {
                    tokio::task::yield_now().await;
                }
                answered => break answered,
            }
        };
        assert_eq!(joined, Ok(Outcome::Applied));
    }
    end.cancel();
    let [agreed, refused] = counting.await.unwrap();
    emit(&adapter, "last").await;
    received.extend(names(&socket));
    assert_eq!(received.pop().as_deref(), Some("last"));
    let received: Vec<u64> = received.iter().map(|name| name.parse().unwrap()).collect();
    assert!(received.is_sorted_by(|one, next| one < next), "{received:?}");
    let received = BTreeSet::from_iter(received);
    assert!(agreed.iter().all(|number| received.contains(number)), "{agreed:?} {received:?}");
    assert!(!refused.iter().any(|number| received.contains(number)), "{refused:?} {received:?}");
    assert_eq!(socket.outbox.closing(), None);
    assert_eq!(adapter.view().window_stats().detached, 0);
    let rooms = adapter.local.matching(&room("room 0"), Plane::Replicated);
    assert_eq!(rooms, [socket.id], "it is still in the rooms that it joined");
}

#[tokio::test]
async fn event_of_middleware_repeats_the_offset_of_a_packet_or_a_part() {
    let node = Node::start(1).await;
    let adapter = node.recoverable();
    let (_socket, pid) = connect(&adapter).await;
    let cluster = adapter.cluster.raft.cluster_id().unwrap();
    for offset in [format!("{cluster:x}-7-2"), format!("{cluster:x}-7-2-f00d")] {
        let auth = format!(r#"{{"pid":"{pid}","offset":"{offset}"}}"#);
        let stamped = adapter.stamped_early(event("hi"), Some(&auth));
        assert_eq!(stamped.json, format!(r#"["hi","{offset}"]"#));
    }
}

#[tokio::test]
async fn adapter_that_replaces_a_retired_one_has_its_recovery() {
    let node = Node::start(1).await;
    let retired = node.recoverable();
    retired.cluster.retire(&retired);
    assert_eq!(retired.current_or_create().recovery(), retired.recovery());
}

#[tokio::test]
async fn search_for_the_newest_adapter_creates_none() {
    let node = Node::start(1).await;
    let retired = node.recoverable();
    retired.cluster.retire(&retired);
    assert!(Arc::ptr_eq(&retired.current_or_retired(), &retired));
    assert!(retired.cluster.find_adapter(retired.name()).is_none());
    let replacement = node.recoverable();
    assert!(Arc::ptr_eq(&retired.current_or_retired(), &replacement));
}
