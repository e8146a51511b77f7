//! Decides who answers an HTTP request: a page, the application, another node, or Engine.IO.

use std::borrow::Cow;
use std::net::SocketAddr;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Arc, Once};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use bytes::Bytes;
use http::{HeaderMap, HeaderValue, Method, Request, Response, StatusCode, Version, header};
use http_body_util::Full;
use hyper::upgrade::OnUpgrade;
use tokio::sync::mpsc;
use tokio::time::Instant;
use tracing::{debug, error, warn};

use super::answer::{RefusedRequest, RequestInfo, add_headers};
use super::body::RequestBody;
use super::cookie::{header_text, set_cookie};
use super::worker_proxy;
use crate::adapter::{Deflate, Encoded, Outbox};
use crate::protocol::engineio;
use crate::protocol::engineio::{
    Encoding, RequestError, Sid, TransportKind, TrustProxy, open_packet,
};
use crate::transport::connection::ConnectionTask;
use crate::transport::connection::connection_registry::{ConnectionHandle, RegistryGuard};
use crate::transport::connection_handler::{ConnectionHandler, Denied, Handshake, Refusal};
use crate::transport::embedding::engine_hooks::{
    EngineHooks, Forbidden, Halt, HandshakeRefusal, head,
};
use crate::transport::embedding::layer::Secure;
use crate::transport::polling::{Polling, PollingCommand, empty};
use crate::transport::relay::Relayed;
use crate::transport::websocket::deflate::negotiate;
use crate::transport::websocket::{Closing, WebSocket};
use crate::transport::{Transport, connection, polling, websocket};
use crate::util::limits::ExceededRate;
use crate::util::lock::Lock as _;
use crate::util::metrics::events::Visitor;
use crate::util::{metrics, random};

/// The delay between the response to a WebSocket handshake and the open packet. Some clients, such
/// as those of the official test suites, begin to listen only after the handshake. They lose a
/// packet that arrives in the same read, and an open packet without delay nearly always does. The
/// official server sends it a moment later.
const OPEN_DELAY: Duration = Duration::from_millis(1);

/// The delay before the node refuses a request or another WebSocket of a connection that has
/// already upgraded. The refusal takes another path than the packets on the connection's
/// WebSocket, and must not overtake them at a load balancer or another node. Some clients, such as
/// the official test suites, begin to listen on the WebSocket when they get the refusal, and would
/// take an older packet for a new one.
const REFUSAL_DELAY: Duration = Duration::from_millis(100);

impl Transport {
    pub(in crate::transport) async fn respond(
        self: Arc<Self>,
        request: Request<RequestBody>,
        address: SocketAddr,
    ) -> Response<Full<Bytes>> {
        let path = request.uri().path();
        let is_below_prefix = self.serves(path);
        // The official server serves the client's bundle for any method.
        let is_read = matches!(*request.method(), Method::GET | Method::HEAD);
        let hooks = self.engine.hooks();
        let minified = path.strip_suffix("/socket.io.js").filter(|_| hooks.minifies_client);
        let minified = minified.map(|folder| format!("{folder}/socket.io.min.js"));
        let page = self.pages.respond(minified.as_deref().unwrap_or(path), request.headers());
        let page = page.filter(|_| is_read || is_below_prefix);
        if !is_below_prefix {
            let answer = if page.is_none() && is_read { hooks.answer(&request) } else { None };
            return match answer {
                Some(answer) => answer.await.map(Full::new),
                None => page.unwrap_or_else(|| empty(StatusCode::NOT_FOUND)),
            };
        }
        let origin_hook = hooks.allow_origin.as_deref();
        let cors = self.cors.decide(request.method(), request.headers(), origin_hook);
        let (mut response, headers) = match (cors.preflight, page) {
            (Some(status), _) => (empty(status), cors.headers),
            (None, Some(page)) => (page, cors.headers),
            (None, None) => self.respond_engine(request, address, cors.headers, &hooks).await,
        };
        add_headers(&mut response, headers);
        response
    }

