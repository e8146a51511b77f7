//! The data of a namespace, of a parent of dynamic namespaces, and their handlers.

use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, AtomicUsize};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, Weak};

use arc_swap::{ArcSwap, Guard};
use bytestring::ByteString;
use futures_util::future::BoxFuture;

use super::handler_call::{BoxHandler, BoxMiddleware, BoxServerHandler};
use super::server_object::{Io, IoInner, NewNamespace};
use super::socket_object::Socket;
use crate::adapter::{Adapter, DeliveryMode, RecoveryConfig};
use crate::protocol::socketio::Payload;
use crate::server::base::connect_error::ConnectError;
use crate::server::base::listeners::{EventListeners, Listeners};
use crate::server::base::parent_rule::Rule;
use crate::util::lock::Lock as _;

/// A namespace: `io.of("/…")` in Socket.IO. It registers handlers, and acts on the sockets of the
/// namespace on all nodes.
///
/// A clone is cheap, and is the same namespace.
///
/// ```
/// # use flotilla::prelude::*;
/// # async fn example(io: Io) -> anyhow::Result<()> {
/// let chat = io.of("/chat");
/// chat.on_connect(async |socket: Socket| socket.join("lobby"));
/// chat.to("lobby").emit("news", "we are open").await?;
/// # Ok(())
/// # }
/// ```
#[derive(Clone)]
pub struct NamespaceHandle(pub(crate) Arc<NamespaceInner>);

impl NamespaceHandle {
    pub fn name(&self) -> &str {
        self.0.adapter.name()
    }
}

impl std::fmt::Debug for NamespaceHandle {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("NamespaceHandle").field(&self.name()).finish()
    }
}

/// The arguments of `of_mode` and `of_recoverable`.
#[derive(Clone, Copy, Default, PartialEq)]
pub(in crate::server) struct AskedDelivery {
    pub(in crate::server) mode: Option<DeliveryMode>,
    pub(in crate::server) recovery: Option<RecoveryConfig>,
}

impl AskedDelivery {
    pub(in crate::server) fn or(self, other: Self) -> Self {
        Self { mode: self.mode.or(other.mode), recovery: self.recovery.or(other.recovery) }
    }
}

/// How a namespace was created: see `namespace/declarations.rs`.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(in crate::server) enum Origin {
    /// It does not exist on this node. The handle only addresses its sockets on other nodes.
    Addressed,
    Declared,
    /// It was created for a client or for a worker's call, and may be removed again.
    Dynamic,
}

pub(crate) struct NamespaceInner {
    pub(crate) adapter: Arc<Adapter>,
    registry: Arc<HandlerRegistry>,
    pub(in crate::server) asked: AskedDelivery,
    pub(in crate::server) origin: Origin,
    server: Weak<IoInner>,
    /// Set by [`ParentInner::adopt`].
    parent: OnceLock<Arc<ParentInner>>,
    /// The number of sockets of this node that are in a dynamic namespace or are connecting to it.
    /// Stays 0 if the namespace is never removed. Only incremented under the lock of the
    /// namespaces, so that no socket can enter while the namespace is being removed.
    pub(in crate::server) guarded_sockets: AtomicUsize,
    /// Set when the hooks for new namespaces have run. Clients wait for this, because a hook may
    /// add middleware.
    pub(in crate::server) announced: OnceLock<()>,
}

impl NamespaceInner {
    pub(in crate::server) fn new(
        io: &Io,
        adapter: Arc<Adapter>,
        asked: AskedDelivery,
        origin: Origin,
    ) -> Self {
        Self {
            adapter,
            registry: Arc::default(),
            asked,
            origin,
            server: Arc::downgrade(&io.0),
            parent: OnceLock::new(),
            guarded_sockets: AtomicUsize::new(0),
            announced: OnceLock::new(),
        }
    }

    pub(in crate::server) fn server(&self) -> Option<Io> {
        self.server.upgrade().map(Io)
    }

    /// The successor of a namespace without sockets. The handles of both share their handlers.
    pub(in crate::server) fn with_adapter(
        &self,
        io: &Io,
        adapter: Arc<Adapter>,
        asked: AskedDelivery,
    ) -> Self {
        Self {
            registry: self.registry.clone(),
            parent: self.parent.clone(),
            announced: ().into(),
            ..Self::new(io, adapter, asked, self.origin)
        }
    }

    pub(in crate::server) fn parent(&self) -> Option<&Arc<ParentInner>> {
        self.parent.get()
    }

    pub(in crate::server) fn is_child_of(&self, parent: &Arc<ParentInner>) -> bool {
        self.parent().is_some_and(|own| Arc::ptr_eq(own, parent))
    }

    pub(in crate::server) fn name(&self) -> &ByteString {
        self.adapter.name()
    }

