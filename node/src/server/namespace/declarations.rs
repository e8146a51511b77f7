//! Tells a namespace that the application declares from one that it only addresses.
//!
//! Clients can enter a declared namespace. An addressed one is only a handle with a retired adapter,
//! which emits to the sockets that the name has on any node. Its first handler declares it.
//!
//! A declaration never opens a child without its parent's middleware: see `parent_choice.rs`.

use std::borrow::Cow;
use std::sync::Arc;
use std::thread;

use tracing::error;

use crate::adapter::{DeliveryMode, RecoveryConfig};
use crate::server::objects::namespace_object::{
    AskedDelivery, NamespaceHandle, NamespaceInner, Origin, ParentInner,
};
use crate::server::objects::server_object::Io;

impl Io {
    /// Returns the namespace `name`. As in Socket.IO, `"chat"` means `"/chat"`. Clients can always
    /// connect to `/`.
    ///
    /// In the function that registers your application, this call *declares* the namespace, so that
    /// clients can connect to it. Later it only addresses the namespace, unless you add a handler or
    /// middleware to the result. So an emit opens no namespace, and changes no dynamic one.
    ///
    /// A declared namespace has replicated delivery, unless the setting `namespaces."…".delivery`
    /// says otherwise. If the name matches an [`of_pattern`](Self::of_pattern), the namespace is a
    /// child of that parent, and has the parent's middleware and handlers. If the application calls
    /// [`of_when`](Self::of_when), a parent must accept each client, unless the namespace is
    /// [`public`](NamespaceHandle::public).
    pub fn of(&self, name: &str) -> NamespaceHandle {
        let name = &*with_slash(name);
        if let Some(inner) = self.namespace(name) {
            NamespaceHandle(inner)
        } else if name == "/" || self.is_starting() {
            self.declare(name, AskedDelivery::default())
        } else {
            self.address(name, self.parent_by_pattern(name).as_deref())
        }
    }

    /// Declares a namespace with the delivery mode `mode`. The settings of the node and the mode of
    /// a parent take precedence.
    ///
    /// At the start, this also changes a namespace that [`of`](Self::of) has declared. It panics
    /// there if it contradicts an earlier call. Later, it logs an error for a namespace that exists.
    ///
    /// ```
    /// # use flotilla::prelude::*;
    /// # async fn example(io: Io) -> anyhow::Result<()> {
    /// io.of_mode("/positions", DeliveryMode::Direct);
    /// # Ok(())
    /// # }
    /// ```
    pub fn of_mode(&self, name: &str, mode: DeliveryMode) -> NamespaceHandle {
        self.declare(name, AskedDelivery { mode: Some(mode), recovery: None })
    }

    /// Like [`of_mode`](Self::of_mode), for replicated delivery with connection state recovery: a
    /// client that reconnects after a short interruption gets its socket back, on any node, with the
    /// packets that it missed.
    ///
    /// All nodes must use the same `recovery`. The node's settings for this namespace take
    /// precedence. Of `[recovery]`, only `skip_middlewares = false` applies.
    ///
    /// ```
    /// # use flotilla::prelude::*;
    /// # async fn example(io: Io) -> anyhow::Result<()> {
    /// io.of_recoverable("/chat", RecoveryConfig::default()).on_connect(async |socket: Socket| {
    ///     if !socket.recovered() {
    ///         socket.join("lobby");
    ///     }
    /// });
    /// # Ok(())
    /// # }
    /// ```
    pub fn of_recoverable(&self, name: &str, recovery: RecoveryConfig) -> NamespaceHandle {
        let mode = Some(DeliveryMode::Replicated);
        self.declare(name, AskedDelivery { mode, recovery: Some(recovery) })
    }

    /// Runs the registration of all applications. Tasks that it spawns do not belong to it.
    pub(crate) fn register<R>(&self, register: impl FnOnce() -> R) -> R {
        self.0.starting_thread.get_or_init(|| thread::current().id());
        let result = register();
        self.0.has_started.cancel();
        result
    }

    pub(in crate::server) fn is_starting(&self) -> bool {
        !self.0.has_started.is_cancelled()
            && self.0.starting_thread.get().is_none_or(|id| *id == thread::current().id())
    }

    /// A handle of a child of `parent`, which may not exist on this node.
    pub(super) fn find_or_address(&self, name: &str, parent: &ParentInner) -> NamespaceHandle {
        self.namespace(name).map_or_else(|| self.address(name, Some(parent)), NamespaceHandle)
    }

    pub(super) fn address(&self, name: &str, parent: Option<&ParentInner>) -> NamespaceHandle {
        let (mode, recovery) = self.delivery_of(name, AskedDelivery::default(), parent);
        let adapter = self.cluster().retired_adapter(name.to_owned().into(), mode, recovery);
        let asked = AskedDelivery::default();
        NamespaceHandle(Arc::new(NamespaceInner::new(self, adapter, asked, Origin::Addressed)))
    }

    pub(super) fn declare(&self, name: &str, asked: AskedDelivery) -> NamespaceHandle {
        let name = &*with_slash(name);
        let inner = self.make(name, asked, Origin::Declared, self.parent_by_name(name), Arc::clone);
        let earlier = inner.asked;
        let asked = asked.or(earlier);
        let (mode, recovery) = self.delivery_of(name, asked, inner.parent().map(Arc::as_ref));
        if inner.adapter.has_delivery(mode, recovery) {
            return NamespaceHandle(inner);
        }
        if !self.is_starting() {
            error!(
                namespace = name,
                "a namespace keeps its delivery and recovery; call of_mode or of_recoverable at startup"
            );
            return NamespaceHandle(inner);
        }
        assert!(
            earlier.or(asked) == asked,
            "the namespace {name} gets two different calls of of_mode or of_recoverable; remove one"
        );
        let adapter = self.cluster().adapter_with_exactly(inner.name(), mode, recovery);
        NamespaceHandle(self.replace_namespace(inner.with_adapter(self, adapter, asked)))
    }
}

pub(super) fn with_slash(name: &str) -> Cow<'_, str> {
    if name.starts_with('/') { name.into() } else { format!("/{name}").into() }
}

impl NamespaceHandle {
    /// The namespace that takes new handlers.
    pub(super) fn declared(&self) -> Cow<'_, Arc<NamespaceInner>> {
        let io = self.0.server().filter(|_| self.0.origin == Origin::Addressed);
        let declare = |io: Io| Cow::Owned(io.declare(self.name(), AskedDelivery::default()).0);
        io.map_or(Cow::Borrowed(&self.0), declare)
    }

    /// The namespace that has the handlers, if there is one.
    pub(super) fn existing(&self) -> Cow<'_, Arc<NamespaceInner>> {
        let io = self.0.server().filter(|_| self.0.origin == Origin::Addressed);
        let found = io.and_then(|io| io.namespace(self.name()));
        found.map_or(Cow::Borrowed(&self.0), Cow::Owned)
    }
}
