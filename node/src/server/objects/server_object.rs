//! The data of the server: its namespaces, and the settings, hooks and sessions that they share.

use std::any::{Any, TypeId, type_name};
use std::collections::{BTreeMap, HashMap};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, OnceLock, RwLock, Weak};
use std::thread::ThreadId;

use arc_swap::{ArcSwap, ArcSwapOption};
use bytestring::ByteString;
use foldhash::fast::FixedState;
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::handler_call::BoxMiddleware;
use super::namespace_object::{NamespaceHandle, NamespaceInner, ParentInner};
use super::socket_object::Socket;
use crate::adapter::{Cluster, DeliveryMode};
use crate::server::auth::{Credentials, Tokens};
use crate::server::base::connect_gate::ConnectGate;
use crate::server::base::gone_socket::DepartedHook;
use crate::server::base::presence::{PresenceEvent, PresenceHook};
use crate::server::base::publish_rules::PublishRules;
use crate::server::base::server_settings::Settings;
use crate::server::base::session_store::pending_writes::PendingWrites;
use crate::server::base::session_store::sessions::Sessions;
use crate::state::{ClaimKey, NodeStatus, SocketId};
use crate::transport;
use crate::transport::Engine;
use crate::util::limits::Rate;

/// The server: `io` in Socket.IO.
///
/// All calls act on the whole cluster, unless their description says otherwise. Calls such as
/// [`emit`](Self::emit) and [`to`](Self::to) are short for the same call on the namespace `/`.
///
/// A clone is cheap, and is the same server.
///
/// ```
/// # use flotilla::prelude::*;
/// # async fn example(io: Io) -> anyhow::Result<()> {
/// io.of("/chat").on("say", async |io: Io, Data(text): Data<String>| {
///     io.of("/chat").emit("said", text)
/// });
/// # Ok(())
/// # }
/// ```
#[derive(Clone)]
pub struct Io(pub(in crate::server) Arc<IoInner>);

pub(in crate::server) struct IoInner {
    cluster: Arc<Cluster>,
    pub(in crate::server) namespaces: RwLock<HashMap<ByteString, Arc<NamespaceInner>>>,
    /// The parents of dynamic namespaces, in the order of their registration.
    pub(in crate::server) parents: ArcSwap<Vec<Arc<ParentInner>>>,
    pub(in crate::server) new_namespace: ArcSwap<Vec<NewNamespace>>,
    /// Runs before the middleware of a namespace.
    middleware: ArcSwap<Vec<BoxMiddleware>>,
    pub(in crate::server) settings: Settings,
    pending_writes: PendingWrites,
    pub(in crate::server) connect_gate: ConnectGate,
    /// `None` if `session.sources` is empty: each connection then has a session of its own.
    sessions: Option<Arc<Sessions>>,
    /// See `broadcast/room_names.rs`.
    prefixes_id_rooms: AtomicBool,
    pub(in crate::server) engine: Arc<Engine>,
    /// Set once, after the server has been created.
    pub(in crate::server) transport: OnceLock<Weak<transport::Transport>>,
    pub(in crate::server) is_closed: AtomicBool,
    pub(in crate::server) socket_gone: Mutex<Option<Arc<DepartedHook>>>,
    presence_hook: ArcSwapOption<PresenceHook>,
    states: ArcSwap<StatesByType>,
    own_metrics: ArcSwap<Vec<RenderMetrics>>,
    /// The thread that registers the applications.
    pub(in crate::server) starting_thread: OnceLock<ThreadId>,
    pub(in crate::server) has_started: CancellationToken,
    pub(in crate::server) single_tasks: SingleTasks,
    /// Its task owns it, because it has sockets, which own the server.
    pub(in crate::server) copy_queue: Weak<CopyQueue>,
}

/// The tasks of `single_task.rs`.
#[derive(Default)]
pub(in crate::server) struct SingleTasks {
    pub(in crate::server) periodic: TaskTracker,
    pub(in crate::server) long_lived: TaskTracker,
    /// Stops the periodic tasks, but lets their current runs finish.
    pub(in crate::server) stop: CancellationToken,
    /// Drops all tasks.
    pub(in crate::server) abandon: CancellationToken,
}

/// One connection of a socket.
pub(in crate::server) type SocketKey = (SocketId, ClaimKey);

/// A socket whose `socket.data` may differ from its replicated copy.
pub(in crate::server) struct ChangedData {
    pub(in crate::server) socket: Socket,
    /// The worker has newer data than the socket.
    pub(in crate::server) is_unsaved: bool,
    /// See `CopyData::read_at`.
    pub(in crate::server) read_at: u64,
}

