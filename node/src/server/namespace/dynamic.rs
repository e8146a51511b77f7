//! Dynamic namespaces: a *parent* creates a child namespace when the first client connects to a
//! name that the parent allows.
//!
//! Children are created and removed under the server's lock of the namespaces, and the sockets of
//! a child are counted under the same lock. So no socket can enter a namespace that is being
//! removed. When a child is removed, its adapter is retired and its delivery task ends. If the
//! application has kept a handle and the child is created again, the handle uses the new adapter
//! (`Adapter::current_or_retired`).

use std::fmt;
use std::future::Future;
use std::sync::{Arc, OnceLock, Weak};

use bytestring::ByteString;
use serde::Serialize;
use tracing::{debug, warn};

use super::{middleware, parent_keys, server_side};
use crate::adapter::{ConnectAuth, DeliveryMode, Outbox};
use crate::server::auth::Credentials;
use crate::server::base::connect_error::ConnectError;
use crate::server::base::listeners::Listeners;
use crate::server::base::parent_rule::{Rule, Undecided};
use crate::server::base::rejection::{Rejection, Verdict};
use crate::server::base::token_refusals;
use crate::server::broadcast::into_rooms::IntoRooms;
use crate::server::broadcast::operator::Operator;
use crate::server::broadcast::receipts::Agreed;
use crate::server::broadcast::typed_event::{EventFor, TypedEvent};
use crate::server::handlers::failure_ack::INTERNAL_ERROR;
use crate::server::handlers::guard::{self, Middleware};
use crate::server::handlers::handler;
use crate::server::handlers::handler::{Handler, boxed};
use crate::server::handlers::reserved_events::{check_namespace_event, check_server_event};
use crate::server::handlers::typed_handler::{self, TypedHandler};
use crate::server::objects::handler_call::{BoxHandler, ServerEvent};
use crate::server::objects::namespace_object::{Handlers, NamespaceHandle, ParentInner};
use crate::server::objects::server_object::{Io, IoInner};
use crate::server::objects::socket_object::Socket;
use crate::server::socket::companions::{self, MakeCompanion};
use crate::transport::Handshake;
use crate::util::errors::write_with_causes;
use crate::util::limits::WarningLimit;

/// The pattern of [`Io::of_pattern`] is not a valid regular expression.
#[derive(thiserror::Error)]
#[error("invalid namespace pattern")]
pub struct InvalidPattern(#[from] regex::Error);

impl fmt::Debug for InvalidPattern {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write_with_causes(self, f)
    }
}

impl Io {
    /// Returns the parent that was registered with exactly this pattern.
    pub(crate) fn parent_of_pattern(&self, pattern: &str) -> Option<ParentNamespace> {
        let has_pattern = |parent: &&Arc<ParentInner>| match &parent.rule {
            Rule::Pattern(known) => known.as_str() == pattern,
            Rule::When(_) => false,
        };
        let parent = self.parents().iter().find(has_pattern).cloned()?;
        Some(ParentNamespace(parent, Arc::downgrade(&self.0)))
    }
}

/// The search for a parent that allows the namespace of a CONNECT.
///
/// The search can take time, because it calls async functions of the application. At the end, it
/// wakes the connection, which owns this value.
pub(crate) struct ParentSearch {
    pub(crate) name: ByteString,
    pub(crate) auth: ConnectAuth,
    found: Arc<OnceLock<FoundParent>>,
}

/// The parent that allows a name, if there is one.
pub(crate) type FoundParent = Result<Option<Arc<ParentInner>>, SearchFailure>;

#[derive(Clone, Debug)]
pub(crate) enum SearchFailure {
    Refused(ConnectError),
    NoWorker,
    /// The function of a parent has failed temporarily.
    Retry,
}

