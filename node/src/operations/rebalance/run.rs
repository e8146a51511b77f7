//! Decides the steps of one rebalance. No I/O.
//!
//! A node can only close a connection. The load balancer decides where the client goes. So a run
//! has *rounds*: nodes close connections above their share, the run waits for these clients, and
//! then it counts again. The first round is small, and rounds grow only while they have an effect.
//! No node closes connections below its share, so the load cannot swing between nodes.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::shares::{Loads, TINY_SURPLUS, scale_down};
use crate::state::NodeId;

/// How long the cluster must be calm after a storm or an obstacle.
const CALM: Duration = Duration::from_secs(3);

/// How long a run waits for a calm cluster.
const MAX_WAIT: Duration = Duration::from_secs(300);

/// The shortest wait for the clients of a round. Official clients reconnect within 1.5 s.
const MIN_RETURN_WAIT: Duration = Duration::from_secs(2);

/// The longest wait for the clients of a round.
const MAX_RETURN_WAIT: Duration = Duration::from_secs(15);

/// A round that had an effect allows one that is this many times as large.
const GROWTH: usize = 4;

const STORM: &str = "many clients are connecting or leaving";

/// The loads of all members, or a sentence that tells operators why some are missing.
pub(super) type Survey = Result<Loads, String>;

/// Tells a node to close connections during the next second.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct CloseOrder {
    pub(super) count: usize,
    /// The node skips this many of its oldest connections.
    pub(super) spared: usize,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Step {
    /// Close these connections, and call [`Run::note_closed`]. The list is empty while the run
    /// only counts.
    Close(Vec<(NodeId, CloseOrder)>),
    Wait(String),
    Even,
    Stop(String),
}

#[derive(Default)]
pub(super) struct Run {
    closed: usize,
    previous: Option<Loads>,
    wait: Option<Wait>,
    /// Dropped when something other than this run has changed the loads.
    plan: Option<Plan>,
}

struct Wait {
    reason: String,
    since: Duration,
    until: Duration,
}

impl Run {
    pub(super) fn closed(&self) -> usize {
        self.closed
    }

    /// Call this about once a second.
    pub(super) fn step(&mut self, survey: &Survey, now: Duration) -> Step {
        let previous = std::mem::replace(&mut self.previous, survey.as_ref().ok().cloned());
        let loads = match survey {
            Ok(loads) => loads,
            Err(reason) => return self.interrupt(reason.clone(), now),
        };
        if let Some(reason) = loads.obstacle() {
            return self.interrupt(reason, now);
        }
        if let Some(previous) = &previous {
            if previous.members() != loads.members() {
                return self.interrupt("the members have changed".to_owned(), now);
            }
            if is_storm(previous, loads, self.plan.as_ref().map(|plan| &plan.round)) {
                return self.interrupt(STORM.to_owned(), now);
            }
            if let Some(plan) = &mut self.plan {
                plan.round.note_opened(loads.opened().saturating_sub(previous.opened()));
            }
        }
        if loads.0.iter().any(|node| node.waiting_connects > 0) {
            // These may be the run's own clients, so the plan stays.
            return self.pause(STORM.to_owned(), now);
        }
        self.wait.take_if(|wait| wait.until <= now);
        match (&self.wait, previous) {
            (Some(wait), _) => Step::Wait(wait.reason.clone()),
            // It takes two surveys to see a storm.
            (None, None) => Step::Close(Vec::new()),
            (None, Some(_)) => self.advance(loads, now),
        }
    }

    /// A node may close fewer connections than it was told to, because it spares busy ones.
    pub(super) fn note_closed(&mut self, count: usize, now: Duration) {
        self.closed += count;
        if let Some(Plan { round, .. }) = &mut self.plan {
            round.closed += count;
            round.last_close = now;
            round.recently_opened.clear();
        }
    }

    /// Waits for a calm cluster, and then plans again.
    pub(super) fn interrupt(&mut self, reason: String, now: Duration) -> Step {
        self.plan = None;
        self.pause(reason, now)
    }

