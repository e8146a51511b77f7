//! Records what the clients of workers send and get, and checks it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard};

use super::{MACHINES, Served};

/// The connection that has sent an event, and the event's number there.
type Label = (usize, usize);

#[derive(Clone, Default)]
pub(super) struct Journal(Arc<Mutex<Entries>>);

#[derive(Default)]
struct Entries {
    connections: Vec<Connection>,
    is_quiet: bool,
    violations: Vec<String>,
}

#[derive(Default)]
struct Connection {
    place: usize,
    has_ended: bool,
    /// How many events each connection had sent when this one came.
    said_before: Vec<usize>,
    said: usize,
    acks: BTreeSet<usize>,
    /// With the link of the worker that has made the emit.
    heard: Vec<(Label, String)>,
}

impl Journal {
    fn lock(&self) -> MutexGuard<'_, Entries> {
        self.0.lock().expect("nothing panics while it holds the journal")
    }

    pub(super) fn connect(&self, place: usize) -> usize {
        let connections = &mut self.lock().connections;
        let said_before = connections.iter().map(|other| other.said).collect();
        connections.push(Connection { place, said_before, ..Connection::default() });
        connections.len() - 1
    }

    /// The number of the connection's next event, unless the run is ending.
    pub(super) fn say(&self, own: usize) -> Option<usize> {
        let mut entries = self.lock();
        (!entries.is_quiet).then(|| {
            entries.connections[own].said += 1;
            entries.connections[own].said - 1
        })
    }

    pub(super) fn hear(&self, own: usize, label: Label, link: String) {
        self.lock().connections[own].heard.push((label, link));
    }

    /// A node without a lease stops waiting for its log, so an ack may overtake its emit there
    /// (docs/guarantees.md). All clients that stay must hear the emit in any case.
    pub(super) fn ack(&self, own: usize, number: usize, has_lease: bool) {
        let Entries { connections, violations, .. } = &mut *self.lock();
        let Connection { heard, acks, .. } = &mut connections[own];
        if has_lease && !heard.iter().rev().any(|(label, _)| *label == (own, number)) {
            violations.push(format!("{own} got the ack of {number} without its emit"));
        }
        if !acks.insert(number) {
            violations.push(format!("{own} got the ack of {number} twice"));
        }
    }

    pub(super) fn end(&self, own: usize) {
        self.lock().connections[own].has_ended = true;
    }

    pub(super) fn stop_talking(&self) {
        self.lock().is_quiet = true;
    }

    /// How many acks the client at each place has got.
    pub(super) fn acks(&self) -> [usize; 2 * MACHINES] {
        let mut acks = [0; 2 * MACHINES];
        self.lock().connections.iter().for_each(|one| acks[one.place] += one.acks.len());
        acks
    }

    pub(super) fn has_each_more_acks(&self, before: &[usize]) -> bool {
        self.acks().iter().zip(before).all(|(now, before)| now > before)
    }

    /// Whether each event of a client that is still connected has its ack.
    pub(super) fn has_all_acks(&self) -> bool {
        self.lock().connections.iter().all(|one| one.has_ended || one.acks.len() == one.said)
    }

    pub(super) fn check(&self, has_placement: bool, served: &mut Served) {
        let Entries { connections, violations, .. } = &mut *self.lock();
        let mut links = BTreeSet::new();
        for (own, connection) in connections.iter().enumerate() {
            let mut last_numbers = BTreeMap::new();
            for ((sender, number), _) in &connection.heard {
                if last_numbers.insert(sender, number).is_some_and(|last| last >= number) {
                    violations.push(format!("{own} heard {sender}:{number} twice or out of order"));
                }
            }
            let mut turns: Vec<_> = connection.heard.iter().map(|(_, link)| link).collect();
            turns.dedup();
            if has_placement && BTreeSet::from_iter(&turns).len() < turns.len() {
                violations.push(format!("{own} heard two workers serve one key at a time"));
            }
            links.extend(turns);
            if connection.has_ended {
                continue;
            }
            let heard: BTreeSet<Label> = connection.heard.iter().map(|(label, _)| *label).collect();
            for (sender, other) in connections.iter().enumerate() {
                let first = connection.said_before.get(sender).copied().unwrap_or(0);
                let missed = other.acks.range(first..).find(|n| !heard.contains(&(sender, **n)));
                violations.extend(
                    missed.map(|n| format!("{own} missed {sender}:{n}, which has its ack")),
                );
            }
            let unanswered = (0..connection.said).find(|n| !connection.acks.contains(n));
            violations.extend(unanswered.map(|n| format!("{own} stayed, and got no ack of {n}")));
        }
        served.links = links.len();
        served.acks = connections.iter().map(|one| one.acks.len()).sum();
        served.violations = violations.iter().take(10).cloned().collect();
    }
}
