//! HTTP long-polling: a client gets packets in responses to GET, and sends packets in the bodies of
//! POST.

use std::collections::VecDeque;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use http::{HeaderMap, HeaderValue, Response, StatusCode, header};
use http_body_util::{BodyExt, Full};
use tokio::sync::{mpsc, oneshot};
use tokio::time::Instant;

use super::http::body::RequestBody;
use super::websocket::WebSocket;
use crate::adapter::Encoded;
use crate::engineio::v3::{Form, Piece};
use crate::engineio::{CloseCause, Encoding, EngineConfig, Revision, payload, v3};
use crate::metrics;

/// A message from the task of an HTTP request to the connection's task.
pub(crate) enum Command {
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

/// The packets of a response, and whether one of them is a reason to compress it.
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
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum PostAnswer {
    Taken,
    /// Another POST is already open, or the body cannot be used.
    Refused,
}

/// How many requests can wait for the connection's task. A client sends two at a time. If more
/// come, their tasks wait.
pub(crate) const COMMANDS: usize = 4;

/// The open requests of a polling connection.
pub(crate) struct Polling {
    commands: mpsc::Receiver<Command>,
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
    Command(Command),
    /// The body of the open POST, or why there is none.
    PostBody(Result<Bytes, CloseCause>),
    PollAborted,
    /// The announced WebSocket has come, with the bytes that its client has already sent. `None` if
    /// the client went away.
    NewProbe(Option<Bytes>),
}

impl Polling {
    pub(crate) fn new(commands: mpsc::Receiver<Command>, encoding: Encoding) -> Self {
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

    /// Unless `takes_post` is true, an open POST waits with its body.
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

    pub(crate) fn open_poll(&mut self, poll: oneshot::Sender<PollAnswer>) {
        self.poll = Some(poll);
    }

    pub(crate) fn open_post(&mut self, post: Post) {
        self.post = Some(post);
    }

    pub(crate) fn answer_post(&mut self, answer: PostAnswer) {
        if let Some(post) = self.post.take() {
            // This fails if the client has gone away. The connection notices that when the next
            // poll does not come.
            let _ = post.answer.send(answer);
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

/// A body that holds only the open packet.
pub(crate) fn open_body(open: String, encoding: Encoding) -> Vec<u8> {
    if encoding.revision() == Revision::V4 {
        return open.into_bytes();
    }
    let mut body = Vec::with_capacity(open.len() + 4);
    v3::append(Piece::Text(open.as_bytes()), Form::Text, &mut body);
    body
}

/// Answers a GET once there are packets. Returns `None` if the connection does not use polling any
/// more.
pub(crate) async fn poll(commands: &mpsc::Sender<Command>) -> Option<Response<Full<Bytes>>> {
    let (answer, answered) = oneshot::channel();
    commands.send(Command::Poll(answer)).await.ok()?;
    Some(match answered.await.ok()? {
        PollAnswer::Packets(PacketsBody { bytes, is_compressible }) => {
            let mut response = packets_response(bytes);
            if !is_compressible {
                response.extensions_mut().insert(Uncompressed);
            }
            response
        }
        PollAnswer::Overlap => empty(StatusCode::BAD_REQUEST),
    })
}

/// Announces a WebSocket to its connection. Returns `None` if the connection does not want it.
pub(crate) async fn announce(commands: &mpsc::Sender<Command>) -> Option<ProbeSender> {
    let (answer, answered) = oneshot::channel();
    commands.send(Command::WebSocket(answer)).await.ok()?;
    answered.await.ok()
}

/// A response whose body is one or more packets.
pub(crate) fn packets_response(body: impl Into<Bytes>) -> Response<Full<Bytes>> {
    let body = body.into();
    // Only the binary format of revision 3 begins with a byte that is not text.
    let is_bytes = body.first().is_some_and(|byte| *byte <= 1);
    let content_type = if is_bytes { OCTET_STREAM } else { TEXT_PLAIN };
    let mut response = Response::new(Full::new(body));
    response.headers_mut().insert(header::CONTENT_TYPE, content_type);
    response.headers_mut().insert(header::CACHE_CONTROL, NO_STORE);
    response
}

const TEXT_PLAIN: HeaderValue = HeaderValue::from_static("text/plain; charset=UTF-8");
const OCTET_STREAM: HeaderValue = HeaderValue::from_static("application/octet-stream");
const TEXT_HTML: HeaderValue = HeaderValue::from_static("text/html");
const NO_STORE: HeaderValue = HeaderValue::from_static("no-store");

pub(crate) fn empty(status: StatusCode) -> Response<Full<Bytes>> {
    let mut response = Response::new(Full::default());
    *response.status_mut() = status;
    response
}

/// Passes the packets of a POST to the connection. Returns `None` if the connection does not use
/// polling any more.
pub(crate) async fn post(
    commands: &mpsc::Sender<Command>,
    headers: &HeaderMap,
    body: RequestBody,
    revision: Revision,
    config: &EngineConfig,
) -> Option<Response<Full<Bytes>>> {
    let (body_sender, body_receiver) = oneshot::channel();
    let (answer, answered) = oneshot::channel();
    commands.send(Command::Post(Post { body: body_receiver, answer })).await.ok()?;
    match receive_body(headers, body, revision, config).await {
        Ok(body) => {
            metrics::RECEIVED_BYTES.add(body.len() as u64);
            let _ = body_sender.send(Ok(body));
        }
        Err((status, cause)) => {
            let _ = body_sender.send(Err(cause));
            return Some(empty(status));
        }
    }
    Some(match answered.await.ok()? {
        PostAnswer::Taken => taken(),
        PostAnswer::Refused => empty(StatusCode::BAD_REQUEST),
    })
}

/// Reads the body of a POST within the limits. An error has the status of the response, and ends
/// the connection.
async fn receive_body(
    headers: &HeaderMap,
    body: RequestBody,
    revision: Revision,
    config: &EngineConfig,
) -> Result<Bytes, (StatusCode, CloseCause)> {
    // In revision 4, binary data is sent as base64 text (Engine.IO v4, "Payload").
    let is_bytes = headers.get(header::CONTENT_TYPE).is_some_and(|kind| kind == OCTET_STREAM);
    if is_bytes && revision == Revision::V4 {
        metrics::PROTOCOL_ERRORS.packet.add(1);
        return Err((StatusCode::BAD_REQUEST, CloseCause::BinaryPost));
    }
    // A slower client would miss its heartbeat anyway.
    let timeout = config.ping_interval + config.ping_timeout;
    match tokio::time::timeout(timeout, read_body(headers, body, config.max_payload_bytes)).await {
        Ok(Ok(body)) => Ok(body),
        Ok(Err(BodyError::TooLong)) => {
            metrics::PROTOCOL_ERRORS.too_long.add(1);
            Err((StatusCode::PAYLOAD_TOO_LARGE, CloseCause::PostTooLong))
        }
        Ok(Err(BodyError::Lost)) => Err((StatusCode::BAD_REQUEST, CloseCause::PostAborted)),
        Err(_elapsed) => {
            metrics::PROTOCOL_ERRORS.slow_request.add(1);
            Err((StatusCode::REQUEST_TIMEOUT, CloseCause::PostTooSlow))
        }
    }
}

/// The official server's response to a POST. With other content types, some browsers offer a
/// download.
fn taken() -> Response<Full<Bytes>> {
    let mut response = Response::new(Full::from("ok"));
    response.headers_mut().insert(header::CONTENT_TYPE, TEXT_HTML);
    response.headers_mut().insert(header::CACHE_CONTROL, NO_STORE);
    response
}

enum BodyError {
    TooLong,
    Lost,
}

async fn read_body(
    headers: &HeaderMap,
    mut body: RequestBody,
    max_bytes: usize,
) -> Result<Bytes, BodyError> {
    let announced = headers.get(header::CONTENT_LENGTH).and_then(|len| len.to_str().ok());
    if announced.and_then(|len| len.parse::<usize>().ok()).is_some_and(|len| len > max_bytes) {
        discard(body, max_bytes).await;
        return Err(BodyError::TooLong);
    }
    let mut bytes = Vec::new();
    while let Some(frame) = body.frame().await {
        let frame = frame.map_err(|_| BodyError::Lost)?;
        let Ok(data) = frame.into_data() else { continue };
        if bytes.len() + data.len() > max_bytes {
            discard(body, max_bytes).await;
            return Err(BodyError::TooLong);
        }
        bytes.extend_from_slice(&data);
    }
    Ok(bytes.into())
}

/// Reads on for a while, because a client sees the response only if its request was not cut off.
async fn discard(mut body: RequestBody, max_bytes: usize) {
    let mut discarded = 0;
    while let Some(Ok(frame)) = body.frame().await
        && discarded <= max_bytes
    {
        discarded += frame.data_ref().map_or(0, Bytes::len);
    }
}
