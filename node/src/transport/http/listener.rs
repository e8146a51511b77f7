//! Accepts the streams of clients, with or without TLS, and serves HTTP on them.

use std::convert::Infallible;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use http::Request;
use hyper::body::Incoming;
use hyper::rt::{Sleep, Timer};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio_rustls::server::TlsStream;
use tracing::{debug, warn};

use super::body::RequestBody;
use super::proxy_protocol::{ProxiedClient, read_header, warn_of_unexpected_header};
use super::stream::{HttpStream, Stream, StreamSource};
use super::stream_pacer::first_bytes;
use crate::metrics;
use crate::net::{Acceptor, ClientTls, begins_with_tls};
use crate::transport::Transport;
use crate::transport::embedding::layer::Secure;
use crate::transport::relay::RelayedByNode;
use crate::util::{limits, system};

/// How long an HTTP connection may be idle by default. This is longer than common load balancers
/// keep idle connections (60 s). Otherwise the node could close a connection while the balancer
/// sends a request on it.
pub(crate) const KEEP_ALIVE: Duration = Duration::from_secs(75);

/// The number of header fields in a request, as for Node.js. By default hyper refuses more than
/// 100, and some proxies add many.
const MAX_HEADERS: usize = 2000;
/// The largest buffer of a stream. The head of a request must fit in. Node.js accepts a head of
/// 16 KiB, and does not count the four bytes of separators in each field. By default hyper would
/// use up to 400 KiB.
const MAX_BUFFER_BYTES: usize = 24 * 1024;

/// The answer to clients that use HTTP without TLS.
const NEEDS_TLS: &[u8] = b"HTTP/1.1 400 Bad Request\r\nContent-Type: text/plain\r\n\
    Connection: close\r\n\r\nThis port needs TLS: use https:// or wss://\n";

/// How much is read of a request without TLS. If some of it remained unread, the system would
/// reset the stream, and the client could lose the answer.
const MAX_PLAIN_BYTES: usize = 16 * 1024;

impl Transport {
    /// Serves clients until shutdown. Then the open connections end, each in its own task.
    pub async fn serve(self: Arc<Self>, listener: TcpListener) {
        self.serve_with_tls(listener, None).await;
    }

    /// Like [`serve`](Self::serve). If `tls` is given, clients must use TLS.
    pub(crate) async fn serve_with_tls(
        self: Arc<Self>,
        listener: TcpListener,
        tls: Option<ClientTls>,
    ) {
        let pacing = futures_util::future::join(self.new_streams.run(), self.secured_streams.run());
        let mut pacing = std::pin::pin!(pacing);
        let max_files = limits::max_files_with_clients();
        // Only changes are logged, because thousands of streams may come in a second.
        let mut is_full = false;
        let mut acceptor = Acceptor::new(listener, "clients");
        loop {
            let (stream, address) = tokio::select! {
                biased;
                () = self.stop_accepting.cancelled() => break,
                ((), ()) = &mut pacing => unreachable!("the pacers never end"),
                accepted = acceptor.accept() => accepted,
            };
            let file = system::files_before(&stream);
            let was_full = std::mem::replace(&mut is_full, file >= max_files);
            if is_full {
                metrics::STREAMS_REFUSED.add(1);
                if !was_full {
                    warn!(file, "too many open files, new clients are refused");
                }
                continue;
            }
            self.spawn_stream(stream, address, tls.as_ref());
        }
        // The system has already accepted these connections. It would reset them, and their
        // requests would be lost.
        while let Some((stream, address)) = acceptor.accept_waiting() {
            self.spawn_stream(stream, address, tls.as_ref());
        }
        // A normal drain (`node/drain.rs`) has asked the clients to leave already. If the shutdown
        // comes without that step, they are asked here. The port closes first, so that they cannot
        // connect to it again.
        drop(acceptor);
        self.drain_all();
    }

    fn spawn_stream(
        self: &Arc<Self>,
        stream: TcpStream,
        address: SocketAddr,
        tls: Option<&ClientTls>,
    ) {
        let transport = Arc::clone(self);
        let is_proxy = self.proxy_protocol.trusts(address.ip());
        let tls = tls.cloned();
        self.tasks.spawn(async move {
            if !transport.wait_for_turn(&stream).await {
                return debug!(%address, "stream sent nothing within engine.ping_timeout");
            }
            // Boxed, so that a plain stream does not pay for the size of the other futures.
            match tls {
                _ if is_proxy => Box::pin(transport.serve_proxy(stream, address, tls)).await,
                Some(tls) => Box::pin(transport.serve_tls(stream, address, tls)).await,
                None => {
                    transport.serve_http(Stream::Tcp(stream), address, StreamSource::Client).await;
                }
            }
        });
    }

    /// Waits for the first bytes of a stream, and then for its turn. Returns false if none come.
    async fn wait_for_turn(&self, stream: &TcpStream) -> bool {
        let turn = async {
            let readable =
                tokio::time::timeout(self.config.ping_timeout, first_bytes(stream)).await;
            if readable.is_ok() {
                self.new_streams.wait_unless_connected(stream).await;
            }
            readable.is_ok()
        };
        self.stop_accepting.run_until_cancelled(turn).await.unwrap_or(true)
    }

