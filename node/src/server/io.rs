//! The server: its namespaces, its middleware, and a [`Connection`] for each new client.

use std::collections::HashMap;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, OnceLock, RwLock, Weak};

use arc_swap::ArcSwap;
use bytestring::ByteString;
use futures_util::future::BoxFuture;
use http::request::Parts;
use regex::Regex;
use serde::Serialize;
use serde_json::Value;
use tokio::time::Instant;
use tracing::error;

use super::broadcast::into_rooms::IntoRooms;
use super::broadcast::operator::Operator;
use super::broadcast::receipts::Agreed;
use super::broadcast::server_side;
use super::connection::Connection;
use super::namespace::dynamic::{InvalidPattern, ParentInner, ParentNamespace, Rule};
use super::namespace::middleware;
use super::namespace::middleware::{BoxMiddleware, ConnectError};
use super::namespace::orphaned_sockets;
use super::namespace::{NamespaceHandle, NamespaceInner};
use super::session::pending_writes::PendingWrites;
use super::session::{Session, SessionConfig, Sessions};
use super::socket::Socket;
use crate::adapter::{Cluster, DeliveryMode, Outbox, RecoveryConfig};
use crate::limits::Rate;
use crate::raft::Status;
use crate::state::SessionId;
use crate::transport::{self, Accept, Admitted, Client, Denied, Engine, Handshake, Refusal};

/// The server: `io` in Socket.IO.
///
/// All calls act on the whole cluster, unless their description says otherwise. Calls such as
/// [`emit`](Self::emit) and [`to`](Self::to) are short for the same call on the namespace `/`.
///
/// A clone is cheap, and is the same server.
#[derive(Clone)]
pub struct Io(pub(super) Arc<Inner>);

pub(super) struct Inner {
    cluster: Arc<Cluster>,
    namespaces: RwLock<HashMap<ByteString, Arc<NamespaceInner>>>,
    /// The parents of dynamic namespaces, in the order of their registration.
    parents: ArcSwap<Vec<Arc<ParentInner>>>,
    new_namespace: ArcSwap<Vec<NewNamespace>>,
    /// Runs before the middleware of a namespace.
    middleware: ArcSwap<Vec<BoxMiddleware>>,
    settings: Settings,
    pending_writes: PendingWrites,
    /// `None` if `session.sources` is empty: each connection then has a session of its own.
    sessions: Option<Arc<Sessions>>,
    engine: Arc<Engine>,
    /// Set once, after the server has been created.
    pub(super) transport: OnceLock<Weak<transport::Transport>>,
    pub(super) is_closed: AtomicBool,
    pub(super) socket_gone: Mutex<Option<Arc<orphaned_sockets::Hook>>>,
}

type NewNamespace = Arc<dyn Fn(NamespaceHandle) + Send + Sync>;

/// The settings of the server.
#[derive(Clone, Debug)]
pub struct Settings {
    /// How long a client may stay connected without joining a namespace (`connectTimeout` in
    /// Socket.IO).
    pub connect_timeout: std::time::Duration,
    /// The delivery mode of namespaces, by name. Takes precedence over the mode that the
    /// application sets.
    pub delivery: HashMap<String, DeliveryMode>,
    /// Whether this node removes a dynamic namespace when its last socket on this node has left
    /// (`cleanupEmptyChildNamespaces` in Socket.IO).
    pub cleanup_empty_child_namespaces: bool,
    /// The connection state recovery of namespaces, by name. Takes precedence over the application.
    pub recovery: HashMap<String, RecoveryConfig>,
    pub session: SessionConfig,
    /// Whether clients of Engine.IO 3 can connect (`allowEIO3` in Socket.IO).
    pub allow_eio3: bool,
    /// How many events a client may send. Without a rate, there is no limit.
    pub event_rate: Option<Rate>,
}

/// Keeps a dynamic namespace alive for one socket, from before its middleware runs until the socket
/// has left. The last guard removes the namespace when it is dropped.
pub(crate) struct NamespaceGuard {
    io: Io,
    namespace: Arc<NamespaceInner>,
}

