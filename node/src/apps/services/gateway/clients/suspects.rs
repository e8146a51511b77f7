//! Bounds the attempts for an event or a socket that ends its workers.
//!
//! The items that a crashed or hung worker has not handled become *suspects*. The next agent gives
//! each suspect to its worker alone (`cores/isolation.rs`). If that worker is lost before it
//! has handled the suspect, its agent blames the suspect, and the router drops it.

use std::collections::BTreeSet;

use super::dropped_events::refuse_event;
use super::routing::{Item, Stage};
use super::{RoutedSocket, Router, WorkerId};
use crate::apps::services::gateway::FastMap;
use crate::apps::services::gateway::protocol::SocketNumber;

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
    /// The worker was lost while it had only the oldest unhandled frame of this router.
    pub(crate) fn handle_blame(&mut self, id: WorkerId) {
        let Some(worker) = self.workers.get_mut(&id) else { return };
        let Some((_, oldest)) = worker.queue.sent().front() else { return };
        if let Some(routed) = socket_of(oldest).and_then(|socket| self.sockets.get_mut(&socket)) {
            routed.suspicion.attempts = MAX_ATTEMPTS;
        } else if matches!(oldest, Item::Event { losses: 1.., .. })
            && let Some((_, Item::Event { socket, payload, .. })) = worker.queue.pop_done()
            && let Some(routed) = self.sockets.get(&socket)
        {
            refuse_event(&routed.socket, &payload, "two workers were lost while they handled it");
        }
    }

    /// Marks the suspects of a lost worker. Returns the sockets that no further worker may get.
    pub(super) fn mark_suspects(&mut self, id: WorkerId) -> Vec<SocketNumber> {
        let Some(worker) = self.workers.get_mut(&id) else { return Vec::new() };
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
        let mut culprits = Vec::new();
        for number in begun.into_iter().chain(unhandled.iter().copied()) {
            let Some(RoutedSocket { suspicion, .. }) = self.sockets.get_mut(&number) else {
                continue;
            };
            if unhandled.contains(&number) {
                suspicion.losses += 1;
            } else {
                suspicion.attempts += 1;
            }
            if suspicion.attempts >= MAX_ATTEMPTS {
                culprits.push(number);
            }
        }
        culprits
    }
}
