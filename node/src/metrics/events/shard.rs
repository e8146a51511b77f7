//! Counts the events of some sockets by name, and remembers those that await an ack.

use std::mem::take;
use std::time::Duration;

use foldhash::fast::RandomState;
use hashbrown::HashMap;
use tokio::time::Instant;

use super::counts::{EventCounts, NameSample};
use super::failed_clients::Failures;
use super::profile::{Expectation, MEMORY, MIN_OVERDUE};
use super::sender::{EndedSockets, Sender};
use super::visitor::PublicAddress;

/// Further events are counted, but their acks are not measured.
pub(super) const MAX_AWAITED: usize = 3500;

/// When space is short, a name loses its unexpected and overdue acks if it awaits more than this.
const FAIR_SHARE: u64 = 256;

/// Beyond this many names, only those of `metrics.events` are told apart.
pub(super) const MAX_NAMES: usize = 256;

/// Workers cut the names in their reports to the same length.
const MAX_NAME_CHARS: usize = 100;

/// For further sockets that end between two collections, the awaited acks expire by their age.
const MAX_ENDED: usize = 1 << 16;

/// Between two collections, further sockets with failures of one name are not told apart.
const MAX_FAILED_SOCKETS: usize = 16;

/// How long an ack is awaited if its name has no baseline.
const UNEXPECTED_WAIT: Duration = Duration::from_secs(300);

/// A collection finds an ack up to this much later than it came.
const COLLECTION_DELAY: Duration = Duration::from_secs(2);

/// The keys of the socket and of the ack.
type AckKey = (u64, u64);

/// The rejected events of one socket and name. A report does not say which event it is about, so
/// each rejection excuses the next ack that becomes overdue.
#[derive(Default)]
struct Rejections {
    /// Since the last collection.
    new: u64,
    unused: u64,
    /// Only during a collection.
    awaited: u64,
}

struct Awaited {
    since: Instant,
    connection: u32,
    address: Option<PublicAddress>,
    slot: u16,
    is_overdue: bool,
}

struct NameSlot {
    /// Empty for the names that have no slot of their own.
    name: Box<str>,
    counts: EventCounts,
    /// See [`NameSample`].
    last_answered: Option<Instant>,
    /// At the last collection.
    awaited: u64,
    failures: Vec<Failures>,
}

#[derive(Default)]
pub(super) struct Shard {
    slots: Vec<NameSlot>,
    slot_of_name: HashMap<Box<str>, usize, RandomState>,
    /// Saves hashing the name while the same event repeats.
    last_slot: usize,
    /// The last event stays out of `awaited`, so that an immediate ack needs no hash table.
    newest: Option<(AckKey, Awaited)>,
    awaited: HashMap<AckKey, Awaited, RandomState>,
    /// By socket and slot.
    rejections: HashMap<(u64, u16), Rejections, RandomState>,
    ended: EndedSockets,
}

impl Shard {
    #[inline]
    pub(super) fn slot(&mut self, name: &str, listed: &[String]) -> usize {
        if self.slots.get(self.last_slot).is_none_or(|last| *last.name != *name) {
            let known = self.slot_of_name.get(name).copied();
            self.last_slot = known.unwrap_or_else(|| self.add_slot(name, listed));
        }
        self.last_slot
    }

    #[cold]
    fn add_slot(&mut self, name: &str, listed: &[String]) -> usize {
        let has_room = self.slots.len() < MAX_NAMES || listed.iter().any(|it| it == name);
        let end = name.char_indices().nth(MAX_NAME_CHARS).map_or(name.len(), |(at, _)| at);
        let name = if has_room { &name[..end] } else { "" };
        *self.slot_of_name.entry(name.into()).or_insert_with(|| {
            let counts = EventCounts::default();
            self.slots.push(NameSlot {
                name: name.into(),
                counts,
                last_answered: None,
                awaited: 0,
                failures: Vec::new(),
            });
            self.slots.len() - 1
        })
    }

    #[inline]
    pub(super) fn counts(&mut self, slot: usize) -> &mut EventCounts {
        &mut self.slots[slot].counts
    }

    #[inline]
    pub(super) fn await_ack(&mut self, sender: Sender, id: u64, slot: usize, now: Instant) {
        if self.awaited.len() >= MAX_AWAITED {
            return;
        }
        self.counts(slot).requests += 1;
        let Sender { socket, connection, address } = sender;
        let awaited =
            Awaited { since: now, connection, address, slot: slot as u16, is_overdue: false };
        if let Some((key, previous)) = self.newest.replace(((socket, id), awaited)) {
            self.awaited.insert(key, previous);
        }
    }

    #[inline]
    pub(super) fn handle_ack(&mut self, key: AckKey, now: Instant) {
        let newest = self.newest.take_if(|(newest, _)| *newest == key).map(|(_, it)| it);
        if let Some(awaited) = newest.or_else(|| self.awaited.remove(&key)) {
            let slot = &mut self.slots[usize::from(awaited.slot)];
            slot.last_answered = slot.last_answered.max(Some(awaited.since));
            slot.counts.count_ack(now - awaited.since);
        }
    }

    pub(super) fn handle_failure(
        &mut self,
        sender: Option<Sender>,
        address: Option<PublicAddress>,
        slot: usize,
    ) {
        let NameSlot { counts, failures, .. } = &mut self.slots[slot];
        counts.failures += 1;
        if let Some(known) =
            failures.iter_mut().find(|it| it.sender == sender && it.address == address)
        {
            known.count += 1;
        } else if failures.len() < MAX_FAILED_SOCKETS {
            failures.push(Failures { sender, address, count: 1 });
        }
    }

