//! Tests of tunnels between two nodes, and of owners that are missing, restarted, stopping or
//! halted.

use std::sync::atomic::AtomicBool;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpListener;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tonic::service::Routes;

use super::super::PeersConfig;
use super::*;
use crate::net::{self, Dialer};

const CLUSTER: u64 = 0xc1;
const OWNER: NodeId = 2;
const INCARNATION: u64 = 20;
const WAIT_TIMEOUT: Duration = Duration::from_secs(20);

struct Node {
    address: SocketAddr,
    peers: Peers,
    tunnels: Tunnels,
    shutdown: CancellationToken,
    tasks: TaskTracker,
}

impl Node {
    async fn start(node: NodeId, incarnation: u64) -> Self {
        let (address, listener) = net::bind_cluster_port("127.0.0.1:0").await.unwrap();
        let (tasks, shutdown) = (TaskTracker::new(), CancellationToken::new());
        let config = PeersConfig::default();
        let (peers, _inbound) =
            Peers::new(config, node, Dialer::tcp(), tasks.clone(), shutdown.clone());
        peers.register(CLUSTER, incarnation);
        let tunnels = Tunnels::new(peers.clone(), Duration::from_secs(1));
        let routes = Routes::new(tunnels.service());
        let stop = shutdown.clone().cancelled_owned();
        let served = net::serve(net::incoming_with_tls(listener, None), routes, stop);
        tasks.spawn(async move { served.await.unwrap() });
        Self { address, peers, tunnels, shutdown, tasks }
    }

    /// Tells this node that the owner has this incarnation and address.
    fn knows(&self, incarnation: u64, address: SocketAddr) {
        let address = address.to_string().into();
        self.peers.set_members(&[Member { node: OWNER, incarnation, address }], |_| None);
    }

    async fn accept(&self) -> Accepted {
        let accepted = timeout(WAIT_TIMEOUT, self.tunnels.accept()).await;
        accepted.expect("a tunnel should come").expect("the node takes tunnels")
    }

    async fn stop(self) {
        self.shutdown.cancel();
        self.tasks.close();
        timeout(WAIT_TIMEOUT, self.tasks.wait()).await.expect("all tasks end");
    }
}

fn sid() -> Sid {
    Sid::new(OWNER, [7; Sid::RANDOM_BYTES])
}

fn client() -> SocketAddr {
    SocketAddr::from(([192, 0, 2, 1], 5555))
}

/// The entry node, the owner, and the two ends of a tunnel between them.
async fn pair() -> (Node, Node, Tunnel, Tunnel) {
    let owner = Node::start(OWNER, INCARNATION).await;
    let entry = Node::start(1, 10).await;
    entry.knows(INCARNATION, owner.address);
    let (tunnel, accepted) = tokio::join!(entry.tunnels.open(sid(), client()), owner.accept());
    assert_eq!((accepted.sid, accepted.client), (sid(), client()));
    (entry, owner, tunnel.unwrap(), accepted.tunnel)
}

async fn read(tunnel: &mut Tunnel, len: usize) -> Vec<u8> {
    let mut bytes = vec![0; len];
    timeout(WAIT_TIMEOUT, tunnel.read_exact(&mut bytes)).await.expect("bytes should come").unwrap();
    bytes
}

async fn read_end(tunnel: &mut Tunnel) -> std::io::Result<usize> {
    timeout(WAIT_TIMEOUT, tunnel.read(&mut [0; 64])).await.expect("an end should come")
}

async fn until(what: &str, condition: impl Fn() -> bool) {
    let wait = async {
        while !condition() {
            sleep(Duration::from_millis(1)).await;
        }
    };
    timeout(WAIT_TIMEOUT, wait).await.unwrap_or_else(|_| panic!("never: {what}"));
}

