//! Hooks with which an application controls the requests of Engine.IO. The official server calls
//! this `io.engine`.

use std::fmt;
use std::future::Future;
use std::sync::{Arc, OnceLock};

use arc_swap::ArcSwap;
use bytes::Bytes;
use futures_util::future::BoxFuture;
use http::request::Parts;
use http::{HeaderMap, HeaderValue, Request, Response, header};

use crate::metrics::events::Visitor;
use crate::protocol::engineio::RequestError;

use crate::transport::application::ApplicationServer;
use crate::transport::connection::connection_registry::Connections;
use crate::transport::connection_handler::Handshake;
use crate::transport::http::cors::AllowOrigin;

/// Registers the hooks of a node. A hook can be registered at any time, and applies to later
/// requests.
///
/// For each request the node does the following, in this order: it checks the origin, runs the
/// middleware ([`with`](Self::with)), validates the request, asks
/// [`allow_request`](Self::allow_request) about a handshake, and answers. At the end, hooks can
/// change the headers of the response. If another node owns the connection, that node runs the
/// steps after the check of the origin.
#[derive(Default)]
pub struct Engine {
    hooks: ArcSwap<EngineHooks>,
    connections: OnceLock<Arc<Connections>>,
}

/// All registered hooks.
#[derive(Clone, Default)]
pub(crate) struct EngineHooks {
    pub(crate) allow_origin: Option<Arc<AllowOrigin>>,
    pub(crate) minifies_client: bool,
    middleware: Vec<Arc<Middleware>>,
    allow_request: Option<Arc<AllowRequest>>,
    pub(crate) application: Option<Arc<dyn ApplicationServer>>,
    report_refusal: Option<Arc<ReportRefusal>>,
    initial_headers: Vec<Arc<EditHeaders>>,
    headers: Vec<Arc<EditHeaders>>,
    connection: Vec<Arc<OnConnection>>,
    connection_error: Vec<Arc<OnError>>,
    answers: Vec<(Arc<str>, Arc<AnswerRequest>)>,
}

type Middleware = dyn Fn(Exchange) -> BoxFuture<'static, Result<Exchange, Halt>> + Send + Sync;
type AllowRequest = dyn Fn(Parts) -> BoxFuture<'static, Result<(), Forbidden>> + Send + Sync;
type ReportRefusal = dyn Fn(Visitor, &str) + Send + Sync;
type EditHeaders = dyn Fn(&mut HeaderMap, &Parts) + Send + Sync;
type OnConnection = dyn Fn(&Arc<Handshake>) + Send + Sync;
type OnError = dyn Fn(&ConnectionError) + Send + Sync;
type AnswerRequest = dyn Fn(Parts) -> BoxFuture<'static, Response<Bytes>> + Send + Sync;

/// A request, and headers for its response. Extensions that middleware adds to the request reach
/// the [`Handshake`](crate::transport::Handshake).
#[derive(Debug)]
pub struct Exchange {
    pub request: Parts,
    pub headers: HeaderMap,
}

/// Returned by middleware to stop a request.
#[derive(Debug)]
pub enum Halt {
    /// The middleware failed. The response is 400, `Bad request`.
    Failed,
    /// The middleware answers the request itself.
    Answered(Box<Response<Bytes>>),
}

impl From<Response<Bytes>> for Halt {
    fn from(response: Response<Bytes>) -> Self {
        Self::Answered(Box::new(response))
    }
}

/// Why a handshake is refused. Without a message, the response says `Forbidden`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Forbidden {
    pub message: Option<String>,
}

impl<T: Into<String>> From<T> for Forbidden {
    fn from(message: T) -> Self {
        Self { message: Some(message.into()) }
    }
}

/// A refused request. The official server reports it by the event `connection_error`.
#[derive(Clone, Debug)]
pub struct ConnectionError {
    pub request: Parts,
    pub code: RequestError,
    pub message: String,
    pub context: ErrorContext,
}

/// What was wrong with a request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ErrorContext {
    /// Code 0. `transport` is the name in the request, if there is one.
    UnknownTransport { transport: Option<String> },
    /// Code 1.
    UnknownSid { sid: String },
    /// Code 2.
    BadHandshakeMethod { method: String },
    /// Code 3: the request is not a valid WebSocket handshake.
    TransportHandshakeError,
    /// Code 3: the connection uses another transport.
    TransportMismatch { transport: String, previous_transport: &'static str },
    /// Code 3: the connection uses another revision of the protocol.
    ProtocolMismatch { protocol: u8, previous_protocol: u8 },
    /// Code 3.
    MiddlewareFailure,
    /// Code 4.
    Forbidden { message: Option<String> },
    /// Code 5. `protocol` is always 3, because any `EIO` other than 4 counts as revision 3.
    UnsupportedProtocol { protocol: u8 },
}