    /// Runs the hooks, and serves the request. Returns the response, and headers to add to it.
    async fn respond_engine(
        self: Arc<Self>,
        request: Request<RequestBody>,
        address: SocketAddr,
        headers: HeaderMap,
        hooks: &EngineHooks,
    ) -> (Response<Full<Bytes>>, HeaderMap) {
        let is_upgrade = websocket::is_upgrade(request.headers());
        let info = RequestInfo::new(&request, address, is_upgrade, hooks);
        let origin_hook = hooks.allow_origin.as_deref();
        let visitor = self.visitor(&request, address);
        let report_denial = |reason: Option<&str>| {
            if let (Some(report), Some(visitor), Some(reason)) =
                (&hooks.report_refusal, visitor, reason)
            {
                report(visitor, reason);
            }
        };
        if self.config.check_origin && !self.cors.accepts_page(&request, origin_hook) {
            let refused = RefusedRequest::from(Forbidden::from("Origin not allowed"));
            report_denial(refused.denial());
            return (self.refuse(refused, &info, hooks), headers);
        }
        // hyper would send the 101, and then end the stream. A relay would hide the version.
        if is_upgrade && request.version() == Version::HTTP_10 {
            static WARNING: Once = Once::new();
            let fix = "add `proxy_http_version 1.1;` to nginx";
            WARNING.call_once(|| warn!(%address, fix, "refused a websocket upgrade by HTTP/1.0"));
            return (self.refuse(RequestError::BadRequest.into(), &info, hooks), HeaderMap::new());
        }
        let request = match self.relay(request, address).await {
            // The owner has already run its hooks and added its headers.
            Relayed::Answered(response) => return (response, HeaderMap::new()),
            Relayed::AnswerHere(request) => request,
            Relayed::CutOff => {
                return (unavailable("the node cannot reach the others".to_owned()), headers);
            }
            Relayed::Unanswered => {
                return (self.refuse(RequestError::UnknownSid.into(), &info, hooks), headers);
            }
        };
        let (served, headers) = match hooks.run_middleware(request, headers.clone()).await {
            Ok((request, headers)) => {
                (Arc::clone(&self).serve_engine(request, address, hooks).await, headers)
            }
            Err(Halt::Failed) => (Err(RefusedRequest::middleware_failure()), headers),
            Err(Halt::Answered(response)) => {
                let status = response.status();
                report_denial(status.canonical_reason().filter(|_| status.as_u16() >= 400));
                return (response.map(Full::new), headers);
            }
        };
        report_denial(served.as_ref().err().and_then(RefusedRequest::denial));
        match served {
            Ok(response) => (self.complete(response, &info, hooks).await, headers),
            // The official server sends this response without the headers from its middleware.
            Err(refused) if is_upgrade => (self.refuse(refused, &info, hooks), HeaderMap::new()),
            Err(refused) => (self.refuse(refused, &info, hooks), headers),
        }
    }

    /// `None` unless the request opens a connection.
    fn visitor<B>(&self, request: &Request<B>, peer: SocketAddr) -> Option<Visitor> {
        let query = request.uri().query().unwrap_or_default();
        let headers = request.headers();
        engineio::query_parameter(query, "sid").is_none().then(|| {
            let address = self.client_address(headers, peer).ip();
            Visitor::new(address, query, |name| headers.get(name).map(HeaderValue::as_bytes))
        })
    }

    async fn serve_engine(
        self: Arc<Self>,
        request: Request<RequestBody>,
        address: SocketAddr,
        hooks: &EngineHooks,
    ) -> Result<Response<Full<Bytes>>, RefusedRequest> {
        let is_upgrade = websocket::is_upgrade(request.headers());
        let query = request.uri().query().unwrap_or_default();
        let is_get = request.method() == Method::GET;
        let parsed = engineio::Request::parse(query, is_get, is_upgrade, &self.config);
        // The official server checks the revision last, so the hook also gets handshakes with a
        // wrong revision.
        let is_handshake = matches!(
            parsed,
            Ok(engineio::Request::Open { .. }) | Err(RequestError::UnsupportedProtocolVersion)
        );
        if is_handshake && let Some(allowed) = hooks.allow(&request) {
            allowed.await?;
        }
        match parsed? {
            engineio::Request::Open { transport, encoding } => {
                self.open(request, transport, encoding, address, hooks).await
            }
            engineio::Request::Continue { sid, transport, encoding } => {
                Ok(self.continue_connection(request, is_upgrade, sid, transport, encoding).await?)
            }
        }
    }

    /// The response to the handshake of a WebSocket, and the compression that it agrees on.
    fn accept_websocket(
        &self,
        request: &Request<RequestBody>,
    ) -> Result<(Response<Full<Bytes>>, Option<Deflate>), RequestError> {
        let mut response = websocket::accept(request).ok_or(RequestError::BadRequest)?;
        let config = self.config.websocket_compression;
        let agreed = config.and_then(|config| negotiate(request.headers(), config));
        let (deflate, answer) = agreed.unzip();
        if let Some(answer) = answer {
            response.headers_mut().insert(header::SEC_WEBSOCKET_EXTENSIONS, answer);
        }
        Ok((response, deflate))
    }

