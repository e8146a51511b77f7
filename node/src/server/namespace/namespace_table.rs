//! Creates, finds and removes the namespaces of the server.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytestring::ByteString;
use regex::Regex;
use serde_json::Value;
use sha2::{Digest as _, Sha256};
use tracing::error;

use super::dynamic::{InvalidPattern, ParentNamespace};
use crate::adapter::{DeliveryMode, RecoveryConfig, WindowLimit};
use crate::server::base::parent_rule::{NoWorker, Rule};
use crate::server::objects::namespace_object::{
    AskedDelivery, NamespaceHandle, NamespaceInner, PATTERN_KEY, ParentInner,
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
    pub fn of_pattern(&self, pattern: &str) -> Result<ParentNamespace, InvalidPattern> {
        Ok(self.add_parent(Rule::Pattern(Regex::new(pattern)?), 0))
    }

    /// Registers a parent for all namespaces that the function `allows` accepts. The function gets
    /// the name of the namespace and the `auth` option of the client (`null` if the client has not
    /// set it).
    ///
    /// The function decides for each client. The first one that it accepts creates the namespace,
    /// and no other parent can admit a client to that namespace.
    pub fn of_when<F, Fut>(&self, allows: F) -> ParentNamespace
    where
        F: Fn(String, Value) -> Fut + Send + Sync + 'static,
        Fut: Future<Output = bool> + Send + 'static,
    {
        self.add_parent(Rule::when(allows), self.new_parent_key(std::any::type_name::<F>()))
    }

    /// The key follows the function's path, so a new version of the program may add other parents.
    /// The closures of one function have the same path, and get consecutive keys.
    fn new_parent_key(&self, path: &str) -> u64 {
        let hash = Sha256::digest(path).into_iter().take(7);
        let first = 1 + hash.fold(0, |number, byte| number << 8 | u64::from(byte));
        let parents = self.parents();
        (first.max(PATTERN_KEY + 1)..)
            .find(|key| parents.iter().all(|it| it.key != *key))
            .expect("the range is open")
    }

    /// Like [`of_when`](Self::of_when), for the built-in services. `allows` runs only for a missing
    /// namespace. If it cannot decide, the client tries again. Clients choose the names, so empty children are removed even without
    /// `cleanup_empty_child_namespaces`, but for [`SPARE_CHILDREN`].
    pub(crate) fn try_of_when<F, Fut>(&self, allows: F) -> ParentNamespace
    where
        F: Fn(String, Value) -> Fut + Send + Sync + 'static,
        Fut: Future<Output = Result<bool, NoWorker>> + Send + 'static,
    {
        let rule = Rule::When(Box::new(move |name, auth| Box::pin(allows(name, auth))));
        let parent = self.add_parent(rule, 0);
        parent.0.has_stateless_children.store(true, Ordering::Relaxed);
        parent
    }

    fn add_parent(&self, rule: Rule, key: u64) -> ParentNamespace {
        let parent = Arc::new(ParentInner::new(rule, key));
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
        adapter.set_parent_key(parent.as_ref().map_or(0, |parent| parent.stored_key()));
        let inner = Arc::new(NamespaceInner::new(adapter, asked, parent));
        if let Some(parent) = &inner.parent {
            parent.add_child(&inner);
        }
        namespaces.insert(name, inner.clone());
        let taken = take(&inner);
        drop(namespaces);
        self.announce_namespace(&inner);
        taken
    }

    pub(super) fn replace_namespace(&self, successor: NamespaceInner) -> Arc<NamespaceInner> {
        let inner = Arc::new(successor);
        let mut namespaces =
            self.0.namespaces.write().expect("nothing panics while it holds the namespaces");
        if let Some(parent) = &inner.parent {
            parent.add_child(&inner);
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
        let mode =
            self.configured_delivery(name).or_else(|| parent.map(ParentInner::mode)).or(asked.mode);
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

    /// Like [`enter_namespace`](Self::enter_namespace), for a name that no parent allows. Creates
    /// `/`, because clients can connect to it unless its parent refuses them.
    pub(crate) fn enter_namespace_without_parent(
        &self,
        name: &str,
    ) -> Option<(Arc<NamespaceInner>, Option<NamespaceGuard>)> {
        if name != "/" {
            return None;
        }
        self.of(name);
        self.enter_namespace(name).filter(|(namespace, _)| namespace.checking_parent().is_none())
    }

    /// Like [`enter_namespace`](Self::enter_namespace), but creates the namespace as a child of
    /// `parent` if it does not exist.
    pub(crate) fn enter_child_namespace(
        &self,
        name: &str,
        parent: &Arc<ParentInner>,
    ) -> (Arc<NamespaceInner>, Option<NamespaceGuard>) {
        let take = |inner: &Arc<NamespaceInner>| (inner.clone(), self.guard_namespace(inner));
        let (inner, guard) = self.make(name, AskedDelivery::default(), Some(parent.clone()), take);
        inner.announced.wait();
        (inner, guard)
    }

    /// Returns a guard for one more socket, if the namespace is to be removed with its last
    /// socket. The caller must hold the lock of the namespaces.
    fn guard_namespace(&self, namespace: &Arc<NamespaceInner>) -> Option<NamespaceGuard> {
        let (settings, parent) = (&self.0.settings, namespace.parent.as_ref()?);
        // With recovery, a namespace knows how far it has delivered. Few have a window of their own.
        let is_removable = settings.cleanup_empty_child_namespaces
            || (parent.has_stateless_children.load(Ordering::Relaxed)
                && namespace.adapter.window_limit() != Some(WindowLimit::Own));
        is_removable.then(|| {
            namespace.guarded_sockets.fetch_add(1, Ordering::AcqRel);
            NamespaceGuard { io: self.clone(), namespace: namespace.clone() }
        })
    }

    /// Removes a dynamic namespace, unless another socket has entered it since the last one left.
    fn remove_child(&self, namespace: &Arc<NamespaceInner>) {
        let has_room = |parent: &Arc<ParentInner>| parent.children().len() <= SPARE_CHILDREN;
        if !self.0.settings.cleanup_empty_child_namespaces
            && namespace.parent.as_ref().is_some_and(has_room)
        {
            return;
        }
        let mut namespaces =
            self.0.namespaces.write().expect("nothing panics while it holds the namespaces");
        let name = namespace.name();
        let is_known = namespaces.get(name).is_some_and(|known| Arc::ptr_eq(known, namespace));
        if is_known && namespace.guarded_sockets.load(Ordering::Acquire) == 0 {
            namespaces.remove(name);
            self.cluster().retire(&namespace.adapter);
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

    /// Whether every namespace is `/`, or is or would be a child of `parent`.
    pub(crate) fn has_only_children_of(&self, parent: &ParentNamespace) -> bool {
        let namespaces =
            self.0.namespaces.read().expect("nothing panics while it holds the namespaces");
        let is_it = |other: &Arc<ParentInner>| Arc::ptr_eq(other, &parent.0);
        self.parents().iter().all(is_it)
            && namespaces.values().all(|inner| inner.parent.is_some() || **inner.name() == *"/")
    }

    /// Whether the namespace exists on this node.
    pub fn has_namespace(&self, name: &str) -> bool {
        self.namespace(name).is_some()
    }
}
