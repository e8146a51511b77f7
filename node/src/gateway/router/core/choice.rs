//! Chooses the worker for a new connection, and for a batch of presence events.

use std::time::Duration;

use tokio::time::Instant;

use super::admissions::Admissions;
use super::worker_queue::{WorkerId, WorkerQueue};
#[cfg(feature = "planted-bugs")]
use crate::gateway::planted::GatewayBug;

/// Which worker gets a new connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum WorkerChoice {
    /// The worker with the fewest connections of this node.
    Even,
    /// Like `Even`, but the workers of this node come first.
    Own,
    /// The emptiest worker of this node, unless it has over 10 % plus [`OWN_MARGIN`] connections
    /// more than another one. The connections of all nodes count. Without reports, this is `Even`.
    OwnWhileEven,
}

impl WorkerChoice {
    /// Takes the setting `gateway.prefer_own_workers`.
    pub(crate) fn of(prefers_own_workers: Option<bool>) -> Self {
        match prefers_own_workers {
            None => Self::OwnWhileEven,
            Some(false) => Self::Even,
            Some(true) => Self::Own,
        }
    }
}

const OWN_MARGIN: usize = 8;

/// When clients come to all nodes at once, one node is ahead of the reports of the others. So its
/// workers may exceed the margin by this much, for [`BURST_TIME`].
const BURST_MARGIN: usize = 32;
const BURST_TIME: Duration = Duration::from_millis(500);

/// The next burst needs this long within the margin, so that a lasting stream spreads.
const BURST_PAUSE: Duration = Duration::from_secs(2);

/// A worker whose admissions fail is chosen once in this many rounds of all workers. Its first
/// accepted client ends that.
const ROUNDS_PER_RETRY: u64 = 2;

/// What a worker is chosen for. One can fail while the other works.
#[derive(Clone, Copy)]
pub(crate) enum AdmissionKind {
    Socket,
    Handshake,
}

/// A worker that takes clients.
pub(crate) struct Candidate<'a> {
    pub(crate) id: WorkerId,
    pub(crate) queue: &'a WorkerQueue,
    pub(crate) admissions: &'a Admissions,
    /// Whether the client would have to wait for room at this worker.
    pub(crate) is_crowded: bool,
    /// The connections that the worker will get, because it checks or keeps their requests.
    pub(crate) pending: usize,
    /// For a handshake: the worker would also get the connection, and its sockets fail.
    pub(crate) fails_later: bool,
}

pub(crate) struct Chooser {
    choice: WorkerChoice,
    /// How many choices were made, for each [`AdmissionKind`].
    choices: [u64; 2],
    excess: Option<Excess>,
}

/// A time in which the workers of this node were beyond [`OWN_MARGIN`] again and again.
struct Excess {
    began: Instant,
    last_seen: Instant,
}

impl Chooser {
    pub(crate) fn new(choice: WorkerChoice) -> Self {
        Self { choice, choices: [0; 2], excess: None }
    }

    pub(crate) fn choose<'a>(
        &self,
        workers: impl Iterator<Item = Candidate<'a>> + Clone,
        kind: AdmissionKind,
        now: Instant,
    ) -> Option<WorkerId> {
        let is_burst = now < self.excess_began(now) + BURST_TIME;
        let margin = if is_burst { OWN_MARGIN + BURST_MARGIN } else { OWN_MARGIN };
        self.best(workers, kind, margin).map(|it| it.id)
    }

    /// Whether only [`BURST_MARGIN`] can keep the next client at this node.
    pub(crate) fn has_excess<'a>(
        &self,
        workers: impl Iterator<Item = Candidate<'a>> + Clone,
    ) -> bool {
        workers.clone().any(|it| !it.queue.is_remote)
            && self
                .best(workers, AdmissionKind::Socket, OWN_MARGIN)
                .is_some_and(|it| it.queue.is_remote)
    }

    pub(crate) fn note_excess(&mut self, now: Instant) {
        self.excess = Some(Excess { began: self.excess_began(now), last_seen: now });
    }

    fn excess_began(&self, now: Instant) -> Instant {
        let lasting = self.excess.as_ref().filter(|it| now < it.last_seen + BURST_PAUSE);
        lasting.map_or(now, |it| it.began)
    }

    fn best<'a>(
        &self,
        workers: impl Iterator<Item = Candidate<'a>> + Clone,
        kind: AdmissionKind,
        margin: usize,
    ) -> Option<Candidate<'a>> {
        let uses_totals = self.choice == WorkerChoice::OwnWhileEven
            && workers.clone().any(|it| it.queue.other_connections.is_some());
        let load = |&Candidate { queue, pending, .. }: &Candidate<'_>| {
            let own = queue.connections.len() + pending;
            let total = own + queue.other_connections.unwrap_or(0);
            match (uses_totals, queue.is_remote) {
                (false, _) => own,
                (true, false) => total,
                (true, true) => total + total / 10 + margin,
            }
        };
        let any_accepts = workers.clone().any(|it| it.admissions.has_accepted());
        let pause = ROUNDS_PER_RETRY * workers.clone().count() as u64;
        // A worker that lets nobody in stays the emptiest. If all workers fail, they take turns.
        let choices_to_skip = |&Candidate { admissions, fails_later, .. }: &Candidate<'_>| {
            let is_avoided = fails_later || admissions.is_failing(any_accepts);
            #[cfg(feature = "planted-bugs")]
            let is_avoided = is_avoided && !GatewayBug::FailingWorkerIsChosen.is_planted();
            let next_choice = if is_avoided { admissions.last_choice + pause } else { 0 };
            next_choice.saturating_sub(self.choices[kind as usize] + 1)
        };
        workers.min_by_key(|worker| {
            let queue = worker.queue;
            let is_second_choice = self.choice == WorkerChoice::Own && queue.is_remote;
            let by_load = (is_second_choice, worker.is_crowded, load(worker), queue.is_remote);
            (queue.is_leaving, choices_to_skip(worker), by_load)
        })
    }

    /// `admissions` are those of the chosen worker.
    pub(crate) fn note_choice(&mut self, admissions: &mut [Admissions; 2], kind: AdmissionKind) {
        self.choices[kind as usize] += 1;
        admissions[kind as usize].last_choice = self.choices[kind as usize];
    }

    /// A new worker is the emptiest, so it would get a whole burst before any of its admissions has
    /// failed. Like a half-open circuit breaker, it gets one client first, if others can serve more.
    pub(crate) fn is_half_open<'a>(
        &self,
        id: WorkerId,
        mut workers: impl Iterator<Item = Candidate<'a>> + Clone,
    ) -> bool {
        #[cfg(feature = "planted-bugs")]
        if GatewayBug::FailingWorkerIsChosen.is_planted() {
            return false;
        }
        workers.clone().any(|it| it.id == id && it.admissions.awaits_first_verdict())
            && workers.any(|it| it.admissions.has_accepted() && !it.queue.is_leaving)
    }
}

