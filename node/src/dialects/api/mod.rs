//! The API dialect, modelled on api.io: the server exports functions and constants under a name.
//! Clients call the functions and subscribe to events. A subscription can have a query, which
//! selects events by their data.
//!
//! `docs/rust/dialects/api-io.md` describes this dialect.
//!
//! # From api.io
//!
//! | api.io | Flotilla |
//! | --- | --- |
//! | `api.start(server)` | `Api::new(io)` where the application registers its handlers |
//! | `api.start(server, { authHandler })` | `api.auth_handler(f)` |
//! | `api.start(server, options, sessions)` | the settings `[session]` |
//! | `api.register("myApi", { … })` | `api.register("myApi", MyApi { … })?` |
//! | `api.export((session, a, b) => …)` | `#[export] fn name(session: Session, a: f64, b: f64)` |
//! | `VALUE: "const"` | `#[export] const VALUE: &'static str = "const";` |
//! | `myApi.emit("event", data)` | `my_api.emit("event", &data)` |
//! | `myApi.emit("event", data, { username: "guest" })` | `my_api.emit_filtered("event", &data, json!({"username": "guest"}))` |
//! | `api.on("connection", f)`, `api.on("disconnection", f)` | `api.on_connection(f)`, `api.on_disconnection(f)` |
//! | `api.on("namespace", f)` | `api.on_namespace(f)` |
//! | `const s = api.on("connection", f)`, `api.off(s)` | `let hook = api.add_connection_hook(f)`, `api.off(hook)`; also `add_disconnection_hook`, `add_namespace_hook` |
//! | `api.isRegistered("myApi")` | `api.is_registered("myApi")` |
//! | `api.stop()`, `server.close()` | `api.stop().await`, `node.drain().await?` |

#[doc(hidden)]
pub mod api_macro;
mod client_hooks;
mod connected;
mod function;
mod function_registry;
mod query;
mod subscribers;
mod subscriptions;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use arc_swap::ArcSwap;
use bytes::Bytes;
use http::request::Parts;
use http::{HeaderValue, Response, StatusCode, header};
use serde::Serialize;
use serde_json::json;
use tracing::warn;

use crate::server::{Agreed, Io, NamespaceHandle};
use client_hooks::ApiHooks;
use function_registry::Definitions;
use query::query_cache::QueryCache;
use subscribers::Subscribers;

pub use client_hooks::{HookId, Refusal};
pub use function::ApiError;
pub use function_registry::{Exports, RegisterError};
pub use query::{Query, QueryError, QueryLimits, Work};
pub use subscriptions::{SubscriptionError, SubscriptionLimits};

#[cfg(doctest)]
#[doc = include_str!("../../../../docs/rust/dialects/api-io.md")]
mod tutorial {}

/// Exports functions and constants of an `impl` block. The type can then be converted to
/// [`Exports`] and be [registered](Api::register).
///
/// ```
/// use flotilla::apps::api::{Api, ApiError, ApiHandle, RegisterError, api};
/// use flotilla::server::Session;
///
/// struct MyApi {
///     greeting: String,
/// }
///
/// #[api]
/// impl MyApi {
///     #[export]
///     const VALUE: &'static str = "const";
///
///     #[export]
///     fn sum(a: f64, b: f64) -> f64 {
///         a + b
///     }
///
///     #[export("sayHello")]
///     async fn say_hello(&self, my_api: ApiHandle, session: Session) -> Result<(), ApiError> {
///         let name = session.get().get("username").cloned();
///         Ok(my_api.emit("hello", &(&self.greeting, name)).await?)
///     }
/// }
///
/// fn register(api: &Api) -> Result<(), RegisterError> {
///     api.register("myApi", MyApi { greeting: "Hello".to_owned() })?;
///     Ok(())
/// }
/// ```
///
/// | Attribute | Effect |
/// | --- | --- |
/// | `#[export]` on a function | Clients can call it by its name |
/// | `#[export]` on a constant | Clients can read it by its name |
/// | `#[export("nameForClients")]` | Clients use this name instead |
///
/// - A function with `&self` gets the registered instance. All calls share it.
/// - The server injects each parameter whose type is an [extractor](crate::server::FromContext),
///   such as `Session`, `Socket` or [`ApiHandle`]. Every other parameter takes the client's
///   argument with the same name. A client can omit an argument if its type is an `Option`.
/// - If a function returns an `Err`, the client's promise is rejected with the text of the error.
/// - Functions and constants without `#[export]` are not visible to clients.
///
/// A parameter that can neither be injected nor be sent by a client does not compile:
///
/// ```compile_fail
/// # use flotilla::apps::api::api;
/// # struct MyApi;
/// #[api]
/// impl MyApi {
///     // A client cannot send a thread.
///     #[export]
///     fn join(thread: std::thread::Thread) {}
/// }
/// ```
///
/// If a function panics, the promise is rejected with `internal error`. If an argument is missing
/// or has the wrong type, the error names it.
pub use flotilla_macros::api;

