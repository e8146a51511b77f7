//! Collects the namespaces that the workers serve. A key of push for some namespaces must not reach
//! into the others.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::{Router, WorkerId};
use crate::apps::services::gateway::Gateway;

/// The namespaces that clients can enter through workers. While no worker is connected, the last
/// value stays.
#[derive(Clone, Default, PartialEq)]
pub(crate) enum WorkerNamespaces {
    /// This node has not seen a worker yet.
    #[default]
    Unknown,
    Only(Arc<BTreeSet<String>>),
    Any,
}

impl Gateway {
    pub(crate) fn worker_namespaces(&self) -> WorkerNamespaces {
        self.router().namespaces.clone()
    }
}

impl Router {
    pub(crate) fn set_namespaces(&mut self, id: WorkerId, mut names: Vec<String>) {
        let Some(worker) = self.workers.get_mut(&id) else { return };
        // Released packages name none. With those of 0.1.3, which know presence, users rely on
        // the refusals. With older ones, they rely on the calls.
        if names.is_empty() && worker.abilities.takes_presence {
            names.push("*".to_owned());
        }
        worker.namespaces = names;
        self.collect_namespaces();
    }

    pub(super) fn collect_namespaces(&mut self) {
        let names = self.workers.values().flat_map(|worker| &worker.namespaces);
        let names: BTreeSet<_> = names.cloned().collect();
        if names.contains("*") {
            self.namespaces = WorkerNamespaces::Any;
        } else if !self.workers.is_empty() {
            self.namespaces = WorkerNamespaces::Only(names.into());
        }
    }
}
