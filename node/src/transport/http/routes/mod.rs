//! Decides who answers an HTTP request: a page, the application, another node, or Engine.IO.

mod admission;
mod build_handshake;
mod existing_connection;
mod new_connection;

use std::net::SocketAddr;
use std::sync::Arc;

use bytes::Bytes;
use http::{HeaderMap, Method, Request, Response, StatusCode};
use http_body_util::Full;
use tracing::debug;

use super::answer::{RefusedRequest, RequestInfo, add_headers};
use super::body::RequestBody;
use crate::engineio;
use crate::engineio::{Encoding, RequestError, Sid};
use crate::transport::embedding::engine_hooks::{EngineHooks, Forbidden, Halt};
use crate::transport::polling::empty;
use crate::transport::relay::Relayed;
use crate::transport::websocket::WebSocket;
use crate::transport::{Transport, websocket};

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
        let page = self.pages.respond(path, request.headers());
        let page = page.filter(|_| is_read || is_below_prefix);
        let hooks = self.engine.hooks();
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
        if self.config.check_origin && !self.cors.accepts_page(&request, origin_hook) {
            let refused = RefusedRequest::from(Forbidden::from("Origin not allowed"));
            return (self.refuse(refused, &info, hooks), headers);
        }
        let request = match self.relay(request, address).await {
            // The owner has already run its hooks and added its headers.
            Relayed::Answered(response) => return (response, HeaderMap::new()),
            Relayed::AnswerHere(request) => request,
            Relayed::Unanswered => {
                return (self.refuse(RequestError::UnknownSid.into(), &info, hooks), headers);
            }
        };
        let (served, headers) = match hooks.run_middleware(request, headers.clone()).await {
            Ok((request, headers)) => {
                (Arc::clone(&self).serve_engine(request, address, hooks).await, headers)
            }
            Err(Halt::Failed) => (Err(RefusedRequest::middleware_failure()), headers),
            Err(Halt::Answered(response)) => return (response.map(Full::new), headers),
        };
        match served {
            Ok(response) => (self.complete(response, &info, hooks).await, headers),
            // The official server sends this response without the headers from its middleware.
            Err(refused) if is_upgrade => (self.refuse(refused, &info, hooks), HeaderMap::new()),
            Err(refused) => (self.refuse(refused, &info, hooks), headers),
        }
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

    /// Waits until the response to the handshake is written, and returns the WebSocket. Returns
    /// `None` if the client went away.
    async fn upgraded(
        &self,
        sid: Sid,
        request: Request<RequestBody>,
        encoding: Encoding,
    ) -> Option<(WebSocket, Bytes)> {
        match hyper::upgrade::on(request).await {
            Ok(upgraded) => {
                let (stream, read_ahead) = websocket::into_stream(upgraded);
                let max_bytes = self.config.max_payload_bytes;
                Some((WebSocket::new(stream, encoding, max_bytes), read_ahead))
            }
            Err(error) => {
                debug!(%sid, %error, "client went away during its websocket handshake");
                None
            }
        }
    }
}
