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
    /// The machine of the connection.
    machine: Option<usize>,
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
    /// Its recovery has begun during a [`RefusedLeader`] that concerns this socket.
    is_excused: bool,
}

/// A firewall keeps the leader from telling a node that it has closed the clients of that node's
/// workers. `docs/concepts/worker-failures.md` promises no order to the recoveries of these clients.
#[derive(Clone, Copy)]
pub(super) struct RefusedLeader {
    pub(super) leader: usize,
    pub(super) unreached: usize,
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
    pub(super) refused_leader: Option<RefusedLeader>,
    /// How many sockets have ended after their recovery because of a [`RefusedLeader`].
    pub(super) excused_ends: usize,
}

impl UserList {
    /// The handler `connection`.
    pub(super) fn add(&mut self, worker: usize, socket: u64, id: &str, login: Login, now_ms: u64) {
        let is_handover = !self.seen.insert((id.to_owned(), login.sent_ms));
        for ((holder, _), old) in self.entries.iter_mut().filter(|_| !is_handover) {
            let describe =
                |what| format!("{what} in {} at {now_ms} ms: {login:?}", WORKERS[worker]);
            if old.id == id && now_ms < login.sent_ms + RECOVERY_WAIT_MS {
                let is_behind_firewall = self.refused_leader.is_some_and(|it| {
                    old.login.machine == Some(it.leader) && self.machines[*holder] == it.unreached
                });
                if is_behind_firewall {
                    old.is_excused = true;
                } else {
                    old.overtaken_by = Some(describe("its recovery"));
                }
            } else if old.login.user == login.user && now_ms < login.waits_until_ms {
                old.overtaken_by = Some(describe("the next socket of its user"));
            }
        }
        let entry = Entry { id: id.to_owned(), login, overtaken_by: None, is_excused: false };
        self.entries.insert((worker, socket), entry);
    }

    /// The handler `disconnect`. Returns a violation if it marks a connected user as offline.
    pub(super) fn remove(&mut self, worker: usize, socket: u64) -> Option<String> {
        let Entry { id, overtaken_by, is_excused, .. } = self.entries.remove(&(worker, socket))?;
        self.excused_ends += usize::from(is_excused);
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

#[cfg(test)]
mod tests {
    use super::*;

    const REFUSAL: Option<RefusedLeader> = Some(RefusedLeader { leader: 0, unreached: 1 });

    /// The socket "a" of worker 0 ends after its user has connected again as `next_id`.
    fn is_excused(
        refused_leader: Option<RefusedLeader>,
        [client_machine, worker_machine]: [usize; 2],
        next_id: &str,
    ) -> bool {
        let mut list =
            UserList { machines: [worker_machine, 1], refused_leader, ..UserList::default() };
        let old = Login { user: Some(7), machine: Some(client_machine), ..Login::default() };
        list.add(0, 1, "a", old, 0);
        let next = Login { machine: Some(0), sent_ms: 100, waits_until_ms: 200, ..old };
        list.add(1, 2, next_id, next, 100);
        // Only the time of the recovery counts.
        list.refused_leader = refused_leader.xor(REFUSAL);
        let is_excused = list.remove(0, 1).is_none();
        assert_eq!(list.excused_ends, usize::from(is_excused));
        is_excused
    }

    #[test]
    fn refusal_excuses_only_recoveries_of_the_leaders_clients_at_the_unreached_worker() {
        for machines in (0..9).map(|number| [number / 3, number % 3]) {
            assert_eq!(is_excused(REFUSAL, machines, "a"), machines == [0, 1], "{machines:?}");
            assert!(!is_excused(REFUSAL, machines, "b"), "a new socket, {machines:?}");
            assert!(!is_excused(None, machines, "a"), "no refusal, {machines:?}");
        }
    }
}
