//! A tower layer that gives HTTP requests the sessions of their clients.

use std::fmt;
use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::Bytes;
use futures_util::future::BoxFuture;
use http::{HeaderValue, Request, Response, StatusCode, header};
use http_body_util::{Either, Full};
use tower::{Layer, Service};

use super::Session;
use crate::server::base::session_store::sessions::{NoSession, Sessions};
use crate::server::objects::server_object::Io;
use crate::transport::EitherBody;

/// A [tower](https://docs.rs/tower) layer that adds the [`Session`] of the client to the extensions
/// of each request. The sockets of the client have the same session.
///
/// The layer needs `cookie` among the [sources](crate::server::SessionConfig::sources). Without
/// it, requests pass unchanged.
///
/// | Request | Response |
/// | --- | --- |
/// | writes to a new session, or regenerates its session | sets the cookie |
/// | only reads a new session | sets no cookie |
/// | destroys its session, or has the cookie of a session that has ended | deletes the cookie |
/// | has a cookie with an invalid signature | status 403, deletes the cookie |
/// | has a session that this node does not know, while there is no quorum | status 503 |
///
/// ```
/// # use flotilla::prelude::*;
/// # async fn example(node: Node) -> anyhow::Result<()> {
/// let app: axum::Router = axum::Router::new().layer(node.session_layer()).layer(node.layer());
/// # Ok(())
/// # }
/// ```
#[derive(Clone)]
pub struct SessionLayer {
    io: Io,
}

impl SessionLayer {
    pub(crate) fn new(io: Io) -> Self {
        Self { io }
    }

    fn sessions(&self) -> Option<Arc<Sessions>> {
        self.io.sessions().filter(|sessions| sessions.uses_cookies()).cloned()
    }
}

impl fmt::Debug for SessionLayer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SessionLayer").finish_non_exhaustive()
    }
}

impl<S> Layer<S> for SessionLayer {
    type Service = SessionService<S>;

    fn layer(&self, inner: S) -> SessionService<S> {
        SessionService { layer: self.clone(), inner }
    }
}

/// The service that [`SessionLayer`] creates.
#[derive(Clone, Debug)]
pub struct SessionService<S> {
    layer: SessionLayer,
    inner: S,
}

impl<S, B, R> Service<Request<B>> for SessionService<S>
where
    S: Service<Request<B>, Response = Response<R>> + Clone + Send + 'static,
    S::Future: Send,
    B: Send + 'static,
    R: 'static,
{
    type Response = Response<EitherBody<R>>;
    type Error = S::Error;
    type Future = BoxFuture<'static, Result<Self::Response, S::Error>>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), S::Error>> {
        self.inner.poll_ready(context)
    }

    fn call(&mut self, request: Request<B>) -> Self::Future {
        // `poll_ready` was called on `self.inner`, so that instance must handle the request. A
        // clone replaces it for the next request.
        let next = self.inner.clone();
        let inner = std::mem::replace(&mut self.inner, next);
        let layer = self.layer.clone();
        Box::pin(layer.respond(inner, request))
    }
}

impl SessionLayer {
    async fn respond<S, B, R>(
        self,
        mut inner: S,
        mut request: Request<B>,
    ) -> Result<Response<EitherBody<R>>, S::Error>
    where
        S: Service<Request<B>, Response = Response<R>>,
    {
        let Some(sessions) = self.sessions() else {
            return Ok(inner.call(request).await?.map(Either::Right));
        };
        let token = sessions.cookie_of(request.headers());
        let found = match &token {
            Some(token) => sessions.find(&self.io, token).await,
            None => Ok(None),
        };
        let (session_ref, is_unknown) = match found {
            Ok(Some(session_ref)) => (session_ref, false),
            Ok(None) => (sessions.new_session(), token.is_some()),
            Err(error) => return Ok(refuse(&sessions, &error).map(Either::Left)),
        };
        request.extensions_mut().insert(Session::from_ref(session_ref.clone(), self.io.clone()));
        let mut response = inner.call(request).await?;
        let cookie = if is_unknown {
            sessions.cookie_change_for_unknown(&session_ref)
        } else {
            sessions.cookie_change(&session_ref, false)
        };
        for (name, value) in sessions.set_cookie(cookie) {
            response.headers_mut().append(name, value);
        }
        Ok(response.map(Either::Right))
    }
}

fn refuse(sessions: &Sessions, error: &NoSession) -> Response<Full<Bytes>> {
    let (status, cookie) = match error {
        NoSession::Bad(_) => (StatusCode::FORBIDDEN, sessions.deleting_cookie()),
        NoSession::Missing => (StatusCode::FORBIDDEN, None),
        NoSession::Unavailable(_) => (StatusCode::SERVICE_UNAVAILABLE, None),
    };
    let body = serde_json::json!({"error": error.to_string()}).to_string();
    let mut response = Response::new(Full::from(body));
    *response.status_mut() = status;
    let headers = response.headers_mut();
    headers.insert(header::CONTENT_TYPE, HeaderValue::from_static("application/json"));
    headers.extend(sessions.set_cookie(cookie));
    response
}