/// Presence events stay with one worker. After a failure they go to the next one, so that a broken
/// worker does not block the queue.
#[derive(Default)]
pub(crate) struct PresenceChoice {
    /// The worker that has confirmed the last batch.
    confirmed: Option<WorkerId>,
    last_chosen: Option<WorkerId>,
}

impl PresenceChoice {
    /// `able` is sorted.
    pub(crate) fn choose(&mut self, able: &[WorkerId]) -> Option<WorkerId> {
        let same = self.confirmed.take().filter(|id| able.contains(id));
        let next = able.iter().find(|id| Some(**id) > self.last_chosen).or_else(|| able.first());
        self.last_chosen = same.or_else(|| next.copied());
        self.last_chosen
    }

    pub(crate) fn confirm(&mut self, id: WorkerId) {
        self.confirmed = Some(id);
    }
}

#[cfg(test)]
mod tests {
    use super::super::Item;
    use super::*;
    use crate::gateway::GatewayConfig;
    use crate::gateway::protocol::{ConnectionNumber, FIRST_SLOT};

    fn one_frame() -> GatewayConfig {
        GatewayConfig { max_pending_frames: 1, ..GatewayConfig::default() }
    }

    fn candidates<'a>(
        queues: &'a [WorkerQueue],
        admissions: &'a [[Admissions; 2]; 3],
    ) -> impl Iterator<Item = Candidate<'a>> + Clone {
        let all = (0..).map(WorkerId).zip(queues).zip(admissions);
        all.map(|((id, queue), [admissions, _])| Candidate {
            id,
            queue,
            admissions,
            is_crowded: queue.is_crowded(),
            pending: 0,
            fails_later: false,
        })
        .filter(|it| it.queue.takes_clients(&one_frame()))
    }

    fn choose(queues: &[WorkerQueue], choice: WorkerChoice) -> Option<WorkerId> {
        let admissions = Default::default();
        let workers = candidates(queues, &admissions);
        Chooser::new(choice).best(workers, AdmissionKind::Socket, OWN_MARGIN).map(|it| it.id)
    }

    fn chosen(queues: &[WorkerQueue]) -> Option<u64> {
        choose(queues, WorkerChoice::Own).map(|id| id.0)
    }

    /// How many of 60 admissions each worker gets. The first worker is by far the emptiest.
    fn shares(fails: [bool; 3]) -> [u32; 3] {
        let mut chooser = Chooser::new(WorkerChoice::Even);
        let mut queues = [FIRST_SLOT; 3].map(WorkerQueue::new);
        for queue in &mut queues[1..] {
            queue.connections.extend((100..200).map(ConnectionNumber));
        }
        let mut admissions = Default::default();
        let mut shares = [0; 3];
        for number in 0..60 {
            let id = chooser.choose(
                candidates(&queues, &admissions),
                AdmissionKind::Socket,
                Instant::now(),
            );
            let id = id.unwrap().0 as usize;
            shares[id] += 1;
            chooser.note_choice(&mut admissions[id], AdmissionKind::Socket);
            admissions[id][0].begin(number);
            if fails[id] {
                admissions[id][0].handle_failure(number);
            } else {
                admissions[id][0].handle_verdict(number, true);
                queues[id].connections.insert(ConnectionNumber(number));
            }
        }
        shares
    }

    #[test]
    fn worker_whose_logins_fail_gets_at_most_its_share() {
        assert_eq!(shares([false; 3]), [60, 0, 0]);
        assert_eq!(shares([true, false, false]), [10, 25, 25]);
        assert_eq!(shares([true; 3]), [20; 3]);
    }

    #[test]
    fn burst_waits_for_a_first_verdict_only_beside_a_worker_that_accepts() {
        let chooser = Chooser::new(WorkerChoice::Even);
        let queues = [FIRST_SLOT; 2].map(WorkerQueue::new);
        let mut admissions: [[Admissions; 2]; 3] = Default::default();
        admissions.iter_mut().for_each(|[it, _]| it.begin(1));
        for (accepting, expected) in [(2, false), (1, true), (0, false)] {
            admissions[accepting][0].handle_verdict(1, true);
            assert_eq!(
                chooser.is_half_open(WorkerId(0), candidates(&queues, &admissions)),
                expected
            );
        }
    }

    #[test]
    fn local_worker_with_the_fewest_connections_is_chosen() {
        let mut queues = [1, FIRST_SLOT, FIRST_SLOT].map(WorkerQueue::new);
        queues[1].connections.extend([1, 2].map(ConnectionNumber));
        queues[2].connections.insert(ConnectionNumber(3));
        assert_eq!(chosen(&queues), Some(2));
    }

    #[test]
    fn without_a_preference_the_emptiest_worker_is_chosen_unless_it_leaves() {
        let mut queues = [FIRST_SLOT, 1].map(WorkerQueue::new);
        queues[0].connections.insert(ConnectionNumber(1));
        for (is_leaving, expected) in [(false, 1), (true, 0)] {
            queues[1].is_leaving = is_leaving;
            let chosen = choose(&queues, WorkerChoice::Even);
            assert_eq!(chosen, Some(WorkerId(expected)));
        }
    }

    #[test]
    fn own_worker_is_chosen_within_a_margin_of_the_reported_totals() {
        let mut queues = [FIRST_SLOT, 1].map(WorkerQueue::new);
        queues[0].connections.extend((0..8).map(ConnectionNumber));
        for (own, remote, expected) in [
            (None, None, 1),
            (Some(0), None, 0),
            (Some(1), Some(0), 1),
            (Some(110), Some(100), 0),
            (Some(111), Some(100), 1),
        ] {
            queues[0].other_connections = own;
            queues[1].other_connections = remote;
            let chosen = choose(&queues, WorkerChoice::OwnWhileEven);
            assert_eq!(chosen, Some(WorkerId(expected)), "{own:?} and {remote:?}");
        }
    }

    /// How many clients stay with the worker of their node, if they come `gap_ms` apart.
    fn staying(count: u64, gap_ms: u64) -> usize {
        let mut chooser = Chooser::new(WorkerChoice::OwnWhileEven);
        let mut queues = [FIRST_SLOT, 1].map(WorkerQueue::new);
        queues[0].other_connections = Some(0);
        let admissions = Default::default();
        let start = Instant::now();
        for number in 0..count {
            let now = start + Duration::from_millis(number * gap_ms);
            let id = chooser
                .choose(candidates(&queues, &admissions), AdmissionKind::Socket, now)
                .unwrap();
            if chooser.has_excess(candidates(&queues, &admissions)) {
                chooser.note_excess(now);
            }
            queues[id.0 as usize].connections.insert(ConnectionNumber(number));
        }
        queues[0].connections.len()
    }

    #[test]
    fn small_burst_stays_at_its_node_and_a_lasting_stream_spreads() {
        assert_eq!([staying(41, 1), staying(42, 1)], [41, 41]);
        assert_eq!(staying(100, 50), 44 + 44 / 10 + OWN_MARGIN);
    }

    #[test]
    fn full_draining_and_unreachable_workers_are_not_chosen() {
        let mut queues = [FIRST_SLOT, 1, 1].map(WorkerQueue::new);
        queues[0].push(None, Item::Upgraded);
        queues[1].start_draining();
        queues[2].set_reachable(false);
        assert_eq!(chosen(&queues), None);
        assert_eq!(queues.each_mut().map(|queue| queue.set_reachable(true)), [false, false, true]);
        assert_eq!(chosen(&queues), Some(2));
    }

    #[test]
    fn presence_goes_to_the_next_worker_only_after_a_failure() {
        let mut choice = PresenceChoice::default();
        let able = [1, 2].map(WorkerId);
        assert_eq!([(); 3].map(|()| choice.choose(&able).unwrap().0), [1, 2, 1]);
        choice.confirm(able[0]);
        assert_eq!([(); 2].map(|()| choice.choose(&able).unwrap().0), [1, 2]);
    }
}
