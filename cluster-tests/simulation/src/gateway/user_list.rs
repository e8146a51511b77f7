//! The list of users that all workers share. It checks that a socket ends before the next begins.

use std::collections::{BTreeMap, BTreeSet};

use serde::Deserialize;

use super::WORKERS;

/// How long a recovery may wait for the end of its old socket.
pub(super) const RECOVERY_WAIT_MS: u64 = 5000;

/// What a client says about itself in `auth`. Times are simulated.
#[derive(Clone, Copy, Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct Login {
    user: Option<usize>,
    /// When the client sent its CONNECT. This tells the connections of one socket apart.
    sent_ms: u64,
    /// The user's node has crashed. Until this time, a new socket must wait for the old one's end.
    waits_until_ms: u64,
}

/// A socket between its handlers `connection` and `disconnect`.
struct Entry {
    id: String,
    login: Login,
    /// What has begun before this socket's end.
    overtaken_by: Option<String>,
}

#[derive(Default)]
pub(super) struct UserList {
    /// By worker and socket number.
    entries: BTreeMap<(usize, u64), Entry>,
    /// The id and `sent_ms` of all entries so far.
    seen: BTreeSet<(String, u64)>,
    /// The machine to which each worker is linked.
    pub(super) machines: [usize; WORKERS.len()],
    /// This machine takes no users.
    pub(super) cut_off: Option<usize>,
}

impl UserList {
    /// The handler `connection`.
    pub(super) fn add(&mut self, worker: usize, socket: u64, id: &str, login: Login, now_ms: u64) {
        let is_handover = !self.seen.insert((id.to_owned(), login.sent_ms));
        for old in self.entries.values_mut().filter(|_| !is_handover) {
            let describe =
                |what| format!("{what} in {} at {now_ms} ms: {login:?}", WORKERS[worker]);
            if old.id == id && now_ms < login.sent_ms + RECOVERY_WAIT_MS {
                old.overtaken_by = Some(describe("its recovery"));
            } else if old.login.user == login.user && now_ms < login.waits_until_ms {
                old.overtaken_by = Some(describe("the next socket of its user"));
            }
        }
        let entry = Entry { id: id.to_owned(), login, overtaken_by: None };
        self.entries.insert((worker, socket), entry);
    }

    /// The handler `disconnect`. Returns a violation if it marks a connected user as offline.
    pub(super) fn remove(&mut self, worker: usize, socket: u64) -> Option<String> {
        let Entry { id, overtaken_by, .. } = self.entries.remove(&(worker, socket))?;
        Some(format!("{} ended {id} after {}", WORKERS[worker], overtaken_by?))
    }

    /// A worker runs `disconnect` for all its sockets. Returns the violations.
    pub(super) fn end_all(&mut self, worker: usize) -> Vec<String> {
        let own: Vec<_> = self.entries.keys().filter(|it| it.0 == worker).copied().collect();
        own.into_iter().filter_map(|(_, socket)| self.remove(worker, socket)).collect()
    }

    /// The sockets of a worker that is lost, or that hands them over, have no order.
    pub(super) fn remove_worker(&mut self, worker: usize) {
        self.entries.retain(|(holder, _), _| *holder != worker);
    }

    /// The sorted ids. An id that two workers have appears twice.
    pub(super) fn ids(&self) -> Vec<String> {
        let mut ids: Vec<_> = self.entries.values().map(|entry| entry.id.clone()).collect();
        ids.sort();
        ids
    }
}
