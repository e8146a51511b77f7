//! Carries packets between clients and their [`ConnectionHandler`]s, over HTTP long-polling and
//! WebSockets.
//!
//! `http/listener.rs` accepts streams on the node's own port. `embedding/layer.rs` gets requests
//! from the HTTP server of an application. Both pass each request to `http/routes.rs`, which finds
//! out who answers it:
//!
//! 1. `http/cors.rs` checks the origin.
//! 2. `relay/` passes the request on if another node owns the connection.
//! 3. The hooks of the application run (`embedding/engine_hooks.rs`).
//! 4. The request opens a connection (`http/open.rs`), or goes to the task of an existing one
//!    (`connection/`). With workers, their application decides first (`http/ask_application.rs`).
//! 5. `http/answer.rs` completes the response, or writes the official server's answer to a refused
//!    request.
//!
//! An upgraded stream is taken out of HTTP (`websocket::into_stream`).

mod application;
mod connection;
mod connection_handler;
mod connection_options;
pub(crate) mod embedding;
mod http;
mod late_input;
mod moves;
mod polling;
mod relay;
mod shutdown;
mod websocket;

use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use arc_swap::ArcSwap;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tracing::warn;

use crate::adapter::peers::Tunnels;
use crate::adapter::{Encoded, OutboxLimits, OutboxSize, TotalCharge};
use crate::protocol::engineio::{EngineConfig, ServerCause, TrustProxy};
use crate::util::limits::{ConnectionRates, RateLimits};
use crate::util::ticks::every;
use connection::connection_registry::{Connections, disconnect_fullest};
use http::cors::Cors;
use http::stream_pacer::StreamPacer;
use shutdown::{ACK_WAIT, STEP, ShutdownPhases};

pub(crate) use application::{
    Admission, Answer, ApplicationResponse, ApplicationServer, ForeignOrigin, PartialAccess,
    Question, RequestKind,
};
pub use connection_handler::{Accept, ConnectionHandler, Handshake, Refusal};
pub(crate) use connection_handler::{Admitted, Denied};
pub(crate) use connection_options::ConnectionOptions;
pub(crate) use embedding::either_response::EitherBody;
pub use embedding::either_response::EitherFuture;
pub use embedding::engine_hooks::{
    ConnectionError, Engine, ErrorContext, Exchange, Forbidden, Halt,
};
pub use embedding::layer::{EngineLayer, EngineService, NotFound};
pub use embedding::pages::Pages;
pub(crate) use http::cookie::{cookie_pairs, decode_cookie, write_cookie};
pub(crate) use http::listener::KEEP_ALIVE;
pub(crate) use http::proxy_protocol::skip_proxy_header;
pub(crate) use late_input::DropCounter;
pub(crate) use shutdown::Pace;

/// How often the node checks the memory of all packets.
const MEMORY_CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// The settings of the transport.
pub struct TransportSettings {
    pub engine: EngineConfig,
    pub outbox: OutboxLimits,
    /// How long an HTTP connection may be idle between two requests.
    pub keep_alive: Duration,
    pub rates: RateLimits,
    /// The proxies that must send a header of the PROXY protocol.
    pub proxy_protocol: TrustProxy,
    /// The secret by which the proxies of workers prove who they are: see `http/worker_proxy.rs`.
    pub proxy_secret: Option<String>,
}

/// The transport of a node: its connections, and the HTTP server that clients connect to.
///
/// The methods that serve requests are in `http/`, and those that relay them in `relay/`.
pub struct Transport {
    config: Arc<EngineConfig>,
    /// The settings with the options of the last handshake that had any.
    last_config: ArcSwap<EngineConfig>,
    /// The path prefix of requests to Engine.IO.
    prefix: String,
    node: u64,
    limits: OutboxLimits,
    acceptor: Arc<dyn Accept>,
    pages: Pages,
    cors: Cors,
    engine: Arc<Engine>,
    connections: Arc<Connections>,
    /// Set by [`relay_through`](Self::relay_through).
    tunnels: OnceLock<Tunnels>,
    keep_alive: Duration,
    connection_rates: Option<Mutex<ConnectionRates>>,
    proxy_protocol: TrustProxy,
    proxy_secret: Option<String>,
    /// For the first bytes of a stream.
    new_streams: StreamPacer,
    /// For the first request after a handshake of TLS.
    secured_streams: StreamPacer,
    tasks: TaskTracker,
    /// Cancelled when the node closes its port for clients.
    stop_accepting: CancellationToken,
}

