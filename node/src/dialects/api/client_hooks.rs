//! The application's hooks: for clients that connect or leave, for registered names, and for
//! requests for the definitions.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use arc_swap::{ArcSwap, ArcSwapOption};
use futures_util::FutureExt as _;
use http::request::Parts;
use tracing::error;

use super::Api;
use crate::server::{ConnectError, Socket};

type HookFuture = Pin<Box<dyn Future<Output = ()> + Send>>;
type SocketHook = Arc<dyn Fn(Socket) -> HookFuture + Send + Sync>;
type NameHook = Arc<dyn Fn(&str) + Send + Sync>;
type RequestCheck = Pin<Box<dyn Future<Output = Result<(), Refusal>> + Send>>;
type RequestHook = Arc<dyn Fn(Parts) -> RequestCheck + Send + Sync>;

/// Identifies a hook, so that you can remove it with [`Api::off`]. Unique within
/// the process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HookId(u64);

impl HookId {
    fn new() -> Self {
        static NEXT: AtomicU64 = AtomicU64::new(0);
        Self(NEXT.fetch_add(1, Ordering::Relaxed))
    }
}

/// Hooks of one kind, in the order of registration.
type HookList<T> = ArcSwap<Vec<(HookId, T)>>;

/// The hooks of one registry.
#[derive(Default)]
pub(super) struct ApiHooks {
    connection: HookList<SocketHook>,
    disconnection: HookList<SocketHook>,
    namespace: HookList<NameHook>,
    /// True if the API has an `auth_handler`. Then the definitions are not public.
    pub(super) is_guarded: AtomicBool,
    /// The `definitions_handler`.
    request: ArcSwapOption<RequestHook>,
}

impl ApiHooks {
    pub(super) fn set_request<F, Fut>(&self, handler: F)
    where
        F: Fn(Parts) -> Fut + Send + Sync + 'static,
        Fut: Future<Output = Result<(), Refusal>> + Send + 'static,
    {
        let hook: RequestHook = Arc::new(move |request| Box::pin(handler(request)));
        self.request.store(Some(Arc::new(hook)));
    }

    /// Decides whether an HTTP request may get the definitions. [`Api::definitions_handler`] has
    /// the rules.
    pub(super) async fn check_request(&self, request: Parts) -> Result<(), Refusal> {
        let Some(handler) = self.request.load_full() else {
            let is_guarded = self.is_guarded.load(Ordering::Acquire);
            return if is_guarded { Err(Refusal::Unsaid) } else { Ok(()) };
        };
        let checked = AssertUnwindSafe(async { handler(request).await });
        checked.catch_unwind().await.unwrap_or_else(|_panic| {
            error!("the handler for API definition requests panicked");
            Err(Refusal::Unsaid)
        })
    }

    pub(super) fn add_connection<F, Fut>(&self, hook: F) -> HookId
    where
        F: Fn(Socket) -> Fut + Send + Sync + 'static,
        Fut: Future<Output = ()> + Send + 'static,
    {
        add(&self.connection, boxed(hook))
    }

    pub(super) fn add_disconnection<F, Fut>(&self, hook: F) -> HookId
    where
        F: Fn(Socket) -> Fut + Send + Sync + 'static,
        Fut: Future<Output = ()> + Send + 'static,
    {
        add(&self.disconnection, boxed(hook))
    }

    pub(super) fn add_namespace(&self, hook: impl Fn(&str) + Send + Sync + 'static) -> HookId {
        add::<NameHook>(&self.namespace, Arc::new(hook))
    }

    /// Removes a hook. Returns `false` if it was removed before.
    pub(super) fn remove(&self, hook: HookId) -> bool {
        remove(&self.connection, hook)
            || remove(&self.disconnection, hook)
            || remove(&self.namespace, hook)
    }

    pub(super) async fn connection(&self, socket: &Socket) {
        if !run(&self.connection, socket).await {
            socket.report_failed_connection("it has panicked");
        }
    }

    pub(super) async fn disconnection(&self, socket: &Socket) {
        run(&self.disconnection, socket).await;
    }

    pub(super) fn run_namespace_hooks(&self, name: &str) {
        for (_, hook) in self.namespace.load().iter() {
            if catch_unwind(AssertUnwindSafe(|| hook(name))).is_err() {
                error!("a hook for registered names panicked");
            }
        }
    }
}

fn boxed<F, Fut>(hook: F) -> SocketHook
where
    F: Fn(Socket) -> Fut + Send + Sync + 'static,
    Fut: Future<Output = ()> + Send + 'static,
{
    Arc::new(move |socket| Box::pin(hook(socket)))
}

fn add<T: Clone>(hooks: &HookList<T>, hook: T) -> HookId {
    let id = HookId::new();
    hooks.rcu(|hooks| hooks.iter().cloned().chain([(id, hook.clone())]).collect::<Vec<_>>());
    id
}

fn remove<T: Clone>(hooks: &HookList<T>, hook: HookId) -> bool {
    let before =
        hooks.rcu(|hooks| hooks.iter().filter(|(id, _)| *id != hook).cloned().collect::<Vec<_>>());
    before.iter().any(|(id, _)| *id == hook)
}

/// Runs the hooks one after the other. If a hook panics, the next one still runs, and the result is
/// false.
async fn run(hooks: &HookList<SocketHook>, socket: &Socket) -> bool {
    let mut has_succeeded = true;
    for (_, hook) in hooks.load_full().iter() {
        let called = AssertUnwindSafe(async { hook(socket.clone()).await });
        if called.catch_unwind().await.is_err() {
            error!(socket = %socket.id(), "a client hook panicked");
            has_succeeded = false;
        }
    }
    has_succeeded
}

