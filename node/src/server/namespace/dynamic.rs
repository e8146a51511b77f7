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

use crate::adapter::{ConnectAuth, DeliveryMode, Outbox};
use crate::server::auth::Credentials;
use crate::server::base::connect_error::ConnectError;
use crate::server::base::parent_rule::{NoWorker, Rule};
use crate::server::base::token_refusals;
use crate::server::broadcast::into_rooms::IntoRooms;
use crate::server::broadcast::operator::Operator;
use crate::server::broadcast::receipts::Agreed;
use crate::server::handlers::guard::{self, Middleware};
use crate::server::handlers::handler;
use crate::server::handlers::handler::Handler;
use crate::server::objects::handler_call::ServerEvent;
use crate::server::objects::namespace_object::{NamespaceHandle, PATTERN_KEY, ParentInner};
use crate::server::objects::server_object::{Io, IoInner};
use crate::server::objects::socket_object::Socket;
use crate::server::socket::companions::MakeCompanion;
use crate::transport::Handshake;
use crate::util::errors::write_with_causes;

/// The pattern of [`Io::of_pattern`] is not a valid regular expression.
#[derive(thiserror::Error)]
#[error("invalid pattern of namespaces")]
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
        let cluster = io.cluster().clone();
        let search = async move {
            let shown = Credentials { auth: client_auth.as_deref(), headers: &handshake.headers };
            // A client without a valid token must not create a namespace, which takes memory.
            let first = if let Some(tokens) = tokens
                && tokens.checks(&wanted_name, shown)
                && let Err(refusal) = tokens.admit(shown, &cluster).await
            {
                let Some(error) = token_refusals::refuse(&refusal, &outbox) else { return };
                Err(SearchFailure::Refused(error))
            } else {
                first_allowing(&parents, &wanted_name, client_auth.as_ref()).await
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

async fn first_allowing(
    parents: &[Arc<ParentInner>],
    name: &ByteString,
    auth: Option<&ByteString>,
) -> FoundParent {
    for parent in parents {
        if parent.rule.allows(name, auth).await.map_err(|NoWorker| SearchFailure::NoWorker)? {
            return Ok(Some(parent.clone()));
        }
    }
    Ok(None)
}

/// A parent of dynamic namespaces: the server creates a child namespace when the first client
/// connects to it.
///
/// A new child gets the handlers and the middleware that the parent has at that moment. An emit
/// reaches the children of all nodes.
#[derive(Clone)]
pub struct ParentNamespace(pub(crate) Arc<ParentInner>, pub(in crate::server) Weak<IoInner>);

impl ParentNamespace {
    /// Sets the delivery mode of children that are created from now on. The settings of the node
    /// take precedence.
    pub fn delivery(&self, mode: DeliveryMode) -> &Self {
        self.0.set_mode(mode);
        self
    }

    /// Adds a connect handler to all children that are created from now on: see
    /// [`NamespaceHandle::on_connect`].
    pub fn on_connect<Args>(&self, handler: impl Handler<Args>) -> &Self {
        self.0.registry().on_connect(handler);
        self
    }

    /// Adds an event handler to all children that are created from now on: see
    /// [`NamespaceHandle::on`].
    pub fn on<Args>(&self, event: &str, handler: impl Handler<Args>) -> &Self {
        self.0.registry().on(event, handler);
        self
    }

    pub(crate) fn on_fallback<Args>(&self, handler: impl Handler<Args>) {
        self.0.registry().on_fallback(handler);
    }

    /// Adds a handler to all children that are created from now on: see
    /// [`NamespaceHandle::on_disconnecting`].
    pub fn on_disconnecting<Args>(&self, handler: impl Handler<Args>) -> &Self {
        self.0.registry().on_disconnecting(handler);
        self
    }

    /// Adds a handler to all children that are created from now on: see
    /// [`NamespaceHandle::on_disconnect`].
    pub fn on_disconnect<Args>(&self, handler: impl Handler<Args>) -> &Self {
        self.0.registry().on_disconnect(handler);
        self
    }

    /// Adds a handler to all children that are created from now on: see
    /// [`NamespaceHandle::on_error`].
    pub fn on_error<Args>(&self, handler: impl Handler<Args>) -> &Self {
        self.0.registry().on_error(handler);
        self
    }

    /// Adds a handler to all children that are created from now on: see
    /// [`NamespaceHandle::on_server_event`].
    pub fn on_server_event<F, Fut>(&self, event: &str, handler: F) -> &Self
    where
        F: Fn(ServerEvent) -> Fut + Send + Sync + 'static,
        Fut: Future<Output = ()> + Send + 'static,
    {
        self.0.registry().on_server_event(event, handler);
        self
    }

    /// Adds middleware to all children that are created from now on: see
    /// [`NamespaceHandle::with`].
    pub fn with<F, Fut>(&self, middleware: F) -> &Self
    where
        F: Fn(Socket) -> Fut + Send + Sync + 'static,
        Fut: Future<Output = Result<(), ConnectError>> + Send + 'static,
    {
        self.0.registry().with(middleware);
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
        if let Some(io) = self.1.upgrade().map(Io) {
            let is_own = |parent: Arc<ParentInner>| Arc::ptr_eq(&parent, &self.0);
            let parents = io.parents();
            let mut earlier = parents.iter().take_while(|parent| !Arc::ptr_eq(parent, &self.0));
            let follows_guard = earlier.any(|parent| parent.key != 0);
            let is_child = |name: &str, key| match key {
                // Sockets from below feature level 11 have no key, also those of `of_when`.
                0 if follows_guard => false,
                0 | PATTERN_KEY => io.parent_by_pattern(name).is_some_and(is_own),
                key => key == self.0.key,
            };
            let state = io.cluster().view();
            let remote = state.namespaces().filter(|name| {
                is_child(name, state.parent_key(name))
                    && children.binary_search_by(|child| child.name().cmp(name)).is_err()
                    && io.namespace(name).is_none_or(|it| it.parent.clone().is_some_and(is_own))
            });
            let remote: Vec<_> = remote.map(|name| io.address(name, Some(&self.0))).collect();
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
    pub fn emit(&self, event: &str, args: impl Serialize) -> Agreed {
        self.operator().emit(event, args)
    }

    /// Adds a companion to the sockets of all children that are created from now on: see
    /// [`NamespaceHandle::add_companion`].
    pub(crate) fn add_companion(&self, make: MakeCompanion) {
        self.0.registry().add_companion(make);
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
    pub fn emit(self, event: &str, args: impl Serialize) -> Agreed {
        self.0.into_iter().map(|operator| operator.emit(event, &args)).collect()
    }

    fn each(self, step: impl Fn(Operator) -> Operator) -> Self {
        Self(self.0.into_iter().map(step).collect())
    }
}
