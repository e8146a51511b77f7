//! Opens a connection: checks the handshake, creates the handler and starts the task.

use std::borrow::Cow;
use std::net::SocketAddr;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Arc, LazyLock};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use bytes::Bytes;
use http::{HeaderMap, HeaderValue, Method, Request, Response, StatusCode, header};
use http_body_util::Full;
use hyper::upgrade::OnUpgrade;
use tokio::sync::mpsc;
use tokio::time::Instant;
use tracing::error;

use super::answer::{RefusedRequest, add_headers, unavailable};
use super::ask_application::denial;
use super::body::RequestBody;
use super::cookie::{header_text, set_cookie};
use super::routes::parse;
use super::worker_proxy;
use crate::adapter::{Encoded, Outbox};
use crate::metrics;
use crate::metrics::events::Visitor;
use crate::protocol::engineio;
use crate::protocol::engineio::{
    Encoding, EngineConfig, RequestError, Sid, TransportKind, TrustProxy, open_packet,
};
use crate::transport::application::{Answer, RequestKind};
use crate::transport::connection::ConnectionTask;
use crate::transport::connection::connection_registry::{
    ConnectionHandle, ConnectionTerms, RegistryGuard,
};
use crate::transport::connection_handler::{ConnectionHandler, Denied, Handshake, Refusal};
use crate::transport::embedding::engine_hooks::{EngineHooks, Forbidden, head};
use crate::transport::embedding::layer::Secure;
use crate::transport::polling::{Polling, PollingCommand, empty};
use crate::transport::websocket::{WebSocket, is_upgrade};
use crate::transport::{Transport, connection, polling};
use crate::util::limits::ExceededRate;
use crate::util::lock::Lock as _;
use crate::util::random;

/// The delay between the response to a WebSocket handshake and the open packet. Some clients, such
/// as those of the official test suites, begin to listen only after the handshake. They lose a
/// packet that arrives in the same read, and an open packet without delay nearly always does. The
/// official server sends it a moment later.
const OPEN_DELAY: Duration = Duration::from_millis(1);

/// Allows every transport and revision.
static WIDEST_CONFIG: LazyLock<EngineConfig> =
    LazyLock::new(|| EngineConfig { allow_eio3: true, ..EngineConfig::default() });

