//! WebSockets: the handshake, reading and writing, and the close.
//!
//! `deflate.rs` negotiates compression and inflates messages. `adapter/packets/deflated_frames.rs`
//! compresses a packet once for all recipients.

mod client_window;
pub(super) mod deflate;
pub(super) mod frames;

use std::collections::{HashSet, VecDeque};
use std::future::poll_fn;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use http::{HeaderMap, HeaderValue, Method, Request, Response, StatusCode, header};
use http_body_util::Full;
use hyper::upgrade::Upgraded;
use hyper_util::rt::TokioIo;
use hyper_util::server::conn::auto;
use tokio::io::{AsyncRead, AsyncWriteExt, ReadBuf};
use tokio::net::TcpStream;
use tokio::time::Instant;
use tokio_tungstenite::tungstenite::handshake::derive_accept_key;
use tokio_tungstenite::tungstenite::protocol::frame::coding::{CloseCode, Control};

use crate::adapter::{Deflate, Encoded, Outbox};
use crate::protocol::engineio::{Encoding, Packet};

use super::http::stream::{HttpStream, Stream};
use super::late_input::LateInput;
use frames::{FrameReader, FrameWriter, Scratch, close_content};

/// An open WebSocket. While it is idle, it holds no buffer.
pub(crate) struct WebSocket {
    stream: Stream,
    pub(crate) reader: FrameReader,
    pub(crate) writer: FrameWriter,
    /// The stream takes no more bytes for now.
    is_stalled: bool,
    /// Our side of the stream has ended, so nothing is written any more.
    is_finished: bool,
    client: ClientSide,
    /// The result of [`needs_close_frame`] for its handshake.
    pub(crate) needs_close_frame: bool,
    /// The node has sent a WebSocket ping, and no pong has come since.
    pub(crate) awaits_pong: bool,
    /// Exists from a [`put_back`](Self::put_back) until a read finds nothing.
    backlog: Option<Box<Bytes>>,
}

/// What the client gets between its last packet and the end of the stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Closing {
    Frame(Option<CloseCode>),
    NoFrame,
}

/// Whether the client of this handshake needs a close frame even if it must reconnect. Without one,
/// the standard WebSocket API may report an error, and the Swift client 16.1.0 notices nothing. The
/// clients that a close frame keeps from reconnecting send neither of these headers.
pub(crate) fn needs_close_frame(headers: &HeaderMap) -> bool {
    headers.contains_key(header::ORIGIN) || headers.contains_key("sec-fetch-mode")
}

/// Whether the other end has dropped the stream. The bytes that it sent before can still be read.
pub(crate) fn is_dropped(error: &io::Error) -> bool {
    use io::ErrorKind::{BrokenPipe, ConnectionReset, UnexpectedEof};
    matches!(error.kind(), BrokenPipe | ConnectionReset | UnexpectedEof)
}

/// The state of the client's side of the stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ClientSide {
    Open,
    /// The client has sent a close frame or ended the stream. It sends nothing more.
    Closed,
    /// The stream has failed.
    Gone,
}

/// How long a client may take to read the last bytes and close its side.
pub(crate) const CLOSE_TIMEOUT: Duration = Duration::from_secs(2);

impl WebSocket {
    pub(crate) fn new(
        stream: Stream,
        encoding: Encoding,
        deflate: Option<Deflate>,
        max_message_bytes: usize,
    ) -> Self {
        let reader = FrameReader::new(max_message_bytes, deflate.is_some());
        Self {
            stream,
            reader,
            writer: FrameWriter::new(encoding, deflate),
            is_stalled: false,
            is_finished: false,
            client: ClientSide::Open,
            needs_close_frame: false,
            awaits_pong: false,
            backlog: None,
        }
    }

    pub(crate) fn encoding(&self) -> Encoding {
        self.writer.encoding()
    }

    pub(crate) fn is_stalled(&self) -> bool {
        self.is_stalled
    }

