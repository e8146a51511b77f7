//! Learns how the events of one name are usually acknowledged, and notices a change for the worse.
//!
//! An application need not send acks, and may take a minute for them. So there is no fixed limit.
//! A name gets a *baseline* once nearly all its acks arrive, and is compared with that.

use std::collections::{BTreeSet, VecDeque};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::counts::{EventCounts, NameSample};
use super::failed_clients::FailedClients;
use super::recent_share::{MIN_AFFECTED, MIN_PERCENT, RecentShare, Share, WINDOW};
use super::sender::{EndedSockets, count_clients, count_distinct};
use super::visitor::PublicAddress;

/// The baseline is the best of the last three periods. So a change counts as usual after that time.
const PERIOD: Duration = Duration::from_secs(600);
const PERIODS: usize = 3;

/// A period needs this many acks, and lasts longer until it has them.
const MIN_ACKS: u64 = 10;

/// A name loses its baseline once its events have had no ack for this long.
pub(super) const MEMORY: Duration = Duration::from_secs(3600);

const MIN_SLOW: Duration = Duration::from_secs(1);
pub(super) const MIN_OVERDUE: Duration = Duration::from_secs(10);

/// Some frameworks send all messages under one name, and acknowledge only some. So a name must
/// show this many acks in a row, before each ack counts as due. A name of `metrics.events` need not,
/// until it has had a gap.
const RELIABLE_ACKS: u64 = 1000;

const MAX_GIVEN_UP: usize = 256;

/// Half of the share at which `FlotillaWebhookFails` pages, because a node sees only a sample.
const MIN_NOTABLE_PERCENT: u64 = 5;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Symptom {
    Failing,
    MissingAcks,
    SlowAcks,
    /// Only for the event `connect`, like the next one.
    RefusedLogins,
    FailingConnections,
    /// In the report of a newer node.
    #[serde(other)]
    Unknown,
}

/// When the acks of a name with a baseline are due.
#[derive(Clone, Copy)]
pub(super) struct Expectation {
    pub(super) slow_after: Duration,
    pub(super) overdue_after: Duration,
    /// When the newest event with an ack had arrived.
    pub(super) last_answered: Option<Instant>,
}

pub(super) struct Profile {
    /// The usual time of each finished period, or `None` if too many of its acks were missing.
    periods: VecDeque<Option<Duration>>,
    current: EventCounts,
    began_at: Instant,
    /// The best usual time during the first period, so that a new node need not wait for its end.
    early: Option<Duration>,
    acked_at: Instant,
    last_answered: Option<Instant>,
    /// When the first ack since `acked_at` became overdue.
    stalled_at: Option<Instant>,
    failed: RecentShare,
    missed: RecentShare,
    slow: RecentShare,
    failed_clients: FailedClients,
    stuck: u64,
    stuck_clients: u64,
    /// The clients that have left without their acks since the last ack.
    given_up: BTreeSet<PublicAddress>,
    /// The acks since the last overdue one.
    acks_in_a_row: u64,
    /// Whether an ack has ever arrived beside or after an overdue one.
    has_had_gap: bool,
    /// All acks and failures. A name that a client has invented usually has none.
    pub(super) weight: u64,
}

impl Profile {
    pub(super) fn new(now: Instant) -> Self {
        Self {
            periods: VecDeque::new(),
            current: EventCounts::default(),
            began_at: now,
            early: None,
            acked_at: now,
            last_answered: None,
            stalled_at: None,
            failed: RecentShare::default(),
            missed: RecentShare::default(),
            slow: RecentShare::default(),
            failed_clients: FailedClients::default(),
            stuck: 0,
            stuck_clients: 0,
            given_up: BTreeSet::new(),
            acks_in_a_row: 0,
            has_had_gap: false,
            weight: 0,
        }
    }

    pub(super) fn update(&mut self, sample: &NameSample, ended: &EndedSockets, now: Instant) {
        let counts = &sample.counts;
        let acks = counts.acks();
        let slow = self.expectation().map_or(0, |it| counts.acks_above(it.slow_after));
        self.failed.add(counts.failures, counts.events, now);
        self.missed.add(counts.missed, counts.missed + acks, now);
        self.slow.add(slow, acks, now);
        self.failed_clients.update(&sample.failures, ended, now);
        self.stuck = sample.stuck;
        self.stuck_clients = count_distinct(sample.stuck_connections.iter().copied());
        self.last_answered = self.last_answered.max(sample.last_answered);
        self.weight += acks + counts.failures;
        if acks > 0 {
            let has_gap = counts.missed > 0 || self.stalled_at.is_some();
            self.acks_in_a_row = if has_gap { 0 } else { self.acks_in_a_row + acks };
            self.has_had_gap |= has_gap;
            self.acked_at = now;
            self.stalled_at = None;
            self.given_up.clear();
        } else if counts.missed > 0 {
            self.stalled_at.get_or_insert(now);
        }
        if self.given_up.len() < MAX_GIVEN_UP {
            self.given_up.extend(&sample.given_up);
        }
        self.learn(counts, now);
    }