impl Transport {
    /// Opens a connection, if the limits and the application allow it. Sets `terms` if the application
    /// has answered. If the request `is_foreign`, the check of its origin has already counted it.
    pub(super) async fn open(
        self: &Arc<Self>,
        mut request: Request<RequestBody>,
        address: SocketAddr,
        hooks: &EngineHooks,
        is_foreign: bool,
        terms: &mut Option<Arc<ConnectionTerms>>,
    ) -> Result<Response<Full<Bytes>>, RefusedRequest> {
        let inquiry = self.inquiry(hooks, address);
        // The application's options may allow a transport or a revision that the settings do not.
        let parsed = parse(&request, if inquiry.is_some() { &WIDEST_CONFIG } else { &self.config });
        // The official server checks the revision last, so the hook also gets handshakes with a
        // wrong revision.
        let is_handshake = matches!(parsed, Ok(_) | Err(RequestError::UnsupportedProtocolVersion));
        if is_handshake && let Some(allowed) = hooks.allow(&request) {
            allowed.await?;
        }
        // The application has already had its turn at a preflight.
        let inquiry = inquiry.filter(|_| request.method() != Method::OPTIONS);
        if let (Err(error), None) = (parsed, &inquiry) {
            return Err(error.into());
        }
        if !is_foreign && let Some(refusal) = self.turn_away(&request, address) {
            parsed?;
            return refusal;
        }
        let sid = self.new_sid();
        let mut application_headers = HeaderMap::new();
        if let Some(inquiry) = inquiry {
            let kind = if parsed.is_ok() { RequestKind::Handshake } else { RequestKind::Invalid };
            let admission = match inquiry.ask(kind, head(&request), sid).await {
                Answer::Admitted(admission) => Ok(*admission),
                Answer::Responded(refusal) if parsed.is_ok() && !is_foreign => {
                    inquiry.admit_to_other_namespaces(refusal)
                }
                Answer::Responded(refusal) => Err(refusal),
                Answer::Forbidden(forbidden) => return Err(forbidden.into()),
                Answer::Unavailable(why) => return Ok(unavailable(why.to_owned())),
            };
            let mut admission = match admission {
                Ok(admission) => admission,
                Err(refusal) => {
                    let visitor = self.visitor(&request, address).filter(|_| parsed.is_ok());
                    hooks.report_denial(visitor, denial(&refusal).as_deref());
                    let (response, cors) = inquiry.split_cors(&head(&request), *refusal);
                    let config = Arc::clone(&self.config);
                    *terms = Some(Arc::new(ConnectionTerms { config, cors, foreign_origin: None }));
                    return Ok(response.map(Full::new));
                }
            };
            *terms = Some(Arc::new(inquiry.terms(&request, &mut admission, is_foreign)));
            request.extensions_mut().extend(admission.extensions);
            application_headers = admission.headers;
            // The application may have taken seconds.
            if let (Ok(_), Err(refusal)) = (parsed, self.acceptor.ready()) {
                return Ok(refuse_for_now(refusal));
            }
        }
        let config = self.config_of(terms);
        let (transport, encoding) = match parse(&request, config) {
            Ok(engineio::Request::Open { transport, encoding }) => (transport, encoding),
            Ok(engineio::Request::Continue { .. }) => unreachable!("the request has no sid"),
            Err(error) if is_upgrade(request.headers()) => return Err(error.into()),
            Err(error) => return Err(RefusedRequest::from(error).with_headers(application_headers)),
        };
        let mut headers = HeaderMap::new();
        if self.acceptor.checks_handshakes() {
            match self.acceptor.admit(head(&request)).await {
                Ok(admitted) => {
                    request.extensions_mut().extend(admitted.extensions);
                    headers = admitted.headers;
                }
                Err(Denied::Forbidden(forbidden, headers)) => {
                    return Err(RefusedRequest::from(forbidden).with_headers(headers));
                }
                Err(Denied::ForNow(refusal)) => return Ok(refuse_for_now(refusal)),
            }
        }
        let mut response = match transport {
            TransportKind::Polling => self.open_polling(sid, request, encoding, address, terms),
            TransportKind::WebSocket => {
                self.open_websocket(sid, request, encoding, address, Arc::clone(config))?
            }
        };
        // The application's headers replace those of the node.
        let own = std::mem::replace(response.headers_mut(), application_headers);
        add_headers(&mut response, own);
        add_headers(&mut response, headers);
        Ok(response)
    }

    /// The refusal of a new client, if the node is not ready or the client exceeds a rate.
    pub(super) fn turn_away<B>(
        &self,
        request: &Request<B>,
        address: SocketAddr,
    ) -> Option<Result<Response<Full<Bytes>>, RefusedRequest>> {
        if let Err(refusal) = self.acceptor.ready() {
            return Some(Ok(refuse_for_now(refusal)));
        }
        self.check_connection_rate(request, address).err().map(refuse_rate_limited)
    }

    /// `None` unless the request opens a connection.
    pub(super) fn visitor<B>(&self, request: &Request<B>, peer: SocketAddr) -> Option<Visitor> {
        let query = request.uri().query().unwrap_or_default();
        let headers = request.headers();
        engineio::query_parameter(query, "sid").is_none().then(|| {
            let address = self.client_address(headers, peer).ip();
            Visitor::new(address, query, |name| headers.get(name).map(HeaderValue::as_bytes))
        })
    }

    /// Opens a polling connection. The response is the open packet.
    fn open_polling(
        &self,
        sid: Sid,
        mut request: Request<RequestBody>,
        encoding: Encoding,
        address: SocketAddr,
        terms: &Option<Arc<ConnectionTerms>>,
    ) -> Response<Full<Bytes>> {
        let config = self.config_of(terms);
        let handshake = Arc::new(self.handshake(sid, &mut request, address));
        let Some((handler, outbox)) = self.create_handler(handshake, encoding) else {
            return empty(StatusCode::INTERNAL_SERVER_ERROR);
        };
        let (commands, receiver) = mpsc::channel(polling::MAX_QUEUED_COMMANDS);
        let registration = self.register(sid, &outbox, Some(commands), terms.clone());
        let transport =
            connection::ActiveTransport::Polling(Box::new(Polling::new(receiver, encoding)));
        self.spawn_task(transport, handler, outbox, registration, Arc::clone(config), Bytes::new());
        let open = open_packet(sid, TransportKind::Polling, config);
        metrics::PACKETS_SENT.add(1);
        let mut response = polling::packets_response(polling::open_body(open, encoding));
        if let Some(cookie) = &config.cookie {
            response.headers_mut().insert(header::SET_COOKIE, set_cookie(cookie, sid));
        }
        response
    }

