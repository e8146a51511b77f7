//! Opens tunnels to the nodes that own clients' connections, and accepts the tunnels of other
//! nodes.
//!
//! A client's request may arrive at a node that does not own the client's connection. This node
//! then relays the client's stream to the owner through a tunnel. A tunnel is one gRPC call. It
//! does not use the HTTP/2 connection of the [link](super::link) to that node, so that clients'
//! bytes never delay the messages between nodes.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use flotilla_proto::relay as proto;
use futures_util::StreamExt;
use futures_util::stream::BoxStream;
use proto::relay_client::RelayClient;
use proto::relay_server::{Relay, RelayServer};
use tokio::sync::{Mutex as AsyncMutex, mpsc};
use tokio::time::{sleep, timeout};
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::sync::CancellationToken;
use tonic::transport::Channel;
use tonic::{Request, Response, Status, Streaming};

use super::tunnel::{ByteCounters, OpenGuard, Tunnel};
use super::{Member, Peers};
use crate::metrics;
use crate::net::Patience;
use crate::protocol::engineio::Sid;
use crate::state::NodeId;
use crate::util::lock::Lock as _;

/// How long the owner may take to accept a tunnel. The request may wait for a new connection, or
/// behind the data of other tunnels. The connection itself detects a silent owner earlier.
const OPEN_TIMEOUT: Duration = Duration::from_secs(5);

/// After a cut, TCP needs a moment to send its segments again.
const RESEND_MARGIN: Duration = Duration::from_millis(500);

/// How long a request waits for an owner that has ended. That node may still respond.
const ENDED_OWNER_TIMEOUT: Duration = Duration::from_secs(2);

/// How many accepted tunnels may wait for this node to serve them. Beyond that, the opening nodes
/// wait until their timeout.
const MAX_WAITING_TUNNELS: usize = 256;

/// All tunnels of this node. Clones share them.
#[derive(Clone)]
pub(crate) struct Tunnels(Arc<TunnelsShared>);

struct TunnelsShared {
    peers: Peers,
    /// How long a live owner may be silent.
    max_silence: Duration,
    /// HTTP/2 connections for tunnels only, by owner.
    channels: Mutex<BTreeMap<NodeId, (Member, Channel)>>,
    /// The receiver of `accepting`. One task reads it.
    accepted: AsyncMutex<mpsc::Receiver<Accepted>>,
    accepting: mpsc::Sender<Accepted>,
    opened_count: Arc<AtomicUsize>,
    accepted_count: Arc<AtomicUsize>,
}

/// A tunnel that another node opened to this one.
pub(crate) struct Accepted {
    pub(crate) tunnel: Tunnel,
    /// The connection that the client's request belongs to.
    pub(crate) sid: Sid,
    /// The client's address.
    pub(crate) client: SocketAddr,
}

/// Why no tunnel could be opened.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum OpenError {
    /// The sid names a node that is not a live member of the cluster.
    #[error("the connection's owner is not a member of the cluster")]
    UnknownOwner,
    #[error("the connection's owner is unreachable: {0}")]
    Unreachable(String),
}

impl Tunnels {
    /// Creates tunnels between the nodes that `peers` knows. They outlast this `silence` of a live
    /// owner.
    pub(crate) fn new(peers: Peers, silence: Duration) -> Self {
        let (accepting, accepted) = mpsc::channel(MAX_WAITING_TUNNELS);
        Self(Arc::new(TunnelsShared {
            peers,
            max_silence: silence + RESEND_MARGIN,
            channels: Mutex::default(),
            accepted: AsyncMutex::new(accepted),
            accepting,
            opened_count: Arc::default(),
            accepted_count: Arc::default(),
        }))
    }

    /// Resolves when this node knows the other nodes. A node that has just started does not.
    pub(crate) async fn peers_known(&self) {
        self.0.peers.0.peers_known.wait().await;
    }

    /// Opens a tunnel to the node that owns `sid`, for the client with the address `client`.
    pub(crate) async fn open(&self, sid: Sid, client: SocketAddr) -> Result<Tunnel, OpenError> {
        let link = self.0.peers.0.links.load().get(&sid.owner()).cloned();
        let link = link.ok_or(OpenError::UnknownOwner)?;
        let owner = link.to();
        let channel = self.channel(owner, link.stopped())?;
        let (outbound, queue) = Tunnel::queue(Some(proto::Opening {
            hello: Some(self.0.peers.0.me.hello(owner)),
            sid: Bytes::copy_from_slice(sid.as_bytes()),
            client: client.to_string().into(),
        }));
        let open = OpenGuard::new(&self.0.opened_count);
        let mut relay = RelayClient::new(channel);
        let answer = tokio::select! {
            biased;
            answer = relay.open(ReceiverStream::new(queue)) => answer,
            () = self.open_timeout(link.stopped()) => {
                return Err(OpenError::Unreachable("no answer in time".to_owned()));
            }
        };
        let answer =
            answer.map_err(|status| OpenError::Unreachable(status.message().to_owned()))?;
        let counts = ByteCounters {
            received: Some(&metrics::RELAYED_TO_CLIENT_BYTES),
            sent: Some(&metrics::RELAYED_TO_OWNER_BYTES),
        };
        Ok(Tunnel::new(answer.into_inner(), outbound, counts, Some(open)))
    }

