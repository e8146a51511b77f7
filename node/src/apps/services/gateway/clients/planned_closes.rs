//! Closes the connections of a worker that stops, so that it still gets their last events.

use std::time::Duration;

use super::{Router, Unanswered, WorkerId};
use crate::apps::services::gateway::protocol::{ConnectionNumber, LONGEST_CLOSE_DELAY};
use crate::engineio::ServerCause;

impl Router {
    /// Closes a connection after `delay`. The node reads from the client until the client closes.
    pub(super) fn close_as_planned(
        &mut self,
        id: WorkerId,
        number: ConnectionNumber,
        delay: Duration,
    ) {
        let Some(connection) = self.connections.get(&number) else { return };
        let conn = connection.conn.clone();
        if !self.by_sid.contains_key(&(conn.id().into(), connection.key)) {
            return;
        }
        if connection.queue.worker() != Some(id) {
            // The worker has cut a handler after its release. So nothing may wait for that ack.
            for socket in &connection.sockets {
                if let Some(routed) = self.sockets.get_mut(socket) {
                    routed.unanswered = Unanswered::default();
                }
            }
        } else if let Some(worker) = self.workers.get_mut(&id) {
            worker.queue.is_leaving = true;
            worker.closing.insert(number);
        }
        let routed = connection.sockets.first().and_then(|socket| self.sockets.get(socket));
        match routed.filter(|_| !delay.is_zero()) {
            Some(routed) => routed.socket.cluster().spawn(async move {
                tokio::time::sleep(delay.min(LONGEST_CLOSE_DELAY)).await;
                conn.close_because(ServerCause::WorkerHandover);
            }),
            None => conn.close_because(ServerCause::WorkerHandover),
        }
    }

    /// Handles the frame `drain`, once the connections that the worker has closed have ended.
    /// A second `drain` ends that wait.
    pub(super) fn drain_after_closes(&mut self, id: WorkerId) {
        let Some(worker) = self.workers.get_mut(&id) else { return };
        worker.has_announced_stop = true;
        worker.awaits_closes = !worker.awaits_closes && !worker.closing.is_empty();
        if !worker.awaits_closes {
            self.drain_worker(id);
        }
    }

    /// Called when the last item of a connection is queued.
    pub(super) fn finish_planned_close(&mut self, number: ConnectionNumber) {
        let Some(id) = self.connections.get(&number).and_then(|it| it.queue.worker()) else {
            return;
        };
        if let Some(worker) = self.workers.get_mut(&id)
            && worker.closing.remove(&number)
            && worker.awaits_closes
            && worker.closing.is_empty()
        {
            self.drain_after_closes(id);
        }
    }
}
