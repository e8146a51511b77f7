//! HTTP long-polling: a client gets packets in responses to GET, and sends packets in the bodies
//! of POST.
//!
//! Such a GET is called a *poll*. A function whose name begins with `poll` is not about HTTP: it
//! checks for readiness or output without waiting, as usual in Rust (`poll_event`, `poll_read`).
//! Later in a name, `poll` means the GET (`has_poll`, `answer_poll`, `open_http_poll`).

pub(super) mod last_poll;
mod poll_and_post;

use std::collections::VecDeque;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use tokio::sync::{mpsc, oneshot};
use tokio::time::Instant;

use super::websocket::WebSocket;
use crate::adapter::Encoded;
use crate::metrics;
use crate::protocol::engineio::v3::Form;
use crate::protocol::engineio::{CloseCause, Encoding, payload};

pub(crate) use poll_and_post::{
    announce, empty, open_body, packets_response, serve_poll, serve_post,
};

/// A message from the task of an HTTP request to the connection's task.
pub(crate) enum PollingCommand {
    /// A GET asks for packets.
    Poll(oneshot::Sender<PollAnswer>),
    /// A POST has come. Its body follows, unless the client goes away.
    Post(Post),
    /// A WebSocket will come. The connection answers with a sender for it. If the connection does
    /// not want the WebSocket, there is no answer.
    WebSocket(oneshot::Sender<ProbeSender>),
    /// The node through which the open poll came is stopping. The poll ends, and the connection
    /// continues.
    EndPoll,
}

/// Passes an announced WebSocket to its connection. The connection creates this sender before the
/// client learns that the WebSocket is accepted, and so before any later request of the client.
pub(crate) type ProbeSender = oneshot::Sender<OpenedWebSocket>;

/// A WebSocket, and the bytes that its client has already sent.
pub(crate) type OpenedWebSocket = (Box<WebSocket>, Bytes);

pub(crate) struct Post {
    pub(crate) body: oneshot::Receiver<Result<Bytes, CloseCause>>,
    pub(crate) answer: oneshot::Sender<PostAnswer>,
}

/// The packets of a response, and whether at least one of them allows compression.
#[derive(Debug)]
pub(crate) struct PacketsBody {
    bytes: Vec<u8>,
    is_compressible: bool,
}

/// Marks a response that is not compressed, whatever its length.
#[derive(Clone, Copy)]
pub(crate) struct Uncompressed;

#[derive(Debug)]
pub(crate) enum PollAnswer {
    Packets(PacketsBody),
    /// Another poll is already open.
    Overlap,
    /// The connection has ended, and its client should open a new one.
    Ended,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum PostAnswer {
    Taken,
    /// Another POST is already open, or the body cannot be used.
    Refused,
}

/// How many requests can wait for the connection's task. A client sends two at a time. If more
/// come, their tasks wait.
pub(crate) const MAX_QUEUED_COMMANDS: usize = 4;

/// The open requests of a polling connection.
pub(crate) struct Polling {
    commands: mpsc::Receiver<PollingCommand>,
    poll: Option<oneshot::Sender<PollAnswer>>,
    post: Option<Post>,
    encoding: Encoding,
    /// Receives a WebSocket that was announced and will probe.
    announced: Option<oneshot::Receiver<OpenedWebSocket>>,
    /// A WebSocket that probes, to replace polling.
    pub(crate) probe: Option<Box<WebSocket>>,
    /// Packets of the transport itself, such as a ping.
    pub(crate) pending: VecDeque<Arc<Encoded>>,
}

/// An event on the requests of a polling connection.
pub(crate) enum PollingEvent {
    Command(PollingCommand),
    /// The body of the open POST, or why there is none.
    PostBody(Result<Bytes, CloseCause>),
    PollAborted,
    /// The announced WebSocket has come, with the bytes that its client has already sent. `None`
    /// if the client went away.
    NewProbe(Option<Bytes>),
}

impl Polling {
    pub(crate) fn new(commands: mpsc::Receiver<PollingCommand>, encoding: Encoding) -> Self {
        Self {
            commands,
            poll: None,
            post: None,
            encoding,
            announced: None,
            probe: None,
            pending: VecDeque::new(),
        }
    }

    pub(crate) fn encoding(&self) -> Encoding {
        self.encoding
    }