    /// Reads the available bytes into a scratch buffer. An empty result means the end of the
    /// stream.
    pub(crate) fn poll_read(
        &mut self,
        context: &mut Context<'_>,
    ) -> Poll<io::Result<ReceivedBytes>> {
        let mut scratch = Scratch::take();
        let limit = self.reader.read_limit().min(scratch.len());
        let mut buffer = ReadBuf::new(&mut scratch[..limit]);
        let backlog = self.backlog.as_deref_mut().filter(|bytes| !bytes.is_empty());
        let was_put_back = backlog.is_some();
        if let Some(backlog) = backlog {
            buffer.put_slice(&backlog.split_to(limit.min(backlog.len())));
        } else {
            // Unlike `try_read`, this notices that a short read has emptied the stream, and saves
            // a system call at the next wait.
            let read = Pin::new(&mut self.stream).poll_read(context, &mut buffer);
            self.backlog.take_if(|_| read.is_pending());
            ready!(read)?;
        }
        let len = buffer.filled().len();
        Poll::Ready(Ok(ReceivedBytes { scratch, len, was_put_back }))
    }

    /// Keeps the rest of a read for the next one, because its handlers have taken long.
    #[cold]
    pub(crate) fn put_back(&mut self, rest: &[u8]) {
        let backlog = self.backlog.get_or_insert_default();
        **backlog = [rest, &backlog[..]].concat().into();
    }

    pub(crate) fn has_put_back(&self) -> bool {
        self.backlog.as_ref().is_some_and(|bytes| !bytes.is_empty())
    }

    /// Whether the client may have sent more than its handlers could take.
    pub(crate) fn is_behind(&self) -> bool {
        self.backlog.is_some()
    }

    /// Whether the thread must check its other sockets before the next read. Tokio's budget counts
    /// reads, but a short read can inflate to megabytes, or have handlers that compute.
    pub(crate) fn must_yield(&mut self) -> bool {
        self.reader.has_inflated_much() || self.is_behind()
    }

    /// The client has sent its last bytes: a close frame, or the end of the stream.
    pub(crate) fn mark_client_closed(&mut self) {
        self.client = ClientSide::Closed;
    }

    /// The client's stream has failed, so nothing can be sent to the client any more.
    pub(crate) fn mark_client_gone(&mut self) {
        self.client = ClientSide::Gone;
    }

    /// Drops all further packets, because the client does not read any more.
    pub(crate) fn stop_writing(&mut self) {
        self.is_finished = true;
    }

    /// Ready once a stalled stream takes bytes again.
    pub(crate) fn poll_writable(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.stream.poll_writable(context)
    }

    /// Writes all pending packets, as far as the stream takes them.
    pub(crate) fn write(&mut self, now: Instant) -> io::Result<()> {
        if self.is_finished {
            self.writer.pending.clear();
            return Ok(());
        }
        let stream = &mut self.stream;
        let result = self.writer.write(|slices| stream.try_write(slices), now);
        let result = result.and_then(|()| self.stream.try_flush());
        self.is_stalled = matches!(&result, Err(e) if e.kind() == io::ErrorKind::WouldBlock);
        if self.is_stalled { Ok(()) } else { result }
    }

    /// Writes the last packets of a closed outbox. They count towards its size until they are
    /// written. Returns false if the stream fails, `flush_by` passes, or the outbox is discarded.
    pub(crate) async fn flush_outbox(&mut self, outbox: &Outbox, flush_by: Instant) -> bool {
        let mut queued = VecDeque::new();
        self.writer.unwritten_bytes += outbox.take_pending(&mut queued);
        self.writer.pending.extend(queued);
        if self.writer.pending.is_empty() {
            return true;
        }
        let flush = self.flush(|writer| outbox.mark_stalled(writer.unwritten_size()));
        let flushed = tokio::time::timeout_at(flush_by, outbox.until_discarded(flush)).await;
        matches!(flushed, Ok(Some(Ok(()))))
    }

