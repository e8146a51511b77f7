//! Counts the events of clients that no handler gets, and tells `flotilla watch` the cause.

use tracing::warn;

use super::routing::Item;
use super::{RoutedSocket, Router};
use crate::adapter::{Activity, EventProblem};
use crate::apps::services::gateway::protocol::{
    ConnectionNumber, DropCause, DroppedEvent, SocketNumber,
};
use crate::engineio::ServerCause;
use crate::limits::shorten;
use crate::metrics::DROPS_EVENT_WORKER;
use crate::server::{Reason, Socket};
use crate::socketio::Payload;

pub(super) fn count_drop(socket: &Socket, event: &Payload, cause: &'static str) {
    DROPS_EVENT_WORKER.add(1);
    socket.report(Activity::EventDropped(event, cause));
}

/// Drops an event that no worker can take. The close tells the client so, and fails its ack.
pub(super) fn refuse_event(socket: &Socket, event: &Payload, cause: &'static str) {
    count_drop(socket, event, cause);
    let name = event.event_name().unwrap_or_default();
    let sid = &socket.handshake().sid;
    warn!(
        %sid,
        socket = %socket.id(),
        event = shorten(&name),
        cause,
        "dropped an event, and closed its connection"
    );
    socket.conn().close_because(ServerCause::Undeliverable);
}

pub(super) fn report_no_worker(socket: &Socket, event: &Payload) {
    let name = event.event_name().unwrap_or_default();
    socket.report(Activity::EventProblem(&name, EventProblem::NoWorker));
}

impl Router {
    /// The worker's node has counted the event.
    pub(super) fn handle_dropped(&self, number: SocketNumber, event: &DroppedEvent) {
        let Some(RoutedSocket { socket, .. }) = self.sockets.get(&number) else { return };
        let problem = match event.cause {
            DropCause::NoListener => EventProblem::NoListener,
            DropCause::Rejected => EventProblem::Rejected(&event.detail),
            DropCause::HandlerFailed => EventProblem::Failed(&event.detail),
            DropCause::SocketEnded => EventProblem::Dropped("its worker had ended the socket"),
            DropCause::Cut => EventProblem::Dropped("its worker stopped while the handler ran"),
            DropCause::Other => EventProblem::Dropped("its worker has dropped it"),
        };
        socket.report(Activity::EventProblem(&event.name, problem));
    }

    /// Reports the events of a connection that has lost its worker, unless it has a new one.
    pub(super) fn report_waiting_events(&self, number: ConnectionNumber) {
        let connection = self.connections.get(&number).filter(|it| it.queue.worker().is_none());
        for item in connection.into_iter().flat_map(|it| it.queue.held()) {
            if let Item::Event { socket, payload, .. } = item
                && let Some(routed) = self.sockets.get(socket)
            {
                report_no_worker(&routed.socket, payload);
            }
        }
    }

    /// Refuses an item that does not fit into a message for a node below feature level 6.
    pub(super) fn refuse_large(&mut self, item: &Item) {
        const CAUSE: &str = "it exceeds 31 MiB, and not all nodes are upgraded";
        match item {
            Item::Event { socket, payload, .. } => {
                if let Some(routed) = self.sockets.get(socket) {
                    refuse_event(&routed.socket, payload, CAUSE);
                }
            }
            Item::Connect(socket, ..) => self.discard_socket(*socket, CAUSE),
            _ => warn!(cause = CAUSE, "dropped a question for a worker"),
        }
    }

    /// Closes the connection of a socket that no worker may get, and drops its events.
    pub(super) fn discard_socket(&mut self, number: SocketNumber, cause: &'static str) {
        let Some(routed) = self.sockets.get(&number) else { return };
        let socket = routed.socket.clone();
        let sid = &socket.handshake().sid;
        warn!(%sid, socket = %socket.id(), cause, "closed a connection that no worker can take");
        socket.recipient().set_recoverable(false);
        socket.conn().close_because(ServerCause::Undeliverable);
        self.handle_disconnected(number, Reason::SERVER);
        for item in self.withdraw_socket(number) {
            if let Item::Event { payload, .. } = item {
                count_drop(&socket, &payload, "no worker can take its socket");
            }
        }
    }

    /// The number of events that no worker has got yet.
    pub(crate) fn unsent_events(&self) -> usize {
        let held = self.connections.values().flat_map(|connection| connection.queue.held());
        let queued = self.workers.values().flat_map(|worker| worker.queue.unsent());
        held.chain(queued).filter(|item| matches!(item, Item::Event { .. })).count()
    }
}