    /// Waits until the response to the handshake is written, and returns the WebSocket. Returns
    /// `None` if the client went away.
    async fn upgraded(
        &self,
        sid: Sid,
        request: Request<RequestBody>,
        encoding: Encoding,
        deflate: Option<Deflate>,
    ) -> Option<(WebSocket, Bytes)> {
        let needs_close_frame = websocket::needs_close_frame(request.headers());
        match hyper::upgrade::on(request).await {
            Ok(upgraded) => {
                let (stream, read_ahead) = websocket::into_stream(upgraded);
                let max_bytes = self.config.max_payload_bytes;
                let mut websocket = WebSocket::new(stream, encoding, deflate, max_bytes);
                websocket.needs_close_frame = needs_close_frame;
                Some((websocket, read_ahead))
            }
            Err(error) => {
                debug!(%sid, %error, "client went away during its websocket handshake");
                None
            }
        }
    }
}

/// Opens a connection: checks the handshake, creates the handler and starts the task.
impl Transport {
    /// Opens a connection, if the limits and the application allow it.
    async fn open(
        self: Arc<Self>,
        mut request: Request<RequestBody>,
        transport: TransportKind,
        encoding: Encoding,
        address: SocketAddr,
        hooks: &EngineHooks,
    ) -> Result<Response<Full<Bytes>>, RefusedRequest> {
        if let Err(refusal) = self.acceptor.ready() {
            return Ok(refuse_for_now(refusal));
        }
        if let Err(exceeded) = self.check_connection_rate(&request, address) {
            return refuse_rate_limited(exceeded);
        }
        if let Some(check) = &hooks.check_handshake {
            let mut copy = Request::from_parts(head(&request), ());
            match check(self.handshake(self.new_sid(), &mut copy, address)).await {
                Ok(extensions) => request.extensions_mut().extend(extensions),
                Err(HandshakeRefusal::Forbidden(forbidden)) => return Err(forbidden.into()),
                Err(HandshakeRefusal::Unavailable(why)) => return Ok(unavailable(why.to_owned())),
            }
            // The check may have waited for seconds.
            if let Err(refusal) = self.acceptor.ready() {
                return Ok(refuse_for_now(refusal));
            }
        }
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
            TransportKind::Polling => self.open_polling(request, encoding, address),
            TransportKind::WebSocket => self.open_websocket(request, encoding, address)?,
        };
        add_headers(&mut response, headers);
        Ok(response)
    }

    /// Opens a polling connection. The response is the open packet.
    fn open_polling(
        &self,
        mut request: Request<RequestBody>,
        encoding: Encoding,
        address: SocketAddr,
    ) -> Response<Full<Bytes>> {
        let sid = self.new_sid();
        let handshake = Arc::new(self.handshake(sid, &mut request, address));
        let Some((handler, outbox)) = self.create_handler(handshake, encoding) else {
            return empty(StatusCode::INTERNAL_SERVER_ERROR);
        };
        let (commands, receiver) = mpsc::channel(polling::MAX_QUEUED_COMMANDS);
        let registration = self.register(sid, &outbox, Some(commands));
        let transport =
            connection::ActiveTransport::Polling(Box::new(Polling::new(receiver, encoding)));
        self.spawn_task(transport, handler, outbox, registration, Bytes::new());
        let open = open_packet(sid, TransportKind::Polling, &self.config);
        metrics::PACKETS_SENT.add(1);
        let mut response = polling::packets_response(polling::open_body(open, encoding));
        if let Some(cookie) = &self.config.cookie {
            response.headers_mut().insert(header::SET_COOKIE, set_cookie(cookie, sid));
        }
        response
    }

    /// Opens a connection that uses a WebSocket.
    fn open_websocket(
        self: &Arc<Self>,
        mut request: Request<RequestBody>,
        encoding: Encoding,
        address: SocketAddr,
    ) -> Result<Response<Full<Bytes>>, RequestError> {
        let (response, deflate) = self.accept_websocket(&request)?;
        let sid = self.new_sid();
        let handshake = Arc::new(self.handshake(sid, &mut request, address));
        let transport = Arc::clone(self);
        self.tasks.spawn(async move {
            let upgraded = transport.upgraded(sid, request, encoding, deflate).await;
            let Some((websocket, read_ahead)) = upgraded else { return };
            tokio::time::sleep(OPEN_DELAY).await;
            transport.start_websocket(sid, handshake, websocket, read_ahead);
        });
        Ok(response)
    }

    fn start_websocket(
        &self,
        sid: Sid,
        handshake: Arc<Handshake>,
        mut websocket: WebSocket,
        read_ahead: Bytes,
    ) {
        let Some((handler, outbox)) = self.create_handler(handshake, websocket.encoding()) else {
            return websocket.abort();
        };
        let open = open_packet(sid, TransportKind::WebSocket, &self.config);
        websocket.writer.pending.push_back(Encoded::engine_text(&open));
        let registration = self.register(sid, &outbox, None);
        let transport = connection::ActiveTransport::WebSocket(websocket);
        self.spawn_task(transport, handler, outbox, registration, read_ahead);
    }

    fn new_sid(&self) -> Sid {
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
    ) -> RegistryGuard {
        let handle = ConnectionHandle { outbox: Arc::clone(outbox), commands };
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
        read_ahead: Bytes,
    ) {
        let config = Arc::clone(&self.config);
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

    fn handshake<B>(&self, sid: Sid, request: &mut Request<B>, peer: SocketAddr) -> Handshake {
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

/// Passes a poll, a POST or an upgrade to the task of an existing connection.
impl Transport {
    /// Serves a request of an existing connection.
    async fn continue_connection(
        self: Arc<Self>,
        request: Request<RequestBody>,
        is_upgrade: bool,
        sid: Sid,
        transport: TransportKind,
        encoding: Encoding,
    ) -> Result<Response<Full<Bytes>>, RequestError> {
        let ConnectionHandle { commands, outbox } =
            self.connections.get(sid).ok_or(RequestError::UnknownSid)?;
        let is_websocket = transport == TransportKind::WebSocket;
        let is_same_revision = encoding.revision() == outbox.revision();
        if !is_same_revision || is_upgrade != is_websocket {
            return Err(RequestError::BadRequest);
        }
        if is_upgrade {
            return self.upgrade(sid, request, encoding, commands).await;
        }
        let response = match (commands, request.method()) {
            (None, _) => None,
            (Some(commands), &Method::GET) => polling::serve_poll(&commands).await,
            (Some(commands), &Method::POST) => {
                let (head, body) = request.into_parts();
                let revision = outbox.revision();
                polling::serve_post(&commands, &head.headers, body, revision, &self.config).await
            }
            // The official server responds to other methods with this status.
            (Some(_), _) => Some(empty(StatusCode::INTERNAL_SERVER_ERROR)),
        };
        if let Some(response) = response {
            return Ok(response);
        }
        // The connection has ended, or it has upgraded, perhaps while this request waited.
        if self.connections.get(sid).is_none() {
            return Err(RequestError::UnknownSid);
        }
        tokio::time::sleep(REFUSAL_DELAY).await;
        Err(RequestError::BadRequest)
    }

    /// Passes a WebSocket to a polling connection. If the connection does not want it, the
    /// WebSocket is accepted and then closed, as with the official server.
    ///
    /// The connection is told before the client gets its response, because the client's next
    /// request may take another path.
    async fn upgrade(
        self: Arc<Self>,
        sid: Sid,
        request: Request<RequestBody>,
        encoding: Encoding,
        commands: Option<mpsc::Sender<PollingCommand>>,
    ) -> Result<Response<Full<Bytes>>, RequestError> {
        let (response, deflate) = self.accept_websocket(&request)?;
        let probe_sender = match commands {
            Some(commands) => polling::announce(&commands).await,
            None => None,
        };
        let transport = Arc::clone(&self);
        self.tasks.spawn(async move {
            let upgraded = transport.upgraded(sid, request, encoding, deflate).await;
            let Some((websocket, read_ahead)) = upgraded else { return };
            let opened = (Box::new(websocket), read_ahead);
            let unwanted = match probe_sender {
                Some(probe_sender) => probe_sender.send(opened).err(),
                None => Some(opened),
            };
            if let Some((websocket, _)) = unwanted {
                let phases = &transport.connections.phases;
                phases.until_draining(tokio::time::sleep(REFUSAL_DELAY)).await;
                let flush_by = Instant::now() + transport.config.ping_timeout;
                phases.until_cut_off(websocket.close(Closing::Frame(None), flush_by)).await;
            }
        });
        Ok(response)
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

/// A response with status 503.
fn unavailable(reason: String) -> Response<Full<Bytes>> {
    let mut response = Response::new(Full::from(reason));
    *response.status_mut() = StatusCode::SERVICE_UNAVAILABLE;
    let headers = response.headers_mut();
    headers.insert(header::CONTENT_TYPE, HeaderValue::from_static("text/plain; charset=UTF-8"));
    headers.insert(header::CONNECTION, HeaderValue::from_static("close"));
    response
}

/// All values of a header, in order. A proxy may add its own value to one from the client, which
/// can have any bytes.
fn texts<'a>(headers: &'a HeaderMap, name: &str) -> Vec<Cow<'a, str>> {
    headers.get_all(name).iter().map(|value| header_text(value.as_bytes())).collect()
}