impl ParentSearch {
    /// Starts the search. It asks `parents` in order, and ends at the first one that allows the name.
    pub(crate) fn start(
        io: &Io,
        parents: Arc<Vec<Arc<ParentInner>>>,
        name: ByteString,
        auth: ConnectAuth,
        handshake: Arc<Handshake>,
        outbox: Arc<Outbox>,
    ) -> Self {
        let found = Arc::new(OnceLock::new());
        let result = found.clone();
        let (wanted_name, client_auth) = (name.clone(), auth.text.clone());
        let tokens = io.tokens().cloned();
        let server = io.clone();
        let search = async move {
            let shown = Credentials { auth: client_auth.as_deref(), headers: &handshake.headers };
            // A client without a valid token must not create a namespace, which takes memory.
            let first = if let Some(tokens) = tokens
                && tokens.checks(&wanted_name, shown)
                && let Err(refusal) = tokens.admit(shown, server.cluster()).await
            {
                let Some(error) = token_refusals::refuse(&refusal, &outbox) else { return };
                Err(SearchFailure::Refused(error))
            } else {
                first_allowing(&server, &parents, &wanted_name, client_auth.as_ref()).await
            };
            // Only this call sets it.
            let _ = result.set(first);
            outbox.nudge();
        };
        handler::run_own_work(Box::pin(search), io.cluster());
        Self { name, auth, found }
    }

    /// Returns `None` while the search runs.
    pub(crate) fn result(&self) -> Option<FoundParent> {
        self.found.get().cloned()
    }
}

pub(super) async fn first_allowing(
    io: &Io,
    parents: &[Arc<ParentInner>],
    name: &str,
    auth: Option<&ByteString>,
) -> FoundParent {
    let mut has_panicked = false;
    for parent in parents {
        match io.run_hook(parent.rule.allows(name, auth)).await {
            Ok(true) => return Ok(Some(parent.clone())),
            Ok(false) => {}
            Err(Undecided::Panicked) => has_panicked = true,
            Err(Undecided::NoWorker) => return Err(SearchFailure::NoWorker),
            Err(Undecided::Rejected(rejection)) => return Err(failure_of(&rejection, name)),
        }
    }
    // The name is valid if the namespace exists, so the panic probably has a temporary cause.
    if has_panicked && io.namespace(name).is_some() {
        return Err(SearchFailure::Retry);
    }
    Ok(None)
}

fn failure_of(rejection: &Rejection, namespace: &str) -> SearchFailure {
    static WARNINGS: WarningLimit = WarningLimit::new();
    let (error, failure) = match rejection.verdict() {
        Verdict::Refuse(error) => return SearchFailure::Refused(error.clone()),
        Verdict::Retry(cause) => (cause, SearchFailure::Retry),
        Verdict::Internal(cause) => {
            (cause, SearchFailure::Refused(ConnectError::new(INTERNAL_ERROR)))
        }
    };
    // Clients choose the namespace, so it cannot be the key of the limit.
    if WARNINGS.admit("try_of_when") {
        warn!(namespace, error, "the function of a dynamic namespace failed");
    } else {
        debug!(namespace, error, "the function of a dynamic namespace failed");
    }
    failure
}

/// A parent of dynamic namespaces: the server creates a child namespace when the first client
/// connects to it.
///
/// The handlers and the middleware of a parent apply to all its children, also to those that exist
/// already. The parent's middleware runs before a child's own. An emit reaches the children of all
/// nodes.
///
/// ```
/// # use flotilla::prelude::*;
/// # fn register(io: &Io) -> Result<(), flotilla::server::InvalidPattern> {
/// let workspaces = io.of_pattern(r"^/workspace-\d+$")?;
/// workspaces.on_connect(async |socket: Socket| socket.emit("welcome", socket.namespace_name()));
/// workspaces.emit("maintenance", "at noon");
/// # Ok(())
/// # }
/// ```
#[derive(Clone)]
pub struct ParentNamespace(pub(crate) Arc<ParentInner>, pub(in crate::server) Weak<IoInner>);

impl ParentNamespace {
    /// Sets the delivery mode of children that are created from now on. The settings of the node
    /// take precedence.
    pub fn delivery(&self, mode: DeliveryMode) -> &Self {
        self.0.set_mode(mode);
        self
    }

    /// Identifies a parent of [`Io::of_when`] in the cluster by `name`, and not by its position
    /// among these parents. A new version of the application can then add, remove and reorder them.
    ///
    /// # Panics
    ///
    /// Panics if this parent already has a name, or if another parent has this one.
    #[track_caller]
    pub fn named(&self, name: &str) -> &Self {
        let key = parent_keys::name_key(name);
        let is_taken = |io: Io| io.parents().iter().any(|it| it.name_key.get() == Some(&key));
        let is_new = !self.server().is_some_and(is_taken) && self.0.name_key.set(key).is_ok();
        assert!(is_new, "cannot name a parent {name:?}; give each parent one name of its own");
        self
    }

