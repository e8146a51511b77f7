//! Notices a broken login of one namespace, while the same clients are admitted to another one.
//!
//! Some namespaces refuse most users by design. So only the browsers count that the namespace has
//! admitted before.

use std::collections::BTreeMap;

use tokio::time::Instant;

use super::logins::Logins;
use super::sender::{EndedSockets, Sender};
use super::visitor::Visitor;

/// More namespaces are probably dynamic. One of those may close and refuse its users by design.
const MAX_NAMESPACES: usize = 4;

pub(super) struct NamespaceLogins {
    /// `None` once there were too many namespaces.
    by_name: Option<BTreeMap<String, Logins>>,
}

impl Default for NamespaceLogins {
    fn default() -> Self {
        Self { by_name: Some(BTreeMap::new()) }
    }
}

impl NamespaceLogins {
    pub(super) fn handle_admission(&mut self, namespace: &str, sender: Sender, visitor: Visitor) {
        let Some(by_name) = &mut self.by_name else { return };
        by_name.entry(namespace.to_owned()).or_default().handle_admission(sender, visitor);
        self.by_name.take_if(|by_name| by_name.len() > MAX_NAMESPACES);
    }

    pub(super) fn handle_refusal(&mut self, namespace: &str, visitor: Visitor, now: Instant) {
        let logins = self.by_name.as_mut().and_then(|by_name| by_name.get_mut(namespace));
        if let Some(logins) = logins.filter(|it| it.has_admitted_browser_of(visitor)) {
            logins.handle_refusal(visitor, now);
        }
    }

    pub(super) fn collect(&mut self, ended: &EndedSockets, now: Instant) {
        for logins in self.by_name.iter_mut().flat_map(BTreeMap::values_mut) {
            logins.collect(ended, now);
        }
    }

    /// See [`Logins::locked_out`]. With one namespace, the logins of the whole node say more.
    pub(super) fn locked_out(&self, now: Instant) -> Option<u64> {
        let by_name = self.by_name.as_ref().filter(|by_name| by_name.len() > 1)?;
        by_name.values().filter_map(|logins| logins.locked_out(now)).max()
    }
}
