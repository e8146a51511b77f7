//! Tests of a namespace on one node, with and without a quorum. There is no transport: the tests
//! read the outboxes.

mod early_accept;
mod interrupted_recovery;
mod peer_broadcasts;
mod reclaim;
mod replaced_connection;
mod runs;
mod single_node;

use std::collections::VecDeque;
use std::panic::AssertUnwindSafe;
use std::time::Duration;

use tempfile::TempDir;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::*;
use crate::adapter::acks::Requester;
use crate::adapter::acks::ack_budget::MAX_PENDING_ACKS;
use crate::adapter::local::connecting::Connecting;
use crate::adapter::packets::outbox::Outbox;
use crate::adapter::peers::{Peers, PeersConfig};
use crate::adapter::socket_end::SocketEnd;
use crate::adapter::{EmitFlags, OutboxLimits};
use crate::net::Dialer;
use crate::raft::config::{ClusterConfig, Durability, RaftConfig};
use crate::raft::{Options, Raft, Status, Threads};
use crate::state::{Rooms, SessionId, SessionKeys};
use crate::util::errors::ErrorKind;

/// Much longer than any wait in these tests. A wait that takes this long has failed.
const PATIENCE: Duration = Duration::from_secs(20);

struct Node {
    adapter: Arc<Adapter>,
    tasks: TaskTracker,
    _data: TempDir,
}

impl Node {
    /// Starts a node. With `bootstrap_expect = 1` it is a cluster of its own and has a quorum.
    /// Otherwise it waits for other nodes and has none.
    async fn start(bootstrap_expect: usize) -> Self {
        let data = tempfile::tempdir().unwrap();
        let raft = RaftConfig { durability: Durability::Memory, ..RaftConfig::default() };
        let others = (bootstrap_expect > 1).then(|| "127.0.0.1:1".to_owned());
        let seeds = others.into_iter().collect();
        let options = Options {
            raft,
            cluster: ClusterConfig { bootstrap_expect, seeds, ..ClusterConfig::default() },
            name: "n1".to_owned(),
            version: String::new(),
            address: "127.0.0.1:0".to_owned(),
            data_dir: data.path().to_owned(),
            dialer: Dialer::tcp(),
            threads: Threads::Own,
            disk: None,
            session_keys: SessionKeys::default(),
            session_limit: crate::raft::SessionLimit::NONE,
            parcels: Default::default(),
            clock: None,
        };
        let raft = Arc::new(Raft::start(options).await.unwrap());
        let tasks = TaskTracker::new();
        let shutdown = CancellationToken::new();
        let (peers, _) = Peers::new(
            PeersConfig::default(),
            raft.node_id(),
            Dialer::tcp(),
            tasks.clone(),
            shutdown.clone(),
        );
        if bootstrap_expect == 1 {
            let mut status = raft.status();
            let ready = status.wait_for(|status| *status == Status::Ready);
            tokio::time::timeout(PATIENCE, ready).await.unwrap().unwrap();
        }
        let cluster = Cluster::new(raft, peers, Default::default(), tasks.clone(), shutdown);
        let adapter = cluster.adapter(&"/".into(), DeliveryMode::Replicated);
        Self { adapter, tasks, _data: data }
    }

    /// A socket that the cluster has connected.
    async fn connect(&self) -> Arc<Recipient> {
        let recipient = recipient();
        let rooms = Rooms::new();
        self.adapter.connect(recipient.clone(), SessionId::random(), rooms).await.unwrap();
        assert_eq!(recipient.phase(), Phase::Connected);
        assert!(take(&recipient)[0].starts_with("40{"));
        recipient
    }

    /// A connected socket that is not in the replicated state.
    fn admit(&self) -> Arc<Recipient> {
        let recipient = recipient();
        let connecting = Connecting::new(recipient.clone(), SessionId::random());
        self.adapter.connecting().insert((recipient.id, 0), connecting);
        self.adapter.complete_connect(&recipient.id, &[], None);
        take(&recipient);
        recipient
    }
}

fn recipient() -> Arc<Recipient> {
    let limits = OutboxLimits { max_bytes: 1 << 20, max_packets: 1000, ..OutboxLimits::default() };
    Arc::new(Recipient::new(SocketId::random(), Arc::new(Outbox::new(limits))))
}

/// Takes the packets that wait for a client.
fn take(recipient: &Recipient) -> Vec<String> {
    let mut pending = VecDeque::new();
    recipient.outbox.take_pending(&mut pending);
    pending.iter().map(|packet| String::from_utf8(packet.polling().to_vec()).unwrap()).collect()
}

fn event(name: &str) -> Payload {
    Payload::event(name, "", Vec::new())
}

fn room(name: &str) -> Target {
    Target { rooms: rooms(name), ..Target::default() }
}

fn rooms(name: &str) -> Rooms {
    [name.into()].into_iter().collect()
}