    pub(super) fn server(&self) -> Option<Io> {
        self.1.upgrade().map(Io)
    }

    fn append(
        &self,
        list: fn(&mut Handlers) -> &mut Listeners<BoxHandler>,
        handler: &BoxHandler,
    ) -> &Self {
        self.0.add(|handlers| _ = list(handlers).append(handler.clone()));
        self
    }

    fn append_for_event(&self, event: &str, handler: &BoxHandler) -> &Self {
        self.0.add(|handlers| _ = handlers.events.append(event, handler.clone()));
        self
    }

    /// Adds a connect handler to all children: see [`NamespaceHandle::on_connect`].
    pub fn on_connect<Args>(&self, handler: impl Handler<Args>) -> &Self {
        self.append(|handlers| &mut handlers.connect, &boxed(handler))
    }

    /// Adds an event handler to all children: see [`NamespaceHandle::on`].
    #[track_caller]
    pub fn on<Args>(&self, event: &str, handler: impl Handler<Args>) -> &Self {
        check_namespace_event(self.server(), event);
        self.on_unchecked(event, handler)
    }

    /// See [`NamespaceHandle::on_unchecked`].
    pub(crate) fn on_unchecked<Args>(&self, event: &str, handler: impl Handler<Args>) -> &Self {
        self.append_for_event(event, &boxed(handler))
    }

    /// Adds the handler of a typed event to all children: see [`NamespaceHandle::on_typed`].
    #[track_caller]
    pub fn on_typed<P, A, S>(
        &self,
        event: TypedEvent<P, A>,
        handler: impl TypedHandler<P, A, S>,
    ) -> &Self {
        check_namespace_event(self.server(), event.name());
        self.append_for_event(event.name(), &typed_handler::boxed(handler))
    }

    pub(crate) fn on_fallback<Args>(&self, handler: impl Handler<Args>) {
        self.append(|handlers| &mut handlers.fallbacks, &boxed(handler));
    }

    /// Adds a handler to all children: see [`NamespaceHandle::on_disconnecting`].
    pub fn on_disconnecting<Args>(&self, handler: impl Handler<Args>) -> &Self {
        self.append(|handlers| &mut handlers.disconnecting, &boxed(handler))
    }

    /// Adds a handler to all children: see [`NamespaceHandle::on_disconnect`].
    pub fn on_disconnect<Args>(&self, handler: impl Handler<Args>) -> &Self {
        self.append(|handlers| &mut handlers.disconnect, &boxed(handler))
    }

    /// Adds a handler to all children: see [`NamespaceHandle::on_error`].
    pub fn on_error<Args>(&self, handler: impl Handler<Args>) -> &Self {
        self.append(|handlers| &mut handlers.error, &boxed(handler))
    }

    /// Adds a handler to all children: see [`NamespaceHandle::on_server_event`]. It also runs for a
    /// child that has no client on this node.
    #[track_caller]
    pub fn on_server_event<F, Fut>(&self, event: &str, handler: F) -> &Self
    where
        F: Fn(ServerEvent) -> Fut + Send + Sync + 'static,
        Fut: Future<Output = ()> + Send + 'static,
    {
        check_server_event(self.server(), event);
        let handler = server_side::boxed(handler);
        self.0.add(|all| all.server_events.entry(event.into()).or_default().push(handler.clone()));
        self
    }

    /// Adds middleware to all children: see [`NamespaceHandle::with`].
    pub fn with<F, Fut>(&self, middleware: F) -> &Self
    where
        F: Fn(Socket) -> Fut + Send + Sync + 'static,
        Fut: Future<Output = Result<(), ConnectError>> + Send + 'static,
    {
        let middleware = middleware::boxed(middleware);
        self.0.add(|handlers| {
            handlers.middleware.insert(handlers.inherited_middleware, middleware.clone());
            handlers.inherited_middleware += 1;
        });
        self
    }