    pub(crate) fn handlers(&self) -> Guard<Arc<Handlers>> {
        self.registry.handlers()
    }

    pub(in crate::server) fn recovery_checker(&self) -> Option<Arc<dyn RecoveryChecker>> {
        self.handlers().recovery_checker.clone()
    }

    pub(crate) fn set_recovery_checker(&self, checker: Arc<dyn RecoveryChecker>) {
        self.registry.change(|handlers| handlers.recovery_checker = Some(checker));
    }

    /// Whether any handler runs when a socket connects or disconnects.
    pub(crate) fn has_lifecycle_handlers(&self) -> bool {
        let handlers = self.handlers();
        let lists = [&handlers.connect, &handlers.disconnecting, &handlers.disconnect];
        !handlers.companions.is_empty() || lists.iter().any(|list| !list.is_empty())
    }

    pub(in crate::server) fn registry(&self) -> &HandlerRegistry {
        &self.registry
    }
}

pub(crate) struct ParentInner {
    pub(in crate::server) rule: Rule,
    /// Only a parent of `of_when` has it: see `namespace/parent_keys.rs`.
    pub(in crate::server) path_hash: Option<u64>,
    /// The key that `ParentNamespace::named` has given to it.
    pub(in crate::server) name_key: OnceLock<u64>,
    registry: HandlerRegistry,
    mode: Mutex<DeliveryMode>,
    /// Nothing is lost with an empty child, because the application keeps no state in it.
    pub(in crate::server) has_stateless_children: AtomicBool,
    /// Runs for a namespace that had no parent yet when the hooks for new namespaces saw it, before
    /// a client can enter it. It must not create or look up namespaces.
    pub(crate) late_child_hook: OnceLock<NewNamespace>,
    /// The children that exist on this node, by name.
    children: Mutex<HashMap<ByteString, Weak<NamespaceInner>>>,
}

impl ParentInner {
    pub(crate) fn new(rule: Rule, path_hash: Option<u64>) -> Self {
        Self {
            rule,
            path_hash,
            name_key: OnceLock::new(),
            registry: HandlerRegistry::default(),
            mode: Mutex::default(),
            has_stateless_children: AtomicBool::new(false),
            late_child_hook: OnceLock::new(),
            children: Mutex::default(),
        }
    }

    /// Whether this is a parent of `of_when`, whose function must accept each client.
    pub(in crate::server) fn checks_each_client(&self) -> bool {
        self.path_hash.is_some()
    }

    /// Whether a namespace that the application creates by this name is a child of this parent.
    pub(crate) fn matches(&self, name: &str) -> bool {
        matches!(&self.rule, Rule::Pattern(pattern) if pattern.is_match(name))
    }

    pub(in crate::server) fn handlers(&self) -> Guard<Arc<Handlers>> {
        self.registry.handlers()
    }

    /// Adds a handler or middleware to the present and the future children.
    pub(in crate::server) fn add(&self, add: impl Fn(&mut Handlers)) {
        // Under this lock, a child either inherits the change or is in the list.
        let children = self.children();
        self.registry.change(&add);
        let present: Vec<_> = children.values().filter_map(Weak::upgrade).collect();
        drop(children);
        for child in present {
            child.registry.change(&add);
        }
    }

    /// Makes a namespace a child, unless it has a parent already. A parent of `of_when` never gets
    /// a public namespace.
    pub(in crate::server) fn adopt(self: &Arc<Self>, child: &Arc<NamespaceInner>) {
        if child.parent().is_some() || (self.checks_each_client() && child.handlers().is_public) {
            return;
        }
        let mut children = self.children();
        // A client that sees the parent must also see its middleware.
        child.parent.get_or_init(|| {
            child.registry.change(|handlers| handlers.inherit(&self.handlers()));
            if let Some(hook) = self.late_child_hook.get()
                && child.announced.get().is_some()
            {
                hook(NamespaceHandle(child.clone()));
            }
            children.insert(child.name().clone(), Arc::downgrade(child));
            self.clone()
        });
    }

    pub(crate) fn mode(&self) -> DeliveryMode {
        *self.mode.locked()
    }

    pub(in crate::server) fn set_mode(&self, mode: DeliveryMode) {
        *self.mode.locked() = mode;
    }

    pub(crate) fn add_child(&self, child: &Arc<NamespaceInner>) {
        self.children().insert(child.name().clone(), Arc::downgrade(child));
    }

    pub(crate) fn remove_child(&self, name: &str) {
        self.children().remove(name);
    }

    pub(in crate::server) fn children(
        &self,
    ) -> MutexGuard<'_, HashMap<ByteString, Weak<NamespaceInner>>> {
        self.children.locked()
    }
}