async fn until(what: &str, mut holds: impl FnMut() -> bool) {
    let deadline = tokio::time::Instant::now() + PATIENCE;
    while !holds() {
        assert!(tokio::time::Instant::now() < deadline, "waited for {what}");
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
}

#[tokio::test]
async fn receipt_of_an_emit_is_answered_once_the_packet_is_queued() {
    let node = Node::start(1).await;
    let socket = node.connect().await;
    for n in 0..20 {
        let name = n.to_string();
        node.adapter.emit(Target::default(), event(&name), EmitFlags::default()).await.unwrap();
        assert_eq!(take(&socket), [format!(r#"42["{n}"]"#)]);
    }
}

#[tokio::test]
async fn connection_that_ends_while_its_socket_connects_leaves_no_socket_behind() {
    let node = Node::start(1).await;
    for _ in 0..20 {
        let socket = recipient();
        let rooms = rooms("r");
        let receipt = node.adapter.connect(socket.clone(), SessionId::random(), rooms);
        node.adapter.leave_namespace(&socket);
        receipt.await.unwrap();
        let receipt = node.adapter.connect(socket.clone(), SessionId::random(), Rooms::new());
        assert_eq!(receipt.await, Err(ErrorKind::Gone), "the socket has ended");
        until("the socket to be gone", || node.adapter.view().socket(socket.id).is_none()).await;
        assert_eq!(take(&socket), Vec::<String>::new());
        assert!(node.adapter.local.get(&socket.id).is_none());
        assert!(node.adapter.connecting().is_empty());
    }
}

#[tokio::test]
async fn end_of_a_socket_that_was_never_proposed_is_not_proposed() {
    let node = Node::start(1).await;
    let before = node.adapter.view().index();
    let refused = recipient();
    refused.advance(Phase::Rejected);
    node.adapter.leave_namespace(&refused);
    node.adapter.leave_namespace(&recipient());
    node.connect().await;
    assert_eq!(node.adapter.view().index(), before + 1, "one change: the socket that came");
}

#[tokio::test]
async fn acks_are_collected_without_waiting_for_sockets_that_have_ended() {
    let node = Node::start(1).await;
    let [a, b] = [node.connect().await, node.connect().await];
    let (sent, collector) =
        node.adapter.emit_with_ack(Target::default(), event("ask"), EmitFlags::default());
    sent.await.unwrap();
    let asked = take(&a)[0].clone();
    let id: u64 = asked[2..asked.find('[').unwrap()].parse().unwrap();
    assert_eq!(take(&b), [asked], "both get the same packet");
    node.adapter.handle_ack(&a, id, Payload::ack("1", Vec::new()));
    node.adapter.handle_ack(&a, id, Payload::ack("again", Vec::new()));
    node.adapter.leave_namespace(&b);
    let answers = collector.answers(PATIENCE).await;
    assert!(answers.is_complete);
    assert_eq!(answers.answers, [Payload::ack("1", Vec::new())]);
    node.adapter.handle_ack(&b, id, Payload::ack("late", Vec::new()));
}

#[tokio::test]
async fn node_without_the_namespace_reports_that_no_socket_got_an_emit_with_an_ack() {
    let node = Node::start(1).await;
    let cluster = &node.adapter.cluster;
    let (key, collector) = cluster.ack_collectors.open();
    cluster.ack_collectors.feed(key, |it| it.handle_asked([node.adapter.node_id()]));
    let absent = cluster.adapter_without_sockets("/absent".into());
    let packet = absent.packet(Target::default(), event("ask"), EmitFlags::default(), Some(key));
    node.adapter.propose_packet(packet, None).await.unwrap();
    assert!(collector.answers(Duration::ZERO).await.is_complete);
}

#[tokio::test]
async fn collector_that_nobody_awaits_is_removed() {
    let node = Node::start(1).await;
    let socket = node.connect().await;
    let (sent, collector) =
        node.adapter.emit_with_ack(Target::default(), event("ask"), EmitFlags::default());
    sent.await.unwrap();
    assert_eq!(node.adapter.cluster.ack_collectors.len(), 1);
    drop(collector);
    assert_eq!(node.adapter.cluster.ack_collectors.len(), 0);
    let answers = node.adapter.emit_with_ack(Target::default(), event("ask"), EmitFlags::default());
    answers.0.await.unwrap();
    let answers = answers.1.answers(Duration::ZERO).await;
    assert!(!answers.is_complete, "the socket has not answered");
    assert_eq!(node.adapter.cluster.ack_collectors.len(), 0);
    drop(socket);
}

#[tokio::test]
async fn without_a_quorum_direct_emits_work_and_everything_else_is_refused() {
    let node = Node::start(3).await;
    let socket = node.admit();
    let adapter = &node.adapter;
    assert_eq!(adapter.join(socket.id, rooms("r")).await, Err(ErrorKind::NoQuorum));
    let replicated = adapter.emit(Target::default(), event("x"), EmitFlags::default());
    assert_eq!(replicated.await, Err(ErrorKind::NoQuorum));
    let direct = EmitFlags { direct: true, ..EmitFlags::default() };
    adapter.emit(room("r"), event("undone"), direct).await.unwrap();
    adapter.emit(Target::default(), event("direct"), direct).await.unwrap();
    assert_eq!(take(&socket), [r#"42["direct"]"#]);

    let ended = adapter.disconnect_matching(room(socket.id.as_str()), false);
    assert_eq!(ended.await, Err(ErrorKind::NoQuorum));
    assert_eq!(take(&socket), ["41"]);
    assert_eq!(socket.phase(), Phase::Disconnected);
    adapter.leave_namespace(&socket);
    let end = SocketEnd::Gone { socket: socket.id, claim: 0 };
    assert_eq!(adapter.cluster.ends.postponed().take(), [end], "it is proposed later");
}

#[tokio::test]
async fn background_tasks_end_with_the_node() {
    let node = Node::start(3).await;
    node.adapter.cluster.spawn(std::future::pending());
    node.adapter.cluster.shutdown.cancel();
    node.tasks.close();
    tokio::time::timeout(PATIENCE, node.tasks.wait()).await.unwrap();
}

#[tokio::test]
async fn node_fails_when_a_delivery_task_panics() {
    let node = Node::start(1).await;
    let _socket = node.connect().await;
    let all = Target::default();
    let poison = || node.adapter.local.visit(&all, Plane::Direct, |_| panic!("as the test wants"));
    assert!(std::panic::catch_unwind(AssertUnwindSafe(poison)).is_err());
    let packet = node.adapter.packet(all.clone(), event("x"), EmitFlags::default(), None);
    let _ = node.adapter.propose(packet).await;
    tokio::time::timeout(PATIENCE, node.adapter.cluster.failed()).await.unwrap();
}

#[tokio::test]
async fn disconnect_that_times_out_still_disconnects_the_sockets_of_this_node() {
    let node = Node::start(1).await;
    let [socket, other] = [node.connect().await, node.connect().await];
    let (waiter, _receipt) = node.adapter.disconnect_waiter(&room(socket.id.as_str()), false);
    waiter.resolve(Err(ErrorKind::Timeout));
    assert_eq!([socket.phase(), other.phase()], [Phase::Disconnected, Phase::Connected]);
    // The change may still be committed.
    node.adapter.disconnect_matching(room(socket.id.as_str()), false).await.unwrap();
    assert_eq!(take(&socket), ["41"]);
}

#[tokio::test]
async fn end_that_is_refused_while_the_node_is_ready_is_proposed_again() {
    let node = Node::start(1).await;
    for error in [ErrorKind::NoQuorum, ErrorKind::QueueFull] {
        let socket = node.connect().await.id;
        node.adapter.cluster.ends.handle_failure(SocketEnd::Gone { socket, claim: 0 }, error);
        until("the socket to be gone", || node.adapter.view().socket(socket).is_none()).await;
    }
}

#[tokio::test]
async fn ack_that_is_dropped_at_the_limit_leaves_its_emit_incomplete() {
    let node = Node::start(1).await;
    let socket = node.connect().await;
    let local = EmitFlags { local: true, ..EmitFlags::default() };
    let ask = || node.adapter.emit_with_ack(Target::default(), event("ask"), local).1;
    let oldest = ask();
    for id in 1..MAX_PENDING_ACKS as u64 {
        socket.pending_acks().add(u64::MAX - id, Requester { node: 0, key: 0 });
    }
    ask();
    assert_eq!(node.adapter.cluster.ack_collectors.len(), 0, "the emit needs no timeout to end");
    assert!(!oldest.answers(Duration::ZERO).await.is_complete);
}

#[tokio::test]
async fn disconnect_that_fails_spares_sockets_that_connected_after_the_call() {
    let node = Node::start(1).await;
    let before = node.connect().await;
    let (waiter, _receipt) = node.adapter.disconnect_waiter(&Target::default(), false);
    let after = node.connect().await;
    waiter.resolve(Err(ErrorKind::NoQuorum));
    assert_eq!([before.phase(), after.phase()], [Phase::Disconnected, Phase::Connected]);
}

#[tokio::test]
async fn disconnect_that_fails_spares_sockets_that_joined_after_the_call() {
    let node = Node::start(1).await;
    let socket = node.connect().await;
    let room = Target { rooms: ["room".into()].into_iter().collect(), ..Target::default() };
    let (waiter, _receipt) = node.adapter.disconnect_waiter(&room, false);
    node.adapter.join(socket.id, room.rooms).await.unwrap();
    waiter.resolve(Err(ErrorKind::Timeout));
    assert_eq!(socket.phase(), Phase::Connected);
}

#[tokio::test]
async fn changes_are_answered_when_raft_stops_without_a_drain() {
    let node = Node::start(1).await;
    let socket = node.connect().await;
    let join = || node.adapter.join(socket.id, ["room".into()].into_iter().collect());
    let queued = join();
    node.adapter.cluster.raft.stop().await;
    let _any_outcome = tokio::time::timeout(Duration::from_secs(30), queued).await.unwrap();
    assert_eq!(futures_util::FutureExt::now_or_never(join()), Some(Err(ErrorKind::Draining)));
}
