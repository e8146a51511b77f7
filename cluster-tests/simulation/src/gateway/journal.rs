//! Records what workers and their clients send and get, and checks it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use serde_json::Value;

use super::{MACHINES, Served, WORKERS};

/// In this time, all nodes learn of a new worker.
const OFFER_TIME: Duration = Duration::from_millis(100);

/// The connection that has sent an event, and the event's number there.
type Label = (usize, usize);

#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Stage {
    /// There have been only planned operations.
    #[default]
    Calm,
    Faults,
    /// Talkers send no more events.
    Quiet,
    /// All clients have left.
    Empty,
}

#[derive(Clone, Default)]
pub(super) struct Journal(Arc<Mutex<Entries>>);

#[derive(Default)]
struct Entries {
    connections: Vec<Connection>,
    stage: Stage,
    /// The workers that have a link and have not released it, with the time of their `welcome`.
    serving: BTreeMap<usize, Duration>,
    /// The last tick of each worker's timer.
    ticks: [usize; WORKERS.len()],
    /// The last step of each series in `late_calls.rs`.
    series: Vec<usize>,
    last_ask: u64,
    /// The link and the kind of each ask that has not ended.
    open_asks: BTreeMap<u64, (String, String)>,
    /// The asks that were open during a move.
    moved_asks: BTreeSet<u64>,
    /// The `auth` with which a visitor can recover a socket.
    recoverable: Option<Value>,
    /// The sizes of each host's tables.
    leftovers: BTreeMap<String, Vec<(&'static str, usize)>>,
    sent: BTreeMap<String, usize>,
    received: BTreeMap<String, usize>,
    coverage: BTreeMap<String, usize>,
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
    /// The last tick that it has got from each worker, or 0.
    ticks: [usize; WORKERS.len()],
    /// The last step that it has got of each series.
    steps: BTreeMap<usize, usize>,
}

impl Journal {
    fn lock(&self) -> MutexGuard<'_, Entries> {
        self.0.lock().expect("nothing panics while it holds the journal")
    }

    pub(super) fn enter(&self, stage: Stage) {
        self.lock().stage = stage;
    }

    pub(super) fn violate(&self, violation: String) {
        let time = turmoil::sim_elapsed().map(|time| format!("after {time:?}: "));
        self.lock().violations.push(time.unwrap_or_default() + &violation);
    }

    /// For a promise that a fault may break.
    pub(super) fn violate_if_calm(&self, violation: String) {
        if self.lock().stage == Stage::Calm {
            self.violate(violation);
        }
    }

    pub(super) fn cover(&self, situation: String) {
        *self.lock().coverage.entry(situation).or_default() += 1;
    }

    pub(super) fn has_violations(&self) -> bool {
        !self.lock().violations.is_empty()
    }

    pub(super) fn begin_service(&self, worker: usize) {
        let now = turmoil::sim_elapsed().unwrap_or_default();
        self.lock().serving.entry(worker).or_insert(now);
    }

    pub(super) fn end_service(&self, worker: usize) {
        self.lock().serving.remove(&worker);
    }

    /// The worker's process has crashed.
    pub(super) fn end_worker(&self, worker: usize) {
        self.end_service(worker);
        self.lock().open_asks.retain(|_, (link, _)| !link.starts_with(WORKERS[worker]));
    }

    pub(super) fn workers(&self) -> usize {
        self.lock().serving.len()
    }

    pub(super) fn has_worker(&self) -> bool {
        let now = turmoil::sim_elapsed().unwrap_or_default();
        self.lock().serving.values().any(|since| *since + OFFER_TIME <= now)
    }

    pub(super) fn add_recoverable(&self, auth: Value) {
        self.lock().recoverable = Some(auth);
    }

    pub(super) fn take_recoverable(&self) -> Option<Value> {
        self.lock().recoverable.take()
    }

    pub(super) fn note_leftovers(
        &self,
        host: &str,
        sizes: impl Fn() -> Vec<(&'static str, usize)>,
    ) {
        if self.lock().stage == Stage::Empty {
            self.lock().leftovers.insert(host.to_owned(), sizes());
        }
    }

    pub(super) fn leftovers(&self) -> Vec<String> {
        let mut found = Vec::new();
        for (host, sizes) in &self.lock().leftovers {
            let used = sizes.iter().filter(|(_, size)| *size > 0);
            found.extend(used.map(|(table, size)| format!("{host} has {size} {table}")));
        }
        found
    }

    pub(super) fn result(&self) -> Served {
        let Entries { connections, sent, received, coverage, violations, .. } = &*self.lock();
        let links = connections.iter().flat_map(|one| &one.heard).map(|(_, link)| link);
        Served {
            outages_ms: Vec::new(),
            acks: connections.iter().map(|one| one.acks.len()).sum(),
            links: BTreeSet::from_iter(links).len(),
            sent: sent.clone(),
            received: received.clone(),
            coverage: coverage.clone(),
            violations: violations.iter().take(10).cloned().collect(),
        }
    }
}

/// The frames and asks of workers.
impl Journal {
    pub(super) fn count_sent(&self, frames: &[Value]) {
        for kind in frames.iter().filter_map(|frame| frame[0].as_str()) {
            *self.lock().sent.entry(kind.to_owned()).or_default() += 1;
        }
    }

    pub(super) fn count_received(&self, kind: &str) {
        *self.lock().received.entry(kind.to_owned()).or_default() += 1;
    }

    pub(super) fn received(&self, kind: &str) -> usize {
        self.lock().received.get(kind).copied().unwrap_or(0)
    }