    /// Opens a connection that uses a WebSocket.
    fn open_websocket(
        self: &Arc<Self>,
        sid: Sid,
        mut request: Request<RequestBody>,
        encoding: Encoding,
        address: SocketAddr,
        config: Arc<EngineConfig>,
    ) -> Result<Response<Full<Bytes>>, RequestError> {
        let (response, deflate) = Self::accept_websocket(&request, &config)?;
        let handshake = Arc::new(self.handshake(sid, &mut request, address));
        let transport = Arc::clone(self);
        self.tasks.spawn(async move {
            let max_bytes = config.max_payload_bytes;
            let upgraded = Self::upgraded(sid, request, encoding, deflate, max_bytes).await;
            let Some((websocket, read_ahead)) = upgraded else { return };
            tokio::time::sleep(OPEN_DELAY).await;
            transport.start_websocket(sid, handshake, websocket, config, read_ahead);
        });
        Ok(response)
    }

    fn start_websocket(
        &self,
        sid: Sid,
        handshake: Arc<Handshake>,
        mut websocket: WebSocket,
        config: Arc<EngineConfig>,
        read_ahead: Bytes,
    ) {
        let Some((handler, outbox)) = self.create_handler(handshake, websocket.encoding()) else {
            return websocket.abort();
        };
        let open = open_packet(sid, TransportKind::WebSocket, &config);
        websocket.writer.pending.push_back(Encoded::engine_text(&open));
        let registration = self.register(sid, &outbox, None, None);
        let transport = connection::ActiveTransport::WebSocket(websocket);
        self.spawn_task(transport, handler, outbox, registration, config, read_ahead);
    }

    pub(super) fn new_sid(&self) -> Sid {
        let mut bytes = [0; Sid::RANDOM_BYTES];
        random::fill(&mut bytes);
        Sid::new(self.node, bytes)
    }

    /// Creates the handler and the outbox of a connection. Returns `None` if that panicked, which
    /// ends only this connection.
    fn create_handler(
        &self,
        handshake: Arc<Handshake>,
        encoding: Encoding,
    ) -> Option<(Box<dyn ConnectionHandler>, Arc<Outbox>)> {
        let outbox = Arc::new(Outbox::for_revision(encoding.revision(), self.limits));
        let create = || {
            let handler = self.acceptor.accept(Arc::clone(&handshake), Arc::clone(&outbox));
            self.engine.hooks().call_connection_hooks(&handshake);
            handler
        };
        match catch_unwind(AssertUnwindSafe(create)) {
            Ok(handler) => Some((handler, outbox)),
            Err(_panic) => {
                error!(sid = %handshake.sid, "application panicked while accepting a connection");
                None
            }
        }
    }

    fn register(
        &self,
        sid: Sid,
        outbox: &Arc<Outbox>,
        commands: Option<mpsc::Sender<PollingCommand>>,
        terms: Option<Arc<ConnectionTerms>>,
    ) -> RegistryGuard {
        let handle = ConnectionHandle { outbox: Arc::clone(outbox), commands, terms };
        let registration = self.connections.register(sid, handle);
        // The other connections may have been asked to end before this one was registered.
        if self.connections.phases.is_draining() {
            outbox.end_when_answered();
        }
        registration
    }

    /// Starts the task that owns the connection. This is a new task, so that no memory of the
    /// request remains in use.
    fn spawn_task(
        &self,
        transport: connection::ActiveTransport,
        handler: Box<dyn ConnectionHandler>,
        outbox: Arc<Outbox>,
        registration: RegistryGuard,
        config: Arc<EngineConfig>,
        read_ahead: Bytes,
    ) {
        let tasks = self.tasks.clone();
        let task = ConnectionTask::new(transport, handler, outbox, registration, config, tasks);
        self.tasks.spawn(Box::new(task).run(read_ahead));
    }

