//! [`Request`]: one request to a route, made from an event of a socket or from an HTTP request.

use std::panic::AssertUnwindSafe;
use std::sync::{Arc, Mutex, OnceLock};

use futures_util::FutureExt as _;
use http::request::Parts;
use http::{HeaderMap, HeaderName, HeaderValue};
use serde::de::{DeserializeOwned, Error as _};
use tracing::field::display;
use tracing::{debug, error, warn};

use super::http_call::HttpCall;
use super::route_error::{ErrorBody, MAX_FORWARDS, RouteError};
use super::router::BoxRoute;
use super::{Params, Routes, RoutesState, cookies};
use crate::adapter::{Activity, EventProblem};
use crate::metrics;
use crate::protocol::socketio::{Payload, Raw, explain_argument, from_element, to_payload};
use crate::server::{
    Ack, Context, Disclosure, ExtractError, FromContext, HandshakeDetails, Occasion, Session,
    Socket, withhold_ack,
};
use crate::state::SessionId;
use crate::util::errors::WithCauses;
use crate::util::limits::WarningLimit;
use crate::util::lock::Lock as _;

static WARNINGS: WarningLimit = WarningLimit::new();

/// The argument of a route. It has the client's data, session and headers; [`io`](Self::io) has
/// the actions for the request.
///
/// A request is cheap to clone. You can keep it after the route has returned, for example to
/// respond later.
#[derive(Clone)]
pub struct Request {
    inner: Arc<RequestInner>,
    /// The name of the route that runs at the moment.
    route: Arc<str>,
    forwards: u8,
}

/// The part of a request that all its forwards share.
struct RequestInner {
    state: Arc<RoutesState>,
    /// The arguments of the event. An HTTP request has one argument, its body.
    event: Payload,
    source: RequestSource,
    headers: OnceLock<HeaderMap>,
}

enum RequestSource {
    Socket {
        socket: Socket,
        /// `None` after the request has been answered.
        ack: Mutex<Option<Ack>>,
    },
    Http(Box<HttpCall>),
}

/// The extractor by which a route gets an event from the server API.
pub(super) struct IncomingEvent {
    socket: Socket,
    event: Payload,
    ack: Ack,
}

impl FromContext for IncomingEvent {
    fn from_context(context: &Context<'_>) -> Result<Self, ExtractError> {
        let Occasion::Event { payload, .. } = &context.occasion else {
            return Err(ExtractError::Absent("Request"));
        };
        Ok(Self {
            socket: context.socket.clone(),
            event: Payload::clone(payload),
            ack: Ack::from_context(context)?,
        })
    }
}

impl Request {
    pub(super) fn of_event(state: Arc<RoutesState>, route: Arc<str>, event: IncomingEvent) -> Self {
        let IncomingEvent { socket, event, ack } = event;
        let source = RequestSource::Socket { socket, ack: Mutex::new(Some(ack)) };
        Self::new(state, route, event, source)
    }

    pub(super) fn of_http(
        state: Arc<RoutesState>,
        route: &str,
        event: Payload,
        call: HttpCall,
    ) -> Self {
        Self::new(state, route.into(), event, RequestSource::Http(Box::new(call)))
    }

    fn new(
        state: Arc<RoutesState>,
        route: Arc<str>,
        event: Payload,
        source: RequestSource,
    ) -> Self {
        let inner = RequestInner { state, event, source, headers: OnceLock::new() };
        Self { inner: Arc::new(inner), route, forwards: 0 }
    }

    /// Decodes the first argument of the event, or the body of the HTTP request. A missing
    /// argument counts as `null`.
    ///
    /// Clients get the text of the error. It names the property that does not fit.
    pub fn data<T: DeserializeOwned>(&self) -> Result<T, RouteError> {
        let event = &self.inner.event;
        let data = event.args().next();
        from_element(event, data.unwrap_or("null")).map_err(|error| {
            RouteError::Data(serde_json::Error::custom(match data {
                Some(data) => explain_argument("the data", data, &error),
                None => "the data is missing".to_owned(),
            }))
        })
    }

    /// Returns the same argument without decoding it, with its binary data. Use it to forward the
    /// data unchanged.
    pub fn raw(&self) -> Raw {
        let event = &self.inner.event;
        event.raw(event.args().next().unwrap_or("null"))
    }

    /// Returns the [`Routes`] to which the route belongs.
    pub fn routes(&self) -> Routes {
        match &self.inner.source {
            RequestSource::Socket { socket, .. } => Routes::of_socket(&self.inner.state, socket),
            RequestSource::Http(call) => call.routes.clone(),
        }
    }

    /// Returns the name of the running route. After a forward, this is the name of the other
    /// route.
    pub fn route_name(&self) -> &str {
        &self.route
    }

    /// Returns the client's session. For an HTTP request, it is the session that a session layer
    /// has put into the extensions.
    ///
    /// The session always shows the committed state. A change that is made with `update` reaches
    /// all nodes; it needs no `save` as in express.io.
    pub fn session(&self) -> Result<Session, RouteError> {
        match &self.inner.source {
            RequestSource::Socket { socket, .. } => Ok(socket.session()),
            RequestSource::Http(call) => {
                call.parts.extensions.get().cloned().ok_or(RouteError::NoSession)
            }
        }
    }

    pub fn session_id(&self) -> Result<SessionId, RouteError> {
        self.session().map(|session| session.id())
    }

    /// Returns the headers of the handshake, or of the HTTP request.
    pub fn headers(&self) -> &HeaderMap {
        match &self.inner.source {
            RequestSource::Socket { socket, .. } => {
                self.inner.headers.get_or_init(|| handshake_headers(socket))
            }
            RequestSource::Http(call) => &call.parts.headers,
        }
    }

