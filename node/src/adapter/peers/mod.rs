//! Sends messages between nodes without the raft log: fast, at most once, and in order for each
//! pair of nodes.
//!
//! Each node opens one gRPC stream to each other node. It also relays client requests to the nodes
//! that own their connections, through [tunnels](Tunnels).

mod link;
mod link_states;
mod peer_message;
mod peer_queue;
mod receiver;
mod tunnel;
mod tunnels;
mod wire;

use std::collections::BTreeMap;
use std::fmt;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use arc_swap::ArcSwap;
use bytestring::ByteString;
use flotilla_proto::peers::peers_server::PeersServer;
use tokio::sync::{Notify, SetOnce, mpsc};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tracing::{Instrument, info_span};

use self::link::PeerLink;
pub(crate) use self::peer_message::Message;
use self::peer_message::OVERHEAD_BYTES;
pub use self::peer_message::Question;
pub(crate) use self::peer_message::{Broadcast, Inbound};
pub(crate) use self::receiver::Service;
pub(crate) use self::tunnel::{StopNotifier, Tunnel};
pub(crate) use self::tunnels::Accepted;
pub(crate) use self::tunnels::{OpenError, Tunnels};
use crate::metrics;
use crate::net::{Dialer, Progress};
use crate::state::{Incarnation, NodeId};
use crate::util::lock::Lock as _;

/// The version of the messages in a stream. A node accepts its own version and all earlier ones.
/// A new kind of message needs no new version, because nodes ignore the kinds that they do not
/// know. But an unknown [`Question`] ends the stream, and the messages on their way are lost. So
/// send a new kind of question only when the cluster has reached its feature level.
const VERSION: u32 = 1;

/// How many frames of all peers together may wait for this node. Beyond that the node stops
/// reading the streams, and the peers' queues fill.
const INBOUND_FRAMES: usize = 64;

/// The maximum size of a message. The sender refuses larger ones.
const MAX_MESSAGE_BYTES: usize = 32 << 20;

/// The maximum size of a decoded frame. A frame contains at most one large message, after smaller
/// ones.
const MAX_DECODED_BYTES: usize = 2 * MAX_MESSAGE_BYTES;

/// A stream is busy if it has shown that within this time.
const BUSY_FOR: Duration = Duration::from_millis(1500);

/// How much may wait for one peer. Beyond that, messages are refused.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct PeersConfig {
    pub(crate) max_queue_bytes: usize,
    pub(crate) max_queue_messages: usize,
}

impl Default for PeersConfig {
    fn default() -> Self {
        let max_queue_bytes = 64 << 20;
        // Each message counts with its overhead, so the bytes are the only limit.
        Self { max_queue_bytes, max_queue_messages: max_queue_bytes / OVERHEAD_BYTES }
    }
}

/// Why a message was refused. It will not arrive.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum SendError {
    #[error("the node is not a known peer")]
    Unknown,
    #[error("the queue for the peer is full")]
    Full,
    /// Only for volatile messages. Others wait until the peer can be reached.
    #[error("the peer is unreachable")]
    Down,
    #[error("the message is too large")]
    TooLarge,
}

/// A live node of the cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Member {
    pub(crate) node: NodeId,
    pub(crate) incarnation: Incarnation,
    /// `host:port` of its gRPC services.
    pub(crate) address: ByteString,
}

/// This node's links to all other nodes. Clones share them.
#[derive(Clone)]
pub(crate) struct Peers(Arc<PeersShared>);

type PacketTest = Box<dyn Fn(&Broadcast) -> bool + Send + Sync>;

struct PeersShared {
    config: PeersConfig,
    me: Arc<LocalNode>,
    dialer: Dialer,
    inbound: mpsc::Sender<Vec<Inbound>>,
    is_unwanted: OnceLock<PacketTest>,
    /// The newest stream from each peer.
    arriving: ArcSwap<BTreeMap<NodeId, Arriving>>,
    links: ArcSwap<BTreeMap<NodeId, Arc<PeerLink>>>,
    /// Held while the links are replaced.
    changing: Mutex<()>,
    /// Set by the first call of [`Peers::set_members`].
    peers_known: SetOnce<()>,
    tasks: TaskTracker,
    shutdown: CancellationToken,
}

