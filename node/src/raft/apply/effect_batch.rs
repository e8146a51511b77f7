//! Collects the effects of entries that are applied together, and sorts them by namespace.

use foldhash::fast::FixedState;
use indexmap::IndexMap;
use smallvec::SmallVec;
use tokio::time::Instant;

use super::apply_outputs::ApplyOutputs;
use super::delivery_batch::{Delivery, DeliveryEvent};
use super::own_registration::OwnRegistration;
use super::view::SharedState;
use crate::raft::base::failure_cause::FailureCause;
use crate::raft::base::markers::Marker;
use crate::raft::base::receipt::Waiter;
use crate::state::{
    Applied, Effect, Incarnation, LogPosition, Namespace, NodeId, Outcome, Owner, State,
};
use crate::util::errors::ErrorKind;

/// The effects of entries that are applied together.
#[derive(Debug, Default)]
pub(crate) struct EffectBatch {
    registration: OwnRegistration,
    /// The live incarnation when the batch began.
    began_live: Option<Incarnation>,
    registration_changed: bool,
    peers_changed: bool,
    /// The cluster has declared this node dead, so its proposal in flight will never be applied.
    is_declared_dead: bool,
    /// One change of a session can concern thousands of namespaces.
    namespaces: IndexMap<Namespace, Vec<Delivery>, FixedState>,
    /// The waiters of own changes that have no effect in this process.
    answers: Vec<(Waiter, Outcome)>,
}

impl EffectBatch {
    pub(crate) fn begin(outputs: &ApplyOutputs) -> Self {
        let registration = outputs.registration.get();
        Self { registration, began_live: registration.live, ..Self::default() }
    }

    /// Notes that the row of a node has changed without an effect that says so.
    pub(crate) fn note_changed_peers(&mut self) {
        self.peers_changed = true;
    }

    /// Adds the markers that the proposal at `index` names for this node. Its results must follow.
    pub(crate) fn add_markers(
        &mut self,
        outputs: &ApplyOutputs,
        index: u64,
        proposer: NodeId,
        markers: &[Marker],
    ) {
        let is_live = self.registration.live.is_some();
        for marker in markers.iter().filter(|marker| is_live && marker.to == outputs.me) {
            let awaited = outputs.awaited_markers.add(index, proposer, marker);
            self.push(&marker.namespace, Delivery::of(DeliveryEvent::Marker(awaited)));
        }
    }

    /// Adds the results of one change, which `proposer` proposed and which was applied at
    /// `position`.
    pub(crate) fn add(
        &mut self,
        outputs: &ApplyOutputs,
        view: &SharedState,
        position: LogPosition,
        proposer: Owner,
        applied: Applied,
    ) {
        let own =
            proposer.node == outputs.me && self.registration.live == Some(proposer.incarnation);
        let mut waiter = None;
        if own {
            self.registration.last_seq = applied.seq;
            self.registration_changed = true;
            waiter = outputs.waiters.take(proposer.incarnation, applied.seq);
        }
        let mut queued = SmallVec::<usize, 2>::new();
        for effect in applied.effects {
            match &effect {
                Effect::CallRuns { began } => {
                    outputs.call_waiters.call_begun.notify_one();
                    if let Some(waiter) = waiter.take() {
                        let outcome = applied.outcome.clone();
                        outputs.call_waiters.add(*began, waiter, outcome, Instant::now());
                    }
                }
                Effect::CallJoinsFailed { began, sockets } => {
                    outputs.call_waiters.add_failed_joins(*began, *sockets);
                }
                Effect::CallAdvanced => outputs.call_waiters.note_progress(Instant::now()),
                Effect::CallEnded { began, namespace, outcome } => {
                    outputs.call_waiters.note_progress(Instant::now());
                    // The answers follow the effects of all slices.
                    for answer in outputs.call_waiters.take(*began, outcome) {
                        let news = DeliveryEvent::Applied(position, effect.clone());
                        self.push(namespace, Delivery { news, waiter: Some(answer) });
                    }
                }
                _ => {}
            }
            if let Some(namespace) = self.receiving_namespace(outputs, view, &effect) {
                let event = DeliveryEvent::Applied(position, effect);
                let at = self.push(&namespace, Delivery::of(event));
                if queued.last() != Some(&at) {
                    queued.push(at);
                }
            }
        }
        if let Some(waiter) = waiter {
            queued.sort_unstable();
            queued.dedup();
            self.answer_after(&queued, waiter, applied.outcome);
        }
    }

    /// Attaches `waiter` to the last delivery of each of these namespaces, so that it is answered
    /// after all of them. A change of a session can concern several namespaces.
    fn answer_after(&mut self, namespaces: &[usize], waiter: Waiter, outcome: Outcome) {
        match *namespaces {
            [] => self.answers.push((waiter, outcome)),
            [at] => {
                // The callers of a sliced call have the deliveries behind its last slice.
                let last = self.namespaces[at].iter_mut().rfind(|it| it.waiter.is_none());
                let last = last.expect("the caller pushed a delivery");
                last.waiter = Some((waiter, outcome));
            }
            _ => {
                for (at, part) in namespaces.iter().zip(waiter.split(namespaces.len())) {
                    self.answer_after(&[*at], part, outcome.clone());
                }
            }
        }
    }

