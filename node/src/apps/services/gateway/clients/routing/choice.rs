//! Chooses the worker for a new connection, and for a batch of presence events.

use super::{WorkerId, WorkerQueue};
use crate::apps::services::gateway::GatewayConfig;

/// Which worker gets a new connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum WorkerChoice {
    /// The worker with the fewest connections of this node.
    Even,
    /// The same, but the workers of this node come first.
    Own,
    /// The emptiest worker of this node, unless it has over 10 % plus [`OWN_MARGIN`] connections
    /// more than another one. The connections of all nodes count. Without reports, this is `Even`.
    OwnWhileEven,
}

const OWN_MARGIN: usize = 8;

/// A full worker is never chosen, so that its queue stays bounded.
pub(crate) fn choose_worker<'a>(
    workers: impl Iterator<Item = (WorkerId, &'a WorkerQueue)> + Clone,
    config: &GatewayConfig,
    choice: WorkerChoice,
) -> Option<WorkerId> {
    let uses_totals = choice == WorkerChoice::OwnWhileEven
        && workers.clone().any(|(_, queue)| queue.other_connections.is_some());
    let load = |queue: &WorkerQueue| {
        let total = queue.connections.len() + queue.other_connections.unwrap_or(0);
        match (uses_totals, queue.is_remote) {
            (false, _) => queue.connections.len(),
            (true, false) => total,
            (true, true) => total + total / 10 + OWN_MARGIN,
        }
    };
    workers
        .filter(|(_, queue)| queue.takes_clients(config))
        .min_by_key(|(_, queue)| {
            let is_second_choice = choice == WorkerChoice::Own && queue.is_remote;
            (queue.is_leaving, is_second_choice, queue.is_crowded(), load(queue), queue.is_remote)
        })
        .map(|(id, _)| id)
}

/// Presence events stay with one worker. After a failure they go to the next one, so that a broken
/// worker does not block the queue.
#[derive(Default)]
pub(crate) struct PresenceChoice {
    /// The worker that has confirmed the last batch.
    confirmed: Option<WorkerId>,
    asked: Option<WorkerId>,
}

impl PresenceChoice {
    /// `able` is sorted.
    pub(crate) fn choose(&mut self, able: &[WorkerId]) -> Option<WorkerId> {
        let same = self.confirmed.take().filter(|id| able.contains(id));
        let next = able.iter().find(|id| Some(**id) > self.asked).or_else(|| able.first());
        self.asked = same.or_else(|| next.copied());
        self.asked
    }

    pub(crate) fn confirm(&mut self, id: WorkerId) {
        self.confirmed = Some(id);
    }
}

#[cfg(test)]
mod tests {
    use super::super::Item;
    use super::*;
    use crate::apps::services::gateway::protocol::{ConnectionNumber, FIRST_SLOT};

    fn one_frame() -> GatewayConfig {
        GatewayConfig { max_pending_frames: 1, ..GatewayConfig::default() }
    }

    fn chosen(queues: &[WorkerQueue]) -> Option<u64> {
        choose_worker((0..).map(WorkerId).zip(queues), &one_frame(), WorkerChoice::Own)
            .map(|id| id.0)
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
            let chosen =
                choose_worker((0..).map(WorkerId).zip(&queues), &one_frame(), WorkerChoice::Even);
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
            let workers = (0..).map(WorkerId).zip(&queues);
            let chosen = choose_worker(workers, &one_frame(), WorkerChoice::OwnWhileEven);
            assert_eq!(chosen, Some(WorkerId(expected)), "{own:?} and {remote:?}");
        }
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
