//! [`SocketServer`]: binds controllers to namespaces.

use std::any::TypeId;
use std::fmt;
use std::future::Future;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use arc_swap::ArcSwap;

use super::call::{Call, Inject};
use super::controller::{Controller, Matcher};
use super::instance::event_matcher::EventMatcher;
use super::instance::{Binding, Instance};
use super::sequence::{AnySequence, DefaultSequence, Sequence};
use super::server_state::{ServerState, WaitingLimits};
use crate::server::guard::{self, Middleware};
use crate::server::{
    Companion, ConnectError, ExtractError, InvalidPattern, Io, NamespaceHandle, ParentNamespace,
    Socket,
};
use crate::util::errors::write_with_causes;

/// Binds controllers to the namespaces of a node. Cheap to clone.
#[derive(Clone)]
pub struct SocketServer {
    io: Io,
    shared: Arc<ServerState>,
}

/// The reason why a controller cannot be bound.
#[derive(thiserror::Error)]
pub enum RouteError {
    #[error("cannot bind {controller} to its namespaces")]
    Namespace { controller: &'static str, source: InvalidPattern },
    #[error("cannot subscribe {controller} to its events")]
    Events { controller: &'static str, source: regex::Error },
}

impl fmt::Debug for RouteError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write_with_causes(self, f)
    }
}

/// The namespace or namespaces to which a controller was bound.
#[derive(Clone)]
pub enum Routed {
    Namespace(NamespaceHandle),
    /// The parent of all namespaces that match the pattern.
    Pattern(ParentNamespace),
}

impl Routed {
    /// Like [`with`](Self::with): see [`NamespaceHandle::guard`].
    pub fn guard<Args>(&self, middleware: impl Middleware<Args>) -> &Self {
        self.with(guard::adapt(middleware))
    }

    /// Adds middleware, which decides whether a client may connect. It runs after the middleware
    /// that was added before.
    pub fn with<F, Fut>(&self, middleware: F) -> &Self
    where
        F: Fn(Socket) -> Fut + Send + Sync + 'static,
        Fut: Future<Output = Result<(), ConnectError>> + Send + 'static,
    {
        match self {
            Self::Namespace(namespace) => {
                namespace.with(middleware);
            }
            Self::Pattern(parent) => {
                parent.with(middleware);
            }
        }
        self
    }
}

impl SocketServer {
    /// Creates a server for the namespaces of `io`. They can have other handlers as well.
    pub fn new(io: &Io) -> Self {
        let sequence: Arc<dyn AnySequence> = Arc::new(DefaultSequence);
        let sequence = ArcSwap::from_pointee(sequence);
        let shared = ServerState { sequence, values: Mutex::default() };
        Self { io: io.clone(), shared: Arc::new(shared) }
    }

    pub fn io(&self) -> &Io {
        &self.io
    }

    /// Binds a controller to the namespace that its attribute names. Each socket that connects
    /// later gets an instance.
    pub fn controller<C: Controller>(&self) -> Result<Routed, RouteError> {
        self.shared.values().registered.insert(TypeId::of::<C>());
        self.route::<C>(C::namespace())
    }

    /// Binds a controller to `namespace` and ignores the namespace of its attribute. A controller
    /// that is bound to a namespace twice has two instances for each socket.
    pub fn route<C: Controller>(
        &self,
        namespace: impl Into<Matcher>,
    ) -> Result<Routed, RouteError> {
        let description = C::description();
        let matcher = EventMatcher::new(&description.subscriptions)
            .map_err(|source| RouteError::Events { controller: C::NAME, source })?;
        let routed = self
            .open(namespace.into())
            .map_err(|source| RouteError::Namespace { controller: C::NAME, source })?;
        let binding = Arc::new(Binding { description, matcher, shared: self.shared.clone() });
        let make =
            move |socket: &Socket| -> Arc<dyn Companion> { Instance::start(&binding, socket) };
        match &routed {
            Routed::Namespace(namespace) => {
                namespace.add_companion(Arc::new(make));
                if let Some(name) = C::namespace_name() {
                    self.shared.values().names.insert(name, namespace.name().to_owned());
                }
            }
            Routed::Pattern(parent) => parent.add_companion(Arc::new(make)),
        }
        Ok(routed)
    }