    /// Writes the pending packets and `closing`, then gives the client [`CLOSE_TIMEOUT`] to
    /// close its side. If the stream were dropped earlier, with unread bytes in it, the system
    /// would reset it, and the client could lose the last packets.
    ///
    /// A client that has already closed its side waits for the end of the stream (RFC 6455,
    /// section 7.1.1), so a plain TCP stream is dropped at once. Nothing is written if the stream
    /// has failed, or after [`finish`](Self::finish).
    pub(crate) async fn close(self, closing: Closing, flush_by: Instant) {
        self.close_counting(closing, flush_by, &mut LateInput::default()).await;
    }

    /// Like [`close`](Self::close). `late` gets what the client still sends.
    pub(crate) async fn close_counting(
        mut self,
        closing: Closing,
        flush_by: Instant,
        late: &mut LateInput,
    ) {
        if self.client == ClientSide::Gone || self.is_finished {
            return;
        }
        if self.client == ClientSide::Closed && closing != Closing::NoFrame {
            self.stream.cork();
        }
        if self.write_close(closing, flush_by).await {
            // A plain TCP stream ends in order when it is dropped. Other streams may need the
            // `shutdown` in `shut_down`: TLS sends its `close_notify` only there.
            if self.client == ClientSide::Open || !matches!(self.stream, Stream::Tcp(_)) {
                let _ = tokio::time::timeout(CLOSE_TIMEOUT, self.shut_down(late)).await;
            }
        } else {
            self.abort();
        }
    }

    /// Writes the pending packets and `closing`, and ends our side of the stream. The client
    /// may still send. Returns false if the client did not take everything by `flush_by`.
    pub(crate) async fn finish(&mut self, closing: Closing, flush_by: Instant) -> bool {
        self.is_finished = self.write_close(closing, flush_by).await
            && matches!(
                tokio::time::timeout_at(flush_by, self.stream.shutdown()).await,
                Ok(Ok(()))
            );
        self.is_finished
    }

    async fn write_close(&mut self, closing: Closing, flush_by: Instant) -> bool {
        if let Closing::Frame(code) = closing {
            self.writer.pending.push_back(Encoded::control(Control::Close, &close_content(code)));
        }
        let flushed = tokio::time::timeout_at(flush_by, self.flush(|_writer| {})).await;
        flushed.is_ok_and(|result| result.is_ok())
    }

    /// Drops the stream, and the bytes that the client has not read.
    pub(crate) fn abort(self) {
        self.stream.abort();
    }

    async fn flush(&mut self, after_write: impl Fn(&FrameWriter)) -> io::Result<()> {
        loop {
            self.write(Instant::now())?;
            after_write(&self.writer);
            if !self.is_stalled {
                return Ok(());
            }
            poll_fn(|context| self.stream.poll_writable(context)).await?;
        }
    }

    async fn shut_down(&mut self, late: &mut LateInput) -> io::Result<()> {
        self.stream.shutdown().await?;
        self.read_to_end(late).await
    }

    /// Reads until the client ends the stream, unless it has closed already.
    pub(crate) async fn discard_input(&mut self, late: &mut LateInput) {
        if self.client == ClientSide::Open {
            let ended = self.read_to_end(late).await;
            self.client = if ended.is_ok() { ClientSide::Closed } else { ClientSide::Gone };
        }
    }

    async fn read_to_end(&mut self, late: &mut LateInput) -> io::Result<()> {
        loop {
            let mut received = poll_fn(|context| self.poll_read(context)).await?;
            if received.is_empty() {
                return Ok(());
            }
            late.handle_frames(self.encoding(), &mut self.reader, received.bytes());
            drop(received);
            if self.reader.has_inflated_much() {
                tokio::task::yield_now().await;
            }
        }
    }
}

/// Bytes from a client, in a scratch buffer of the thread.
pub(crate) struct ReceivedBytes {
    scratch: Scratch,
    len: usize,
    /// An earlier read has returned these bytes already.
    pub(crate) was_put_back: bool,
}

impl ReceivedBytes {
    pub(crate) fn is_empty(&self) -> bool {
        self.len == 0
    }