    /// Resolves when the owner has had enough time to accept a tunnel.
    async fn open_timeout(&self, owner_ended: &CancellationToken) {
        let rest = OPEN_TIMEOUT.max(self.0.max_silence) - ENDED_OWNER_TIMEOUT;
        sleep(ENDED_OWNER_TIMEOUT).await;
        owner_ended.run_until_cancelled(sleep(rest)).await;
    }

    /// The HTTP/2 connection for tunnels to `owner`. It connects when it is first used.
    fn channel(&self, owner: &Member, ended: &CancellationToken) -> Result<Channel, OpenError> {
        let peers = &self.0.peers.0;
        let links = peers.links.load();
        let mut channels = self.0.channels.locked();
        if let Some((known, channel)) = channels.get(&owner.node)
            && known == owner
        {
            return Ok(channel.clone());
        }
        let patience = Patience { max_silence: self.0.max_silence, peer_ended: ended.clone() };
        let channel = peers.dialer.relay_channel(&owner.address, patience);
        let channel = channel.map_err(|error| OpenError::Unreachable(error.to_string()))?;
        channels.retain(|node, _| links.contains_key(node));
        channels.insert(owner.node, (owner.clone(), channel.clone()));
        Ok(channel)
    }

    /// The next tunnel from another node. `None` after [`close`](Self::close).
    pub(crate) async fn accept(&self) -> Option<Accepted> {
        self.0.accepted.lock().await.recv().await
    }

    /// Refuses new tunnels from other nodes, and drops the tunnels that wait for
    /// [`accept`](Self::accept). Drop a pending `accept` first, because this call waits for it.
    pub(crate) async fn close(&self) {
        let mut accepted = self.0.accepted.lock().await;
        accepted.close();
        while accepted.recv().await.is_some() {}
    }

    /// How many tunnels this node has open to others.
    pub(crate) fn opened(&self) -> usize {
        self.0.opened_count.load(Ordering::Relaxed)
    }

    /// How many tunnels other nodes have open to this one.
    pub(crate) fn accepted(&self) -> usize {
        self.0.accepted_count.load(Ordering::Relaxed)
    }

    /// The gRPC service for the tunnels of other nodes.
    pub(crate) fn service(&self) -> RelayServer<RelayService> {
        RelayServer::new(RelayService(self.clone()))
    }
}

/// The gRPC service with which other nodes open tunnels.
pub(crate) struct RelayService(Tunnels);

#[tonic::async_trait]
impl Relay for RelayService {
    type OpenStream = BoxStream<'static, Result<proto::Chunk, Status>>;

    async fn open(
        &self,
        request: Request<Streaming<proto::Chunk>>,
    ) -> Result<Response<Self::OpenStream>, Status> {
        let mut inbound = request.into_inner();
        // After this time, the caller has stopped waiting too.
        let first = timeout(OPEN_TIMEOUT, inbound.message())
            .await
            .map_err(|_elapsed| Status::deadline_exceeded("timeout before the first chunk"))??;
        let opening = first
            .and_then(|chunk| chunk.opening)
            .ok_or_else(|| Status::invalid_argument("the first chunk has no opening"))?;
        let hello = opening.hello.as_ref();
        let hello =
            hello.ok_or_else(|| Status::invalid_argument("the first chunk has no hello"))?;
        let inner = &self.0.0;
        inner.peers.0.me.check(hello)?;
        let (sid, client) = parse(&opening)?;

        let (outbound, queue) = Tunnel::queue(None);
        let open = OpenGuard::new(&inner.accepted_count);
        let tunnel = Tunnel::new(inbound, outbound, ByteCounters::default(), None);
        let accepted = inner.accepting.send(Accepted { tunnel, sid, client }).await;
        accepted.map_err(|_closed| Status::unavailable("this node is stopping"))?;
        // The tunnel counts as open until all its bytes are sent. That may be after this node has
        // dropped its end.
        let replies = ReceiverStream::new(queue).map(move |chunk| {
            let _open = &open;
            Ok(chunk)
        });
        Ok(Response::new(replies.boxed()))
    }
}

fn parse(opening: &proto::Opening) -> Result<(Sid, SocketAddr), Status> {
    let text = |bytes| str::from_utf8(bytes).ok();
    let sid = text(&opening.sid).and_then(Sid::parse);
    let sid = sid.ok_or_else(|| Status::invalid_argument("invalid sid"))?;
    let client = text(&opening.client).and_then(|client| client.parse().ok());
    Ok((sid, client.ok_or_else(|| Status::invalid_argument("invalid client address"))?))
}

#[cfg(test)]
mod tests;