/// The API of one namespace on this node. Cheap to clone.
///
/// The protocol is that of api.io 1.0.3, whose own client library always connects to `/`. Register
/// the same exports on each node. An event that one node emits reaches the subscribers on all
/// nodes.
#[derive(Clone)]
pub struct Api(Arc<ApiState>);

/// A client of this dialect for web pages. The node serves it beside the client of Socket.IO,
/// which the page has to load first.
pub const PAGE_CLIENT: &str = include_str!("page_client.js");

/// [`PAGE_CLIENT`] as an ES module, which imports the client of Socket.IO by itself.
pub(crate) fn page_client_module() -> String {
    format!(
        "import {{ io }} from \"./socket.io.esm.min.js\";\nconst scope = {{ io }};\n\
         ((globalThis) => {{\n{PAGE_CLIENT}}})(scope);\nexport default scope.apiIo;\n"
    )
}

struct ApiState {
    namespace: NamespaceHandle,
    definitions: ArcSwap<Definitions>,
    hooks: ApiHooks,
    limits: SubscriptionLimits,
    queries: Arc<QueryCache>,
    is_stopped: AtomicBool,
}

impl Api {
    /// Creates an API in `/`, the namespace that api.io's client library uses.
    ///
    /// This library needs the setting `engine.allow_eio3`. If it is off, this function logs a
    /// warning.
    pub fn new(io: &Io) -> Self {
        if !io.accepts_eio3() {
            warn!("the client library of api.io cannot connect: set engine.allow_eio3 = true");
        }
        Self::on(&io.of("/"))
    }

    /// Creates an API in a namespace. The namespace can also have other handlers.
    pub fn on(namespace: &NamespaceHandle) -> Self {
        Self::with_limits(namespace, SubscriptionLimits::default())
    }

    /// Creates an API in a namespace, with limits for the subscriptions of each client. All nodes
    /// must use the same limits.
    pub fn with_limits(namespace: &NamespaceHandle, limits: SubscriptionLimits) -> Self {
        let queries = Arc::new(QueryCache::new(limits.query));
        let api = Self(Arc::new(ApiState {
            namespace: namespace.clone(),
            definitions: ArcSwap::default(),
            hooks: ApiHooks::default(),
            limits,
            queries: queries.clone(),
            is_stopped: AtomicBool::new(false),
        }));
        let subscribers = Arc::new(Subscribers::new(queries));
        namespace.project(subscriptions::ROOM_PREFIX, subscribers);
        api.serve();
        api
    }

    /// Exports functions and constants under a name. Replaces earlier exports with the same name.
    /// Only clients that connect later see the new exports; the others keep the list that they got
    /// when they connected.
    pub fn register(
        &self,
        name: &str,
        exports: impl Into<Exports>,
    ) -> Result<ApiHandle, RegisterError> {
        let exports = exports.into();
        let mut result = Ok(());
        self.0.definitions.rcu(|definitions| {
            let mut definitions = Definitions::clone(definitions);
            result = definitions.add(name, exports.clone());
            definitions
        });
        result?;
        self.0.hooks.run_namespace_hooks(name);
        Ok(self.handle(name))
    }

    pub fn is_registered(&self, name: &str) -> bool {
        self.0.definitions.load().contains(name)
    }

    /// Removes the exports with this name. Returns `false` if there were none. Clients that still
    /// know them get an error when they call one.
    pub fn unregister(&self, name: &str) -> bool {
        let mut was_there = false;
        self.0.definitions.rcu(|definitions| {
            let mut definitions = Definitions::clone(definitions);
            was_there = definitions.remove(name);
            definitions
        });
        was_there
    }

    /// Returns a handle that emits events under a name. The name need not be registered yet.
    pub fn handle(&self, name: &str) -> ApiHandle {
        ApiHandle { api: self.clone(), name: name.into() }
    }