impl Drop for NamespaceGuard {
    fn drop(&mut self) {
        if self.namespace.guarded_sockets.fetch_sub(1, Ordering::AcqRel) == 1 {
            self.io.remove_child(&self.namespace);
        }
    }
}

impl Io {
    /// Creates a server. [`Node`](crate::node::Node) makes this call: applications get the server
    /// from the node.
    pub fn new(cluster: Arc<Cluster>, settings: Settings) -> Self {
        let questions = cluster.questions();
        let io = Self(Arc::new(Inner {
            cluster,
            namespaces: RwLock::default(),
            parents: ArcSwap::default(),
            new_namespace: ArcSwap::default(),
            middleware: ArcSwap::default(),
            sessions: settings
                .session
                .is_on()
                .then(|| Arc::new(Sessions::new(settings.session.clone()))),
            pending_writes: PendingWrites::new(settings.session.max_bytes),
            settings,
            engine: Arc::default(),
            transport: OnceLock::new(),
            is_closed: AtomicBool::new(false),
            socket_gone: Mutex::default(),
        }));
        if let Some(questions) = questions {
            io.cluster().spawn(server_side::answer_questions(io.clone(), questions));
        }
        io
    }

    /// Returns the namespace `name`. Creates the namespace if it does not exist, so that clients
    /// can connect to it. The server creates `/` itself when the first client connects to it, if
    /// the application has not done so.
    ///
    /// A new namespace has replicated delivery, unless the setting `namespaces."…".delivery` says
    /// otherwise. If the name matches an earlier [`of_pattern`](Self::of_pattern), the new
    /// namespace is a child of that parent: it gets the parent's handlers, middleware and delivery
    /// mode.
    pub fn of(&self, name: &str) -> NamespaceHandle {
        self.of_mode(name, DeliveryMode::default())
    }

    /// Like [`of`](Self::of), but a new namespace has the delivery mode `mode`. The settings of the
    /// node and the mode of a parent take precedence.
    pub fn of_mode(&self, name: &str, mode: DeliveryMode) -> NamespaceHandle {
        self.open(name, mode, None)
    }

    /// Like [`of`](Self::of), but a new namespace has connection state recovery: a client that
    /// reconnects after a short interruption gets its socket back, on any node, with the packets
    /// that it missed.
    ///
    /// All nodes must use the same `recovery`. The settings of the node take precedence.
    pub fn of_recoverable(&self, name: &str, recovery: RecoveryConfig) -> NamespaceHandle {
        self.open(name, DeliveryMode::Replicated, Some(recovery))
    }

    fn open(
        &self,
        name: &str,
        mode: DeliveryMode,
        recovery: Option<RecoveryConfig>,
    ) -> NamespaceHandle {
        if let Some(inner) = self.namespace(name) {
            return NamespaceHandle(inner);
        }
        let parent = self.parents().iter().find(|parent| parent.matches(name)).cloned();
        let mode = parent.as_ref().map_or(mode, |parent| parent.mode());
        NamespaceHandle(self.make(name, mode, recovery, parent, |inner| inner.clone()))
    }

    /// Registers a parent for all namespaces whose names match a regular expression (syntax of the
    /// crate `regex`). The server creates such a namespace when the first client connects to it.
    ///
    /// If several parents allow a name, the parent that was registered first gets the namespace.
    /// Returns [`InvalidPattern`] if `pattern` is not a valid regular expression.
    pub fn of_pattern(&self, pattern: &str) -> Result<ParentNamespace, InvalidPattern> {
        Ok(self.add_parent(Rule::Pattern(Regex::new(pattern)?)))
    }