/// The handlers for server-side events of a namespace, by the name of the event.
pub(crate) type ServerHandlers = HashMap<Box<str>, Vec<BoxServerHandler>>;

/// Gives a socket that has just connected one companion: see `socket/companions.rs`.
pub(crate) type AttachCompanion = Arc<dyn Fn(&Socket) + Send + Sync>;

/// Takes an undecoded event with its ack id. Unlike a handler, it needs no allocation.
pub(crate) type EventSink = Arc<dyn Fn(&Socket, Option<u64>, &Payload) + Send + Sync>;

/// Checks the client of a recovered socket: see `adapter/recovery/checked_socket.rs`.
pub(crate) trait RecoveryChecker: Send + Sync {
    /// Runs before a claim in place of the skipped middleware. Either may hold the socket.
    fn prepare(self: Arc<Self>, socket: Socket) -> BoxFuture<'static, Result<(), ConnectError>>;

    /// The claim of a held socket is committed.
    fn check(self: Arc<Self>, socket: &Socket);

    /// Precedes `handle_end`, while the socket is still in its rooms.
    fn handle_ending(&self, socket: &Socket);

    /// A recovered socket has ended before its connect handlers, so no disconnect handler runs.
    fn handle_end(&self, socket: &Socket, reason: &'static str);
}

/// The handlers and the middleware of a namespace. All its sockets share them, so they need no
/// memory for each socket.
#[derive(Clone, Default)]
pub(crate) struct Handlers {
    pub(in crate::server) connect: Listeners<BoxHandler>,
    pub(in crate::server) disconnecting: Listeners<BoxHandler>,
    pub(in crate::server) disconnect: Listeners<BoxHandler>,
    pub(in crate::server) error: Listeners<BoxHandler>,
    pub(in crate::server) events: EventListeners<BoxHandler>,
    /// Run for events that have no other handler.
    pub(in crate::server) fallbacks: Listeners<BoxHandler>,
    pub(in crate::server) server_events: ServerHandlers,
    pub(in crate::server) middleware: Vec<BoxMiddleware>,
    /// The parent's middleware is at the front of the list, and has this length.
    pub(in crate::server) inherited_middleware: usize,
    pub(in crate::server) companions: Vec<AttachCompanion>,
    /// Gets the events that have no handler, in place of companions and fallbacks.
    pub(in crate::server) sink: Option<EventSink>,
    pub(in crate::server) recovery_checker: Option<Arc<dyn RecoveryChecker>>,
    /// Set by [`NamespaceHandle::public`].
    pub(in crate::server) is_public: bool,
}

impl Handlers {
    /// Whether there is no handler and no middleware.
    pub(in crate::server) fn is_empty(&self) -> bool {
        let lists =
            [&self.connect, &self.disconnecting, &self.disconnect, &self.error, &self.fallbacks];
        lists.iter().all(|list| list.is_empty())
            && self.events.is_empty()
            && self.server_events.is_empty()
            && self.middleware.is_empty()
            && self.companions.is_empty()
    }

    /// Puts the handlers and the middleware of a parent before the existing ones.
    fn inherit(&mut self, parent: &Self) {
        self.connect.prepend_all(&parent.connect);
        self.disconnecting.prepend_all(&parent.disconnecting);
        self.disconnect.prepend_all(&parent.disconnect);
        self.error.prepend_all(&parent.error);
        self.events.prepend_all(&parent.events);
        self.fallbacks.prepend_all(&parent.fallbacks);
        for (event, inherited) in &parent.server_events {
            let own = self.server_events.entry(event.clone()).or_default();
            own.splice(..0, inherited.iter().cloned());
        }
        self.middleware.splice(..0, parent.middleware.iter().cloned());
        self.inherited_middleware = parent.middleware.len();
        self.companions.splice(..0, parent.companions.iter().cloned());
    }
}

/// Holds the [`Handlers`], which can change while events are handled.
#[derive(Default)]
pub(crate) struct HandlerRegistry {
    /// Read for every event, and rarely changed. So a change replaces the whole value.
    handlers: ArcSwap<Handlers>,
    /// Held during a change, so that no other change is lost.
    changing: Mutex<()>,
}

impl HandlerRegistry {
    /// Returns the current handlers. Later changes do not affect the returned value.
    pub(crate) fn handlers(&self) -> Guard<Arc<Handlers>> {
        self.handlers.load()
    }

    pub(in crate::server) fn change<R>(&self, change: impl FnOnce(&mut Handlers) -> R) -> R {
        let guard = self.changing.locked_despite_panics();
        let mut handlers = Handlers::clone(&self.handlers.load());
        let result = change(&mut handlers);
        let previous = self.handlers.swap(Arc::new(handlers));
        // The destructor of a removed handler may change the handlers too.
        drop(guard);
        drop(previous);
        result
    }
}