    /// Returns the names and decoded values of the cookies. If a name occurs several times, only
    /// the first value is returned.
    pub fn cookies(&self) -> Vec<(String, String)> {
        cookies(self.headers())
    }

    pub fn cookie(&self, name: &str) -> Option<String> {
        let mut cookies = self.cookies().into_iter();
        cookies.find_map(|(known, value)| (known == name).then_some(value))
    }

    /// Returns the socket that sent the event. Fails for an HTTP request.
    pub fn socket(&self) -> Result<&Socket, RouteError> {
        self.socket_for("socket()")
    }

    /// Returns the handshake of the socket, with the fields that Socket.IO defines. Fails for an
    /// HTTP request.
    pub fn handshake(&self) -> Result<HandshakeDetails, RouteError> {
        Ok(self.socket_for("handshake()")?.handshake_details())
    }

    /// Returns the method, URI, headers and extensions of the HTTP request. `None` for an event.
    pub fn http(&self) -> Option<&Parts> {
        match &self.inner.source {
            RequestSource::Socket { .. } => None,
            RequestSource::Http(call) => Some(&call.parts),
        }
    }

    /// Returns a part of the path of the HTTP request, by its name in the [table](super::Table).
    pub fn param(&self, name: &str) -> Option<&str> {
        self.http()?.extensions.get::<Params>()?.get(name)
    }

    pub(super) fn socket_for(&self, verb: &'static str) -> Result<&Socket, RouteError> {
        match &self.inner.source {
            RequestSource::Socket { socket, .. } => Ok(socket),
            RequestSource::Http(_) => Err(RouteError::NoSocket(verb)),
        }
    }

    /// Finds another route, and returns it with the request that it gets.
    pub(super) fn forwarded(&self, route: &str) -> Result<(BoxRoute, Self), RouteError> {
        if self.forwards == MAX_FORWARDS {
            return Err(RouteError::Loop);
        }
        let found = self.inner.state.router.find(route);
        let found = found.ok_or_else(|| RouteError::Missing(route.to_owned()))?;
        let forwards = self.forwards + 1;
        Ok((found, Self { inner: self.inner.clone(), route: route.into(), forwards }))
    }

    pub(super) fn state(&self) -> &Arc<RoutesState> {
        &self.inner.state
    }

    /// Runs a route for this request. If the route fails, answers the request with the error.
    pub(super) async fn serve(self, route: BoxRoute) {
        if let Err(failed) = self.clone().run(route).await {
            self.fail(&failed);
        }
    }

    /// Runs a route for this request, and returns its result. A panic is returned as an error.
    pub(super) async fn run(self, route: BoxRoute) -> Result<(), RouteError> {
        let running = AssertUnwindSafe(async move { route(self).await });
        running.catch_unwind().await.unwrap_or(Err(RouteError::Panicked))
    }

    /// Answers the request, unless it has been answered or the client wants no answer.
    pub(super) fn respond(&self, args: &Payload) -> Result<(), RouteError> {
        match &self.inner.source {
            RequestSource::Socket { ack, .. } => {
                if let Some(ack) = take(ack) {
                    ack.send_payload(args);
                }
                Ok(())
            }
            RequestSource::Http(call) => call.respond(args),
        }
    }

    /// Logs an error. Answers the request with it, unless it has already been answered.
    pub(super) fn fail(&self, failed: &RouteError) {
        let message = failed.to_string();
        // An HTTP request has neither a socket nor a sid.
        let (route, client) = (&self.route, self.socket().ok());
        let socket = client.map(|socket| display(socket.id()));
        let sid = client.map(|socket| display(&socket.handshake().sid));
        if let Some(client) = client {
            let problem = match failed {
                RouteError::Data(_) => EventProblem::BAD_ARGUMENTS,
                _ => EventProblem::Failed(&message),
            };
            client.report(Activity::EventProblem(route, problem));
        }
        match failed {
            RouteError::Data(_) => {
                metrics::EVENTS_REFUSED.add(1);
                debug!(sid, socket, ?route, error = message, "request does not match its route");
            }
            RouteError::Panicked => error!(socket, ?route, "route panicked"),
            // Most of these errors are messages of the application for its clients. The node
            // cannot know how severe they are.
            _ if WARNINGS.admit(&self.route) => {
                warn!(socket, ?route, error = WithCauses(failed).to_string(), "route failed");
            }
            _ => {
                debug!(sid, socket, ?route, error = WithCauses(failed).to_string(), "route failed")
            }
        }
        let disclosure = failed.disclosure();
        let message = disclosure.message(&message);
        match &self.inner.source {
            RequestSource::Socket { ack, .. } => {
                if let Some(ack) = take(ack) {
                    if disclosure == Disclosure::Temporary {
                        withhold_ack();
                    }
                    let answer = to_payload(None, &ErrorBody::new(message));
                    ack.send_payload(&answer.expect("text is JSON"));
                }
            }
            RequestSource::Http(call) => call.fail(failed.status(), message),
        }
    }
}

/// Takes the value out, so that only the first answer is sent.
fn take<T>(answer: &Mutex<Option<T>>) -> Option<T> {
    answer.locked_despite_panics().take()
}

fn handshake_headers(socket: &Socket) -> HeaderMap {
    let mut headers = HeaderMap::new();
    for (name, value) in &socket.handshake().headers {
        // The handshake's headers came from an HTTP request, so they are valid.
        if let (Ok(name), Ok(value)) =
            (HeaderName::from_bytes(name.as_bytes()), HeaderValue::from_bytes(value.as_bytes()))
        {
            headers.append(name, value);
        }
    }
    headers
}

impl std::fmt::Debug for Request {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Request").field("route", &self.route).finish_non_exhaustive()
    }
}