    /// Counts a new connection. If it would exceed a limit, returns that limit. A connection that
    /// the node's limit refuses still counts for its address.
    fn check_connection_rate<B>(
        &self,
        request: &Request<B>,
        peer: SocketAddr,
    ) -> Result<(), ExceededRate> {
        let Some(rates) = &self.connection_rates else { return Ok(()) };
        let address = self.client_address(request.headers(), peer);
        let mut rates = rates.locked();
        rates.admit(address.ip(), Instant::now())
    }

    /// The address of the client behind the trusted proxies.
    fn client_address(&self, headers: &HeaderMap, peer: SocketAddr) -> SocketAddr {
        let trust = &self.config.trust_proxy;
        let forwarded_for = texts(headers, "x-forwarded-for");
        let forwarded_for = forwarded_for.iter().map(|value| &**value);
        if worker_proxy::is_proven(headers, self.proxy_secret.as_ref()) {
            trust.client_of_proxy(peer, forwarded_for)
        } else {
            trust.client(peer, forwarded_for)
        }
    }

    pub(super) fn handshake<B>(
        &self,
        sid: Sid,
        request: &mut Request<B>,
        peer: SocketAddr,
    ) -> Handshake {
        // The upgrade belongs to the stream and stays in the request. The handshake lives longer
        // than the request.
        let on_upgrade = request.extensions_mut().remove::<OnUpgrade>();
        let mut extensions = std::mem::take(request.extensions_mut());
        if let Some(on_upgrade) = on_upgrade {
            request.extensions_mut().insert(on_upgrade);
        }
        let since_epoch = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        let headers = request.headers().iter();
        let mut headers = headers
            .map(|(name, value)| (name.as_str().into(), header_text(value.as_bytes()).into()))
            .collect();
        let is_from_worker = worker_proxy::is_proven(request.headers(), self.proxy_secret.as_ref());
        worker_proxy::restore_headers(&mut headers, is_from_worker);
        let forwarded_proto = texts(request.headers(), "x-forwarded-proto");
        let is_stream_secure = extensions.remove::<Secure>().is_some();
        let has_workers_scheme = is_from_worker && worker_proxy::has_own_scheme(request.headers());
        let trust =
            if has_workers_scheme { &TrustProxy::Everybody } else { &self.config.trust_proxy };
        let scheme = forwarded_proto.last().map(|value| &**value);
        Handshake {
            sid: sid.as_str().into(),
            address: self.client_address(request.headers(), peer),
            secure: trust.is_secure(peer.ip(), scheme, is_stream_secure),
            issued_ms: since_epoch.as_millis() as u64,
            url: request.uri().to_string().into(),
            headers: headers.into(),
            extensions,
        }
    }
}

/// Answers a handshake that exceeds a limit. If it is the limit of this node, a load balancer can
/// try another one.
#[allow(clippy::result_large_err, reason = "the error becomes the response at once")]
fn refuse_rate_limited(exceeded: ExceededRate) -> Result<Response<Full<Bytes>>, RefusedRequest> {
    match exceeded {
        ExceededRate::Node => {
            metrics::RATE_LIMITED.connections.add(1);
            Ok(unavailable("too many new connections (limits.connection_rate)".to_owned()))
        }
        ExceededRate::Address => {
            metrics::RATE_LIMITED.addresses.add(1);
            let message = "too many new connections from this address (limits.address_rate)";
            Err(Forbidden::from(message).into())
        }
    }
}

/// Answers 503, so that a load balancer tries another node.
fn refuse_for_now(refusal: Refusal) -> Response<Full<Bytes>> {
    let counters = &metrics::HANDSHAKES_REFUSED;
    match refusal {
        Refusal::Draining => counters.draining.add(1),
        Refusal::NoQuorum => counters.no_quorum.add(1),
    }
    unavailable(refusal.to_string())
}

/// All values of a header, in order. A proxy may add its own value to one from the client, which
/// can have any bytes.
fn texts<'a>(headers: &'a HeaderMap, name: &str) -> Vec<Cow<'a, str>> {
    headers.get_all(name).iter().map(|value| header_text(value.as_bytes())).collect()
}