    /// Reads the body of the open POST only if `takes_post` is true.
    pub(crate) fn poll_event(
        &mut self,
        context: &mut Context<'_>,
        takes_post: bool,
    ) -> Poll<PollingEvent> {
        if let Some(announced) = &mut self.announced
            && let Poll::Ready(opened) = Pin::new(announced).poll(context)
        {
            self.announced = None;
            let arrived = opened.ok().map(|(websocket, read_ahead)| {
                self.probe = Some(websocket);
                read_ahead
            });
            return Poll::Ready(PollingEvent::NewProbe(arrived));
        }
        if let Poll::Ready(Some(command)) = self.commands.poll_recv(context) {
            return Poll::Ready(PollingEvent::Command(command));
        }
        if takes_post
            && let Some(post) = &mut self.post
            && let Poll::Ready(body) = Pin::new(&mut post.body).poll(context)
        {
            return Poll::Ready(PollingEvent::PostBody(
                body.unwrap_or(Err(CloseCause::PostAborted)),
            ));
        }
        if let Some(poll) = &mut self.poll {
            ready!(poll.poll_closed(context));
            return Poll::Ready(PollingEvent::PollAborted);
        }
        Poll::Pending
    }

    pub(crate) fn has_poll(&self) -> bool {
        self.poll.is_some()
    }

    /// Prepares for a WebSocket that will probe.
    pub(crate) fn expect_probe(&mut self) -> ProbeSender {
        let (sender, announced) = oneshot::channel();
        self.announced = Some(announced);
        sender
    }

    /// Takes the WebSocket that probes, even if it has only just come. If it has not come yet, the
    /// connection no longer waits for it.
    pub(crate) fn take_probe(&mut self) -> Option<Box<WebSocket>> {
        if let Some(mut announced) = self.announced.take() {
            announced.close();
            self.probe = announced.try_recv().ok().map(|(websocket, _read_ahead)| websocket);
        }
        self.probe.take()
    }

    pub(crate) fn has_post(&self) -> bool {
        self.post.is_some()
    }

    pub(crate) fn take_post(&mut self) -> Option<Post> {
        self.post.take()
    }

    pub(crate) fn open_http_poll(&mut self, poll: oneshot::Sender<PollAnswer>) {
        self.poll = Some(poll);
    }

    pub(crate) fn open_post(&mut self, post: Post) {
        self.post = Some(post);
    }

    pub(crate) fn answer_post(&mut self, answer: PostAnswer) {
        if let Some(post) = self.post.take() {
            // This fails if the client has gone away. The heartbeat then ends the connection.
            let _ = post.answer.send(answer);
        }
    }

    pub(crate) fn fail_poll(&mut self) {
        if let Some(poll) = self.poll.take() {
            // This fails if the client has gone away.
            let _ = poll.send(PollAnswer::Ended);
        }
    }

    /// Answers the open poll with `packets`, followed by `last`.
    pub(crate) fn answer_poll(
        &mut self,
        packets: VecDeque<Arc<Encoded>>,
        last: Option<&Encoded>,
        now: Instant,
    ) {
        let Some(poll) = self.poll.take() else { return };
        metrics::PACKETS_SENT.add(packets.len() as u64);
        let form = form(self.encoding, &packets);
        let is_compressible = packets.iter().any(|packet| packet.is_compressible());
        let mut body = Vec::new();
        metrics::DELIVERY_DELAY.record_all(packets.into_iter().filter_map(|packet| {
            append(&packet, form, &mut body);
            packet.delay(now)
        }));
        if let Some(last) = last {
            append(last, form, &mut body);
        }
        metrics::SENT_BYTES.add(body.len() as u64);
        // A client that has just gone away loses these packets, as with the official server.
        let body = PacketsBody { bytes: body, is_compressible };
        let _ = poll.send(PollAnswer::Packets(body));
    }
}

/// The format of a response body in revision 3. If one packet is binary, the whole body has the
/// binary format, provided that the client accepts it.
fn form(encoding: Encoding, packets: &VecDeque<Arc<Encoded>>) -> Option<Form> {
    match encoding {
        Encoding::V4 => None,
        Encoding::V3Bytes if packets.iter().any(|packet| packet.has_bytes()) => Some(Form::Bytes),
        Encoding::V3Bytes | Encoding::V3Text => Some(Form::Text),
    }
}

fn append(packet: &Encoded, form: Option<Form>, body: &mut Vec<u8>) {
    match form {
        None => payload::append(packet.polling(), body),
        Some(form) => body.extend_from_slice(packet.polling_v3(form)),
    }
}
