//! Receives messages: reads one stream from each peer into a common queue.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use flotilla_proto::peers as proto;
use futures_util::stream::BoxStream;
use proto::peers_server::Peers as PeersRpc;
use tokio::sync::{Mutex as AsyncMutex, mpsc};
use tokio::time::{Instant, timeout};
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::sync::CancellationToken;
use tonic::{Request, Response, Status, Streaming};
use tracing::{Instrument, debug, debug_span};

use super::peer_message::{Inbound, Message};
use super::wire::message_from_wire;
use super::{LocalNode, PeersShared, VERSION};
use crate::metrics;
use crate::net::Progress;
use crate::state::{Incarnation, NodeId};
use crate::util::lock::Lock as _;

/// How long a caller may take to send its hello.
const HELLO_TIMEOUT: Duration = Duration::from_secs(5);

/// The gRPC service that the links of other nodes call.
pub(crate) struct Service {
    peers: Arc<PeersShared>,
    streams: Arc<IncomingStreams>,
}

impl Service {
    pub(super) fn new(peers: Arc<PeersShared>) -> Self {
        Self { peers, streams: Arc::default() }
    }
}

impl LocalNode {
    /// Refuses a hello with a later version, for another cluster or node, or for an earlier
    /// incarnation of this node.
    pub(super) fn check(&self, hello: &proto::Hello) -> Result<(), Status> {
        let refuse = |reason: String| Err(Status::failed_precondition(reason));
        let (cluster, incarnation) = (self.cluster(), self.incarnation());
        if hello.version > VERSION {
            let later = hello.version;
            return refuse(format!(
                "the peer speaks version {later}, and this node up to {VERSION}"
            ));
        }
        if cluster == 0 {
            return Err(Status::unavailable("this node is in no cluster yet"));
        }
        if hello.cluster != cluster {
            return refuse(format!("the call is for cluster {}, not {cluster}", hello.cluster));
        }
        if hello.to != self.node {
            return refuse(format!("the call is for node {}, not {}", hello.to, self.node));
        }
        // A later incarnation is accepted: the caller may learn of this node's registration before
        // the node itself.
        if hello.to_incarnation < incarnation {
            return refuse(format!("incarnation {} has ended", hello.to_incarnation));
        }
        Ok(())
    }
}

#[tonic::async_trait]
impl PeersRpc for Service {
    type TalkStream = BoxStream<'static, Result<proto::Nothing, Status>>;

    async fn talk(
        &self,
        request: Request<Streaming<proto::Frame>>,
    ) -> Result<Response<Self::TalkStream>, Status> {
        let progress = request.extensions().get::<Progress>().cloned().unwrap_or_default();
        let mut frames = request.into_inner();
        let first = timeout(HELLO_TIMEOUT, frames.message())
            .await
            .map_err(|_elapsed| Status::deadline_exceeded("timeout before the first frame"))??;
        let hello = first
            .and_then(|frame| frame.hello)
            .ok_or_else(|| Status::invalid_argument("the first frame has no hello"))?;
        self.peers.me.check(&hello)?;
        let stream = self.streams.open(hello.from, hello.from_incarnation, &self.peers.shutdown)?;
        let arriving = super::Arriving { progress, was_reset: Arc::default() };
        self.peers.arriving.rcu(|known| {
            let (mut known, links) = (BTreeMap::clone(known), self.peers.links.load());
            known.retain(|node, _| links.contains_key(node));
            known.insert(hello.from, arriving.clone());
            known
        });

        // The reply stream carries only the reason for its end, which tells the caller that the
        // link is down. So a capacity of 1 is enough.
        let (ending, replies) = mpsc::channel(1);
        let reader = FrameReader { from: hello.from, frames, peers: self.peers.clone() };
        let streams = self.streams.clone();
        let link = self.peers.links.load().get(&hello.from).cloned();
        let peer_name = link.as_ref().and_then(|link| link.peer_name());
        let span = debug_span!("peer", peer = hello.from, peer_name);
        self.peers.tasks.spawn(
            async move {
                let opened = Instant::now();
                let ended = stream.read_after_older(reader).await;
                arriving.note_end(opened.elapsed());
                stream.current.cancel();
                streams.close(hello.from, &stream);
                debug!(reason = ended.message(), "the peer's stream has ended");
                // This fails only if the caller is gone.
                let _ = ending.try_send(Err(ended));
            }
            .instrument(span),
        );
        Ok(Response::new(Box::pin(ReceiverStream::new(replies))))
    }
}