impl Transport {
    /// `node` is the 48-bit id that the sids of this node's connections contain.
    pub fn new(
        settings: TransportSettings,
        node: u64,
        acceptor: Arc<dyn Accept>,
        pages: Pages,
        tasks: TaskTracker,
        stop_accepting: CancellationToken,
    ) -> Arc<Self> {
        let connections = Arc::new(Connections::new(ShutdownPhases::new(&stop_accepting)));
        let engine = acceptor.engine();
        engine.attach(&connections);
        Arc::new(Self {
            prefix: settings.engine.prefix(),
            cors: Cors::new(&settings.engine),
            engine,
            config: Arc::new(settings.engine),
            last_config: ArcSwap::default(),
            node,
            limits: settings.outbox,
            acceptor,
            pages,
            connections,
            tunnels: OnceLock::new(),
            keep_alive: settings.keep_alive,
            connection_rates: ConnectionRates::new(&settings.rates).map(Mutex::new),
            proxy_protocol: settings.proxy_protocol,
            proxy_secret: settings.proxy_secret,
            new_streams: StreamPacer::new(),
            secured_streams: StreamPacer::new(),
            tasks,
            stop_accepting,
        })
    }

    /// Whenever packets take more than `max_bytes` of memory, disconnects the clients with the
    /// fullest outboxes. Runs until shutdown.
    ///
    /// A counter holds the size of all packets in memory. A packet is added when it is encoded, and
    /// removed when its last recipient has it. A task checks the counter, and disconnects the clients
    /// with the fullest outboxes while it is too high. This includes clients whose connection has
    /// ended, and who have not fetched their last packets yet.
    pub(crate) async fn bound_outboxes(self: Arc<Self>, max_bytes: usize) {
        let mut ticks = every(MEMORY_CHECK_INTERVAL);
        let mut charge = TotalCharge::default();
        while self.stop_accepting.run_until_cancelled(ticks.tick()).await.is_some() {
            let bytes = Encoded::bytes_in_memory() + charge.update(|| self.connections.charge());
            let Some(excess) = bytes.checked_sub(max_bytes) else { continue };
            let clients = disconnect_fullest(&self.connections, excess);
            if clients > 0 {
                warn!(
                    clients,
                    max_bytes, "outbox.max_total_bytes exceeded, disconnected the slowest clients"
                );
            }
        }
    }

    /// The number of open connections.
    pub fn connection_count(&self) -> usize {
        self.connections.len()
    }

    /// The length of the longest message that a client may send, in bytes.
    pub(crate) fn max_payload_bytes(&self) -> usize {
        self.config.max_payload_bytes
    }

    /// The size of all outboxes together, and the number of bytes in the fullest one.
    pub(crate) fn outbox_sizes(&self) -> (OutboxSize, usize) {
        self.connections.outbox_sizes()
    }

    /// Whether requests to `path` are for Engine.IO. Only the prefix counts, as with the official
    /// server.
    pub(crate) fn serves(&self, path: &str) -> bool {
        path.starts_with(&self.prefix)
    }

    /// Whether any client uses polling, and so needs the listener.
    pub(crate) fn has_polling(&self) -> bool {
        self.connections.has_polling()
    }

    /// The number of clients that use polling.
    pub(crate) fn polling_count(&self) -> usize {
        self.connections.polling_count()
    }

    /// Ends every connection after its queued packets are sent.
    pub(crate) fn close_all_because(&self, cause: ServerCause) {
        self.connections.close_all(cause);
    }

    /// Asks every connection to end, because the node stops. Each one ends when its client has all
    /// the acks that it waits for. Until shutdown, the node serves requests of these connections.
    pub fn drain_all(&self) {
        self.connections.drain_all();
    }

    /// Cuts off the clients that are still connected, because the node stops.
    pub(crate) fn cut_off(&self) {
        self.close_all_because(ServerCause::CutOff);
        self.connections.phases.cut_off();
    }

    /// The number of clients that have to move if this node stops: its own connections, plus the
    /// WebSockets and the open requests that it relays.
    pub(crate) fn clients_to_move(&self) -> usize {
        self.connection_count() + self.relayed_clients()
    }

    fn relayed_clients(&self) -> usize {
        self.tunnels.get().map_or(0, Tunnels::opened)
    }

    /// Asks all clients to leave, evenly spread over `window`. Returns when all have been asked.
    ///
    /// Each connection is asked to end directly after its next ack. `ACK_WAIT` later, it is
    /// asked to end as soon as no ack is due. Relayed WebSockets end by themselves in this time.
    pub(crate) async fn leave_within(&self, window: Duration) {
        self.connections.phases.start_draining_over(window);
        let outboxes = self.connections.outboxes();
        let (begun, count) = (Instant::now(), outboxes.len());
        let (mut prepared, mut asked) = (0, 0);
        while asked < count || (self.relayed_clients() > 0 && begun.elapsed() < window) {
            let elapsed = begun.elapsed();
            let due = shutdown::due(elapsed, window, count);
            outboxes[prepared..due].iter().for_each(|outbox| outbox.end_after_ack());
            prepared = due;
            if let Some(elapsed) = elapsed.checked_sub(ACK_WAIT) {
                let due = shutdown::due(elapsed, window, count);
                outboxes[asked..due].iter().for_each(|outbox| outbox.end_when_answered());
                asked = due;
            }
            tokio::time::sleep(STEP).await;
        }
    }

    /// Tells the remaining connections that they will be cut off soon.
    pub(crate) fn mark_all_overdue(&self) {
        self.connections.outboxes().iter().for_each(|outbox| outbox.mark_overdue());
    }
}