    pub(super) fn begin_ask(&self, link: &str, kind: &str) -> u64 {
        let Entries { last_ask, open_asks, .. } = &mut *self.lock();
        *last_ask += 1;
        open_asks.insert(*last_ask, (link.to_owned(), kind.to_owned()));
        *last_ask
    }

    pub(super) fn is_open(&self, ask: u64) -> bool {
        self.lock().open_asks.contains_key(&ask)
    }

    pub(super) fn answer_ask(&self, ask: u64) {
        if !self.is_open(ask) {
            self.violate(format!("ask {ask} got an answer after its end"));
        }
    }

    pub(super) fn end_ask(&self, ask: u64, is_complete: bool) {
        let was_open = self.lock().open_asks.remove(&ask).is_some();
        // The protocol allows this when the node that a worker has left is lost.
        let may_repeat = !was_open && !is_complete && self.lock().moved_asks.remove(&ask);
        if !was_open && !may_repeat {
            self.violate(format!("ask {ask} ended twice, now with {is_complete}"));
        }
    }

    pub(super) fn note_move(&self) {
        let Entries { open_asks, moved_asks, .. } = &mut *self.lock();
        moved_asks.extend(open_asks.keys());
    }

    pub(super) fn end_link(&self, link: &str) {
        self.lock().open_asks.retain(|_, (asker, _)| asker != link);
    }

    pub(super) fn last_ask(&self) -> u64 {
        self.lock().last_ask
    }

    /// Describes the oldest open ask, up to the number `last`.
    pub(super) fn open_ask(&self, last: u64) -> Option<String> {
        let entries = self.lock();
        let (ask, (link, kind)) = entries.open_asks.range(..=last).next()?;
        Some(format!("{kind} of {link}, number {ask}"))
    }
}

/// The events of talkers.
impl Journal {
    pub(super) fn connect(&self, place: usize) -> usize {
        let connections = &mut self.lock().connections;
        let said_before = connections.iter().map(|other| other.said).collect();
        connections.push(Connection { place, said_before, ..Connection::default() });
        connections.len() - 1
    }

    /// The number of the connection's next event, unless the run is ending.
    pub(super) fn say(&self, own: usize) -> Option<usize> {
        let mut entries = self.lock();
        (entries.stage < Stage::Quiet).then(|| {
            entries.connections[own].said += 1;
            entries.connections[own].said - 1
        })
    }

    pub(super) fn hear(&self, own: usize, label: Label, link: String) {
        self.lock().connections[own].heard.push((label, link));
    }

    pub(super) fn has_heard(&self, own: usize, label: Label) -> bool {
        self.lock().connections[own].heard.iter().rev().any(|(heard, _)| *heard == label)
    }

    /// The number of the worker's next tick, unless the run is ending.
    pub(super) fn tick(&self, worker: usize) -> Option<usize> {
        let mut entries = self.lock();
        (entries.stage < Stage::Quiet).then(|| {
            entries.ticks[worker] += 1;
            entries.ticks[worker]
        })
    }

    /// A connected client gets each tick once and in order. Only a worker that has lost its
    /// placement keys loses ticks.
    pub(super) fn hear_tick(&self, own: usize, (worker, tick): (usize, usize), may_miss: bool) {
        let last = std::mem::replace(&mut self.lock().connections[own].ticks[worker], tick);
        if tick <= last {
            self.violate(format!("{own} got tick {tick} of w{worker} twice or out of order"));
        } else if last != 0 && tick != last + 1 && !may_miss {
            self.violate(format!("{own} missed the ticks of w{worker} between {last} and {tick}"));
        }
    }

    pub(super) fn begin_series(&self) -> usize {
        let series = &mut self.lock().series;
        series.push(0);
        series.len() - 1
    }

    /// The number of the next step, unless the run is ending.
    pub(super) fn step_series(&self, id: usize) -> Option<usize> {
        let mut entries = self.lock();
        (entries.stage < Stage::Quiet).then(|| {
            entries.series[id] += 1;
            entries.series[id]
        })
    }

    pub(super) fn hear_step(&self, own: usize, (id, step): (usize, usize), may_miss: bool) {
        let last = self.lock().connections[own].steps.insert(id, step).unwrap_or(0);
        if step <= last || (step != last + 1 && !may_miss) {
            self.violate(format!("{own} got step {step} of series {id} after step {last}"));
        }
    }

    /// A node without a lease stops waiting for its log, so an ack may overtake its emit there
    /// (docs/concepts/delivery-guarantees.md). All clients that stay must hear the emit in any case.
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

    pub(super) fn end(&self, place: usize) {
        self.lock().connections.iter_mut().for_each(|one| one.has_ended |= one.place == place);
    }

    pub(super) fn open_connections(&self) -> BTreeSet<usize> {
        let connections = &self.lock().connections;
        (0..connections.len()).filter(|own| !connections[*own].has_ended).collect()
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

    pub(super) fn check_talkers(&self, has_placement: bool) {
        let Entries { connections, violations, ticks, series, .. } = &mut *self.lock();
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
            if connection.has_ended {
                continue;
            }
            if connection.ticks != *ticks && !has_placement {
                violations.push(format!("{own} missed the ticks after {:?}", connection.ticks));
            }
            for (id, step) in connection.steps.iter().filter(|_| !has_placement) {
                if *step != series[*id] {
                    violations.push(format!("{own} missed series {id} after step {step}"));
                }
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
    }
}
