//! Gives one view of the certificates of a node: that for clients, and that for other nodes.

use std::sync::Arc;
use std::time::SystemTime;

use super::{ChainStatus, ClientTls, FileError, NodeTls};

/// Clones share the certificates.
#[derive(Clone)]
pub(crate) struct Certificates {
    pub(crate) nodes: Option<NodeTls>,
    pub(crate) clients: Option<ClientTls>,
}

impl Certificates {
    /// Reads all files now, even if they seem to be unchanged.
    pub(crate) fn reload(&self) {
        self.nodes.iter().for_each(NodeTls::reload);
        self.clients.iter().for_each(ClientTls::reload);
    }

    /// Why others refuse the certificates in use, or soon will.
    pub(crate) fn warnings(&self, now: SystemTime) -> Vec<FileError> {
        self.statuses().flat_map(|status| status.warnings(now)).collect()
    }

    /// Puts the expiry of the certificates in use into the metrics.
    pub(crate) fn publish_expiries(&self) {
        self.statuses().for_each(|status| status.publish_expiry());
    }

    fn statuses(&self) -> impl Iterator<Item = Arc<ChainStatus>> {
        let clients = self.clients.as_ref().map(ClientTls::status);
        clients.into_iter().chain(self.nodes.as_ref().and_then(NodeTls::status))
    }
}