#[derive(Clone)]
struct Arriving {
    /// Of the stream's connection.
    progress: Progress,
    /// Set if the stream has ended before it fell silent.
    was_reset: Arc<AtomicBool>,
}

/// How this node identifies itself to others. `cluster` and `incarnation` are 0 until it has
/// registered.
struct LocalNode {
    node: NodeId,
    cluster: AtomicU64,
    incarnation: AtomicU64,
    /// Notified when a peer begins to refuse connections.
    refusal: Notify,
    /// Whether the link to this peer is about to end as planned.
    expects_end: OnceLock<Box<dyn Fn(NodeId) -> bool + Send + Sync>>,
}

impl fmt::Debug for LocalNode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("LocalNode").field("node", &self.node).finish_non_exhaustive()
    }
}

impl LocalNode {
    fn cluster(&self) -> u64 {
        self.cluster.load(Ordering::Acquire)
    }

    fn incarnation(&self) -> Incarnation {
        self.incarnation.load(Ordering::Acquire)
    }
}

impl Peers {
    /// Creates the peers without any links. This node refuses calls of other nodes until
    /// [`register`](Self::register) is called. The receiver gets the messages of all peers. The
    /// messages of one peer keep their order.
    pub(crate) fn new(
        config: PeersConfig,
        node: NodeId,
        dialer: Dialer,
        tasks: TaskTracker,
        shutdown: CancellationToken,
    ) -> (Self, mpsc::Receiver<Vec<Inbound>>) {
        let (inbound, receiver) = mpsc::channel(INBOUND_FRAMES);
        let (cluster, incarnation) = (AtomicU64::new(0), AtomicU64::new(0));
        let me = Arc::new(LocalNode {
            node,
            cluster,
            incarnation,
            refusal: Notify::new(),
            expects_end: OnceLock::new(),
        });
        let links = ArcSwap::default();
        let changing = Mutex::default();
        let peers_known = SetOnce::new();
        let inner = PeersShared {
            config,
            me,
            dialer,
            inbound,
            is_unwanted: OnceLock::new(),
            arriving: ArcSwap::default(),
            links,
            changing,
            peers_known,
            tasks,
            shutdown,
        };
        (Self(Arc::new(inner)), receiver)
    }

    /// Sets this node's cluster and incarnation. Call it again after each new registration.
    pub(crate) fn register(&self, cluster: u64, incarnation: Incarnation) {
        self.0.me.incarnation.store(incarnation, Ordering::Release);
        self.0.me.cluster.store(cluster, Ordering::Release);
    }