    /// Registers a parent for all namespaces that the function `allows` accepts. The function gets
    /// the name of the namespace and the `auth` option of the client (`null` if the client has not
    /// set it).
    ///
    /// The function runs for each client that connects to a namespace which does not exist. When it
    /// returns true, the server creates the namespace.
    pub fn of_when<F, Fut>(&self, allows: F) -> ParentNamespace
    where
        F: Fn(String, Value) -> Fut + Send + Sync + 'static,
        Fut: Future<Output = bool> + Send + 'static,
    {
        self.add_parent(Rule::when(allows))
    }

    /// Like [`of_when`](Self::of_when). If `allows` cannot decide, the client gets its error.
    pub(crate) fn try_of_when<F, Fut>(&self, allows: F) -> ParentNamespace
    where
        F: Fn(String, Value) -> Fut + Send + Sync + 'static,
        Fut: Future<Output = Result<bool, ConnectError>> + Send + 'static,
    {
        self.add_parent(Rule::When(Box::new(move |name, auth| Box::pin(allows(name, auth)))))
    }

    fn add_parent(&self, rule: Rule) -> ParentNamespace {
        let parent = Arc::new(ParentInner::new(rule));
        self.0.parents.rcu(|parents| {
            let mut parents = Vec::clone(parents);
            parents.push(parent.clone());
            parents
        });
        ParentNamespace(parent)
    }

    /// Registers a hook that runs for each new namespace except `/`, before the first client can
    /// connect to it (the event `new_namespace` in Socket.IO).
    pub fn on_new_namespace(&self, hook: impl Fn(NamespaceHandle) + Send + Sync + 'static) {
        let hook: NewNamespace = Arc::new(hook);
        self.0.new_namespace.rcu(|hooks| {
            let mut hooks = Vec::clone(hooks);
            hooks.push(hook.clone());
            hooks
        });
    }

    /// Registers middleware for all namespaces. It runs for each client that connects to a
    /// namespace, before the middleware of that namespace. If it returns an error, the client gets
    /// a `connect_error`.
    pub fn with<F, Fut>(&self, middleware: F) -> &Self
    where
        F: Fn(Socket) -> Fut + Send + Sync + 'static,
        Fut: Future<Output = Result<(), ConnectError>> + Send + 'static,
    {
        let middleware = middleware::boxed(middleware);
        self.0.middleware.rcu(|all| {
            let mut all = Vec::clone(all);
            all.push(middleware.clone());
            all
        });
        self
    }

    pub(crate) fn middleware(&self) -> Vec<BoxMiddleware> {
        Vec::clone(&self.0.middleware.load())
    }

    /// Calls `take` with the namespace, which is created if it does not exist. No namespace can be
    /// removed while `take` runs.
    fn make<R>(
        &self,
        name: &str,
        mode: DeliveryMode,
        recovery: Option<RecoveryConfig>,
        parent: Option<Arc<ParentInner>>,
        take: impl FnOnce(&Arc<NamespaceInner>) -> R,
    ) -> R {
        let recovery = self.0.settings.recovery.get(name).copied().or(recovery);
        let mode = self.0.settings.delivery.get(name).copied().unwrap_or(mode);
        let mut namespaces =
            self.0.namespaces.write().expect("nothing panics while it holds the namespaces");
        if let Some(inner) = namespaces.get(name) {
            return take(inner);
        }
        let name = ByteString::from(name.to_owned());
        let adapter = self.0.cluster.recoverable_adapter(&name, mode, recovery);
        let inner = Arc::new(NamespaceInner::new(adapter, parent));
        if let Some(parent) = &inner.parent {
            parent.add_child(&inner);
        }
        namespaces.insert(name, inner.clone());
        let taken = take(&inner);
        drop(namespaces);
        self.announce_namespace(&inner);
        taken
    }

    /// Runs the hooks for a new namespace. Clients that connect to the namespace wait until the
    /// hooks have run, because a hook may add middleware.
    fn announce_namespace(&self, inner: &Arc<NamespaceInner>) {
        let namespace = NamespaceHandle(inner.clone());
        if namespace.name() != "/" {
            for hook in self.0.new_namespace.load().iter() {
                if catch_unwind(AssertUnwindSafe(|| hook(namespace.clone()))).is_err() {
                    error!("a hook for new namespaces panicked");
                }
            }
        }
        // Only this call sets it.
        let _ = inner.announced.set(());
    }