    fn open(&self, namespace: Matcher) -> Result<Routed, InvalidPattern> {
        match namespace {
            Matcher::Name(name) => Ok(Routed::Namespace(self.io.of(&name))),
            Matcher::Pattern(pattern) => {
                // If several parents match a name, the first one gets the namespace. So a second
                // parent with the same pattern would never get a socket.
                let parent = match self.io.parent_of_pattern(&pattern) {
                    Some(parent) => parent,
                    None => self.io.of_pattern(&pattern)?,
                };
                Ok(Routed::Pattern(parent))
            }
        }
    }

    /// Binds every type of the program that has the attribute `#[controller]`. Skips generic
    /// types, and types that [`controller`](Self::controller) has already bound.
    ///
    /// Returns the names of the types that it has bound. Types are bound in the order of their
    /// names.
    pub fn discover_and_register(&self) -> Result<Vec<&'static str>, RouteError> {
        let found = Discovered::all();
        let new = found.into_iter().filter(|found| !self.is_registered((found.type_id)()));
        new.map(|found| (found.register)(self).map(|_routed| found.name)).collect()
    }

    fn is_registered(&self, controller: TypeId) -> bool {
        self.shared.values().registered.contains(&controller)
    }

    /// Returns the namespace to which the attribute of a controller gives this name.
    pub fn namespace(&self, name: &str) -> Option<NamespaceHandle> {
        let path = self.shared.values().names.get(name).cloned()?;
        Some(self.io.of(&path))
    }

    /// Adds middleware for clients that connect to `/`, like LoopBack's `use`. For other
    /// namespaces, use [`Routed::with`].
    pub fn with<F, Fut>(&self, middleware: F) -> &Self
    where
        F: Fn(Socket) -> Fut + Send + Sync + 'static,
        Fut: Future<Output = Result<(), ConnectError>> + Send + 'static,
    {
        self.io.of("/").with(middleware);
        self
    }

    /// Adds middleware for clients that connect to any namespace. It runs before the middleware of
    /// the namespace, and no client can avoid it.
    pub fn with_everywhere<F, Fut>(&self, middleware: F) -> &Self
    where
        F: Fn(Socket) -> Fut + Send + Sync + 'static,
        Fut: Future<Output = Result<(), ConnectError>> + Send + 'static,
    {
        self.io.with(middleware);
        self
    }

    /// Replaces the [`Sequence`] of all controllers. The next event uses the new one.
    pub fn sequence(&self, sequence: impl Sequence) -> &Self {
        self.shared.sequence.store(Arc::new(Arc::new(sequence)));
        self
    }

    /// Sets the value that handlers get for a parameter of type [`State<T>`](super::State). A type
    /// has one value: a later call replaces it.
    pub fn state<T: Send + Sync + 'static>(&self, value: T) -> &Self {
        self.shared.values().states.insert(TypeId::of::<T>(), Arc::new(value));
        self
    }

    /// Sets how long `#[create]` and the connect handlers of a socket may take together. After
    /// this time the socket is disconnected. The default is 30 seconds.
    pub fn connect_limit(&self, limit: Duration) -> &Self {
        self.shared.values().connect_limit = Some(limit);
        self
    }

    /// Sets how many events of a socket, and how many bytes of them together, may wait for its
    /// connect handlers. The defaults are 256 events and 1 MiB. Further events are refused, with
    /// an error in their ack.
    pub fn waiting(&self, events: usize, bytes: usize) -> &Self {
        self.shared.values().waiting_limits = WaitingLimits { events, bytes };
        self
    }
}

impl fmt::Debug for SocketServer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SocketServer").finish_non_exhaustive()
    }
}

impl Call<'_> {
    /// The server to which the controller is bound.
    pub fn server(&self) -> SocketServer {
        SocketServer { io: self.context().socket.io(), shared: self.shared.clone() }
    }
}

impl Inject for SocketServer {
    fn inject(call: &Call<'_>) -> Result<Self, ExtractError> {
        Ok(call.server())
    }
}

/// A controller that `#[controller]` has added to the program's list.
pub struct Discovered {
    name: &'static str,
    type_id: fn() -> TypeId,
    register: fn(&SocketServer) -> Result<Routed, RouteError>,
}

impl Discovered {
    pub const fn of<C: Controller>() -> Self {
        Self { name: C::NAME, type_id: TypeId::of::<C>, register: SocketServer::controller::<C> }
    }

    /// All controllers, sorted by name, because the linker gives them no particular order.
    fn all() -> Vec<&'static Self> {
        let mut all: Vec<_> = inventory::iter::<Self>.into_iter().collect();
        all.sort_by_key(|found| found.name);
        all
    }
}

inventory::collect!(Discovered);