    /// Like [`with`](Self::with): see [`NamespaceHandle::guard`].
    pub fn guard<Args>(&self, middleware: impl Middleware<Args>) -> &Self {
        self.with(guard::adapt(middleware))
    }

    /// Returns the children that exist on this node, sorted by name.
    pub fn children(&self) -> Vec<NamespaceHandle> {
        let mut children: Vec<_> =
            self.0.children().values().filter_map(Weak::upgrade).map(NamespaceHandle).collect();
        children.sort_unstable_by(|a, b| a.name().cmp(b.name()));
        children
    }

    /// Selects the sockets of all children that exist now, on any node. This node learns of the
    /// others' children within milliseconds.
    pub fn operator(&self) -> ParentOperator {
        let mut children = self.children();
        if let Some(io) = self.server() {
            let is_own = |parent: Arc<ParentInner>| Arc::ptr_eq(&parent, &self.0);
            // A declared namespace has no parent on this node until a client of this node enters.
            let may_be_own = |name: &str| {
                io.namespace(name).is_none_or(|it| io.parents_to_ask(&it).into_iter().any(is_own))
            };
            let state = io.cluster().view();
            let remote = state.namespaces().filter(|name| {
                children.binary_search_by(|child| child.name().cmp(name)).is_err()
                    && io.parent_by_key(name, state.parent_key(name)).is_some_and(is_own)
                    && may_be_own(name)
            });
            let remote: Vec<_> = remote.map(|name| io.find_or_address(name, &self.0)).collect();
            children.extend(remote);
        }
        ParentOperator(children.iter().map(NamespaceHandle::operator).collect())
    }

    /// Selects the sockets of all children that are in these rooms: see
    /// [`Operator::to`](crate::server::Operator::to).
    pub fn to(&self, rooms: impl IntoRooms) -> ParentOperator {
        self.operator().to(rooms)
    }

    /// Selects the sockets of all children that are in none of these rooms: see
    /// [`Operator::except`](crate::server::Operator::except).
    pub fn except(&self, rooms: impl IntoRooms) -> ParentOperator {
        self.operator().except(rooms)
    }

    /// Sends an event to the sockets of all children: see
    /// [`Operator::emit`](crate::server::Operator::emit).
    pub fn emit<A: Serialize>(&self, event: impl EventFor<A>, args: A) -> Agreed {
        self.operator().emit(event, args)
    }

    /// Adds a companion to the new sockets of all children: see
    /// [`NamespaceHandle::add_companion`].
    pub(crate) fn add_companion(&self, make: MakeCompanion) {
        let attach = companions::attacher(make);
        self.0.add(|handlers| handlers.companions.push(attach.clone()));
    }
}

/// Selects sockets of all children of a [`ParentNamespace`].
///
/// As in Socket.IO, `fetch_sockets` is not available for a parent: call it on each child.
#[derive(Clone)]
pub struct ParentOperator(Vec<Operator>);

impl ParentOperator {
    /// See [`Operator::to`].
    pub fn to(self, rooms: impl IntoRooms) -> Self {
        let rooms = rooms.into_rooms();
        self.each(|operator| operator.to(rooms.clone()))
    }

    /// See [`Operator::except`].
    pub fn except(self, rooms: impl IntoRooms) -> Self {
        let rooms = rooms.into_rooms();
        self.each(|operator| operator.except(rooms.clone()))
    }

    /// See [`Operator::local`].
    pub fn local(self) -> Self {
        self.each(Operator::local)
    }

    /// See [`Operator::volatile`].
    pub fn volatile(self) -> Self {
        self.each(Operator::volatile)
    }

    /// See [`Operator::compress`].
    pub fn compress(self, compress: bool) -> Self {
        self.each(|operator| operator.compress(compress))
    }

    /// Sends an event to the selected sockets. Resolves when the emits to all children have ended.
    /// If any emit failed, the result is the first error.
    pub fn emit<A: Serialize>(self, event: impl EventFor<A>, args: A) -> Agreed {
        self.0.into_iter().map(|operator| operator.emit(event.event_name(), &args)).collect()
    }

    fn each(self, step: impl Fn(Operator) -> Operator) -> Self {
        Self(self.0.into_iter().map(step).collect())
    }
}