    /// Keeps one link to each of these members, except this node, and stops all others.
    ///
    /// A member with a new incarnation or address gets a new link. Messages that waited for the
    /// old incarnation are dropped, because the new one does not know the sockets and requests
    /// that they refer to.
    ///
    /// `name_of` gives the names for log messages.
    pub(crate) fn set_members<'a>(
        &self,
        members: &[Member],
        name_of: impl Fn(NodeId) -> Option<&'a str>,
    ) {
        let inner = &self.0;
        let _guard = inner.changing.locked();
        let old = inner.links.load_full();
        let mut links = BTreeMap::new();
        for member in members.iter().filter(|member| member.node != inner.me.node) {
            let kept = old.get(&member.node).filter(|link| link.to() == member).cloned();
            let link = kept.unwrap_or_else(|| self.start_link(member, name_of(member.node)));
            links.insert(member.node, link);
        }
        for link in old.values() {
            if !links.get(&link.to().node).is_some_and(|kept| Arc::ptr_eq(kept, link)) {
                link.stop();
            }
        }
        inner.links.store(Arc::new(links));
        // Fails if it is set already, which is fine.
        let _ = inner.peers_known.set(());
    }

    fn start_link(&self, member: &Member, peer_name: Option<&str>) -> Arc<PeerLink> {
        let inner = &self.0;
        let link =
            PeerLink::new(member.clone(), peer_name, &inner.config, inner.shutdown.child_token());
        let link = Arc::new(link);
        let running = link.clone().run(inner.me.clone(), inner.dialer.clone());
        let span = info_span!("peer", peer = member.node, peer_name, address = %member.address);
        inner.tasks.spawn(running.instrument(span));
        link
    }

    /// Queues a message for a peer, without waiting. `Ok` does not guarantee that the message
    /// arrives.
    pub(crate) fn send(&self, to: NodeId, message: Message) -> Result<(), SendError> {
        let sent = if message.bytes() > MAX_MESSAGE_BYTES {
            Err(SendError::TooLarge)
        } else {
            let links = self.0.links.load();
            links.get(&to).map_or(Err(SendError::Unknown), |link| link.send(message))
        };
        match sent {
            Err(SendError::Full | SendError::TooLarge) => metrics::PEER_MESSAGES_REFUSED.add(1),
            Err(SendError::Down) => metrics::DROPS_VOLATILE.add(1),
            Ok(()) | Err(SendError::Unknown) => {}
        }
        sent
    }

    /// Like [`send`](Self::send), for a message that no client is known to wait for. It is left out if
    /// the link is down or has a backlog. Returns whether it was queued.
    pub(crate) fn send_optional(&self, to: NodeId, message: Message) -> bool {
        let links = self.0.links.load();
        message.bytes() <= MAX_MESSAGE_BYTES
            && links.get(&to).is_some_and(|link| link.send_optional(message))
    }

    /// Drops each arriving packet for which `is_unwanted` is true, before it wakes another thread.
    /// The function runs beside consensus, so it must be short. Only the first call counts.
    pub(crate) fn drop_packets_if(
        &self,
        is_unwanted: impl Fn(&Broadcast) -> bool + Send + Sync + 'static,
    ) {
        self.0.is_unwanted.get_or_init(|| Box::new(is_unwanted));
    }

    /// A lost link causes no warning if `expects_end` is true for its peer. Only the first call counts.
    pub(crate) fn expect_end_if(
        &self,
        expects_end: impl Fn(NodeId) -> bool + Send + Sync + 'static,
    ) {
        self.0.me.expects_end.get_or_init(|| Box::new(expects_end));
    }

    /// How many peers accept messages from this node now.
    pub(crate) fn up(&self) -> usize {
        self.0.links.load().values().filter(|link| link.is_up()).count()
    }

    /// Whether the peer accepts messages from this node now.
    pub(crate) fn is_up(&self, node: NodeId) -> bool {
        self.0.links.load().get(&node).is_some_and(|link| link.is_up())
    }

    /// The number of the open stream to the peer. Messages can get lost when it changes.
    pub(crate) fn stream_to(&self, node: NodeId) -> Option<u64> {
        self.0.links.load().get(&node)?.stream()
    }

    /// The bytes for the peer since the last call, as far as they can still be on their way.
    pub(crate) fn take_sent_bytes(&self, node: NodeId) -> usize {
        self.0.links.load().get(&node).map_or(0, |link| link.take_sent_bytes())
    }

    /// Whether the stream to the peer moves, but more slowly than it is filled. A message that was
    /// sent a while ago may then still arrive.
    pub(crate) fn has_backlog(&self, node: NodeId) -> bool {
        let links = self.0.links.load();
        links.get(&node).is_some_and(|link| link.progress().had_backlog_within(BUSY_FOR))
    }

    /// Whether a large message of the peer is arriving. Its later messages wait behind it.
    pub(crate) fn is_receiving_large(&self, node: NodeId) -> bool {
        let arriving = self.0.arriving.load();
        arriving.get(&node).is_some_and(|stream| stream.progress.has_moved_within(BUSY_FOR))
    }

    /// The size of all messages that wait for peers.
    pub(crate) fn queue_bytes(&self) -> usize {
        self.0.links.load().values().map(|link| link.queue_bytes()).sum()
    }

    /// The gRPC service that the links of other nodes call.
    pub(crate) fn service(&self) -> PeersServer<Service> {
        let service = Service::new(self.0.clone());
        PeersServer::new(service).max_decoding_message_size(MAX_DECODED_BYTES)
    }
}

#[cfg(test)]
mod tests;