    /// Selects all sockets of `/`, on all nodes.
    pub fn operator(&self) -> Operator {
        self.of("/").operator()
    }

    /// Selects the sockets of `/` in these rooms: see [`Operator::to`].
    pub fn to(&self, rooms: impl IntoRooms) -> Operator {
        self.operator().to(rooms)
    }

    /// Selects the sockets of `/` that are in none of these rooms: see [`Operator::except`].
    pub fn except(&self, rooms: impl IntoRooms) -> Operator {
        self.operator().except(rooms)
    }

    /// Sends an event to all sockets of `/`: see [`Operator::emit`].
    pub fn emit(&self, event: &str, args: impl Serialize) -> Agreed {
        self.operator().emit(event, args)
    }

    /// Returns the hooks for the HTTP requests of this node: middleware, handshakes, headers and
    /// errors (`io.engine` in Socket.IO).
    pub fn engine(&self) -> &Engine {
        &self.0.engine
    }

    /// Returns the session with this id, of any client on any node.
    ///
    /// With the setting `session.sources`, a session that this node does not know counts as ended:
    /// it is empty, and writes fail with [`SessionError::Over`](super::SessionError::Over). If
    /// another node may have created the session a moment ago, call [`reload`](Session::reload)
    /// first.
    pub fn session(&self, id: SessionId) -> Session {
        match self.sessions() {
            Some(sessions) => Session::from_ref(sessions.existing_session(id), self.clone()),
            None => Session::new(id, self.clone()),
        }
    }

    pub(crate) fn namespace(&self, name: &str) -> Option<Arc<NamespaceInner>> {
        self.0
            .namespaces
            .read()
            .expect("nothing panics while it holds the namespaces")
            .get(name)
            .cloned()
    }

    pub(crate) fn parents(&self) -> Arc<Vec<Arc<ParentInner>>> {
        self.0.parents.load_full()
    }

    /// Returns the namespace for a client that connects to it, or `None` if it does not exist.
    /// Blocks the thread while the hooks for a new namespace run.
    pub(crate) fn enter_namespace(
        &self,
        name: &str,
    ) -> Option<(Arc<NamespaceInner>, Option<NamespaceGuard>)> {
        let namespaces =
            self.0.namespaces.read().expect("nothing panics while it holds the namespaces");
        let inner = namespaces.get(name)?.clone();
        let guard = self.guard_namespace(&inner);
        drop(namespaces);
        inner.announced.wait();
        Some((inner, guard))
    }

    /// Like [`enter_namespace`](Self::enter_namespace), for a name that no parent allows. Creates
    /// `/`, which exists for clients in any case.
    pub(crate) fn enter_unclaimed_namespace(
        &self,
        name: &str,
    ) -> Option<(Arc<NamespaceInner>, Option<NamespaceGuard>)> {
        if name != "/" {
            return None;
        }
        self.of(name);
        self.enter_namespace(name)
    }

    /// Like [`enter_namespace`](Self::enter_namespace), but creates the namespace as a child of
    /// `parent` if it does not exist.
    pub(crate) fn enter_child_namespace(
        &self,
        name: &str,
        parent: &Arc<ParentInner>,
    ) -> (Arc<NamespaceInner>, Option<NamespaceGuard>) {
        let take = |inner: &Arc<NamespaceInner>| (inner.clone(), self.guard_namespace(inner));
        let (inner, guard) = self.make(name, parent.mode(), None, Some(parent.clone()), take);
        inner.announced.wait();
        (inner, guard)
    }