    /// Serves the requests of one stream after its header of the PROXY protocol. From there on, the
    /// client in the header counts as the other end of the stream.
    async fn serve_proxy(
        self: Arc<Self>,
        mut stream: TcpStream,
        proxy: SocketAddr,
        tls: Option<ClientTls>,
    ) {
        // The header may take as long as the head of a request.
        let read = read_header(&mut stream, proxy.ip());
        let read = tokio::time::timeout(self.config.ping_timeout, read);
        let ProxiedClient { address, is_secure } =
            match self.connections.phases.until_cut_off(read).await {
                Some(Ok(Ok(client))) => client,
                Some(Ok(Err(error))) => return debug!(%error, %proxy, "no PROXY protocol header"),
                Some(Err(_elapsed)) => {
                    return debug!(%proxy, "no PROXY protocol header within engine.ping_timeout");
                }
                None => return debug!(%proxy, "PROXY protocol header cut off by the shutdown"),
            };
        let address = address.unwrap_or(proxy);
        let source = if is_secure { StreamSource::TlsProxy } else { StreamSource::Client };
        match tls {
            Some(tls) => self.serve_tls(stream, address, tls).await,
            None => self.serve_http(Stream::Tcp(stream), address, source).await,
        }
    }

    /// Serves the requests of one stream.
    pub(in crate::transport) async fn serve_http(
        self: Arc<Self>,
        stream: Stream,
        address: SocketAddr,
        source: StreamSource,
    ) {
        let (phases, stop_accepting) =
            (self.connections.phases.clone(), self.stop_accepting.clone());
        // A client that takes longer to send a request's head or to read a response would miss its
        // heartbeat, too.
        let timeout = self.config.ping_timeout;
        let idle_timer = IdleTimer::new(self.keep_alive);
        let is_secure = stream.is_tls() || source == StreamSource::TlsProxy;
        let stream = HttpStream::new(stream, timeout).checking_first_bytes(address.ip());
        let service = service_fn(move |mut request: Request<Incoming>| {
            if source == StreamSource::RelayingNode {
                request.extensions_mut().insert(RelayedByNode);
            }
            if is_secure {
                request.extensions_mut().insert(Secure);
            }
            let transport = Arc::clone(&self);
            async move {
                let request = Request::map(request, RequestBody::Incoming);
                Ok::<_, Infallible>(transport.respond(request, address).await)
            }
        });
        let connection = http1::Builder::new()
            .timer(idle_timer)
            .header_read_timeout(timeout)
            .max_buf_size(MAX_BUFFER_BYTES)
            .max_headers(MAX_HEADERS)
            .serve_connection(TokioIo::new(stream), service)
            .with_upgrades();
        let mut connection = std::pin::pin!(connection);
        let result = match stop_accepting.run_until_cancelled(connection.as_mut()).await {
            Some(result) => Some(result),
            None => {
                connection.as_mut().graceful_shutdown();
                phases.until_cut_off(connection).await
            }
        };
        match result {
            Some(Ok(())) => {}
            Some(Err(error)) => {
                if error.is_parse() {
                    metrics::PROTOCOL_ERRORS.http.add(1);
                }
                debug!(%error, %address, "HTTP connection failed");
            }
            None => debug!(%address, "HTTP connection cut off by the shutdown"),
        }
    }

    /// Serves the requests of one stream after the handshake of TLS.
    async fn serve_tls(self: Arc<Self>, stream: TcpStream, address: SocketAddr, tls: ClientTls) {
        let phases = self.connections.phases.clone();
        // The handshake may take as long as the head of a request.
        let accepted = accept(stream, address.ip(), &tls);
        let accepted = tokio::time::timeout(self.config.ping_timeout, accepted);
        match phases.until_cut_off(accepted).await {
            Some(Ok(Ok(stream))) => {
                self.stop_accepting.run_until_cancelled(self.secured_streams.wait()).await;
                self.serve_http(Stream::tls(stream), address, StreamSource::Client).await
            }
            Some(Ok(Err(error))) => {
                if error.kind() == io::ErrorKind::InvalidData {
                    metrics::PROTOCOL_ERRORS.http.add(1);
                }
                debug!(%error, %address, "TLS handshake failed");
            }
            Some(Err(_elapsed)) => {
                debug!(%address, "TLS handshake took longer than engine.ping_timeout")
            }
            None => debug!(%address, "TLS handshake cut off by the shutdown"),
        }
    }
}

async fn accept(
    mut stream: TcpStream,
    peer: IpAddr,
    tls: &ClientTls,
) -> io::Result<TlsStream<TcpStream>> {
    if begins_with_tls(&stream).await? {
        return tls.accept(stream).await;
    }
    let mut plain = Vec::with_capacity(MAX_PLAIN_BYTES);
    if stream.read_buf(&mut plain).await? == 0 {
        return Err(io::ErrorKind::UnexpectedEof.into());
    }
    warn_of_unexpected_header(&plain, peer);
    stream.write_all(NEEDS_TLS).await?;
    stream.shutdown().await?;
    Err(io::Error::new(io::ErrorKind::InvalidData, "the client does not use TLS"))
}

/// The timer of one HTTP connection.
///
/// hyper has a single timeout, which runs while the connection waits for a request's head. Before
/// the first request, this timer keeps hyper's deadline. Later, the connection may have been idle,
/// and gets `keep_alive` instead.
struct IdleTimer {
    keep_alive: Duration,
    /// The time for the first request has begun.
    has_begun: AtomicBool,
}

impl IdleTimer {
    fn new(keep_alive: Duration) -> Self {
        Self { keep_alive, has_begun: AtomicBool::new(false) }
    }
}

impl Timer for IdleTimer {
    fn sleep(&self, duration: Duration) -> Pin<Box<dyn Sleep>> {
        TokioTimer::new().sleep(duration)
    }

    /// hyper calls this once for each request.
    fn sleep_until(&self, deadline: Instant) -> Pin<Box<dyn Sleep>> {
        if self.has_begun.swap(true, Ordering::Relaxed) {
            self.sleep(self.keep_alive)
        } else {
            TokioTimer::new().sleep_until(deadline)
        }
    }

    fn now(&self) -> Instant {
        TokioTimer::new().now()
    }
}