    fn pause(&mut self, reason: String, now: Duration) -> Step {
        let since = self.wait.as_ref().map_or(now, |wait| wait.since);
        if now - since >= MAX_WAIT {
            return Step::Stop(format!("waited for {} s: {reason}", MAX_WAIT.as_secs()));
        }
        self.wait = Some(Wait { reason: reason.clone(), since, until: now + CALM });
        Step::Wait(reason)
    }

    fn advance(&mut self, loads: &Loads, now: Duration) -> Step {
        if self.plan.is_none() && loads.is_even() {
            return Step::Even;
        }
        // Round robin needs about one close for each client of the cluster, at worst.
        if self.closed > 3 * loads.total() + 20 * loads.0.len() {
            return Step::Stop("the loads change faster than clients move".to_owned());
        }
        self.plan.get_or_insert_with(|| Plan::new(loads, now)).step(loads, now)
    }
}

/// Whether many more clients have come or gone than `round` explains.
fn is_storm(previous: &Loads, loads: &Loads, round: Option<&Round>) -> bool {
    let before = previous.total();
    let (at_start, closed) = round.map_or((before, 0), |it| (it.start.total(), it.closed));
    let noise = before / 50 + 10;
    loads.total() > before.max(at_start) + noise
        || loads.total() + noise < before.min(at_start.saturating_sub(closed))
        || loads.opened() > previous.opened() + closed + 10 * noise
}

struct Plan {
    /// For each node, how many of its oldest connections stay. Round robin returns many clients to
    /// a full node. Later rounds close these again, so the run disturbs only one and a half times
    /// the surplus. With a smaller pool, each of its clients would reconnect more often.
    spared: Vec<usize>,
    /// The surplus after the last round that had an effect.
    best_surplus: usize,
    /// The rounds since then, and the connections that they closed.
    futile_rounds: usize,
    futile_closes: usize,
    round: Round,
}

impl Plan {
    fn new(loads: &Loads, now: Duration) -> Self {
        let nodes = loads.0.iter().zip(loads.surpluses());
        let spared = nodes.map(|(node, surplus)| node.connections.saturating_sub(surplus * 3 / 2));
        Self {
            spared: spared.collect(),
            best_surplus: loads.surplus(),
            futile_rounds: 0,
            futile_closes: 0,
            round: Round::new(loads, sample_size(loads), now),
        }
    }

    fn step(&mut self, loads: &Loads, now: Duration) -> Step {
        if self.round.is_over(loads, now) {
            let (missing, closed) = (self.round.missing(loads), self.round.closed);
            if missing > closed / 4 {
                return Step::Stop(format!(
                    "{missing} of {closed} clients have not come back within {} s. Check that \
                     clients reconnect, and that the load balancer reaches all nodes",
                    MAX_RETURN_WAIT.as_secs()
                ));
            }
            if loads.is_even() {
                return Step::Even;
            }
            match self.next_round_size(loads) {
                _ if self.futile_rounds >= 2 && loads.surplus() <= TINY_SURPLUS => {
                    return Step::Even;
                }
                Ok(size) => self.round = Round::new(loads, size, now),
                Err(reason) => return Step::Stop(reason),
            }
        }
        if self.round.overfills_a_node(loads) {
            self.round.remaining.fill(0);
        }
        // All nodes together are as fast as the drain of one.
        let counts = scale_down(&self.round.remaining, self.round.start.fullest().rate);
        let mut orders = Vec::new();
        for (at, count) in counts.into_iter().enumerate().filter(|(_, count)| *count > 0) {
            self.round.remaining[at] -= count;
            orders.push((loads.0[at].id, CloseOrder { count, spared: self.spared[at] }));
        }
        Step::Close(orders)
    }

    /// Lets the next round close other clients than the futile rounds did.
    fn widen_pools(&mut self, loads: &Loads) {
        let nodes = loads.0.iter().zip(loads.surpluses());
        for (spared, (node, surplus)) in self.spared.iter_mut().zip(nodes) {
            *spared = node.connections.saturating_sub(self.futile_closes + surplus).min(*spared);
        }
    }