/// The sockets that wait for `socket/data_copies.rs`.
#[derive(Default)]
pub(in crate::server) struct CopyQueue {
    pub(in crate::server) changed: Mutex<BTreeMap<SocketKey, ChangedData>>,
    pub(in crate::server) has_changed: Notify,
    /// How many sockets have no copy of their data, for each cure.
    pub(in crate::server) dropped: Mutex<BTreeMap<&'static str, usize>>,
}

type StatesByType = hashbrown::HashMap<TypeId, Arc<dyn Any + Send + Sync>, FixedState>;

pub(crate) type RenderMetrics = Arc<dyn Fn() -> String + Send + Sync>;

pub(crate) type NewNamespace = Arc<dyn Fn(NamespaceHandle) + Send + Sync>;

impl Io {
    pub(in crate::server) fn without_tasks(
        cluster: Arc<Cluster>,
        settings: Settings,
        copy_queue: Weak<CopyQueue>,
    ) -> Self {
        let peers = cluster.raft().peers();
        let live_nodes =
            move || peers.borrow().iter().filter(|peer| peer.status != NodeStatus::Down).count();
        Self(Arc::new(IoInner {
            cluster,
            connect_gate: ConnectGate::new(live_nodes),
            namespaces: RwLock::default(),
            parents: ArcSwap::default(),
            new_namespace: ArcSwap::default(),
            middleware: ArcSwap::default(),
            sessions: settings
                .session
                .is_on()
                .then(|| Arc::new(Sessions::new(settings.session.clone()))),
            pending_writes: PendingWrites::new(&settings.session),
            settings,
            prefixes_id_rooms: AtomicBool::new(false),
            engine: Arc::default(),
            transport: OnceLock::new(),
            is_closed: AtomicBool::new(false),
            socket_gone: Mutex::default(),
            presence_hook: ArcSwapOption::empty(),
            states: ArcSwap::default(),
            own_metrics: ArcSwap::default(),
            starting_thread: OnceLock::new(),
            has_started: CancellationToken::new(),
            single_tasks: SingleTasks::default(),
            copy_queue,
        }))
    }

    pub(in crate::server) fn add_middleware(&self, middleware: &BoxMiddleware) {
        self.0.middleware.rcu(|all| {
            let mut all = Vec::clone(all);
            all.push(middleware.clone());
            all
        });
    }

    pub(crate) fn middleware(&self) -> Vec<BoxMiddleware> {
        Vec::clone(&self.0.middleware.load())
    }