#[tokio::test]
async fn bytes_pass_in_both_directions_and_each_end_is_seen() {
    let (entry, owner, mut near, mut far) = pair().await;
    assert_eq!((entry.tunnels.opened(), owner.tunnels.accepted()), (1, 1));
    let long: Vec<u8> = (0..300_000_u32).map(|n| n as u8).collect();
    let (written, arrived) = tokio::join!(near.write_all(&long), read(&mut far, long.len()));
    written.unwrap();
    assert_eq!(arrived, long);
    let (written, arrived) = tokio::join!(far.write_all(&long), read(&mut near, long.len()));
    written.unwrap();
    assert_eq!(arrived, long);

    near.write_all(b"last").await.unwrap();
    near.shutdown().await.unwrap();
    assert_eq!(read(&mut far, 4).await, b"last");
    assert_eq!(read_end(&mut far).await.unwrap(), 0);
    far.write_all(b"answer").await.unwrap();
    drop(far);
    assert_eq!(read(&mut near, 6).await, b"answer");
    assert_eq!(read_end(&mut near).await.unwrap(), 0);
    drop(near);
    until("nothing is open", || entry.tunnels.opened() + owner.tunnels.accepted() == 0).await;
    entry.stop().await;
    owner.stop().await;
}

#[tokio::test]
async fn tunnel_that_is_not_read_takes_few_bytes_and_does_not_block_others() {
    let (entry, owner, mut near, mut far) = pair().await;
    let mut taken = 0;
    let chunk = [1; 16 << 10];
    // A write that waits for 500 ms means that the tunnel is full. A shorter wait is not enough,
    // because chunks that are sent make space again.
    while let Ok(written) = timeout(Duration::from_millis(500), far.write(&chunk)).await {
        taken += written.unwrap();
        assert!(taken < 1 << 20, "it takes everything");
    }
    let (other, accepted) = tokio::join!(entry.tunnels.open(sid(), client()), owner.accept());
    let (mut other, mut other_far) = (other.unwrap(), accepted.tunnel);
    other_far.write_all(b"through").await.unwrap();
    assert_eq!(read(&mut other, 7).await, b"through");

    read(&mut near, taken).await;
    let written = timeout(WAIT_TIMEOUT, far.write(&chunk)).await;
    written.expect("there is room again").unwrap();
    entry.stop().await;
    owner.stop().await;
}

#[tokio::test]
async fn owner_is_told_that_the_other_end_is_stopping() {
    let (entry, owner, mut near, mut far) = pair().await;
    let has_left = Arc::new(AtomicBool::new(false));
    let noted = Arc::clone(&has_left);
    far.on_stopping(move || noted.store(true, Ordering::Release));
    near.stop_notifier().announce_stop().await;
    near.write_all(b"and more").await.unwrap();
    assert_eq!(read(&mut far, 8).await, b"and more");
    assert!(has_left.load(Ordering::Acquire));
    entry.stop().await;
    owner.stop().await;
}

#[tokio::test]
async fn dropped_tunnel_ends_at_the_other_end() {
    let (entry, owner, near, mut far) = pair().await;
    drop(near);
    // The transport may report a dropped call as an end or as an error.
    assert!(matches!(read_end(&mut far).await, Ok(0) | Err(_)));
    entry.stop().await;
    owner.stop().await;
}

#[tokio::test]
async fn unknown_owners_are_distinguished_from_unreachable_ones() {
    let entry = Node::start(1, 10).await;
    let opened = entry.tunnels.open(sid(), client()).await;
    assert_eq!(opened.err(), Some(OpenError::UnknownOwner));

    // The owner has restarted, and this node does not know its new incarnation yet.
    let owner = Node::start(OWNER, INCARNATION + 1).await;
    entry.knows(INCARNATION, owner.address);
    let refused = entry.tunnels.open(sid(), client()).await.err();
    assert_eq!(refused, Some(OpenError::Unreachable("incarnation 20 has ended".to_owned())));

    // The owner accepts no more tunnels.
    entry.knows(INCARNATION + 1, owner.address);
    owner.tunnels.close().await;
    let refused = entry.tunnels.open(sid(), client()).await.err();
    assert_eq!(refused, Some(OpenError::Unreachable("this node is stopping".to_owned())));

    // The owner's process is halted: the operating system accepts connections for it, but nothing
    // answers.
    let halted = TcpListener::bind("127.0.0.1:0").await.unwrap();
    entry.knows(INCARNATION + 2, halted.local_addr().unwrap());
    let asked = timeout(WAIT_TIMEOUT, entry.tunnels.open(sid(), client())).await;
    assert!(matches!(asked.unwrap(), Err(OpenError::Unreachable(_))));
    assert_eq!(entry.tunnels.opened(), 0);
    entry.stop().await;
    owner.stop().await;
}