    /// Judges the round that is over. The error says why further rounds are of no use.
    fn next_round_size(&mut self, loads: &Loads) -> Result<usize, String> {
        let (nodes, sample) = (loads.0.len(), sample_size(loads));
        self.futile_rounds += 1;
        self.futile_closes += self.round.closed;
        // Round robin sends one of `nodes` clients to an empty node. A quarter of that is enough.
        let gain = self.best_surplus.saturating_sub(loads.surplus());
        if gain > 0 && gain * 4 * nodes >= self.futile_closes {
            (self.best_surplus, self.futile_rounds, self.futile_closes) = (loads.surplus(), 0, 0);
            return Ok(sample.max(GROWTH * self.round.closed));
        }
        let has_evidence = self.futile_rounds >= 2 && self.futile_closes >= 2 * sample;
        if !has_evidence && self.futile_rounds < 3 * nodes {
            if self.futile_rounds >= 2 {
                self.widen_pools(loads);
            }
            return Ok(sample);
        }
        let (emptiest, closes) = (&loads.emptiest().name, self.futile_closes);
        Err(if closes == 0 {
            "the clients are too busy to move: they wait for acks, or have not joined a namespace"
                .to_owned()
        } else {
            format!(
                "the load balancer sends clients back to the same nodes: {closes} reconnects have \
                 not filled {emptiest}. Check that the balancer lists {emptiest}, and that it \
                 uses neither sticky sessions nor a hash of the address"
            )
        })
    }
}

/// The size of a round that is just large enough to show where the balancer sends clients.
fn sample_size(loads: &Loads) -> usize {
    (4 * loads.0.len()).max(loads.total() / 100)
}

struct Round {
    start: Loads,
    /// What each node has still to close.
    remaining: Vec<usize>,
    closed: usize,
    last_close: Duration,
    surveys: usize,
    /// The new connections that each survey since the last close has found, in ascending order.
    recently_opened: Vec<usize>,
}

impl Round {
    fn new(loads: &Loads, size: usize, now: Duration) -> Self {
        let remaining = scale_down(&loads.surpluses(), size);
        let start = loads.clone();
        Self {
            start,
            remaining,
            closed: 0,
            last_close: now,
            surveys: 0,
            recently_opened: Vec::new(),
        }
    }

    fn note_opened(&mut self, count: usize) {
        self.surveys += 1;
        self.recently_opened.push(count);
        self.recently_opened.sort_unstable();
    }

    /// Estimates how many other clients have connected during this round. Its own clients return
    /// within a few seconds, so they hardly change the median.
    fn newcomers(&self) -> usize {
        let middle = self.recently_opened.len().saturating_sub(1) / 2;
        self.recently_opened.get(middle).map_or(0, |median| median * self.surveys)
    }

    fn is_over(&self, loads: &Loads, now: Duration) -> bool {
        let are_back = self.missing(loads) <= self.closed / 100;
        self.remaining.iter().all(|count| *count == 0)
            && now - self.last_close >= if are_back { MIN_RETURN_WAIT } else { MAX_RETURN_WAIT }
    }

    /// Whether the fullest node has grown by a tenth in this round. The rest of the round would
    /// only shift the overload to it.
    fn overfills_a_node(&self, loads: &Loads) -> bool {
        let fullest = loads.fullest();
        let at_start = self.start.0.iter().find(|node| node.id == fullest.id);
        at_start.is_some_and(|node| fullest.connections > node.connections * 11 / 10)
    }

    /// Estimates how many of the closed clients are still offline.
    fn missing(&self, loads: &Loads) -> usize {
        let opened = loads.opened().saturating_sub(self.start.opened());
        // Other clients come and go too, and change the total by chance.
        let noise = 3 * opened.saturating_sub(self.closed).isqrt();
        let fall = self.start.total().saturating_sub(loads.total());
        // The total also falls if other clients leave, but then the connections have been opened.
        let unopened = (self.closed + self.newcomers()).saturating_sub(opened);
        let lost = fall.min(unopened).saturating_sub(noise);
        lost.clamp(self.closed.saturating_sub(opened), self.closed)
    }
}
