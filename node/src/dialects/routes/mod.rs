//! The routes dialect, modelled on express.io: events of sockets and HTTP requests run the same
//! routes.
//!
//! A route is an async function of a [`Request`], registered under a name. There are three ways to
//! run it:
//!
//! - A client emits an event with this name.
//! - The HTTP application that embeds the node calls [`Routes::forward`].
//! - Another route calls [`RequestIo::route`].
//!
//! `docs/rust/dialects/express-io.md` describes this dialect and its differences from express.io 1.1.13.
//!
//! # From express.io
//!
//! | Application in express.io | Flotilla |
//! | --- | --- |
//! | `app.http().io()` | `Node::start_full`, or `Node::embed_full` for an application with its own HTTP server |
//! | `app.io.route("ready", f)` | `app.route("ready", f)?` |
//! | `app.io.route("customers", { create: f, … })` | `app.route("customers", Group::new().route("create", f))?` |
//! | `app.io.broadcast(event, data)` | `app.broadcast(event, &data)` |
//! | `app.io.room(room).broadcast(event, data)` | `app.room(room).broadcast(event, &data)` |
//! | `app.io.use(f)` | `app.with(f)` |
//! | `app.io.set`, `get`, `enable`, `disable` | the same, without `io` |
//! | `app.io.configure(f)`, `app.io.configure("production", f)` | `app.configure_all(f)`, `app.configure("production", f)` |
//! | `express.io.routeForward(…)` | `app.forward_layer(table)` |
//! | `app.io.route(name, req, { trigger: true })` | `req.io().route(name).await` |
//! | a Redis store for several processes | none; the nodes of a cluster share rooms, sessions and broadcasts |
//!
//! The properties of `req` are methods of [`Request`], in snake case: `req.data::<T>()?`,
//! `req.session_id()?`. `req.io` is [`Request::io`].

#[cfg(doctest)]
#[doc = include_str!("../../../../docs/rust/dialects/express-io.md")]
mod tour {}

mod forwarding;
mod http;
mod http_call;
mod request;
mod route_error;
mod router;
mod settings;
mod verbs;

use std::sync::Arc;

use ::http::HeaderMap;
use serde::Serialize;
use serde_json::Value;

use crate::server::{Agreed, ConnectError, Io, NamespaceHandle, Socket};
use crate::transport::{cookie_pairs, decode_cookie};
use request::IncomingEvent;
use router::RouteMap;
use settings::AppSettings;

pub use forwarding::{ForwardLayer, ForwardService, InvalidTable, Table};
pub use http_call::{HttpLimits, Params};
pub use request::Request;
pub use route_error::{InvalidRoute, RouteError};
pub use router::{Group, IntoRoutes, Outcome};
pub use settings::NotHere;
pub(crate) use settings::most_detailed_log_level;
pub use verbs::{Receipt, RequestIo, Room};

/// The routes of one namespace: express.io's `app.io`. Cheap to clone.
///
/// Create one `Routes` for each namespace and clone it. If you create a second one for the same
/// namespace, it does not see the routes of the first.
#[derive(Clone)]
pub struct Routes {
    state: Arc<RoutesState>,
    io: Io,
    namespace: NamespaceHandle,
}

/// The state that the handlers of the namespace hold. It must not hold a reference to the
/// namespace, or neither would ever be dropped.
struct RoutesState {
    router: RouteMap,
    values: AppSettings,
    limits: HttpLimits,
}

impl Routes {
    /// Creates the routes of the namespace `/`.
    pub fn new(io: &Io) -> Self {
        Self::with_limits(io, "/", HttpLimits::default())
    }

    /// Creates the routes of another namespace.
    pub fn of(io: &Io, namespace: &str) -> Self {
        Self::with_limits(io, namespace, HttpLimits::default())
    }

    /// Creates the routes of a namespace, with limits for HTTP requests.
    pub fn with_limits(io: &Io, namespace: &str, limits: HttpLimits) -> Self {
        let state =
            RoutesState { router: RouteMap::default(), values: AppSettings::default(), limits };
        Self { state: Arc::new(state), io: io.clone(), namespace: io.of(namespace) }
    }

    fn of_socket(state: &Arc<RoutesState>, socket: &Socket) -> Self {
        Self { state: state.clone(), io: socket.io(), namespace: socket.namespace() }
    }

    /// Adds a route. A [`Group`] adds one route `name:key` for each of its keys. A new route
    /// replaces an earlier one with the same name. Connected sockets can use it at once.
    ///
    /// Fails if Socket.IO reserves the name for an event of its own, now or in version 0.9. If one
    /// name of a group is reserved, no route of the group is added.
    pub fn route<M>(&self, name: &str, routes: impl IntoRoutes<M>) -> Result<&Self, InvalidRoute> {
        let routes = routes.into_routes(name);
        for (name, _) in &routes {
            router::check_name(name)?;
        }
        for (name, route) in routes {
            if self.state.router.insert(&name, route) {
                self.bind(&name);
            }
        }
        Ok(self)
    }