/// The newest stream of each peer.
///
/// When a peer opens a new stream, the older one may still contain messages. This node cancels the
/// older stream, and so loses its unread messages. It reads the new stream only after the older
/// reader has stopped. So the messages of a peer stay in order.
#[derive(Default)]
struct IncomingStreams(Mutex<BTreeMap<NodeId, IncomingStream>>);

#[derive(Clone)]
struct IncomingStream {
    incarnation: Incarnation,
    current: CancellationToken,
    /// Held by the stream that is being read.
    read_lock: Arc<AsyncMutex<()>>,
    number: u64,
}

impl IncomingStreams {
    fn open(
        &self,
        from: NodeId,
        incarnation: Incarnation,
        shutdown: &CancellationToken,
    ) -> Result<IncomingStream, Status> {
        let mut streams = self.0.locked();
        let current = shutdown.child_token();
        let stream = match streams.get(&from) {
            Some(newer) if newer.incarnation > incarnation => {
                return Err(Status::failed_precondition("a later incarnation is connected"));
            }
            Some(older) => {
                older.current.cancel();
                IncomingStream {
                    incarnation,
                    current,
                    read_lock: older.read_lock.clone(),
                    number: older.number + 1,
                }
            }
            None => IncomingStream { incarnation, current, read_lock: Arc::default(), number: 0 },
        };
        streams.insert(from, stream.clone());
        Ok(stream)
    }

    fn close(&self, from: NodeId, ended: &IncomingStream) {
        let mut streams = self.0.locked();
        if streams.get(&from).is_some_and(|stream| stream.number == ended.number) {
            streams.remove(&from);
        }
    }
}

impl IncomingStream {
    /// Waits for the reader of the older stream, then reads until the stream ends or a newer one
    /// replaces it. Returns why it ended.
    async fn read_after_older(&self, mut reader: FrameReader) -> Status {
        let _guard = self.read_lock.lock().await;
        match self.current.run_until_cancelled(reader.read()).await {
            Some(Ok(())) => Status::ok("the peer closed the stream"),
            Some(Err(status)) => status,
            None => Status::unavailable("this node is stopping, or the peer has a newer stream"),
        }
    }
}

struct FrameReader {
    from: NodeId,
    frames: Streaming<proto::Frame>,
    peers: Arc<PeersShared>,
}

impl FrameReader {
    /// Passes messages to this node's queue. While that is full, the peer's own queue fills and
    /// finally refuses messages.
    async fn read(&mut self) -> Result<(), Status> {
        while let Some(frame) = self.frames.message().await? {
            let mut batch = Vec::with_capacity(frame.messages.len());
            for message in frame.messages {
                if let Some(message) = message_from_wire(message)? {
                    batch.push(Inbound { from: self.from, message });
                }
            }
            metrics::PEER_MESSAGES_RECEIVED.add(batch.len() as u64);
            if let Some(is_unwanted) = self.peers.is_unwanted.get() {
                batch.retain(|inbound| match &inbound.message {
                    Message::Broadcast(packet) => !is_unwanted(packet),
                    _ => true,
                });
            }
            if !batch.is_empty() && self.peers.inbound.send(batch).await.is_err() {
                return Err(Status::unavailable("this node is stopping"));
            }
        }
        Ok(())
    }
}
