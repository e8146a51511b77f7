//! Sends messages to one peer over a gRPC stream, and opens a new stream whenever it breaks.

use std::error::Error;
use std::future::ready;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use flotilla_proto::peers as proto;
use futures_util::{Stream, StreamExt, stream};
use prost::Message as _;
use proto::peers_client::PeersClient;
use tokio::sync::oneshot;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;
use tonic::Status;
use tonic::transport::Channel;
use tracing::{debug, info, warn};

use super::peer_message::Message;
use super::peer_queue::PeerQueue;
use super::wire::message_to_wire;
use super::{LocalNode, Member, PeersConfig, SendError, VERSION};
use crate::metrics;
use crate::net::{Dialer, Progress, WINDOW};

/// How long a peer may take to answer a hello.
const HELLO_TIMEOUT: Duration = Duration::from_secs(5);

/// The pause between two attempts to connect. It begins with `FIRST_PAUSE`, and doubles each time
/// up to `LONGEST_PAUSE`.
const FIRST_PAUSE: Duration = Duration::from_millis(20);
const LONGEST_PAUSE: Duration = Duration::from_secs(1);

/// The link to one incarnation of a peer. Its task, [`run`](Self::run), owns the stream.
#[derive(Debug)]
pub(super) struct PeerLink {
    to: Member,
    /// For log messages.
    peer_name: Option<String>,
    queue: PeerQueue,
    progress: Progress,
    is_refused: AtomicBool,
    stop: CancellationToken,
}

impl PeerLink {
    pub(super) fn new(
        to: Member,
        peer_name: Option<&str>,
        config: &PeersConfig,
        stop: CancellationToken,
    ) -> Self {
        let (peer_name, queue) = (peer_name.map(str::to_owned), PeerQueue::new(config));
        let is_refused = AtomicBool::new(false);
        Self { to, peer_name, queue, progress: Progress::default(), is_refused, stop }
    }

    pub(super) fn to(&self) -> &Member {
        &self.to
    }

    /// Cancelled when this incarnation of the peer has ended, or this node stops.
    pub(super) fn stopped(&self) -> &CancellationToken {
        &self.stop
    }

    pub(super) fn peer_name(&self) -> Option<&str> {
        self.peer_name.as_deref()
    }

    pub(super) fn send(&self, message: Message) -> Result<(), SendError> {
        self.queue.push(message)
    }

    pub(super) fn send_optional(&self, message: Message) -> bool {
        self.queue.push_optional(message)
    }

    /// Whether the peer accepts messages now.
    pub(super) fn is_up(&self) -> bool {
        self.stream().is_some()
    }

    /// Whether the link has worked, and the peer's machine has refused a dial since it broke.
    pub(super) fn is_refused(&self) -> bool {
        self.is_refused.load(Ordering::Acquire)
    }

    pub(super) fn stream(&self) -> Option<u64> {
        self.queue.reader()
    }

    pub(super) fn take_sent_bytes(&self) -> usize {
        self.queue.take_added_bytes().min(self.queue.bytes() + WINDOW as usize)
    }

    pub(super) fn progress(&self) -> &Progress {
        &self.progress
    }

    pub(super) fn queue_bytes(&self) -> usize {
        self.queue.bytes()
    }

    /// Ends the task. Queued messages are dropped.
    pub(super) fn stop(&self) {
        self.stop.cancel();
    }

    /// Keeps a stream to the peer open until the link is stopped.
    pub(super) async fn run(self: Arc<Self>, me: Arc<LocalNode>, dialer: Dialer) {
        let channel = match dialer.watched_channel(&self.to.address, self.progress.clone()) {
            Ok(channel) => channel,
            Err(error) => return warn!(%error, "the peer's address is not valid"),
        };
        self.stop.run_until_cancelled(self.stay_connected(&me, &channel)).await;
        self.queue.close();
        debug!("the link to the peer is stopped");
    }

