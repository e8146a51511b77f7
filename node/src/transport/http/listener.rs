//! Accepts the streams of clients, and serves HTTP on them.

use std::convert::Infallible;
use std::net::SocketAddr;
use std::os::fd::AsRawFd;
use std::sync::Arc;

use http::Request;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use tokio::net::{TcpListener, TcpStream};
use tracing::{debug, warn};

use super::body::RequestBody;
use super::stream::http_stream::HttpStream;
use super::stream::idle_timer::{IdleTimer, KEEP_ALIVE};
use super::stream::{Stream, StreamSource};
use crate::net::{Acceptor, ClientTls};
use crate::transport::Transport;
use crate::transport::embedding::layer::Secure;
use crate::transport::relay::RelayedByNode;
use crate::{limits, metrics};

/// The number of header fields in a request, as for Node.js. By default hyper refuses more than
/// 100, and some proxies add many.
const MAX_HEADERS: usize = 2000;
/// The largest buffer of a stream. The head of a request must fit in. Node.js accepts a head of
/// 16 KiB, and does not count the four bytes of separators in each field. By default hyper would
/// use up to 400 KiB.
const MAX_BUFFER_BYTES: usize = 24 * 1024;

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
        let max_files = limits::max_files_with_clients();
        // Only changes are logged, because thousands of streams may come in a second.
        let mut is_full = false;
        let mut acceptor = Acceptor::new(listener, "clients");
        loop {
            let (stream, address) = tokio::select! {
                biased;
                () = self.stop_accepting.cancelled() => break,
                accepted = acceptor.accept() => accepted,
            };
            // The system assigns the lowest free descriptor, which shows how many files are open.
            let file = u64::from(stream.as_raw_fd().unsigned_abs());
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
        match tls {
            Some(tls) => self.tasks.spawn(transport.serve_tls(stream, address, tls.clone())),
            None => self.tasks.spawn(transport.serve_http(
                Stream::Tcp(stream),
                address,
                StreamSource::Client,
            )),
        };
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
        let idle_timer = IdleTimer::new(self.keep_alive.get().copied().unwrap_or(KEEP_ALIVE));
        let is_secure = stream.is_tls();
        let stream = HttpStream::new(stream, timeout);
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
}
