//! Decides who answers an HTTP request: a page, the application, another node, or Engine.IO.

use std::net::SocketAddr;
use std::sync::{Arc, Once};
use std::time::Duration;

use bytes::Bytes;
use http::{HeaderMap, Method, Request, Response, StatusCode, Version, header};
use http_body_util::Full;
use tokio::sync::mpsc;
use tokio::time::Instant;
use tracing::{debug, warn};

use super::answer::{RefusedRequest, RequestInfo, add_headers, unavailable};
use super::ask_application::{CorsSource, Inquiry};
use super::body::RequestBody;
use super::cors::{origin_of, reflect_preflight, remove_cors_headers};
use crate::adapter::Deflate;
use crate::protocol::engineio;
use crate::protocol::engineio::{Encoding, EngineConfig, RequestError, Sid, TransportKind};
use crate::transport::application::{Answer, RequestKind};
use crate::transport::connection::connection_registry::{ConnectionHandle, ConnectionTerms};
use crate::transport::embedding::engine_hooks::{EngineHooks, Forbidden, Halt, head};
use crate::transport::polling::{PollingCommand, empty};
use crate::transport::relay::Relayed;
use crate::transport::websocket::deflate::negotiate;
use crate::transport::websocket::{Closing, WebSocket};
use crate::transport::{Transport, polling, websocket};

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
        let mut cors = self.cors.decide(request.method(), request.headers(), origin_hook);
        if let Some(inquiry) = self.inquiry(&hooks, address) {
            if page.is_some() {
                if origin_of(request.headers()).is_some()
                    && self.turn_away(&request, address).is_none()
                    && let Some(headers) = inquiry.cors_of_script(head(&request)).await
                {
                    cors.headers = headers;
                }
            } else if request.method() == Method::OPTIONS {
                let has_policy = !cors.headers.is_empty();
                let request = Request::from_parts(head(&request), ());
                if let Some(response) = self.answer_preflight(&inquiry, request, has_policy).await {
                    return response;
                }
            }
        }
        let (mut response, headers) = match (cors.preflight, page) {
            (Some(status), _) => (empty(status), cors.headers),
            (None, Some(page)) => (page, cors.headers),
            (None, None) => self.respond_engine(request, address, cors.headers, &hooks).await,
        };
        add_headers(&mut response, headers);
        response
    }

    /// `None` if the node has no workers.
    pub(super) fn inquiry<'a>(
        &'a self,
        hooks: &'a EngineHooks,
        peer: SocketAddr,
    ) -> Option<Inquiry<'a>> {
        Some(Inquiry { transport: self, application: hooks.application.as_ref()?, hooks, peer })
    }

    /// Answers a preflight for the application. Returns `None` if the settings must answer it.
    /// `has_policy` tells whether they have any CORS headers for it.
    async fn answer_preflight(
        &self,
        inquiry: &Inquiry<'_>,
        request: Request<()>,
        has_policy: bool,
    ) -> Option<Response<Full<Bytes>>> {
        // A browser can send a preflight before each poll, and those must not wait for a worker. Only
        // a page that could read the response to the handshake knows the sid.
        if has_sid(&request) {
            let mut response = empty(StatusCode::NO_CONTENT);
            *response.headers_mut() = reflect_preflight(request.headers())?;
            return Some(response);
        }
        if let Some(refusal) = self.turn_away(&request, inquiry.peer) {
            return (!has_policy).then(|| refusal.unwrap_or_else(|_| empty(StatusCode::FORBIDDEN)));
        }
        let (request, ()) = request.into_parts();
        match inquiry.ask(RequestKind::Preflight, request.clone(), self.new_sid()).await {
            Answer::Responded(answer) => {
                let source =
                    inquiry.cors_source(&request, answer.response.headers(), &answer.options);
                let applies = matches!(source, CorsSource::Application(_)) || !has_policy;
                applies.then(|| answer.response.map(Full::new))
            }
            Answer::Unavailable(why) => (!has_policy).then(|| unavailable(why.to_owned())),
            Answer::Admitted(_) | Answer::Forbidden(_) => None,
        }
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
        let visitor = self.visitor(&request, address);
        let report_denial = |reason: Option<&str>| hooks.report_denial(visitor, reason);
        let refuse_origin = || {
            let refused = RefusedRequest::from(Forbidden::from("Origin not allowed"));
            report_denial(refused.denial());
            self.refuse(refused, &info, hooks)
        };
        let is_new = !has_sid(&request);
        let is_foreign = self.config.check_origin
            && !self.cors.accepts_page(&request, hooks.allow_origin.as_deref());
        match self.inquiry(hooks, address) {
            _ if !is_foreign => {}
            None => return (refuse_origin(), headers),
            Some(inquiry) if is_new => {
                if let Some(refusal) = self.turn_away(&request, address) {
                    return (refusal.unwrap_or_else(|it| self.refuse(it, &info, hooks)), headers);
                }
                match inquiry.allows_origin_explicitly(head(&request)).await {
                    Ok(true) => {}
                    Ok(false) => return (refuse_origin(), headers),
                    Err(why) => return (unavailable(why.to_owned()), headers),
                }
            }
            // Only the connection's owner knows which origin the application has allowed.
            Some(_) => {}
        }
        // hyper would send the 101, and then end the stream. A relay would hide the version.
        if is_upgrade && request.version() == Version::HTTP_10 {
            static WARNING: Once = Once::new();
            let fix = "add `proxy_http_version 1.1;` to nginx";
            WARNING
                .call_once(|| warn!(%address, fix, "rejected a websocket upgrade over HTTP/1.0"));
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
        let mut terms = hooks.application.as_ref().and_then(|_| self.terms_of(&request));
        let allowed_origin = terms.as_ref().and_then(|terms| terms.foreign_origin.as_ref());
        if is_foreign && !is_new && allowed_origin != origin_of(request.headers()) {
            return (refuse_origin(), headers);
        }
        let (served, mut headers) = match hooks.run_middleware(request, headers.clone()).await {
            Ok((request, headers)) if !has_sid(&request) => {
                (self.open(request, address, hooks, is_foreign, &mut terms).await, headers)
            }
            Ok((request, headers)) => {
                let served = Arc::clone(&self).continue_connection(request, self.config_of(&terms));
                (served.await.map_err(RefusedRequest::from), headers)
            }
            Err(Halt::Failed) => (Err(RefusedRequest::middleware_failure()), headers),
            Err(Halt::Answered(response)) => {
                let status = response.status();
                report_denial(status.canonical_reason().filter(|_| status.as_u16() >= 400));
                return (response.map(Full::new), headers);
            }
        };
        report_denial(served.as_ref().err().and_then(RefusedRequest::denial));
        if let Some(cors) = terms.as_ref().and_then(|terms| terms.cors.clone()) {
            remove_cors_headers(&mut headers);
            headers.extend(cors);
        }
        match served {
            Ok(response) => {
                let compression = self.config_of(&terms).http_compression;
                (Self::complete(response, compression, &info, hooks).await, headers)
            }
            // The official server sends this response without the headers from its middleware.
            Err(refused) if is_upgrade => (self.refuse(refused, &info, hooks), HeaderMap::new()),
            Err(refused) => (self.refuse(refused, &info, hooks), headers),
        }
    }

    /// What the application has decided for the polling connection that this request continues.
    fn terms_of<B>(&self, request: &Request<B>) -> Option<Arc<ConnectionTerms>> {
        self.connections.get(engineio::Request::sid(request.uri().query()?)?)?.terms
    }

    pub(super) fn config_of<'a>(
        &'a self,
        terms: &'a Option<Arc<ConnectionTerms>>,
    ) -> &'a Arc<EngineConfig> {
        terms.as_ref().map_or(&self.config, |terms| &terms.config)
    }

    /// The response to the handshake of a WebSocket, and the compression that it agrees on.
    pub(super) fn accept_websocket(
        request: &Request<RequestBody>,
        config: &EngineConfig,
    ) -> Result<(Response<Full<Bytes>>, Option<Deflate>), RequestError> {
        let mut response = websocket::accept(request).ok_or(RequestError::BadRequest)?;
        let config = config.websocket_compression;
        let agreed = config.and_then(|config| negotiate(request.headers(), config));
        let (deflate, answer) = agreed.unzip();
        if let Some(answer) = answer {
            response.headers_mut().insert(header::SEC_WEBSOCKET_EXTENSIONS, answer);
        }
        Ok((response, deflate))
    }

    /// Waits until the response to the handshake is written, and returns the WebSocket. Returns
    /// `None` if the client went away.
    pub(super) async fn upgraded(
        sid: Sid,
        request: Request<RequestBody>,
        encoding: Encoding,
        deflate: Option<Deflate>,
        max_bytes: usize,
    ) -> Option<(WebSocket, Bytes)> {
        let needs_close_frame = websocket::needs_close_frame(request.headers());
        match hyper::upgrade::on(request).await {
            Ok(upgraded) => {
                let (stream, read_ahead) = websocket::into_stream(upgraded);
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

/// Passes a poll, a POST or an upgrade to the task of an existing connection.
impl Transport {
    /// Serves a request of an existing connection.
    async fn continue_connection(
        self: Arc<Self>,
        request: Request<RequestBody>,
        config: &EngineConfig,
    ) -> Result<Response<Full<Bytes>>, RequestError> {
        let is_upgrade = websocket::is_upgrade(request.headers());
        let engineio::Request::Continue { sid, transport, encoding } = parse(&request, config)?
        else {
            unreachable!("a request with a sid continues a connection");
        };
        let ConnectionHandle { commands, outbox, .. } =
            self.connections.get(sid).ok_or(RequestError::UnknownSid)?;
        let is_websocket = transport == TransportKind::WebSocket;
        let is_same_revision = encoding.revision() == outbox.revision();
        if !is_same_revision || is_upgrade != is_websocket {
            return Err(RequestError::BadRequest);
        }
        if is_upgrade {
            return self.upgrade(sid, request, encoding, commands, config).await;
        }
        let response = match (commands, request.method()) {
            (None, _) => None,
            (Some(commands), &Method::GET) => polling::serve_poll(&commands).await,
            (Some(commands), &Method::POST) => {
                let (head, body) = request.into_parts();
                let revision = outbox.revision();
                polling::serve_post(&commands, &head.headers, body, revision, config).await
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
        config: &EngineConfig,
    ) -> Result<Response<Full<Bytes>>, RequestError> {
        let (response, deflate) = Self::accept_websocket(&request, config)?;
        let max_bytes = config.max_payload_bytes;
        let probe_sender = match commands {
            Some(commands) => polling::announce(&commands).await,
            None => None,
        };
        let transport = Arc::clone(&self);
        self.tasks.spawn(async move {
            let upgraded = Self::upgraded(sid, request, encoding, deflate, max_bytes).await;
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

/// Checks the query and the method of a request.
pub(super) fn parse<B>(
    request: &Request<B>,
    config: &EngineConfig,
) -> Result<engineio::Request, RequestError> {
    let query = request.uri().query().unwrap_or_default();
    let is_upgrade = websocket::is_upgrade(request.headers());
    engineio::Request::parse(query, request.method() == Method::GET, is_upgrade, config)
}

fn has_sid<B>(request: &Request<B>) -> bool {
    let query = request.uri().query().unwrap_or_default();
    engineio::query_parameter(query, "sid").is_some_and(|sid| !sid.is_empty())
}
