//! Measures the rate, errors and duration of the events and logins of this node's clients.
//!
//! An event and its ack each lock one shard. All other work happens in a *collection*, once a second
//! and before each scrape. Sockets store nothing, and the caller passes the time.
//!
//! - `counts`: the counters and the histogram
//! - `failed_clients`: tells one client's failures from those of several
//! - `logins`: notices refused logins and failing `connection` handlers
//! - `namespace_logins`: notices refused logins in one of a few namespaces
//! - `profile`: decides whether the events of one name are failing, slow or unanswered
//! - `recent_share`: the sliding window
//! - `sender`: the keys of sockets and connections
//! - `shard`: the hot path, and the limits of its memory
//! - `series`: the text for Prometheus
//! - `visitor`: recognises a client across its connections

mod counts;
mod failed_clients;
mod logins;
mod namespace_logins;
mod profile;
mod recent_share;
mod sender;
mod series;
mod shard;
#[cfg(test)]
mod tests;
mod visitor;

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use counts::NameSample;
use logins::Logins;
use namespace_logins::NamespaceLogins;
use profile::Profile;
use recent_share::{Share, is_excessive};
use sender::EndedSockets;
use series::{EventSeries, write_logins, write_series};
use shard::Shard;

use crate::util::lock::Lock as _;

pub(crate) use profile::Symptom;
pub(crate) use sender::Sender;
pub(crate) use series::OTHER_EVENTS;
pub(crate) use visitor::{PublicAddress, Visitor};

/// Stands for logins and `connection` handlers. Clients cannot send an event with this name.
pub(crate) const CONNECT_EVENT: &str = "connect";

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

/// One node's recent events with a symptom. They may be too few for a [`Finding`] of that node.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Tally {
    event: String,
    symptom: Symptom,
    affected: u64,
    /// Also counts the events without the symptom.
    total: u64,
}

impl Tally {
    /// Adds up the tallies of all nodes. A sum that is large enough replaces the nodes' own findings.
    pub(crate) fn add_to_findings(tallies: &[Self], findings: &mut Vec<Finding>) {
        let mut sums = BTreeMap::<(&str, Symptom), (u64, u64)>::new();
        for tally in tallies {
            let (affected, total) = sums.entry((&tally.event, tally.symptom)).or_default();
            *affected += tally.affected;
            *total += tally.total;
        }
        for ((event, symptom), (affected, total)) in sums {
            if is_excessive(affected, total) {
                findings.retain(|it| it.event != event || it.symptom != symptom);
                findings.push(Finding { event: event.to_owned(), symptom, count: affected });
            }
        }
    }
}

/// The arguments `socket` are those of [`Sender`].
#[derive(Default)]
pub(crate) struct EventMonitor {
    shards: Box<[AlignedShard; SHARDS]>,
    /// The setting `metrics.events`, sorted.
    listed: Vec<String>,
    /// Locked before a shard.
    collected: Mutex<Collected>,
    /// Locked last.
    logins: Mutex<Logins>,
    /// Locked last, and never together with `logins`.
    namespace_logins: Mutex<NamespaceLogins>,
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
    /// The events in `listed` get series of their own.
    pub(crate) fn new(mut listed: Vec<String>) -> Self {
        listed.sort_unstable();
        listed.dedup();
        Self { listed, ..Self::default() }
    }

    /// `ack` has the id of the ack and the present time, if the client has asked for an ack.
    #[inline]
    pub(crate) fn handle_event(&self, sender: Sender, name: &str, ack: Option<(u64, Instant)>) {
        let mut shard = self.shard(sender.socket);
        let slot = shard.slot(name, &self.listed);
        shard.counts(slot).events += 1;
        if let Some((id, now)) = ack {
            shard.await_ack(sender, id, slot, now);
        }
    }

    #[inline]
    pub(crate) fn handle_ack(&self, socket: u64, id: u64, now: Instant) {
        self.shard(socket).handle_ack((socket, id), now);
    }

    pub(crate) fn handle_failure(&self, sender: Sender, name: &str) {
        let mut shard = self.shard(sender.socket);
        let slot = shard.slot(name, &self.listed);
        shard.handle_failure(Some(sender), sender.address, slot);
    }

    /// A handler has failed after its socket has ended.
    pub(crate) fn handle_late_failure(&self, address: Option<PublicAddress>, name: &str) {
        let mut shard = self.shard(0);
        let slot = shard.slot(name, &self.listed);
        shard.handle_failure(None, address, slot);
    }

    /// The socket's middleware has rejected an event, so its ack is not due.
    pub(crate) fn handle_rejection(&self, socket: u64, name: &str) {
        let mut shard = self.shard(socket);
        let slot = shard.slot(name, &self.listed);
        shard.handle_rejection(socket, slot);
    }

    /// `visitor` is `None` for a recovered socket.
    pub(crate) fn handle_admission(
        &self,
        namespace: &str,
        sender: Sender,
        visitor: Option<Visitor>,
    ) {
        let Some(visitor) = visitor else { return self.logins.locked().handle_recovery() };
        self.logins.locked().handle_admission(sender, visitor);
        self.namespace_logins.locked().handle_admission(namespace, sender, visitor);
    }

    /// `namespace` is `None` for a handshake.
    pub(crate) fn handle_refusal(&self, namespace: Option<&str>, visitor: Visitor, now: Instant) {
        self.logins.locked().handle_refusal(visitor, now);
        if let Some(namespace) = namespace {
            self.namespace_logins.locked().handle_refusal(namespace, visitor, now);
        }
    }

    /// `login` is the client, if the failed handler decides about its login.
    pub(crate) fn handle_connect_failure(&self, login: Option<Visitor>, now: Instant) {
        self.logins.locked().handle_failure(login, now);
    }

