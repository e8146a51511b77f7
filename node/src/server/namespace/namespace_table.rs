//! Creates, finds and removes the namespaces of the server.

use std::any::type_name;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytestring::ByteString;
use futures_util::{FutureExt as _, TryFutureExt as _};
use regex::Regex;
use serde_json::Value;
use tracing::error;

use super::declarations::with_slash;
use super::dynamic::{InvalidPattern, ParentNamespace};
use crate::adapter::{DeliveryMode, RecoveryConfig, WindowLimit};
use crate::server::base::parent_rule::{NoWorker, Rule, Undecided};
use crate::server::base::rejection::Rejection;
use crate::server::objects::namespace_object::{
    AskedDelivery, NamespaceHandle, NamespaceInner, Origin, ParentInner,
};
use crate::server::objects::server_object::{Io, NewNamespace};

/// A parent with stateless children keeps empty ones while it has at most this many children. So an
/// application with a few namespaces does not create one anew for each emit. They take 5 MiB.
const SPARE_CHILDREN: usize = 256;

/// Keeps a dynamic namespace alive for one socket, from before its middleware runs until the
/// socket has left. The last guard removes the namespace when it is dropped.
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
    /// Registers a parent for all namespaces whose names match a regular expression (syntax of the
    /// crate `regex`). The server creates such a namespace when the first client connects to it.
    ///
    /// If several parents allow a name, the parent that was registered first gets the namespace.
    /// Returns [`InvalidPattern`] if `pattern` is not a valid regular expression.
    ///
    /// ```
    /// use flotilla::extractors::Rejection;
    /// use flotilla::prelude::*;
    /// use flotilla::server::InvalidPattern;
    ///
    /// async fn require_member(socket: Socket, session: Session) -> Result<(), Rejection> {
    ///     let is_member = session.get().get("tenant").is_some_and(|it| it == socket.namespace_name());
    ///     if is_member { Ok(()) } else { Err(Rejection::new("not a member")) }
    /// }
    ///
    /// fn register(io: &Io) -> Result<(), InvalidPattern> {
    ///     io.of_pattern(r"^/tenant-\d+$")?.guard(require_member);
    ///     Ok(())
    /// }
    /// ```
    pub fn of_pattern(&self, pattern: &str) -> Result<ParentNamespace, InvalidPattern> {
        let parent = self.add_parent(Rule::Pattern(Regex::new(pattern)?), None);
        for namespace in self.namespaces() {
            let is_separate = namespace.name() == "/" && !namespace.0.handlers().is_empty();
            if !is_separate && let Some(parent) = self.parent_by_name(namespace.name()) {
                self.adopt(&parent, &namespace.0);
            }
        }
        Ok(parent)
    }

    /// Registers a parent for all namespaces that the function `allows` accepts. The function gets
    /// the name of the namespace and the `auth` option of the client (`null` if the client has not
    /// set it). Prefer [`of_pattern`](Self::of_pattern) if a pattern can describe the names.
    ///
    /// ```
    /// # use flotilla::prelude::*;
    /// # fn register(io: &Io) {
    /// io.of_when(async |name: String, _auth| name.len() == 9)
    ///     .on("ping", async |ack: Ack| ack.send("pong"));
    /// # }
    /// ```
    ///
    /// The function decides for each client, also if [`of`](Self::of) has declared the name. The
    /// first client that it accepts makes the namespace a child, and no other parent can admit a
    /// client to that namespace. The function is not asked about `/` and other
    /// [`public`](NamespaceHandle::public) namespaces.
    ///
    /// Each namespace that gets handlers or middleware at startup must be public or a
    /// [`child`](ParentNamespace::child). Otherwise the node panics before it serves a client.
    ///
    /// If your application has several such parents, give each a [name](ParentNamespace::named).
    pub fn of_when<F, Fut>(&self, allows: F) -> ParentNamespace
    where
        F: Fn(String, Value) -> Fut + Send + Sync + 'static,
        Fut: Future<Output = bool> + Send + 'static,
    {
        let rule = Rule::when(move |name, auth| allows(name, auth).map(Ok));
        self.add_function_parent(rule, type_name::<F>())
    }

    /// Like [`of_when`](Self::of_when), for a function that can fail. After [`Rejection::retry`], the
    /// client reconnects. Any other rejection is its `connect_error`.
    ///
    /// ```
    /// use flotilla::extractors::Rejection;
    /// use flotilla::prelude::*;
    /// # #[derive(Clone)] struct Database;
    /// # impl Database { async fn has_tenant(&self, _: &str) -> std::io::Result<bool> { Ok(true) } }
    ///
    /// fn register(io: &Io) {
    ///     io.try_of_when(async |name: String, _auth| {
    ///         Io::current().state::<Database>().has_tenant(&name).await.map_err(Rejection::retry)
    ///     });
    /// }
    /// ```
    pub fn try_of_when<F, Fut>(&self, allows: F) -> ParentNamespace
    where
        F: Fn(String, Value) -> Fut + Send + Sync + 'static,
        Fut: Future<Output = Result<bool, Rejection>> + Send + 'static,
    {
        let rule = Rule::when(move |name, auth| allows(name, auth).map_err(Undecided::Rejected));
        self.add_function_parent(rule, type_name::<F>())
    }

    /// Like [`of_when`](Self::of_when), for the built-in services. `allows` runs only for a missing
    /// namespace. If it cannot decide, the client tries again. Clients choose the names, so empty
    /// children are removed even without `cleanup_empty_child_namespaces`, but for
    /// [`SPARE_CHILDREN`].
    pub(crate) fn add_built_in_parent<F, Fut>(&self, allows: F) -> ParentNamespace
    where
        F: Fn(String, Value) -> Fut + Send + Sync + 'static,
        Fut: Future<Output = Result<bool, NoWorker>> + Send + 'static,
    {
        let allows = move |name, auth| allows(name, auth).map_err(|NoWorker| Undecided::NoWorker);
        let parent = self.add_parent(Rule::when(allows), None);
        parent.0.has_stateless_children.store(true, Ordering::Relaxed);
        parent
    }

    fn add_function_parent(&self, rule: Rule, path: &str) -> ParentNamespace {
        let parent = self.add_parent(rule, Some(self.new_path_hash(path)));
        // At startup, the check runs when the application has made all its calls.
        if !self.is_starting() {
            self.check_declared_namespaces();
        }
        parent
    }

    fn add_parent(&self, rule: Rule, path_hash: Option<u64>) -> ParentNamespace {
        let parent = Arc::new(ParentInner::new(rule, path_hash));
        self.0.parents.rcu(|parents| {
            let mut parents = Vec::clone(parents);
            parents.push(parent.clone());
            parents
        });
        ParentNamespace(parent, Arc::downgrade(&self.0))
    }

    /// Registers a hook that runs for each new namespace except `/`, before the first client can
    /// connect to it (the event `new_namespace` in Socket.IO).
    ///
    /// The hook must not block: each thread that connects a client to the namespace waits for it.
    ///
    /// ```
    /// # use flotilla::prelude::*;
    /// # async fn example(io: Io) -> anyhow::Result<()> {
    /// io.on_new_namespace(|namespace| println!("{} was created", namespace.name()));
    /// # Ok(())
    /// # }
    /// ```
    pub fn on_new_namespace(&self, hook: impl Fn(NamespaceHandle) + Send + Sync + 'static) {
        let hook: NewNamespace = Arc::new(hook);
        self.0.new_namespace.rcu(|hooks| {
            let mut hooks = Vec::clone(hooks);
            hooks.push(hook.clone());
            hooks
        });
    }

    /// Calls `take` with the namespace, which is created if it does not exist. No namespace can be
    /// removed while `take` runs.
    pub(super) fn make<R>(
        &self,
        name: &str,
        asked: AskedDelivery,
        origin: Origin,
        parent: Option<Arc<ParentInner>>,
        take: impl FnOnce(&Arc<NamespaceInner>) -> R,
    ) -> R {
        let (mode, recovery) = self.delivery_of(name, asked, parent.as_deref());
        let mut namespaces =
            self.0.namespaces.write().expect("nothing panics while it holds the namespaces");
        if let Some(inner) = namespaces.get(name) {
            return take(inner);
        }
        let name = ByteString::from(name.to_owned());
        let adapter = self.cluster().adapter_with_exactly(&name, mode, recovery);
        let inner = Arc::new(NamespaceInner::new(self, adapter, asked, origin));
        if let Some(parent) = &parent {
            self.adopt(parent, &inner);
        }
        namespaces.insert(name, inner.clone());
        let taken = take(&inner);
        drop(namespaces);
        self.announce_namespace(&inner);
        taken
    }

    /// Makes a namespace without a parent a child of `parent`. Also renews the key that the next
    /// sockets of a child store.
    pub(super) fn adopt(&self, parent: &Arc<ParentInner>, namespace: &Arc<NamespaceInner>) {
        parent.adopt(namespace);
        if namespace.is_child_of(parent) {
            namespace.adapter.set_parent_key(self.key_to_store(namespace.name(), parent));
        }
    }

    pub(super) fn replace_namespace(&self, successor: NamespaceInner) -> Arc<NamespaceInner> {
        let inner = Arc::new(successor);
        let mut namespaces =
            self.0.namespaces.write().expect("nothing panics while it holds the namespaces");
        if let Some(parent) = inner.parent() {
            parent.add_child(&inner);
            self.adopt(parent, &inner);
        }
        namespaces.insert(inner.name().clone(), inner.clone());
        inner
    }

    /// The settings override a parent, and a parent overrides the application's call.
    pub(super) fn delivery_of(
        &self,
        name: &str,
        asked: AskedDelivery,
        parent: Option<&ParentInner>,
    ) -> (DeliveryMode, Option<(RecoveryConfig, WindowLimit)>) {
        // A pattern that follows a function adopts a declared namespace only later.
        let by_pattern = || self.parent_by_pattern(name).filter(|_| name != "/");
        let of_parent = parent.map(ParentInner::mode).or_else(|| by_pattern().map(|it| it.mode()));
        let mode = self.configured_delivery(name).or(of_parent).or(asked.mode);
        let mode = mode.unwrap_or_default();
        (mode, self.recovery_of(name, mode, asked.recovery))
    }

    /// Whether the namespace has recovery, or would get it from the settings if it were created.
    pub(crate) fn has_recovery(&self, name: &str) -> bool {
        if let Some(namespace) = self.namespace(name) {
            return namespace.adapter.recovery().is_some();
        }
        self.recovery_of(name, self.configured_delivery(name).unwrap_or_default(), None).is_some()
    }

    /// The longest time after a disconnect in which the settings let a socket recover.
    pub(crate) fn longest_recovery(&self) -> std::time::Duration {
        let all = self.0.settings.recovery.values().chain(&self.0.settings.shared_recovery);
        all.map(|recovery| recovery.max_age).max().unwrap_or_default()
    }

    /// The recovery of a new namespace. `asked` is that of the application.
    fn recovery_of(
        &self,
        name: &str,
        mode: DeliveryMode,
        asked: Option<RecoveryConfig>,
    ) -> Option<(RecoveryConfig, WindowLimit)> {
        let shared = self.0.settings.shared_recovery;
        let asked = asked.map(|mut asked| {
            asked.skip_middlewares &= shared.is_none_or(|shared| shared.skip_middlewares);
            asked
        });
        match self.0.settings.recovery.get(name).copied().or(asked) {
            Some(own) => Some((own, WindowLimit::Own)),
            None if mode == DeliveryMode::Replicated => Some((shared?, WindowLimit::Shared)),
            None => None,
        }
    }

    /// Runs the hooks for a new namespace. Clients that connect to the namespace wait until the
    /// hooks have run, because a hook may add middleware.
    fn announce_namespace(&self, inner: &Arc<NamespaceInner>) {
        let namespace = NamespaceHandle(inner.clone());
        if namespace.name() != "/" {
            for hook in self.0.new_namespace.load().iter() {
                if catch_unwind(AssertUnwindSafe(|| hook(namespace.clone()))).is_err() {
                    error!(namespace = namespace.name(), "a hook for new namespaces panicked");
                }
            }
        }
        // Only this call sets it.
        let _ = inner.announced.set(());
    }

    /// Returns the namespace for a client that connects to it, or `None` if it does not exist.
    ///
    /// Blocks the thread while another thread runs the hooks for a new namespace. The hooks are
    /// synchronous and have begun, so the wait depends on no task. It ends when they return or
    /// panic. It has no timeout, because a client must not bypass middleware that a hook adds.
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

    /// Like [`enter_namespace`](Self::enter_namespace), but creates the namespace as a child of
    /// `parent` if it does not exist.
    pub(crate) fn enter_child_namespace(
        &self,
        name: &str,
        parent: &Arc<ParentInner>,
    ) -> (Arc<NamespaceInner>, Option<NamespaceGuard>) {
        let (inner, guard) = self.enter_or_create(name, Some(parent.clone()));
        if inner.origin == Origin::Dynamic || parent.checks_each_client() || parent.matches(name) {
            self.adopt(parent, &inner);
        }
        (inner, guard)
    }

    /// Enters a namespace for a worker's call. A missing namespace becomes a child of `fallback`
    /// only if no parent of the application can accept its name. If that depends on a function of
    /// `of_when`, the namespace has no parent until one accepts a client.
    pub(crate) fn enter_namespace_without_client(
        &self,
        name: &str,
        fallback: &Arc<ParentInner>,
    ) -> (Arc<NamespaceInner>, Option<NamespaceGuard>) {
        self.enter_namespace(name).unwrap_or_else(|| {
            let first = self.possible_parents(name).into_iter().next();
            let parent = first.unwrap_or_else(|| fallback.clone());
            self.enter_or_create(name, (!parent.checks_each_client()).then_some(parent))
        })
    }

    fn enter_or_create(
        &self,
        name: &str,
        parent: Option<Arc<ParentInner>>,
    ) -> (Arc<NamespaceInner>, Option<NamespaceGuard>) {
        let take = |inner: &Arc<NamespaceInner>| (inner.clone(), self.guard_namespace(inner));
        let asked = AskedDelivery::default();
        let (inner, guard) = self.make(name, asked, Origin::Dynamic, parent, take);
        inner.announced.wait();
        (inner, guard)
    }

    /// Whether the namespace is removed with its last socket. This can change from true to false
    /// when the namespace gets a parent, but never back.
    fn is_removable(&self, namespace: &NamespaceInner) -> bool {
        let is_stateless =
            namespace.parent().is_none_or(|it| it.has_stateless_children.load(Ordering::Relaxed));
        // A declared child would lose its own handlers, middleware and recovery.
        // With recovery, a namespace knows how far it has delivered. Few have a window of their own.
        namespace.origin == Origin::Dynamic
            && (self.0.settings.cleanup_empty_child_namespaces
                || (is_stateless && namespace.adapter.window_limit() != Some(WindowLimit::Own)))
    }

    /// Returns a guard for one more socket, if the namespace is to be removed with its last
    /// socket. The caller must hold the lock of the namespaces.
    fn guard_namespace(&self, namespace: &Arc<NamespaceInner>) -> Option<NamespaceGuard> {
        self.is_removable(namespace).then(|| {
            namespace.guarded_sockets.fetch_add(1, Ordering::AcqRel);
            NamespaceGuard { io: self.clone(), namespace: namespace.clone() }
        })
    }

    /// Removes a dynamic namespace, unless another socket has entered it since the last one left.
    fn remove_child(&self, namespace: &Arc<NamespaceInner>) {
        let has_room = |parent: &Arc<ParentInner>| parent.children().len() <= SPARE_CHILDREN;
        if !self.0.settings.cleanup_empty_child_namespaces
            && namespace.parent().is_some_and(has_room)
        {
            return;
        }
        let mut namespaces =
            self.0.namespaces.write().expect("nothing panics while it holds the namespaces");
        let name = namespace.name();
        let is_known = namespaces.get(name).is_some_and(|known| Arc::ptr_eq(known, namespace));
        let is_unused = namespace.guarded_sockets.load(Ordering::Acquire) == 0;
        if is_known && is_unused && self.is_removable(namespace) {
            namespaces.remove(name);
            self.cluster().retire(&namespace.adapter);
            if let Some(parent) = namespace.parent() {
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

    /// Whether every namespace is `/`, or is or would be a child of `parent`.
    pub(crate) fn has_only_children_of(&self, parent: &ParentNamespace) -> bool {
        let namespaces =
            self.0.namespaces.read().expect("nothing panics while it holds the namespaces");
        let is_it = |other: &Arc<ParentInner>| Arc::ptr_eq(other, &parent.0);
        self.parents().iter().all(is_it)
            && namespaces.values().all(|inner| inner.parent().is_some() || **inner.name() == *"/")
    }

    /// Whether the namespace exists on this node.
    pub fn has_namespace(&self, name: &str) -> bool {
        self.namespace(&with_slash(name)).is_some()
    }
}