    pub(crate) fn bytes(&mut self) -> &mut [u8] {
        &mut self.scratch[..self.len]
    }
}

/// Whether a request asks for a WebSocket on its stream. Proxies send `Connection: upgrade` with
/// polls, too, and an empty `Upgrade` or none. Some HTTP clients offer HTTP/2 (`Upgrade: h2c`). A
/// server may ignore these (RFC 9110, section 7.8).
pub(crate) fn is_upgrade(headers: &HeaderMap) -> bool {
    has_token(headers, header::CONNECTION, "upgrade")
        && has_token(headers, header::UPGRADE, "websocket")
}

/// The response to a valid handshake (RFC 6455, section 4.2). `None` if the handshake is not
/// valid.
pub(crate) fn accept<B>(request: &Request<B>) -> Option<Response<Full<Bytes>>> {
    let headers = request.headers();
    let key = headers.get(header::SEC_WEBSOCKET_KEY)?;
    // Version 8 is a draft with the same frames. npm's `ws` accepts it, too.
    let is_version = |version: &HeaderValue| version == "13" || version == "8";
    let is_valid = is_nonce(key.as_bytes())
        && request.method() == Method::GET
        && has_token(headers, header::UPGRADE, "websocket")
        && headers.get(header::SEC_WEBSOCKET_VERSION).is_some_and(is_version);
    if !is_valid {
        return None;
    }
    let protocol = select_protocol(headers).ok()?;
    let mut response = Response::new(Full::default());
    *response.status_mut() = StatusCode::SWITCHING_PROTOCOLS;
    let headers = response.headers_mut();
    headers.insert(header::CONNECTION, HeaderValue::from_static("Upgrade"));
    headers.insert(header::UPGRADE, HeaderValue::from_static("websocket"));
    let accept = HeaderValue::try_from(derive_accept_key(key.as_bytes()));
    headers.insert(header::SEC_WEBSOCKET_ACCEPT, accept.expect("base64 is a valid header value"));
    if let Some(protocol) = protocol {
        headers.insert(header::SEC_WEBSOCKET_PROTOCOL, protocol);
    }
    Some(response)
}

/// Whether `key` is 16 bytes in base64 (RFC 6455, section 4.1). The last digit may have bits that
/// belong to no byte, as in npm's `ws`, because some clients choose the digits at random.
fn is_nonce(key: &[u8]) -> bool {
    let is_digit = |byte: &u8| byte.is_ascii_alphanumeric() || matches!(byte, b'+' | b'/');
    key.strip_suffix(b"==").is_some_and(|digits| digits.len() == 22 && digits.iter().all(is_digit))
}

/// The header `Sec-WebSocket-Protocol` is not a list of different names.
struct InvalidProtocols;

/// Selects the first subprotocol that the client offers, as npm's `ws` does. Browsers close a
/// WebSocket if the server selects none of them.
fn select_protocol(headers: &HeaderMap) -> Result<Option<HeaderValue>, InvalidProtocols> {
    let mut names = HashSet::new();
    let mut selected = None;
    for offered in headers.get_all(header::SEC_WEBSOCKET_PROTOCOL) {
        for name in offered.as_bytes().split(|byte| *byte == b',') {
            let name = name.trim_ascii();
            if !is_token(name) || !names.insert(name) {
                return Err(InvalidProtocols);
            }
            selected = selected.or_else(|| HeaderValue::from_bytes(name).ok());
        }
    }
    Ok(selected)
}

/// Whether the text is a token in HTTP (RFC 9110, section 5.6.2).
fn is_token(text: &[u8]) -> bool {
    let is_of_token = |byte: &u8| byte.is_ascii_alphanumeric() || b"!#$%&'*+-.^_`|~".contains(byte);
    !text.is_empty() && text.iter().all(is_of_token)
}

fn has_token(headers: &HeaderMap, name: header::HeaderName, token: &str) -> bool {
    let values = headers.get_all(name).into_iter().filter_map(|value| value.to_str().ok());
    values.flat_map(|value| value.split(',')).any(|part| part.trim().eq_ignore_ascii_case(token))
}

