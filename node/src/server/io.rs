//! The server: its settings, its middleware, and what its namespaces share.

use std::collections::HashMap;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Mutex, OnceLock, RwLock, Weak};

use arc_swap::ArcSwap;
use bytestring::ByteString;

use super::broadcast::server_side;
use super::namespace::connect_error::ConnectError;
use super::namespace::dynamic::ParentInner;
use super::namespace::middleware::BoxMiddleware;
use super::namespace::{NamespaceHandle, NamespaceInner, departed_sockets, middleware};
use super::session::pending_writes::PendingWrites;
use super::session::{SessionConfig, Sessions};
use super::socket::Socket;
use crate::adapter::{Cluster, DeliveryMode, RecoveryConfig};
use crate::limits::Rate;
use crate::transport;
use crate::transport::Engine;

/// The server: `io` in Socket.IO.
///
/// All calls act on the whole cluster, unless their description says otherwise. Calls such as
/// [`emit`](Self::emit) and [`to`](Self::to) are short for the same call on the namespace `/`.
///
/// A clone is cheap, and is the same server.
#[derive(Clone)]
pub struct Io(pub(super) Arc<IoInner>);

pub(super) struct IoInner {
    pub(super) cluster: Arc<Cluster>,
    pub(super) namespaces: RwLock<HashMap<ByteString, Arc<NamespaceInner>>>,
    /// The parents of dynamic namespaces, in the order of their registration.
    pub(super) parents: ArcSwap<Vec<Arc<ParentInner>>>,
    pub(super) new_namespace: ArcSwap<Vec<NewNamespace>>,
    /// Runs before the middleware of a namespace.
    middleware: ArcSwap<Vec<BoxMiddleware>>,
    pub(super) settings: Settings,
    pending_writes: PendingWrites,
    /// `None` if `session.sources` is empty: each connection then has a session of its own.
    sessions: Option<Arc<Sessions>>,
    pub(super) engine: Arc<Engine>,
    /// Set once, after the server has been created.
    pub(super) transport: OnceLock<Weak<transport::Transport>>,
    pub(super) is_closed: AtomicBool,
    pub(super) socket_gone: Mutex<Option<Arc<departed_sockets::Hook>>>,
}

pub(super) type NewNamespace = Arc<dyn Fn(NamespaceHandle) + Send + Sync>;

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

impl Io {
    /// Creates a server. [`Node`](crate::node::Node) makes this call: applications get the server
    /// from the node.
    pub fn new(cluster: Arc<Cluster>, settings: Settings) -> Self {
        let questions = cluster.questions();
        let io = Self(Arc::new(IoInner {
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

    /// Returns the hooks for the HTTP requests of this node: middleware, handshakes, headers and
    /// errors (`io.engine` in Socket.IO).
    pub fn engine(&self) -> &Engine {
        &self.0.engine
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

impl std::fmt::Debug for Io {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Io").finish_non_exhaustive()
    }
}