    fn learn(&mut self, counts: &EventCounts, now: Instant) {
        if self.stalled_at.is_some_and(|at| now - at >= MEMORY) {
            let Self { failed, failed_clients, .. } = std::mem::replace(self, Self::new(now));
            self.failed = failed;
            self.failed_clients = failed_clients;
        }
        self.current.add(counts);
        let acks = self.current.acks();
        if acks < MIN_ACKS {
            return;
        }
        // The first acks must all arrive, because a small sample often reaches 90 % by chance.
        let requests = self.current.requests.saturating_sub(self.current.rejected);
        let is_complete = acks * 10 >= requests * 9 + MIN_ACKS;
        let mut usual = self.current.percentile(95).filter(|_| is_complete);
        if self.periods.is_empty() {
            usual = usual.into_iter().chain(self.early).min();
            self.early = usual;
        }
        if now - self.began_at >= PERIOD {
            self.periods.push_front(usual);
            self.periods.truncate(PERIODS);
            self.current = EventCounts::default();
            self.began_at = now;
            self.early = None;
        }
    }

    fn baseline(&self) -> Option<Duration> {
        self.periods.iter().flatten().copied().chain(self.early).min()
    }

    pub(super) fn expectation(&self) -> Option<Expectation> {
        let limit = self.baseline()? * 2;
        Some(Expectation {
            slow_after: limit.max(MIN_SLOW),
            overdue_after: limit.max(MIN_OVERDUE),
            last_answered: self.last_answered,
        })
    }

    /// How long the acks may take, if they are long by design and one has just arrived. Until
    /// there is a baseline, even the fastest ack must be long.
    pub(super) fn long_ack_limit(&self, now: Instant) -> Option<Duration> {
        let usual = self.baseline().or_else(|| self.current.percentile(0))?;
        (usual > MIN_OVERDUE && now - self.acked_at < WINDOW).then(|| usual * 2)
    }

    /// The clients that the symptom `Failing` affects.
    pub(super) fn failing_clients(&self, now: Instant) -> u64 {
        self.failed
            .excessive_share(now)
            .map_or(0, |share| self.failed_clients.count(&share, MIN_PERCENT))
    }

    /// Like [`Self::failing_clients`], but also for a share that is too small for the symptom.
    pub(super) fn clients_with_failures(&self, now: Instant) -> u64 {
        let share =
            self.failed.share(now).filter(|it| it.affected * 100 >= it.total * MIN_NOTABLE_PERCENT);
        share.map_or(0, |share| self.failed_clients.count(&share, MIN_NOTABLE_PERCENT))
    }

    /// The clients that wait in vain or have given up, if all acks of a reliable name have stopped.
    pub(super) fn stalled_clients(&self, is_listed: bool, now: Instant) -> u64 {
        let is_reliable = (is_listed && !self.has_had_gap) || self.acks_in_a_row >= RELIABLE_ACKS;
        let waiting = if self.stuck >= MIN_AFFECTED { self.stuck_clients } else { 0 };
        let given_up = self.missed.excess(now).map_or(0, |_| self.given_up.len() as u64);
        if is_reliable { count_clients(waiting, given_up) } else { 0 }
    }

    /// The recent events with each symptom, even if they are too few for a finding.
    pub(super) fn shares(&self, now: Instant) -> impl Iterator<Item = (Symptom, Share)> {
        let all = [
            (Symptom::Failing, &self.failed),
            (Symptom::MissingAcks, &self.missed),
            (Symptom::SlowAcks, &self.slow),
        ];
        all.into_iter().filter_map(move |(symptom, recent)| Some((symptom, recent.share(now)?)))
    }

    /// Each symptom, with the number of recent events that have it.
    pub(super) fn symptoms(&self, now: Instant) -> impl Iterator<Item = (Symptom, u64)> {
        // Clients that await each ack send nothing more, so their events leave the window.
        let stuck = Some(self.stuck).filter(|count| *count >= MIN_AFFECTED);
        let all = [
            (Symptom::Failing, self.failed.excess(now)),
            (Symptom::MissingAcks, self.missed.excess(now).max(stuck)),
            (Symptom::SlowAcks, self.slow.excess(now)),
        ];
        all.into_iter().filter_map(|(symptom, count)| Some((symptom, count?)))
    }
}