/// Returns the stream below an upgraded request, and the bytes that were already read from it.
///
/// A TCP stream is returned without a box. This works below this node's own listener, below hyper,
/// and below the server of hyper-util, which axum uses. Any other stream, such as TLS, is boxed.
pub(crate) fn into_stream(upgraded: Upgraded) -> (Stream, Bytes) {
    let upgraded = match upgraded.downcast::<TokioIo<HttpStream>>() {
        Ok(parts) => return (parts.io.into_inner().into_inner(), parts.read_buf),
        Err(upgraded) => upgraded,
    };
    let (stream, read_ahead) = match upgraded.downcast::<TokioIo<TcpStream>>() {
        Ok(parts) => (parts.io.into_inner(), parts.read_buf),
        Err(upgraded) => match auto::upgrade::downcast::<TokioIo<TcpStream>>(upgraded) {
            Ok(parts) => (parts.io.into_inner(), parts.read_buf),
            Err(upgraded) => return (Stream::boxed(TokioIo::new(upgraded)), Bytes::new()),
        },
    };
    // The application's server may not have disabled Nagle's algorithm. If this fails, the first
    // read reports it.
    let _ = stream.set_nodelay(true);
    (Stream::Tcp(stream), read_ahead)
}

/// Encodes a packet of the transport itself.
pub(crate) fn encoded(packet: &Packet) -> Arc<Encoded> {
    Encoded::engine_text(&packet.to_text())
}

#[cfg(test)]
mod tests {
    use std::convert::Infallible;

    use hyper::server::conn::http1;
    use hyper::service::service_fn;
    use hyper_util::rt::TokioExecutor;
    use tokio::io::AsyncReadExt;
    use tokio::net::TcpListener;
    use tokio::sync::mpsc;
    use tokio_tungstenite::client_async;
    use tokio_util::task::TaskTracker;

    use super::*;

    fn handshake(lines: &[(&'static str, &'static str)]) -> Request<()> {
        let mut request = Request::new(());
        let usual = [
            ("connection", "keep-alive, Upgrade"),
            ("upgrade", "WebSocket"),
            ("sec-websocket-version", "13"),
            ("sec-websocket-key", "dGhlIHNhbXBsZSBub25jZQ=="),
        ];
        for (name, value) in usual {
            request.headers_mut().insert(name, HeaderValue::from_static(value));
        }
        for &(name, _) in lines {
            request.headers_mut().remove(name);
        }
        for &(name, value) in lines {
            request.headers_mut().append(name, HeaderValue::from_static(value));
        }
        request
    }

    #[test]
    fn first_subprotocol_is_selected() {
        let selected = |values: &[&'static str]| {
            let lines: Vec<_> =
                values.iter().map(|value| ("sec-websocket-protocol", *value)).collect();
            let response = accept(&handshake(&lines))?;
            let selected = response.headers().get(header::SEC_WEBSOCKET_PROTOCOL).cloned();
            Some(selected.map(|name| name.to_str().unwrap().to_owned()))
        };
        assert_eq!(selected(&[]), Some(None));
        assert_eq!(selected(&["chat.v2"]), Some(Some("chat.v2".to_owned())));
        assert_eq!(selected(&["chat.v2 ,\tchat.v1"]), Some(Some("chat.v2".to_owned())));
        assert_eq!(selected(&["b", "a, c"]), Some(Some("b".to_owned())));
        for invalid in [&[""][..], &["a,"], &["a b"], &["a,,b"], &["a, a"], &["a", "a"], &["a/b"]] {
            assert_eq!(selected(invalid), None, "{invalid:?}");
        }
    }