    pub(super) fn handle_rejection(&mut self, socket: u64, slot: usize) {
        let key = (socket, slot as u16);
        if self.rejections.len() < MAX_AWAITED || self.rejections.contains_key(&key) {
            self.rejections.entry(key).or_default().new += 1;
        }
    }

    pub(super) fn handle_end(&mut self, socket: u64) {
        if self.ended.len() < MAX_ENDED {
            self.ended.insert(socket);
        }
    }

    /// Gives `report` the sample of each name, and frees the entries that are no longer needed.
    /// Returns the sockets that have ended since the last call.
    pub(super) fn collect(
        &mut self,
        now: Instant,
        expectation_of: impl Fn(&str) -> Option<Expectation>,
        mut report: impl FnMut(&str, &NameSample),
    ) -> EndedSockets {
        let expectations: Vec<_> = self.slots.iter().map(|it| expectation_of(&it.name)).collect();
        let samples = self.sweep(&expectations, now);
        let mut new_slots = Vec::with_capacity(samples.len());
        for (slot, sample) in take(&mut self.slots).into_iter().zip(&samples) {
            report(&slot.name, sample);
            new_slots.push(self.slots.len());
            if sample.awaited > 0 || sample.counts.events > 1 {
                self.slots.push(NameSlot { awaited: sample.awaited, ..slot });
            } else {
                self.slot_of_name.remove(&slot.name);
            }
        }
        self.slot_of_name.values_mut().for_each(|slot| *slot = new_slots[*slot]);
        self.awaited.values_mut().for_each(|it| it.slot = new_slots[usize::from(it.slot)] as u16);
        self.awaited.shrink_to(2 * self.awaited.len() + 16);
        for ((socket, slot), rejections) in take(&mut self.rejections) {
            let slot = usize::from(slot);
            if rejections.unused > 0 && samples[slot].awaited > 0 {
                self.rejections.insert((socket, new_slots[slot] as u16), rejections);
            }
        }
        take(&mut self.ended)
    }

    /// Drops the rejections of events that have asked for no ack, or have got one.
    fn limit_rejections(&mut self, samples: &mut [NameSample]) {
        if self.rejections.is_empty() {
            return;
        }
        for ((socket, _), awaited) in self.awaited.iter().filter(|(_, it)| !it.is_overdue) {
            if let Some(rejections) = self.rejections.get_mut(&(*socket, awaited.slot)) {
                rejections.awaited += 1;
            }
        }
        for ((_, slot), rejections) in &mut self.rejections {
            let Rejections { new, unused, awaited } = take(rejections);
            rejections.unused = awaited.min(unused + new);
            samples[usize::from(*slot)].counts.rejected += rejections.unused.saturating_sub(unused);
        }
    }

    /// Takes the counts of each slot, and checks the age of each awaited ack.
    fn sweep(&mut self, expectations: &[Option<Expectation>], now: Instant) -> Vec<NameSample> {
        let sample = |slot: &mut NameSlot| NameSample {
            counts: take(&mut slot.counts),
            last_answered: slot.last_answered,
            failures: take(&mut slot.failures),
            ..NameSample::default()
        };
        let mut samples: Vec<_> = self.slots.iter_mut().map(sample).collect();
        self.awaited.extend(self.newest.take());
        self.limit_rejections(&mut samples);
        let is_full = self.awaited.len() >= MAX_AWAITED || self.slots.len() >= MAX_NAMES;
        let is_short = self.awaited.len() >= MAX_AWAITED / 2;
        self.awaited.retain(|(socket, _), awaited| {
            let slot = usize::from(awaited.slot);
            let sample = &mut samples[slot];
            let age = now - awaited.since;
            let has_ended = self.ended.contains(socket);
            let mut use_rejection = || {
                let rejections = self.rejections.get_mut(&(*socket, awaited.slot));
                rejections.filter(|it| it.unused > 0).map(|it| it.unused -= 1).is_some()
            };
            let must_yield = is_full || (is_short && self.slots[slot].awaited > FAIR_SHARE);
            let is_needed = match expectations[slot] {
                None if age >= MIN_OVERDUE && use_rejection() => false,
                None => age < UNEXPECTED_WAIT && !must_yield,
                Some(Expectation { slow_after, overdue_after, last_answered }) => {
                    // A client may reconnect after a timeout of a few seconds.
                    let has_given_up = has_ended && age >= slow_after + COLLECTION_DELAY;
                    let is_overdue = age >= overdue_after || has_given_up;
                    if is_overdue && !awaited.is_overdue && use_rejection() {
                        return false;
                    }
                    sample.counts.missed += u64::from(is_overdue && !awaited.is_overdue);
                    awaited.is_overdue |= is_overdue;
                    let is_stuck = is_overdue && Some(awaited.since) > last_answered;
                    sample.stuck += u64::from(is_stuck);
                    if is_stuck && has_ended {
                        sample.given_up.extend(awaited.address);
                    } else if is_stuck {
                        sample.stuck_connections.push(awaited.connection);
                    }
                    let max_age = if is_stuck { MEMORY } else { UNEXPECTED_WAIT };
                    !is_overdue || (age < max_age && !must_yield)
                }
            };
            sample.awaited += u64::from(is_needed && !has_ended);
            is_needed && !has_ended
        });
        samples
    }
}