impl ErrorContext {
    /// The official server's name for the cause, where code 3 alone does not tell it.
    pub fn name(&self) -> Option<&'static str> {
        match self {
            Self::TransportHandshakeError => Some("TRANSPORT_HANDSHAKE_ERROR"),
            Self::TransportMismatch { .. } => Some("TRANSPORT_MISMATCH"),
            Self::ProtocolMismatch { .. } => Some("PROTOCOL_MISMATCH"),
            Self::MiddlewareFailure => Some("MIDDLEWARE_FAILURE"),
            Self::UnknownTransport { .. }
            | Self::UnknownSid { .. }
            | Self::BadHandshakeMethod { .. }
            | Self::Forbidden { .. }
            | Self::UnsupportedProtocol { .. } => None,
        }
    }
}

impl Engine {
    /// Adds middleware for all requests. It runs in the order of registration, like `engine.use`.
    pub fn with<F, Fut>(&self, middleware: F) -> &Self
    where
        F: Fn(Exchange) -> Fut + Send + Sync + 'static,
        Fut: Future<Output = Result<Exchange, Halt>> + Send + 'static,
    {
        let middleware: Arc<Middleware> = Arc::new(move |exchange| Box::pin(middleware(exchange)));
        self.register(|hooks| hooks.middleware.push(middleware.clone()))
    }

    /// Decides which handshakes are accepted, like the option `allowRequest`. A later call
    /// replaces an earlier one.
    pub fn allow_request<F, Fut>(&self, allow: F) -> &Self
    where
        F: Fn(Parts) -> Fut + Send + Sync + 'static,
        Fut: Future<Output = Result<(), Forbidden>> + Send + 'static,
    {
        let allow: Arc<AllowRequest> = Arc::new(move |request| Box::pin(allow(request)));
        self.register(|hooks| hooks.allow_request = Some(allow.clone()))
    }

    /// Decides which origins may use polling, like a function as `cors.origin`, and with the
    /// setting `engine.check_origin` also which may use WebSockets. It replaces the configured
    /// origins, and a later call replaces an earlier one.
    pub fn allow_origin(
        &self,
        allow: impl Fn(Option<&str>) -> bool + Send + Sync + 'static,
    ) -> &Self {
        let allow: Arc<AllowOrigin> = Arc::new(allow);
        self.register(|hooks| hooks.allow_origin = Some(allow.clone()))
    }

    /// Edits the headers of the first response of each connection, like the event
    /// `initial_headers`.
    pub fn on_initial_headers(
        &self,
        edit: impl Fn(&mut HeaderMap, &Parts) + Send + Sync + 'static,
    ) -> &Self {
        let edit: Arc<EditHeaders> = Arc::new(edit);
        self.register(|hooks| hooks.initial_headers.push(edit.clone()))
    }

    /// Edits the headers of each successful response to a handshake, an upgrade, a poll or a POST,
    /// like the event `headers`.
    pub fn on_headers(
        &self,
        edit: impl Fn(&mut HeaderMap, &Parts) + Send + Sync + 'static,
    ) -> &Self {
        let edit: Arc<EditHeaders> = Arc::new(edit);
        self.register(|hooks| hooks.headers.push(edit.clone()))
    }

    /// Calls `hook` for each connection that opens on this node, before any of its packets is
    /// handled, like the event `connection`. If `hook` panics, the connection ends.
    pub fn on_connection(&self, hook: impl Fn(&Arc<Handshake>) + Send + Sync + 'static) -> &Self {
        let hook: Arc<OnConnection> = Arc::new(hook);
        self.register(|hooks| hooks.connection.push(hook.clone()))
    }

    /// Calls `hook` for each request that is refused with a [`RequestError`], like the event
    /// `connection_error`. A response with status 503 does not call it.
    pub fn on_connection_error(
        &self,
        hook: impl Fn(&ConnectionError) + Send + Sync + 'static,
    ) -> &Self {
        let hook: Arc<OnError> = Arc::new(hook);
        self.register(|hooks| hooks.connection_error.push(hook.clone()))
    }

    /// Serves the result of `make` at exactly `path`, which must be outside Engine.IO's path. Only
    /// the node's own listener serves it. An application that embeds the node has its own routes.
    pub fn page(
        &self,
        path: &str,
        content_type: &'static str,
        make: impl Fn() -> Bytes + Send + Sync + 'static,
    ) -> &Self {
        self.answer(path, move |_request| {
            let mut response = Response::new(make());
            let content_type = HeaderValue::from_static(content_type);
            response.headers_mut().insert(header::CONTENT_TYPE, content_type);
            std::future::ready(response)
        })
    }

    /// Like [`page`](Self::page), for responses that depend on the request. `answer` gets the GET
    /// and HEAD requests for exactly `path`.
    pub fn answer<F, Fut>(&self, path: &str, answer: F) -> &Self
    where
        F: Fn(Parts) -> Fut + Send + Sync + 'static,
        Fut: Future<Output = Response<Bytes>> + Send + 'static,
    {
        let path: Arc<str> = path.into();
        let answer: Arc<AnswerRequest> = Arc::new(move |request| Box::pin(answer(request)));
        self.register(|hooks| hooks.answers.push((path.clone(), answer.clone())))
    }

