//! Decides which parent a declared namespace has, and which parents must accept its clients.
//!
//! A pattern decides by the name, so it becomes the parent immediately. A function of `of_when` also
//! sees the client. When it rejects one, the node cannot tell whether the name or the client was
//! wrong. So in an application with such a function, a client enters a namespace only if a parent
//! accepts it, or if the namespace is public. The first accepted client gives the namespace its
//! parent, unless the application has done so with [`ParentNamespace::child`].

use std::sync::Arc;

use tracing::{error, warn};

use super::declarations::with_slash;
use super::dynamic::ParentNamespace;
use crate::server::objects::namespace_object::{
    AskedDelivery, NamespaceHandle, NamespaceInner, Origin, ParentInner,
};
use crate::server::objects::server_object::Io;
use crate::util::limits::WarningLimit;

impl NamespaceHandle {
    /// Lets clients connect without asking the functions of [`Io::of_when`]. The namespace's own
    /// middleware still applies, and so does that of a matching [`Io::of_pattern`].
    ///
    /// You need this call only if your application uses `of_when`. `/` is always public.
    ///
    /// ```
    /// # use flotilla::prelude::*;
    /// # fn register(io: &Io) {
    /// io.of_when(async |name: String, _auth| name.starts_with("/tenant-"));
    /// io.of("/status").public().on("ping", async |ack: Ack| ack.send("pong"));
    /// # }
    /// ```
    ///
    /// # Panics
    ///
    /// Panics if the namespace is already the child of such a function.
    #[track_caller]
    pub fn public(&self) -> &Self {
        let name = self.name();
        let Some(io) = self.0.server().filter(|_| name != "/") else { return self };
        let declare = || io.declare(name, AskedDelivery::default()).0;
        let namespace = io.namespace(name).unwrap_or_else(declare);
        assert!(
            !namespace.parent().is_some_and(|parent| parent.checks_each_client()),
            "the namespace {name} is a child of of_when, so it cannot be public"
        );
        // The namespace must have the pattern's middleware before it opens.
        if let Some(parent) = io.parent_by_pattern(name) {
            io.adopt(&parent, &namespace);
        }
        namespace.registry().change(|handlers| handlers.is_public = true);
        self
    }
}

impl ParentNamespace {
    /// Declares the namespace `name` as a child of this parent, so that you can give it handlers of
    /// its own. The parent's function and middleware check each client, and no other parent is asked.
    ///
    /// ```
    /// # use flotilla::prelude::*;
    /// # fn register(io: &Io) {
    /// let vaults = io.of_when(async |name: String, auth: serde_json::Value| {
    ///     name.starts_with("/vault-") && auth["key"] == "right"
    /// });
    /// vaults.child("/vault-1").on("count", async |ack: Ack| ack.send(12));
    /// # }
    /// ```
    ///
    /// # Panics
    ///
    /// Panics if the namespace is public or has another parent, if this parent's pattern does not
    /// match the name, or if the server no longer exists.
    #[track_caller]
    pub fn child(&self, name: &str) -> NamespaceHandle {
        let io = self.server().expect("cannot declare a namespace after its node has stopped");
        let name = &*with_slash(name);
        let is_own = |parent: &Arc<ParentInner>| Arc::ptr_eq(parent, &self.0);
        let asked = AskedDelivery::default();
        if io.possible_parents(name).iter().any(is_own) {
            let parent = io.parent_by_name(name).unwrap_or_else(|| self.0.clone());
            let namespace =
                io.make(name, asked, Origin::Declared, Some(parent.clone()), Arc::clone);
            io.adopt(&parent, &namespace);
        }
        assert!(
            io.namespace(name).is_some_and(|namespace| namespace.is_child_of(&self.0)),
            "the namespace {name} cannot be a child of this parent: it is public, has another \
             parent, or does not match the pattern"
        );
        // This gives the parent's delivery mode to a namespace that was declared earlier.
        io.declare(name, asked)
    }
}

impl Io {
    /// Reports the namespaces with handlers that are neither public nor a child, in an application
    /// that uses `of_when`. They would refuse the clients for which they may have been written.
    /// Panics at startup, and logs an error later.
    pub(crate) fn check_declared_namespaces(&self) {
        let is_undecided = |namespace: &NamespaceHandle| {
            namespace.0.parent().is_none()
                && !self.parents_to_ask(&namespace.0).is_empty()
                && !namespace.0.handlers().is_empty()
        };
        let undecided: Vec<_> = self.namespaces().into_iter().filter(is_undecided).collect();
        let Some(first) = undecided.first().map(NamespaceHandle::name) else { return };
        let names: Vec<_> = undecided.iter().map(NamespaceHandle::name).collect();
        let namespaces = names.join(", ");
        let fix = format!(
            "call io.of({first:?}).public() if the function must not check its clients, or \
             parent.child({first:?}) if it must"
        );
        assert!(
            !self.is_starting(),
            "the application uses of_when, so each namespace with handlers must be public or a \
             child, but these are neither: {namespaces}; {fix}"
        );
        error!(namespaces, fix, "a late call of of_when closes namespaces that are not public");
    }

    /// Warns if no parent has accepted a client of a namespace that may be meant to be public.
    pub(in crate::server) fn warn_if_declared(&self, name: &str) {
        static WARNINGS: WarningLimit = WarningLimit::new();
        let declared = self.namespace(name).filter(|it| it.origin == Origin::Declared);
        if declared.is_some_and(|it| it.parent().is_none()) && WARNINGS.admit(name) {
            warn!(
                namespace = name,
                "a declared namespace rejects a client that of_when does not accept; call \
                 public() on the namespace to open it, or child() on its parent if the rejection \
                 is intended"
            );
        }
    }

    fn is_public(&self, name: &str) -> bool {
        name == "/" || self.namespace(name).is_some_and(|it| it.handlers().is_public)
    }

    /// Only patterns match: a function also needs the `auth` of a client.
    pub(super) fn parent_by_pattern(&self, name: &str) -> Option<Arc<ParentInner>> {
        self.parents().iter().find(|parent| parent.matches(name)).cloned()
    }

    /// The parents of the application that may accept `name`, in the order in which they are asked.
    pub(super) fn possible_parents(&self, name: &str) -> Vec<Arc<ParentInner>> {
        let is_possible = |parent: &&Arc<ParentInner>| {
            parent.matches(name) || (parent.checks_each_client() && !self.is_public(name))
        };
        self.parents().iter().filter(is_possible).cloned().collect()
    }

    /// The parent that the name alone decides: a matching pattern that follows no function.
    pub(super) fn parent_by_name(&self, name: &str) -> Option<Arc<ParentInner>> {
        self.possible_parents(name).into_iter().next().filter(|it| !it.checks_each_client())
    }

    /// One of these parents must accept a client of an existing namespace. If the list is empty,
    /// only the namespace's middleware decides.
    pub(in crate::server) fn parents_to_ask(
        &self,
        namespace: &NamespaceInner,
    ) -> Vec<Arc<ParentInner>> {
        match namespace.parent() {
            Some(parent) if parent.checks_each_client() => vec![parent.clone()],
            // A worker's call has created it, so clients are treated as if it did not exist.
            None if namespace.origin == Origin::Dynamic && !namespace.handlers().is_public => {
                self.parents().to_vec()
            }
            None if **namespace.name() != *"/" => self.possible_parents(namespace.name()),
            _ => Vec::new(),
        }
    }
}
