//! Bounds the attempts for an event or a socket that ends its workers.
//!
//! The items that a crashed or hung worker has not handled become *suspects*. The next agent gives
//! each suspect to its worker alone (`cores/isolation.rs`). If that worker is lost before it
//! has handled the suspect, its agent blames the suspect, and the router drops it.
//!
//! A broken link looks like a crash. So the connections that would lose something wait a moment,
//! and lose nothing if the worker links again.

use std::collections::BTreeSet;

use tokio::time::Instant;

use super::dropped_events::refuse_event;
use super::routing::{Doubt, HandoverCause, Item, Stage};
use super::{RoutedSocket, Router, WorkerId};
use crate::apps::services::gateway::FastMap;
use crate::apps::services::gateway::protocol::{AgentCommand, SocketNumber};

/// Isolation cannot find a handler that ends its worker after a wait. So an event for
/// `gateway.redeliver`, and a socket whose verdict is open, may be at this many lost workers.
pub(super) const MAX_ATTEMPTS: u8 = 3;

/// The socket whose middleware, `connection` or `disconnect` handlers this item runs.
fn socket_of(item: &Item) -> Option<SocketNumber> {
    match *item {
        Item::Connect(socket, Stage::Connected | Stage::ServedBefore, _)
        | Item::Connected(socket)
        | Item::Disconnected(socket, _) => Some(socket),
        _ => None,
    }
}

/// How many workers were lost with this item. Above 0, it is a suspect.
pub(super) fn losses_of(item: &Item, sockets: &FastMap<SocketNumber, RoutedSocket>) -> u32 {
    match item {
        Item::Event { losses, .. } => *losses,
        item => {
            let routed = socket_of(item).and_then(|socket| sockets.get(&socket));
            routed.map_or(0, |routed| routed.suspicion.losses)
        }
    }
}

impl Router {
    pub(super) fn handle_evidence(&mut self, id: WorkerId, command: &AgentCommand) {
        match (command, self.workers.get_mut(&id)) {
            (AgentCommand::Blame, Some(worker)) => worker.evidence.is_blamed = true,
            (AgentCommand::Broken, Some(worker)) => worker.evidence.is_broken = true,
            (&AgentCommand::Survived(agent), _) => {
                // The new link can be known before the end of the old one.
                let old = self.workers.values_mut().filter(|worker| worker.agent == agent);
                old.for_each(|worker| worker.evidence.has_survived = true);
                if let Some(doubt) = self.doubts.take_survivor(agent) {
                    self.decide(doubt, false);
                }
            }
            _ => {}
        }
    }

    /// Hands over the connections of a worker whose link has ended. Returns their number.
    pub(super) fn hand_over_suspects(&mut self, id: WorkerId, at: Instant) -> u64 {
        let Some(worker) = self.workers.get(&id) else { return 0 };
        let oldest = worker.queue.sent().front();
        let losses = oldest.map_or(0, |(_, item)| losses_of(item, &self.sockets));
        let has_crashed = worker.evidence.has_crashed(losses);
        let agent = worker.agent;
        let mut blamed = None;
        if let Some((connection, oldest)) = oldest.filter(|_| worker.evidence.is_blamed) {
            blamed = connection.filter(|_| matches!(oldest, Item::Event { losses: 1.., .. }));
            if let Some(routed) = socket_of(oldest).and_then(|it| self.sockets.get_mut(&it)) {
                routed.suspicion.attempts = MAX_ATTEMPTS;
            }
        }
        self.mark_suspects(id);
        let connections = self.take_connections(id);
        let (accused, others) = connections.iter().partition(|&&number| {
            let sockets = self.connections.get(&number).into_iter().flat_map(|it| &it.sockets);
            let mut attempts = sockets
                .filter_map(|socket| self.sockets.get(socket))
                .map(|it| it.suspicion.attempts.max(it.unanswered.most_crashes() + 1));
            blamed == Some(number) || attempts.any(|count| count >= MAX_ATTEMPTS)
        });
        let doubt = Doubt { agent, at, blamed, accused, others };
        self.reassign(&doubt.others, HandoverCause::Lost { at, has_crashed: true });
        if let Some(has_crashed) = has_crashed {
            self.decide(doubt, has_crashed);
        } else if !connections.is_empty() {
            self.doubts.add(doubt);
        }
        connections.len() as u64
    }

    /// Called once a second. A worker that has not returned in time has crashed.
    pub(super) fn check_doubts(&mut self) {
        let has_workers = self.active_workers().next().is_some();
        for doubt in self.doubts.take_crashed(has_workers) {
            self.decide(doubt, true);
        }
    }

    fn decide(&mut self, Doubt { at, blamed, accused, others, .. }: Doubt, has_crashed: bool) {
        if has_crashed
            && let Some(connection) = blamed.and_then(|number| self.connections.get_mut(&number))
            && let Some(Item::Event { socket, payload, .. }) = connection.queue.take_first()
            && let Some(routed) = self.sockets.get(&socket)
        {
            refuse_event(&routed.socket, &payload, "two workers were lost while they handled it");
        }
        let numbers = accused.iter().chain(others.iter().filter(|_| !has_crashed));
        let connections = numbers.filter_map(|number| self.connections.get(number));
        for socket in connections.flat_map(|it| &it.sockets).copied().collect::<Vec<_>>() {
            let Some(routed) = self.sockets.get_mut(&socket) else { continue };
            if !has_crashed {
                routed.suspicion.attempts = 0;
                routed.unanswered.forget_crashes();
            } else if routed.suspicion.attempts >= MAX_ATTEMPTS {
                self.discard_socket(socket, "its workers were lost while they ran its handlers");
            }
        }
        self.reassign(&accused, HandoverCause::Lost { at, has_crashed });
    }

    fn mark_suspects(&mut self, id: WorkerId) {
        let Some(worker) = self.workers.get_mut(&id) else { return };
        let mut unhandled = BTreeSet::new();
        for item in worker.queue.sent_mut() {
            if let Item::Event { losses, .. } = item {
                *losses += 1;
            }
            unhandled.extend(socket_of(item));
        }
        let unsent: BTreeSet<_> = worker.queue.unsent().filter_map(socket_of).collect();
        let connections = worker.queue.connections.iter().filter_map(|it| self.connections.get(it));
        let adopted = connections.filter_map(|connection| connection.queue.adopted_socket());
        let begun: Vec<_> =
            adopted.filter(|it| !unhandled.contains(it) && !unsent.contains(it)).collect();
        for number in begun.into_iter().chain(unhandled.iter().copied()) {
            let Some(RoutedSocket { suspicion, .. }) = self.sockets.get_mut(&number) else {
                continue;
            };
            if unhandled.contains(&number) {
                suspicion.losses += 1;
            } else {
                suspicion.attempts += 1;
            }
        }
    }
}