    /// Adds the handler for events with this name. It looks the route up for each event, so a
    /// route that is replaced later takes effect at once.
    fn bind(&self, name: &str) {
        let state = self.state.clone();
        let route: Arc<str> = name.into();
        self.namespace.on_unchecked(name, move |event: IncomingEvent| {
            let (state, route) = (state.clone(), route.clone());
            async move {
                if let Some(found) = state.router.find(&route) {
                    Request::of_event(state, route, event).serve(found).await;
                }
            }
        });
    }

    /// Returns whether there is a route with this name.
    pub fn has_route(&self, name: &str) -> bool {
        self.state.router.find(name).is_some()
    }

    /// Adds middleware, which decides whether a client may connect: express.io's `app.io.use`.
    /// Middleware runs in the order in which it was added, and can use the session of the socket.
    /// A refused client gets the message of the error.
    pub fn with<F, Fut>(&self, middleware: F) -> &Self
    where
        F: Fn(Socket) -> Fut + Send + Sync + 'static,
        Fut: Future<Output = Result<(), ConnectError>> + Send + 'static,
    {
        self.namespace.with(middleware);
        self
    }

    /// Sends an event to all sockets of the namespace, on all nodes; a tuple is several arguments.
    pub fn broadcast(&self, event: &str, args: impl Serialize) -> Agreed {
        self.namespace.emit(event, args)
    }

    /// Returns the namespace, for functions of the server API that this dialect does not have.
    pub fn namespace(&self) -> &NamespaceHandle {
        &self.namespace
    }

    /// Returns the server.
    pub fn io(&self) -> &Io {
        &self.io
    }
}

/// Settings of the application on this node.
///
/// Of the settings of Socket.IO 0.9, `browser client minification` and `log level` take effect, and
/// `browser client gzip` and `browser client etag` are always on. A node reads all others only when
/// it starts. [`set`](Routes::set) refuses them, and the error says what to use instead.
impl Routes {
    pub fn set(&self, key: &str, value: impl Into<Value>) -> Result<&Self, NotHere> {
        self.state.values.set(key, value.into(), self.io.engine()).map(|()| self)
    }

    pub fn get(&self, key: &str) -> Option<Value> {
        self.state.values.get(key)
    }

    /// Sets a setting to `true`.
    pub fn enable(&self, key: &str) -> Result<&Self, NotHere> {
        self.set(key, true)
    }

    /// Sets a setting to `false`.
    pub fn disable(&self, key: &str) -> Result<&Self, NotHere> {
        self.set(key, false)
    }

    /// Returns whether a setting has a value that JavaScript treats as true.
    pub fn enabled(&self, key: &str) -> bool {
        self.state.values.is_enabled(key)
    }

    pub fn disabled(&self, key: &str) -> bool {
        !self.enabled(key)
    }

    /// Calls `configure` in every environment: `configure(f)` in express.io.
    pub fn configure_all(&self, configure: impl FnOnce(&Self)) -> &Self {
        configure(self);
        self
    }

    /// Calls `configure` if `environment` is `None` or equals the setting `env`. The default of
    /// `env` is `development`. The node does not read it from `NODE_ENV` or another environment
    /// variable.
    pub fn configure<'a>(
        &self,
        environment: impl Into<Option<&'a str>>,
        configure: impl FnOnce(&Self),
    ) -> &Self {
        let environment = environment.into();
        if environment.is_none_or(|wanted| self.state.values.is_environment(wanted)) {
            configure(self);
        }
        self
    }
}

impl std::fmt::Debug for Routes {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("Routes").field(&self.namespace).finish()
    }
}

/// Parses the cookies of a request like the npm package `cookie`. If a name occurs several times,
/// the first value counts.
fn cookies(headers: &HeaderMap) -> Vec<(String, String)> {
    let mut cookies: Vec<(String, String)> = Vec::new();
    let values = headers.get_all(::http::header::COOKIE).iter();
    for (name, value) in values.flat_map(|header| cookie_pairs(header.as_bytes())) {
        let name = String::from_utf8_lossy(name);
        if cookies.iter().all(|(known, _)| *known != name) {
            cookies.push((name.into_owned(), decode_cookie(value)));
        }
    }
    cookies
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cookies_are_decoded_and_the_first_of_a_name_counts() {
        let mut headers = HeaderMap::new();
        headers.append("cookie", "a=1; b=%C3%BC%20x;c=\"q\" ; a=2; bad".parse().unwrap());
        headers.append("cookie", "d=%FF; e=x=y".parse().unwrap());
        let beyond_ascii = ::http::HeaderValue::from_bytes("f=München; g=h".as_bytes()).unwrap();
        headers.append("cookie", beyond_ascii);
        let found = cookies(&headers);
        let found: Vec<_> = found.iter().map(|(name, value)| format!("{name}={value}")).collect();
        assert_eq!(found, ["a=1", "b=ü x", "c=q", "d=%FF", "e=x=y", "f=München", "g=h"]);
    }
}
