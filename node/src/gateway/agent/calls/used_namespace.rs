//! Keeps a namespace alive while the action of a worker needs it.

use std::sync::Arc;

use crate::adapter::{Adapter, EmitFlags};
use crate::gateway::Gateway;
use crate::server::NamespaceGuard;

/// A namespace that this node keeps, even if it has no client in it.
pub(crate) struct UsedNamespace {
    pub(crate) adapter: Arc<Adapter>,
    _guard: Option<NamespaceGuard>,
}

impl UsedNamespace {
    pub(crate) fn is_direct(&self) -> bool {
        self.adapter.is_direct(EmitFlags::default())
    }
}

impl AsRef<str> for UsedNamespace {
    fn as_ref(&self) -> &str {
        self.adapter.name()
    }
}

impl Gateway {
    pub(crate) fn use_namespace(&self, name: &str) -> Arc<UsedNamespace> {
        let (namespace, guard) = self.io.enter_namespace_without_client(name, &self.parent.0);
        Arc::new(UsedNamespace { adapter: namespace.adapter.clone(), _guard: guard })
    }
}