    /// The number of open connections of this node.
    pub fn clients_count(&self) -> usize {
        self.connections.get().map_or(0, |connections| connections.len())
    }

    /// Sets the server that decides about each handshake, after the middleware, `allow_request` and
    /// the rate limits.
    pub(crate) fn set_application(&self, application: Arc<dyn ApplicationServer>) {
        self.register(|hooks| hooks.application = Some(application.clone()));
    }

    /// Sets the function that gets the client and the reason of each handshake that is denied.
    pub(crate) fn report_refusals(&self, report: Arc<ReportRefusal>) {
        self.register(|hooks| hooks.report_refusal = Some(report.clone()));
    }

    /// Serves the minified client also to pages that ask for `socket.io.js`.
    pub(crate) fn minify_client(&self, is_on: bool) {
        self.register(|hooks| hooks.minifies_client = is_on);
    }

    fn register(&self, register: impl Fn(&mut EngineHooks)) -> &Self {
        self.hooks.rcu(|hooks| {
            let mut hooks = EngineHooks::clone(hooks);
            register(&mut hooks);
            hooks
        });
        self
    }

    pub(crate) fn hooks(&self) -> Arc<EngineHooks> {
        self.hooks.load_full()
    }

    /// Gives access to the connections, for [`clients_count`](Self::clients_count).
    pub(crate) fn attach(&self, connections: &Arc<Connections>) {
        // This fails if the connections are already set, but an application has only one
        // transport.
        let _ = self.connections.set(Arc::clone(connections));
    }
}

impl fmt::Debug for Engine {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Engine").field("clients_count", &self.clients_count()).finish()
    }
}

impl EngineHooks {
    /// Whether a hook needs the head of a request after it was answered.
    pub(crate) fn want_head(&self) -> bool {
        !(self.initial_headers.is_empty()
            && self.headers.is_empty()
            && self.connection_error.is_empty())
    }

    /// Whether a hook needs to know why a request was refused.
    pub(crate) fn want_errors(&self) -> bool {
        !self.connection_error.is_empty()
    }

    /// Runs the middleware on a request. `headers` are those that its response already has.
    pub(crate) async fn run_middleware<B>(
        &self,
        request: Request<B>,
        headers: HeaderMap,
    ) -> Result<(Request<B>, HeaderMap), Halt> {
        if self.middleware.is_empty() {
            return Ok((request, headers));
        }
        let (request, body) = request.into_parts();
        let mut exchange = Exchange { request, headers };
        for middleware in &self.middleware {
            exchange = middleware(exchange).await?;
        }
        Ok((Request::from_parts(exchange.request, body), exchange.headers))
    }

    /// Asks the application whether to accept a handshake. Returns `None` if it has no hook for
    /// this.
    pub(crate) fn allow<B>(
        &self,
        request: &Request<B>,
    ) -> Option<BoxFuture<'static, Result<(), Forbidden>>> {
        self.allow_request.as_ref().map(|allow| allow(head(request)))
    }

    /// Reports a denied handshake. Does nothing without a `visitor` or a `reason`.
    pub(crate) fn report_denial(&self, visitor: Option<Visitor>, reason: Option<&str>) {
        if let (Some(report), Some(visitor), Some(reason)) = (&self.report_refusal, visitor, reason)
        {
            report(visitor, reason);
        }
    }

    pub(crate) fn edit(&self, headers: &mut HeaderMap, request: &Parts, is_initial: bool) {
        let initial = self.initial_headers.iter().filter(|_| is_initial);
        for edit in initial.chain(&self.headers) {
            edit(headers, request);
        }
    }

    /// The application's response for this path, if it has one.
    pub(crate) fn answer<B>(
        &self,
        request: &Request<B>,
    ) -> Option<BoxFuture<'static, Response<Bytes>>> {
        let path = request.uri().path();
        let (_, answer) = self.answers.iter().find(|(at, _)| **at == *path)?;
        Some(answer(head(request)))
    }

    pub(crate) fn call_connection_hooks(&self, handshake: &Arc<Handshake>) {
        for hook in &self.connection {
            hook(handshake);
        }
    }

    pub(crate) fn call_error_hooks(&self, error: &ConnectionError) {
        for hook in &self.connection_error {
            hook(error);
        }
    }
}

/// A copy of a request without its body.
pub(crate) fn head<B>(request: &Request<B>) -> Parts {
    let (mut parts, ()) = Request::new(()).into_parts();
    parts.method = request.method().clone();
    parts.uri = request.uri().clone();
    parts.version = request.version();
    parts.headers = request.headers().clone();
    parts.extensions = request.extensions().clone();
    // The upgrade belongs to the stream, not to the application.
    parts.extensions.remove::<hyper::upgrade::OnUpgrade>();
    parts
}