    async fn stay_connected(self: &Arc<Self>, me: &LocalNode, channel: &Channel) {
        let mut pause = FIRST_PAUSE;
        let mut has_warned = false;
        let mut was_up = false;
        loop {
            let outcome = self.run_stream(me, channel.clone()).await;
            was_up |= outcome.is_ok();
            let is_refused = was_up && outcome.as_ref().is_err_and(is_refused_dial);
            if is_refused && !self.is_refused.swap(true, Ordering::AcqRel) {
                me.refusal.notify_one();
            }
            let is_planned = me.expects_end.get().is_some_and(|expects| expects(self.to.node));
            match outcome {
                Ok(ended) if is_planned => {
                    info!(reason = ended.message(), "lost the link to the peer");
                    pause = FIRST_PAUSE;
                }
                Ok(ended) => {
                    warn!(reason = ended.message(), "lost the link to the peer");
                    pause = FIRST_PAUSE;
                    has_warned = true;
                }
                // The first failures cause no warning, because a peer that has just started may
                // not know yet that it is a member.
                Err(refused) if has_warned || is_planned || pause < LONGEST_PAUSE => {
                    debug!(reason = refused.message(), "the peer is unreachable");
                }
                Err(refused) => {
                    warn!(reason = refused.message(), "the peer is unreachable");
                    has_warned = true;
                }
            }
            sleep(pause).await;
            pause = (pause * 2).min(LONGEST_PAUSE);
        }
    }

    /// Opens a stream, and sends queued messages until it ends. Returns why the stream ended, or
    /// `Err` if the peer did not accept it.
    pub(super) async fn run_stream(
        self: &Arc<Self>,
        me: &LocalNode,
        channel: Channel,
    ) -> Result<Status, Status> {
        let (accept, accepted) = oneshot::channel();
        let outgoing = self.clone().outgoing(me.hello(&self.to), accepted);
        let mut client = PeersClient::new(channel);
        let answer = timeout(HELLO_TIMEOUT, client.talk(outgoing)).await;
        let answer =
            answer.map_err(|_elapsed| Status::deadline_exceeded("no answer to a hello"))?;
        let mut replies = answer?.into_inner();

        info!("the link to the peer is up");
        self.is_refused.store(false, Ordering::Release);
        // This fails only if the stream has ended already, which the loop below notices.
        let _ = accept.send(self.queue.open());
        let ended = loop {
            match replies.message().await {
                Ok(Some(proto::Nothing {})) => {}
                Ok(None) => break Status::ok("the peer closed the stream"),
                Err(status) => break status,
            }
        };
        self.queue.close();
        Ok(ended)
    }

    /// The frames of a stream: first a hello, and after the peer has accepted it, the queued
    /// messages. Each frame contains all messages that wait at that moment, up to a maximum size.
    ///
    /// HTTP/2's flow control stops reading from the queue while the peer is slow, so the queue
    /// fills. When the stream breaks, the messages that were taken from the queue but not
    /// delivered are lost.
    fn outgoing(
        self: Arc<Self>,
        hello: proto::Hello,
        accepted: oneshot::Receiver<u64>,
    ) -> impl Stream<Item = proto::Frame> {
        let opening = proto::Frame { hello: Some(hello), messages: Vec::new() };
        let frames = stream::once(accepted).filter_map(|stream| ready(stream.ok())).flat_map(
            move |number| {
                stream::unfold(self.clone(), move |link| async move {
                    let messages = link.queue.take(number).await?;
                    Some((frame(messages), link))
                })
            },
        );
        stream::once(ready(opening)).chain(frames)
    }
}

fn is_refused_dial(status: &Status) -> bool {
    let causes = std::iter::successors(status.source(), |&cause| cause.source());
    let mut errors = causes.filter_map(|cause| cause.downcast_ref::<io::Error>());
    errors.any(|error| error.kind() == io::ErrorKind::ConnectionRefused)
}

fn frame(messages: Vec<Message>) -> proto::Frame {
    let messages = messages.into_iter().map(message_to_wire).collect();
    let frame = proto::Frame { hello: None, messages };
    metrics::PEER_MESSAGES_SENT.add(frame.messages.len() as u64);
    metrics::PEER_SENT_BYTES.add(frame.encoded_len() as u64);
    frame
}

impl LocalNode {
    pub(super) fn hello(&self, to: &Member) -> proto::Hello {
        proto::Hello {
            version: VERSION,
            cluster: self.cluster(),
            from: self.node,
            from_incarnation: self.incarnation(),
            to: to.node,
            to_incarnation: to.incarnation,
        }
    }
}