    /// Returns the description of all exports that clients get, as JSON.
    pub fn definitions(&self) -> String {
        self.0.definitions.load().json().to_owned()
    }

    /// Serves the [definitions](Self::definitions) by HTTP, for tools. `path` is a path on this
    /// node's port for clients, such as `/api.io/definitions.json`.
    ///
    /// If the API has an [`auth_handler`](Self::auth_handler), a request is answered with 403 and
    /// `{message}` unless the [`definitions_handler`](Self::definitions_handler) allows it.
    pub fn serve_definitions(&self, io: &Io, path: &str) -> &Self {
        let api = self.clone();
        io.engine().answer(path, move |request| {
            let api = api.clone();
            async move { api.respond(request).await }
        });
        self
    }

    async fn respond(&self, request: Parts) -> Response<Bytes> {
        let (status, body) = match self.0.hooks.check_request(request).await {
            Ok(()) => (StatusCode::OK, self.definitions()),
            Err(refusal) => {
                let body = json!({"message": refusal.into_message(false)});
                (StatusCode::FORBIDDEN, body.to_string())
            }
        };
        let mut response = Response::new(body.into());
        *response.status_mut() = status;
        let json = HeaderValue::from_static("application/json");
        response.headers_mut().insert(header::CONTENT_TYPE, json);
        response
    }

    /// Removes all exports, and closes the connections of the clients of this node. Later emits
    /// through this `Api` do nothing. Other nodes are not affected.
    ///
    /// As after [`Io::close`], official clients reconnect: to another node, or to this one when it
    /// has been restarted. Until then, a client that connects to the namespace of the API waits
    /// for a second. This node then closes the connection, so that the client tries another node.
    /// To stop the node, call [`Node::drain`](crate::node::Node::drain) after this.
    pub async fn stop(&self) {
        self.0.is_stopped.store(true, Ordering::Release);
        self.0.definitions.store(Arc::default());
        self.close_connections().await;
    }

    fn is_stopped(&self) -> bool {
        self.0.is_stopped.load(Ordering::Acquire)
    }
}

impl std::fmt::Debug for Api {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Api").field("namespace", &self.0.namespace).finish_non_exhaustive()
    }
}

/// Emits the events of one exported name. Cheap to clone. An exported function gets the handle of
/// its own name if it has a parameter of this type.
#[derive(Clone, Debug)]
pub struct ApiHandle {
    api: Api,
    name: Arc<str>,
}

impl ApiHandle {
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Sends an event with one argument to its subscribers on all nodes. For a part of them, use
    /// [`emit_filtered`](Self::emit_filtered). A subscription with a query gets the event only if
    /// the data matches. A client that subscribes with several ids (`event#1`, `event#2`) gets the
    /// event once for each id.
    ///
    /// A client gets the event before the ack of the call that emitted it.
    #[rustfmt::skip]
    pub fn emit( // Sends to ALL subscribers. With a filter, call `emit_filtered`.
        &self,
        event: &str,
        data: impl Serialize,
    ) -> Agreed {
        // The compiler quotes the comment above to authors who add a filter as in api.io.
        self.emit_to(event, &data, None::<()>)
    }

    /// Like [`emit`](Self::emit), but only for clients whose session matches `filter`. `filter` is
    /// an object of scalars. A session matches if it has all these keys with strictly equal
    /// values.
    pub fn emit_filtered(
        &self,
        event: &str,
        data: impl Serialize,
        filter: impl Serialize,
    ) -> Agreed {
        self.emit_to(event, &data, Some(filter))
    }

    fn emit_to(
        &self,
        event: &str,
        data: &impl Serialize,
        filter: Option<impl Serialize>,
    ) -> Agreed {
        if self.api.is_stopped() {
            // A stopped API sends nothing, not even to the subscribers on other nodes.
            return Agreed::from_iter([]);
        }
        let event = format!("{}.{event}", self.name);
        let subscribers = self.api.0.namespace.to(subscriptions::event_room(&event));
        match filter {
            Some(filter) => subscribers.session(filter).emit(&event, (data,)),
            None => subscribers.emit(&event, (data,)),
        }
    }

    /// Removes the exports with this name: see [`Api::unregister`].
    pub fn unregister(&self) -> bool {
        self.api.unregister(&self.name)
    }
}
