//! Remembers the clients that were disconnected so that they repeat their handshake. They want a
//! namespace of the workers, so their next handshake waits for the application's real response.

use std::collections::BTreeSet;
use std::sync::Mutex;

use crate::metrics::events::Visitor;
use crate::server::Handshake;
use crate::util::lock::Lock as _;

/// At this size, the node forgets its [`ReturningClients`]. Each then needs one more attempt.
const MAX_RETURNING_CLIENTS: usize = 10_000;

#[derive(Default)]
pub(crate) struct ReturningClients(Mutex<BTreeSet<u64>>);

impl ReturningClients {
    pub(super) fn insert(&self, handshake: &Handshake) {
        let mut clients = self.0.locked();
        if clients.len() >= MAX_RETURNING_CLIENTS {
            clients.clear();
        }
        clients.insert(client_key(handshake));
    }

    pub(super) fn take(&self, handshake: &Handshake) -> bool {
        let mut clients = self.0.locked();
        !clients.is_empty() && clients.remove(&client_key(handshake))
    }
}

fn client_key(handshake: &Handshake) -> u64 {
    let query = handshake.url.split_once('?').map_or("", |(_path, query)| query);
    let header = |wanted: &str| {
        let found = handshake.headers.iter().find(|(name, _)| **name == *wanted);
        found.map(|(_, value)| value.as_bytes())
    };
    Visitor::new(handshake.address.ip(), query, header).handshake_hash()
}
