//! Measures the rate, errors and duration of the events of this node's clients.
//!
//! An event and its ack each lock one shard. All other work happens in a *collection*, once a second
//! and before each scrape. Sockets store nothing, and the caller passes the time.
//!
//! - `counts`: the counters and the histogram
//! - `profile`: decides whether the events of one name are failing, slow or unanswered
//! - `shard`: the hot path, and the limits of its memory
//! - `series`: the text for Prometheus

mod counts;
mod profile;
mod series;
mod shard;
#[cfg(test)]
mod tests;

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, OnceLock};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use counts::NameSample;
use profile::Profile;
use shard::Shard;

pub(crate) use profile::Symptom;
pub(crate) use series::{EventSeries, OTHER_EVENTS, write_series};

const SHARDS: usize = 16;

/// At this number of names, the node forgets the half with the fewest acks and failures.
const MAX_PROFILES: usize = 1024;

/// A symptom of the events with one name. Nodes exchange this for `flotilla status`.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Finding {
    pub(crate) event: String,
    pub(crate) symptom: Symptom,
    /// How many recent events have the symptom.
    pub(crate) count: u64,
}

/// `socket` is a random number that identifies a socket on its connection.
#[derive(Default)]
pub(crate) struct EventMonitor {
    shards: Box<[AlignedShard; SHARDS]>,
    /// The setting `metrics.events`, sorted.
    listed: OnceLock<Vec<String>>,
    /// Locked before a shard.
    collected: Mutex<Collected>,
}

#[derive(Default)]
#[repr(align(64))]
struct AlignedShard(Mutex<Shard>);

#[derive(Default)]
struct Collected {
    profiles: BTreeMap<String, Profile>,
    /// One for each listed name, and the last for all others.
    series: Vec<EventSeries>,
}

impl EventMonitor {
    /// Call this once, before any other method.
    pub(crate) fn set_listed_names(&self, names: &[String]) {
        let mut names = names.to_vec();
        names.sort_unstable();
        names.dedup();
        self.listed.get_or_init(|| names);
    }

    /// `ack` has the id of the ack and the present time, if the client has asked for an ack.
    #[inline]
    pub(crate) fn handle_event(&self, socket: u64, name: &str, ack: Option<(u64, Instant)>) {
        let mut shard = self.shard(socket);
        let slot = shard.slot(name, self.listed());
        shard.counts(slot).events += 1;
        if let Some((id, now)) = ack {
            shard.await_ack((socket, id), slot, now);
        }
    }

    #[inline]
    pub(crate) fn handle_ack(&self, socket: u64, id: u64, now: Instant) {
        self.shard(socket).handle_ack((socket, id), now);
    }

    /// `socket` only spreads the load over the shards.
    pub(crate) fn handle_failure(&self, socket: u64, name: &str) {
        let mut shard = self.shard(socket);
        let slot = shard.slot(name, self.listed());
        shard.counts(slot).failures += 1;
    }

    pub(crate) fn handle_end(&self, socket: u64) {
        self.shard(socket).handle_end(socket);
    }

    /// Must be called every second.
    pub(crate) fn collect(&self, now: Instant) {
        let mut collected = lock(&self.collected);
        let Collected { profiles, series } = &mut *collected;
        if series.is_empty() {
            let labels = self.listed().iter().map(String::as_str).chain([OTHER_EVENTS]);
            series.extend(labels.map(EventSeries::new));
        }
        let samples = self.take_samples(profiles, now);
        series.iter_mut().for_each(|it| it.awaited = 0);
        for (name, sample) in &samples {
            let series = &mut series[self.series_index(name)];
            series.counts.add(&sample.counts);
            series.awaited += sample.awaited;
            if !name.is_empty() && !profiles.contains_key(name) {
                profiles.insert(name.clone(), Profile::new(now));
            }
        }
        let idle = NameSample::default();
        for (name, profile) in profiles.iter_mut() {
            profile.update(samples.get(name).unwrap_or(&idle), now);
        }
        if profiles.len() >= MAX_PROFILES {
            let mut all = Vec::from_iter(std::mem::take(profiles));
            all.sort_by_key(|(_, profile)| Reverse(profile.weight));
            profiles.extend(all.into_iter().take(MAX_PROFILES / 2));
        }
    }

    fn take_samples(
        &self,
        profiles: &BTreeMap<String, Profile>,
        now: Instant,
    ) -> BTreeMap<String, NameSample> {
        let mut samples = BTreeMap::<String, NameSample>::new();
        for AlignedShard(shard) in self.shards.iter() {
            let expectation_of = |name: &str| profiles.get(name)?.expectation();
            lock(shard).collect(now, expectation_of, |name, sample| {
                let sum = samples.entry(name.to_owned()).or_default();
                sum.counts.add(&sample.counts);
                sum.awaited += sample.awaited;
                sum.stuck += sample.stuck;
                sum.last_answered = sum.last_answered.max(sample.last_answered);
            });
        }
        samples
    }

    pub(crate) fn series(&self, now: Instant) -> Vec<EventSeries> {
        self.collect(now);
        let mut series = lock(&self.collected).series.clone();
        for Finding { event, symptom, .. } in self.findings(now) {
            series[self.series_index(&event)].symptoms.push(symptom);
        }
        series
    }

    /// The symptoms at the last collection. Those with the most events come first.
    pub(crate) fn findings(&self, now: Instant) -> Vec<Finding> {
        let mut findings = Vec::new();
        for (name, profile) in &lock(&self.collected).profiles {
            let finding = |(symptom, count)| Finding { event: name.clone(), symptom, count };
            findings.extend(profile.symptoms(now).map(finding));
        }
        findings.sort_by_key(|finding| Reverse(finding.count));
        findings
    }

    /// The longest normal wait for listed events that are slow by design. Usually zero.
    pub(crate) fn expected_wait(&self, now: Instant) -> Duration {
        let collected = lock(&self.collected);
        self.listed()
            .iter()
            .filter_map(|name| collected.profiles.get(name))
            .filter_map(|it| it.long_ack_limit(now))
            .max()
            .unwrap_or_default()
    }

    fn series_index(&self, name: &str) -> usize {
        let listed = self.listed();
        listed.binary_search_by_key(&name, String::as_str).unwrap_or(listed.len())
    }

    #[inline]
    fn listed(&self) -> &[String] {
        self.listed.get().map_or(&[], Vec::as_slice)
    }

    #[inline]
    fn shard(&self, socket: u64) -> MutexGuard<'_, Shard> {
        lock(&self.shards[socket as usize % SHARDS].0)
    }
}

#[inline]
fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().expect("nothing panics while it counts events")
}