    #[test]
    fn handshake_is_checked_as_npm_ws_does() {
        let is_accepted = |line| accept(&handshake(&[line])).is_some();
        assert!(is_accepted(("sec-websocket-version", "8")));
        assert!(!is_accepted(("sec-websocket-version", "12")));
        // The last digit has bits that belong to no byte.
        assert!(is_accepted(("sec-websocket-key", "AAAAAAAAAAAAAAAAAAAAA/==")));
        for key in ["", "short", "AAAAAAAAAAAAAAAAAAAAAAAA", "AAAAAAAAAAAAAAAAAAAAA_=="] {
            assert!(!is_accepted(("sec-websocket-key", key)), "{key}");
        }
    }

    #[test]
    fn only_a_websocket_is_an_upgrade() {
        let is = |lines: &[(&'static str, &'static str)]| is_upgrade(handshake(lines).headers());
        assert!(is(&[]));
        assert!(is(&[("upgrade", "h2c, websocket")]));
        for upgrade in ["", "h2c"] {
            assert!(!is(&[("upgrade", upgrade)]), "{upgrade}");
        }
        assert!(!is(&[("connection", "close")]));
    }

    /// Returns the stream below a server of hyper or, if `is_auto`, of hyper-util, which axum
    /// uses.
    async fn upgraded(is_auto: bool) -> Stream {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let (streams, mut upgraded) = mpsc::channel(1);
        let service = service_fn(move |mut request: Request<hyper::body::Incoming>| {
            let streams = streams.clone();
            async move {
                let response = accept(&request).unwrap();
                let on_upgrade = hyper::upgrade::on(&mut request);
                TaskTracker::new().spawn(async move {
                    let (stream, _) = into_stream(on_upgrade.await.unwrap());
                    streams.send(stream).await.unwrap_or_default();
                });
                Ok::<_, Infallible>(response)
            }
        });
        TaskTracker::new().spawn(async move {
            let (stream, _) = listener.accept().await.unwrap();
            let stream = TokioIo::new(stream);
            if is_auto {
                let builder = auto::Builder::new(TokioExecutor::new());
                builder.serve_connection_with_upgrades(stream, service).await.unwrap();
            } else {
                let serving = http1::Builder::new().serve_connection(stream, service);
                serving.with_upgrades().await.unwrap();
            }
        });
        let stream = TcpStream::connect(address).await.unwrap();
        client_async(format!("ws://{address}/"), stream).await.unwrap();
        upgraded.recv().await.unwrap()
    }

    /// Closes a WebSocket whose client does nothing more. Returns how long this takes, and what
    /// the client reads.
    async fn closing(mark: impl FnOnce(&mut WebSocket)) -> (Duration, Vec<u8>) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let mut client = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        let (stream, _) = listener.accept().await.unwrap();
        let mut websocket = WebSocket::new(Stream::Tcp(stream), Encoding::V4, None, 100);
        mark(&mut websocket);
        let start = Instant::now();
        websocket.close(Closing::Frame(None), start + CLOSE_TIMEOUT).await;
        let took = start.elapsed();
        let mut read = Vec::new();
        client.read_to_end(&mut read).await.unwrap();
        (took, read)
    }

    #[tokio::test(start_paused = true)]
    async fn client_that_closed_its_side_is_not_waited_for() {
        const CLOSE: &[u8] = &[0x88, 0];
        let (took, read) = closing(|_| {}).await;
        assert!(took >= CLOSE_TIMEOUT, "the client may still send: {took:?}");
        assert_eq!(read, CLOSE);
        let (took, read) = closing(WebSocket::mark_client_closed).await;
        assert!(took < CLOSE_TIMEOUT, "{took:?}");
        assert_eq!(read, CLOSE);
        let (took, read) = closing(WebSocket::mark_client_gone).await;
        assert!(took < CLOSE_TIMEOUT, "{took:?}");
        assert_eq!(read, b"", "nothing is written to a failed stream");
    }

    #[tokio::test]
    async fn tcp_stream_below_other_servers_is_not_boxed() {
        for is_auto in [false, true] {
            let Stream::Tcp(stream) = upgraded(is_auto).await else {
                panic!("the stream is still boxed: {is_auto}");
            };
            assert!(stream.nodelay().unwrap());
        }
    }
}