    /// Returns a guard for one more socket, if the namespace is to be removed with its last socket.
    /// The caller must hold the lock of the namespaces.
    fn guard_namespace(&self, namespace: &Arc<NamespaceInner>) -> Option<NamespaceGuard> {
        let is_removable =
            self.0.settings.cleanup_empty_child_namespaces && namespace.parent.is_some();
        is_removable.then(|| {
            namespace.guarded_sockets.fetch_add(1, Ordering::AcqRel);
            NamespaceGuard { io: self.clone(), namespace: namespace.clone() }
        })
    }

    /// Removes a dynamic namespace, unless another socket has entered it since the last one left.
    fn remove_child(&self, namespace: &Arc<NamespaceInner>) {
        let mut namespaces =
            self.0.namespaces.write().expect("nothing panics while it holds the namespaces");
        let name = namespace.name();
        let is_known = namespaces.get(name).is_some_and(|known| Arc::ptr_eq(known, namespace));
        if is_known && namespace.guarded_sockets.load(Ordering::Acquire) == 0 {
            namespaces.remove(name);
            self.0.cluster.retire(&namespace.adapter);
            if let Some(parent) = &namespace.parent {
                parent.remove_child(name);
            }
        }
    }

    /// Returns the namespaces that exist on this node, sorted by name.
    pub fn namespaces(&self) -> Vec<NamespaceHandle> {
        let namespaces =
            self.0.namespaces.read().expect("nothing panics while it holds the namespaces");
        let mut handles: Vec<_> = namespaces.values().cloned().map(NamespaceHandle).collect();
        drop(namespaces);
        handles.sort_unstable_by(|a, b| a.name().cmp(b.name()));
        handles
    }

    /// Whether the namespace exists on this node.
    pub fn has_namespace(&self, name: &str) -> bool {
        self.namespace(name).is_some()
    }

    /// Whether this node leads the cluster, as far as it knows. Use this for work that one node
    /// should do for all, such as an emit on a timer.
    ///
    /// While the leader changes, no node or two nodes may return true for a moment.
    pub fn is_leader(&self) -> bool {
        let raft = self.cluster().raft();
        raft.leader() == Some(raft.node_id())
    }

    /// Whether clients of Engine.IO 3 can connect.
    pub(crate) fn accepts_eio3(&self) -> bool {
        self.0.settings.allow_eio3
    }

    pub(super) fn event_rate(&self) -> Option<Rate> {
        self.0.settings.event_rate
    }

    pub(crate) fn cluster(&self) -> &Arc<Cluster> {
        &self.0.cluster
    }

    pub(crate) fn sessions(&self) -> Option<&Arc<Sessions>> {
        self.0.sessions.as_ref()
    }

    pub(crate) fn pending_writes(&self) -> &PendingWrites {
        &self.0.pending_writes
    }
}

impl Accept for Io {
    fn ready(&self) -> Result<(), Refusal> {
        if self.0.is_closed.load(Ordering::Relaxed) {
            return Err(Refusal::Draining);
        }
        match self.0.cluster.raft().current_status() {
            Status::Ready => Ok(()),
            Status::Draining => Err(Refusal::Draining),
            Status::Starting | Status::Fenced | Status::Down => Err(Refusal::NoQuorum),
        }
    }

    fn accept(&self, handshake: Arc<Handshake>, outbox: Arc<Outbox>) -> Box<dyn Client> {
        let connect_by = Instant::now() + self.0.settings.connect_timeout;
        Box::new(Connection::new(self.clone(), handshake, outbox, connect_by))
    }

    fn engine(&self) -> Arc<Engine> {
        Arc::clone(&self.0.engine)
    }

    fn admits(&self) -> bool {
        self.sessions().is_some()
    }

    fn admit(&self, request: Parts) -> BoxFuture<'static, Result<Admitted, Denied>> {
        let io = self.clone();
        Box::pin(async move {
            match io.sessions() {
                Some(sessions) => sessions.admit(&io, &request).await,
                None => Ok(Admitted::default()),
            }
        })
    }
}

impl std::fmt::Debug for Io {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Io").finish_non_exhaustive()
    }
}