    /// Must be called every second, with the number of this node's sockets.
    pub(crate) fn note_sockets(&self, count: u64, now: Instant) {
        self.logins.locked().note_sockets(count, now);
    }

    pub(crate) fn handle_end(&self, socket: u64) {
        self.shard(socket).handle_end(socket);
    }

    /// Must be called every second.
    pub(crate) fn collect(&self, now: Instant) {
        let mut collected = self.collected.locked();
        let Collected { profiles, series } = &mut *collected;
        if series.is_empty() {
            let labels = self.listed.iter().map(String::as_str).chain([OTHER_EVENTS]);
            series.extend(labels.map(EventSeries::new));
        }
        let (samples, ended) = self.take_samples(profiles, now);
        self.logins.locked().collect(&ended, now);
        self.namespace_logins.locked().collect(&ended, now);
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
            profile.update(samples.get(name).unwrap_or(&idle), &ended, now);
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
    ) -> (BTreeMap<String, NameSample>, EndedSockets) {
        let mut all_ended = EndedSockets::default();
        let mut samples = BTreeMap::<String, NameSample>::new();
        for AlignedShard(shard) in self.shards.iter() {
            let expectation_of = |name: &str| profiles.get(name)?.expectation();
            let ended = shard.locked().collect(now, expectation_of, |name, sample| {
                let sum = samples.entry(name.to_owned()).or_default();
                sum.counts.add(&sample.counts);
                sum.awaited += sample.awaited;
                sum.stuck += sample.stuck;
                sum.stuck_connections.extend(&sample.stuck_connections);
                sum.given_up.extend(&sample.given_up);
                sum.failures.extend(&sample.failures);
                sum.last_answered = sum.last_answered.max(sample.last_answered);
            });
            all_ended.extend(ended);
        }
        (samples, all_ended)
    }

    /// Returns the metrics in the text format of Prometheus.
    pub(crate) fn render(&self, now: Instant) -> String {
        let mut text = String::new();
        write_series(&self.series(now), &mut text);
        let is_locked_out = self.locked_out(now).is_some();
        write_logins(&self.logins.locked(), is_locked_out, now, &mut text);
        text
    }

    fn locked_out(&self, now: Instant) -> Option<u64> {
        let of_node = self.logins.locked().locked_out(now);
        of_node.or_else(|| self.namespace_logins.locked().locked_out(now))
    }

    fn series(&self, now: Instant) -> Vec<EventSeries> {
        self.collect(now);
        let collected = self.collected.locked();
        let mut series = collected.series.clone();
        for (name, profile) in &collected.profiles {
            let is_listed = self.is_listed(name);
            let series = &mut series[self.series_index(name)];
            series.symptoms.extend(profile.symptoms(now).map(|(symptom, _)| symptom));
            series.failing_clients = series.failing_clients.max(profile.failing_clients(now));
            series.clients_with_failures =
                series.clients_with_failures.max(profile.clients_with_failures(now));
            series.stalled_clients =
                series.stalled_clients.max(profile.stalled_clients(is_listed, now));
        }
        series
    }

    /// The symptoms at the last collection. Those of logins come first, then those with the most
    /// events.
    pub(crate) fn findings(&self, now: Instant) -> Vec<Finding> {
        let mut findings = Vec::new();
        for (name, profile) in &self.collected.locked().profiles {
            let finding = |(symptom, count)| Finding { event: name.clone(), symptom, count };
            findings.extend(profile.symptoms(now).map(finding));
        }
        findings.sort_by_key(|finding| Reverse(finding.count));
        let failures = self.logins.locked().failures(now);
        let of_logins = [
            (Symptom::RefusedLogins, self.locked_out(now)),
            (Symptom::FailingConnections, failures),
        ];
        let finding = |(symptom, count): (_, Option<_>)| {
            Some(Finding { event: CONNECT_EVENT.to_owned(), symptom, count: count? })
        };
        of_logins.into_iter().filter_map(finding).chain(findings).collect()
    }

    /// The tallies at the last collection. Those with the most affected events come first.
    pub(crate) fn tallies(&self, now: Instant) -> Vec<Tally> {
        let mut tallies = Vec::new();
        let mut add = |event: &str, symptom, Share { affected, total, .. }| {
            if affected > 0 {
                tallies.push(Tally { event: event.to_owned(), symptom, affected, total });
            }
        };
        for (name, profile) in &self.collected.locked().profiles {
            profile.shares(now).for_each(|(symptom, share)| add(name, symptom, share));
        }
        if let Some(share) = self.logins.locked().failure_share(now) {
            add(CONNECT_EVENT, Symptom::FailingConnections, share);
        }
        tallies.sort_by_key(|tally| Reverse(tally.affected));
        tallies
    }

    /// The longest normal wait for listed events that are slow by design. Usually zero.
    pub(crate) fn expected_wait(&self, now: Instant) -> Duration {
        let collected = self.collected.locked();
        self.listed
            .iter()
            .filter_map(|name| collected.profiles.get(name))
            .filter_map(|it| it.long_ack_limit(now))
            .max()
            .unwrap_or_default()
    }

    fn is_listed(&self, name: &str) -> bool {
        self.series_index(name) < self.listed.len()
    }

    fn series_index(&self, name: &str) -> usize {
        let listed = &self.listed;
        listed.binary_search_by_key(&name, String::as_str).unwrap_or(listed.len())
    }

    #[inline]
    fn shard(&self, socket: u64) -> MutexGuard<'_, Shard> {
        self.shards[socket as usize % SHARDS].0.locked()
    }
}