    /// The namespace whose delivery task must act on the effect. `None` if this process need not
    /// act.
    fn receiving_namespace(
        &mut self,
        outputs: &ApplyOutputs,
        view: &SharedState,
        effect: &Effect,
    ) -> Option<Namespace> {
        let if_live = |namespace: &Namespace| self.registration.live.map(|_| namespace.clone());
        let (namespace, owner) = match effect {
            _ if outputs.planted.hides(effect, outputs.me) => return None,
            Effect::Packet(packet, _) => return if_live(&packet.namespace),
            Effect::Packets(run, _) => return if_live(&run.namespace),
            Effect::Ticket(ticket, _) => return if_live(&ticket.namespace),
            Effect::Notice { namespace, .. } => return if_live(namespace),
            Effect::CallRuns { .. }
            | Effect::CallJoinsFailed { .. }
            | Effect::CallAdvanced
            | Effect::CallEnded { .. } => {
                return None;
            }
            // This node may not have the namespace yet.
            Effect::Reconnect(call) => {
                outputs.recent_reconnects().add(call, Instant::now());
                return None;
            }
            Effect::NodeUp { owner } => {
                self.node_up(outputs, view, *owner);
                return None;
            }
            Effect::NodeDown { owner } => {
                self.node_down(outputs, *owner);
                return None;
            }
            Effect::SocketUp { namespace, owner, .. }
            | Effect::SocketGone { namespace, owner, .. }
            | Effect::Joined { namespace, owner, .. }
            | Effect::Left { namespace, owner, .. }
            | Effect::Disconnect { namespace, owner, .. }
            | Effect::Close { namespace, owner, .. }
            | Effect::SocketTaken { namespace, owner, .. }
            | Effect::SocketRecovered { namespace, owner, .. }
            | Effect::DisconnectMissed { namespace, owner, .. }
            | Effect::SessionChanged { namespace, owner, .. } => (namespace, owner),
        };
        let own = owner.node == outputs.me && self.registration.live == Some(owner.incarnation);
        own.then(|| namespace.clone())
    }

    fn node_up(&mut self, outputs: &ApplyOutputs, view: &SharedState, owner: Owner) {
        self.peers_changed = true;
        let is_own = |state: &State| outputs.own_incarnation(state) == Some(owner.incarnation);
        if owner.node == outputs.me && view.read_state(is_own) {
            self.registration = OwnRegistration { live: Some(owner.incarnation), last_seq: 0 };
            self.registration_changed = true;
            // `Registered` is queued in log order, so that the delivery task knows which packets
            // belong to the new incarnation.
            for (namespace, _) in outputs.queues() {
                self.push(&namespace, Delivery::of(DeliveryEvent::Registered));
            }
        }
    }

    fn node_down(&mut self, outputs: &ApplyOutputs, owner: Owner) {
        self.peers_changed = true;
        if owner.node == outputs.me && self.registration.live == Some(owner.incarnation) {
            self.is_declared_dead = true;
            self.registration = OwnRegistration::default();
            self.registration_changed = true;
        }
    }

    fn push(&mut self, namespace: &Namespace, delivery: Delivery) -> usize {
        // Most effects are for the namespace of the one before, which spares them the hash.
        let at = match self.namespaces.last() {
            Some((last, _)) if last == namespace => self.namespaces.len() - 1,
            _ => {
                let entry = self.namespaces.entry(namespace.clone());
                let at = entry.index();
                entry.or_default();
                at
            }
        };
        self.namespaces[at].push(delivery);
        at
    }

    /// Hands over the whole batch. Waits while a queue is full.
    pub(crate) async fn deliver(self, outputs: &ApplyOutputs, view: &SharedState) {
        if self.is_declared_dead {
            outputs.fail_waiters(FailureCause::DeclaredDead);
        }
        if self.peers_changed {
            outputs.publish_peers(&view.load());
        }
        outputs.publish_departures(view.read_state(State::departures_end));
        for (namespace, mut batch) in self.namespaces {
            if let Some(queue) = outputs.queue(&namespace).filter(|queue| !queue.can_skip(&batch)) {
                match queue.send(batch).await {
                    Ok(()) => continue,
                    // The task has ended, because the process is stopping.
                    Err(unsent) => batch = unsent,
                }
            }
            for Delivery { news, waiter } in batch {
                // A batch with such a packet is never skipped, so no task gets this one.
                if let DeliveryEvent::Applied(_, Effect::Packet(packet, sender)) = news
                    && let Some((key, handler)) = packet.ack.zip(outputs.unheard_ack_handler.get())
                {
                    handler.0(sender.node, key);
                }
                if let Some((waiter, outcome)) = waiter {
                    waiter.resolve(Ok(outcome));
                }
            }
        }
        outputs.publish_handed_over(view.index());
        for (waiter, outcome) in self.answers {
            let is_skipped = outcome == Outcome::LinkReplaced;
            waiter.resolve(if is_skipped { Err(ErrorKind::NoQuorum) } else { Ok(outcome) });
        }
        if self.registration_changed {
            outputs.registration.finish_batch(self.began_live, self.registration);
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;
    use crate::raft::Receipt;

    #[test]
    fn change_for_several_namespaces_is_answered_by_the_slowest() {
        for order in [[0, 1], [1, 0]] {
            let mut batch = EffectBatch::default();
            let namespaces = ["/a", "/b"]
                .map(|name| batch.push(&name.into(), Delivery::of(DeliveryEvent::Registered)));
            let (waiter, mut receipt) = Receipt::pending();
            batch.answer_after(&namespaces, waiter, Outcome::Applied);
            for at in order {
                assert_eq!((&mut receipt).now_or_never(), None);
                let (waiter, outcome) = batch.namespaces[at][0].waiter.take().unwrap();
                waiter.resolve(Ok(outcome));
            }
            assert_eq!(receipt.now_or_never(), Some(Ok(Outcome::Applied)));
        }
    }
}