/// The reason why a client is refused. The client gets the same text as from api.io's server,
/// whose handler can reject with an `Error`, a string or nothing.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Refusal {
    /// A JavaScript `Error`. Clients of Socket.IO 2 get `Error: ` and the message, other clients
    /// only the message.
    Error(String),
    /// A string.
    Text(String),
    /// No reason. Clients get `Not authorized`.
    Unsaid,
}

impl Refusal {
    /// The text that the client gets. `is_legacy` is true for clients of Socket.IO 2, which get an
    /// `Error` in JavaScript's notation.
    pub(super) fn into_message(self, is_legacy: bool) -> String {
        match self {
            Self::Error(message) if is_legacy => format!("Error: {message}"),
            Self::Error(message) | Self::Text(message) => message,
            Self::Unsaid => "Not authorized".to_owned(),
        }
    }
}

/// Converts every Rust error to [`Refusal::Error`].
impl<E: std::error::Error> From<E> for Refusal {
    fn from(error: E) -> Self {
        Self::Error(error.to_string())
    }
}

/// Converts an `auth_handler` to middleware of the server API.
fn middleware<F, Fut>(
    handler: F,
) -> impl Fn(Socket) -> Pin<Box<dyn Future<Output = Result<(), ConnectError>> + Send>> + Send + Sync
where
    F: Fn(Socket) -> Fut + Send + Sync + 'static,
    Fut: Future<Output = Result<(), Refusal>> + Send + 'static,
{
    move |socket| {
        let is_legacy = socket.handshake_details().query.get("EIO").is_some_and(|eio| eio == "3");
        let asked = handler(socket);
        Box::pin(async move {
            asked.await.map_err(|refusal| ConnectError::new(refusal.into_message(is_legacy)))
        })
    }
}

impl Api {
    /// Removes a hook that [`add_connection_hook`](Self::add_connection_hook),
    /// [`add_disconnection_hook`](Self::add_disconnection_hook) or
    /// [`add_namespace_hook`](Self::add_namespace_hook) has added. Returns `false` if it was
    /// removed before.
    pub fn off(&self, hook: HookId) -> bool {
        self.0.hooks.remove(hook)
    }

    /// Like [`on_connection`](Self::on_connection), but returns an id for [`off`](Self::off).
    pub fn add_connection_hook<F, Fut>(&self, hook: F) -> HookId
    where
        F: Fn(Socket) -> Fut + Send + Sync + 'static,
        Fut: Future<Output = ()> + Send + 'static,
    {
        self.0.hooks.add_connection(hook)
    }

    /// Like [`on_disconnection`](Self::on_disconnection), but returns an id for
    /// [`off`](Self::off).
    pub fn add_disconnection_hook<F, Fut>(&self, hook: F) -> HookId
    where
        F: Fn(Socket) -> Fut + Send + Sync + 'static,
        Fut: Future<Output = ()> + Send + 'static,
    {
        self.0.hooks.add_disconnection(hook)
    }

    /// Like [`on_namespace`](Self::on_namespace), but returns an id for [`off`](Self::off).
    pub fn add_namespace_hook(&self, hook: impl Fn(&str) + Send + Sync + 'static) -> HookId {
        self.0.hooks.add_namespace(hook)
    }

    /// Adds a hook that runs for each client that connects. The client gets the list of exports
    /// only after the hook has finished. So its first call sees what the hook has written to the
    /// session.
    pub fn on_connection<F, Fut>(&self, hook: F) -> &Self
    where
        F: Fn(Socket) -> Fut + Send + Sync + 'static,
        Fut: Future<Output = ()> + Send + 'static,
    {
        self.0.hooks.add_connection(hook);
        self
    }

    /// Adds a hook that runs once for each client that leaves. The client's session still exists
    /// at this time.
    pub fn on_disconnection<F, Fut>(&self, hook: F) -> &Self
    where
        F: Fn(Socket) -> Fut + Send + Sync + 'static,
        Fut: Future<Output = ()> + Send + 'static,
    {
        self.0.hooks.add_disconnection(hook);
        self
    }

    /// Adds a hook that runs for each name that is registered later.
    pub fn on_namespace(&self, hook: impl Fn(&str) + Send + Sync + 'static) -> &Self {
        self.0.hooks.add_namespace(hook);
        self
    }

    /// Adds a handler that decides whether a client may connect. It can write to the client's
    /// session. Several handlers run in the order in which they were added.
    ///
    /// An API with such a handler no longer serves its definitions to everyone: see
    /// [`definitions_handler`](Self::definitions_handler).
    pub fn auth_handler<F, Fut>(&self, handler: F) -> &Self
    where
        F: Fn(Socket) -> Fut + Send + Sync + 'static,
        Fut: Future<Output = Result<(), Refusal>> + Send + 'static,
    {
        self.0.hooks.is_guarded.store(true, Ordering::Release);
        self.0.namespace.with(middleware(handler));
        self
    }

    /// Sets the handler that decides whether an HTTP request may get the [served
    /// definitions](Self::serve_definitions). It replaces an earlier one.
    ///
    /// The [`auth_handler`](Self::auth_handler) cannot decide this, because an HTTP request has no
    /// socket. So if the API has an `auth_handler` but no `definitions_handler`, all requests are
    /// refused.
    pub fn definitions_handler<F, Fut>(&self, handler: F) -> &Self
    where
        F: Fn(Parts) -> Fut + Send + Sync + 'static,
        Fut: Future<Output = Result<(), Refusal>> + Send + 'static,
    {
        self.0.hooks.set_request(handler);
        self
    }
}