    /// Shares a value, such as a database pool, with all handlers and middleware of this node. They
    /// take it as [`State`](crate::extractors::State). A later value of the same type replaces it.
    pub fn set_state<T: Send + Sync + 'static>(&self, value: T) -> &Self {
        let value = Arc::new(value);
        self.0.states.rcu(|all| {
            let mut all = StatesByType::clone(all);
            all.insert(TypeId::of::<T>(), value.clone());
            all
        });
        self
    }

    /// Returns the value of this type that [`set_state`](Self::set_state) has stored.
    pub fn get_state<T: Send + Sync + 'static>(&self) -> Option<Arc<T>> {
        self.0.states.load().get(&TypeId::of::<T>())?.clone().downcast().ok()
    }

    /// Returns a clone of the value of this type that [`set_state`](Self::set_state) has stored.
    /// Hooks, which take no extractors, call it on [`Io::current`].
    ///
    /// # Panics
    ///
    /// Panics if there is no such value. [`get_state`](Self::get_state) returns `None` instead.
    #[track_caller]
    pub fn state<T: Clone + Send + Sync + 'static>(&self) -> T {
        match self.get_state::<T>() {
            Some(value) => T::clone(&value),
            None => {
                panic!("the state {} is missing; store it with Io::set_state", type_name::<T>())
            }
        }
    }

    /// Adds the program's own metrics to `/metrics` of the admin port. Each scrape calls `render`,
    /// which must return the text format of Prometheus, and must not block.
    ///
    /// ```
    /// # use flotilla::prelude::*;
    /// # async fn example(io: Io) -> anyhow::Result<()> {
    /// io.add_metrics(|| "# TYPE shop_open gauge\nshop_open 1\n".to_owned());
    /// # Ok(())
    /// # }
    /// ```
    pub fn add_metrics(&self, render: impl Fn() -> String + Send + Sync + 'static) -> &Self {
        let render: RenderMetrics = Arc::new(render);
        self.0.own_metrics.rcu(|all| [all.as_slice(), std::slice::from_ref(&render)].concat());
        self
    }

    pub(crate) fn own_metrics(&self) -> Arc<Vec<RenderMetrics>> {
        self.0.own_metrics.load_full()
    }

    /// Returns the hooks for the HTTP requests of this node: middleware, handshakes, headers and
    /// errors (`io.engine` in Socket.IO).
    ///
    /// ```
    /// # use flotilla::prelude::*;
    /// # async fn example(io: Io) -> anyhow::Result<()> {
    /// io.engine().page("/about", "text/plain", || "a shop".into());
    /// # Ok(())
    /// # }
    /// ```
    pub fn engine(&self) -> &Engine {
        &self.0.engine
    }

    /// Registers the hook that hears which users have joined and left the rooms with presence. It
    /// needs the setting `presence.notify = "application"`.
    ///
    /// Register it on every node. The leader calls it with one batch at a time, in order. It repeats
    /// the events until the hook returns `Ok` within `webhook.timeout`. So store the last `seq` together
    /// with the changes, and skip the events up to it. A later hook replaces this one.
    ///
    /// ```
    /// # use flotilla::prelude::*;
    /// # async fn example(io: Io) -> anyhow::Result<()> {
    /// io.on_presence(async |events| {
    ///     for event in events {
    ///         println!("{} {:?} {}", event.user, event.kind, event.room);
    ///     }
    ///     Ok(())
    /// });
    /// # Ok(())
    /// # }
    /// ```
    pub fn on_presence<F, Fut>(&self, hook: F)
    where
        F: Fn(Vec<PresenceEvent>) -> Fut + Send + Sync + 'static,
        Fut: Future<Output = Result<(), Box<dyn std::error::Error + Send + Sync>>> + Send + 'static,
    {
        let hook: PresenceHook = Arc::new(move |events| Box::pin(hook(events)));
        self.0.presence_hook.store(Some(Arc::new(hook)));
    }

    pub(crate) fn presence_hook(&self) -> Option<PresenceHook> {
        let hook = self.0.presence_hook.load_full()?;
        let io = self.clone();
        Some(Arc::new(move |events| {
            let hook = hook.clone();
            Box::pin(io.run_hook(async move { hook(events).await }))
        }))
    }

    /// Whether the application has called `close`.
    pub(crate) fn is_closed(&self) -> bool {
        self.0.is_closed.load(Ordering::Relaxed)
    }

    pub(crate) fn connect_timeout(&self) -> std::time::Duration {
        self.0.settings.connect_timeout
    }

    /// Whether clients of Engine.IO 3 can connect.
    pub(crate) fn accepts_eio3(&self) -> bool {
        self.0.settings.allow_eio3
    }

    pub(in crate::server) fn event_rate(&self) -> Option<Rate> {
        self.0.settings.event_rate
    }

    pub(in crate::server) fn publish_rules(&self) -> Option<&PublishRules> {
        self.0.settings.publish_rules.as_ref()
    }

    /// The delivery mode that the node's settings give to a namespace.
    pub(crate) fn configured_delivery(&self, namespace: &str) -> Option<DeliveryMode> {
        self.0.settings.delivery.get(namespace).copied()
    }

    pub(crate) fn cluster(&self) -> &Arc<Cluster> {
        &self.0.cluster
    }

    pub(crate) fn sessions(&self) -> Option<&Arc<Sessions>> {
        self.0.sessions.as_ref()
    }

    /// Whether other sockets need a token, and this one does not. It then gets a session of its
    /// own. Otherwise a client could recover one, and keep the claims of an old token.
    pub(in crate::server) fn is_open_beside_tokens(
        &self,
        namespace: &str,
        shown: Credentials<'_>,
    ) -> bool {
        self.tokens().is_some_and(|tokens| !tokens.checks(namespace, shown))
    }

    pub(crate) fn tokens(&self) -> Option<&Arc<Tokens>> {
        self.0.settings.tokens.as_ref()
    }

    /// Called by the gateway: see `broadcast/room_names.rs`.
    pub(crate) fn prefix_id_rooms(&self) {
        self.0.prefixes_id_rooms.store(true, Ordering::Relaxed);
    }

    pub(crate) fn prefixes_id_rooms(&self) -> bool {
        self.0.prefixes_id_rooms.load(Ordering::Relaxed)
    }

    /// How many CONNECTs wait for their turn.
    pub(crate) fn waiting_connects(&self) -> usize {
        self.0.connect_gate.waiting()
    }

    pub(crate) fn pending_writes(&self) -> &PendingWrites {
        &self.0.pending_writes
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
}

impl std::fmt::Debug for Io {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Io").finish_non_exhaustive()
    }
}
