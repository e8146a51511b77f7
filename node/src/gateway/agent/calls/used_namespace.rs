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
        let existing = self.io.enter_namespace(name);
        let (namespace, guard) = existing.unwrap_or_else(|| {
            // A worker's call must not take a child away from a Rust parent and its middleware.
            let parent = self.io.parent_by_name(name).unwrap_or_else(|| self.parent.0.clone());
            self.io.enter_child_namespace(name, &parent)
        });
        Arc::new(UsedNamespace { adapter: namespace.adapter.clone(), _guard: guard })
    }
}
