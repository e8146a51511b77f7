//! Carries out the decisions of `claim_order.rs`, and ends the sockets that the worker has lost.

use tracing::warn;

use super::WorkerAgent;
use super::cores::claim_order::{Claim, ClaimStep};
use crate::apps::services::gateway::protocol::{
    Frames, SocketAction, SocketNumber, WorkerCommand, WorkerFrame, WorkerReply,
};
use crate::limits::WarningLimit;
use crate::metrics::worker_metrics::SOCKETS_UNSERVED;

static WARNINGS: WarningLimit = WarningLimit::new();

impl WorkerAgent {
    /// Acts on the held `connect` frames. If the worker stops, the next one gets their sockets.
    pub(super) fn settle_claims(&mut self) {
        if !self.link.stays() {
            return;
        }
        for step in self.sockets.next_claim_steps() {
            match step {
                ClaimStep::Announce(connect) => {
                    let mut frames = Frames::default();
                    frames.push_text(&connect);
                    self.outgoing.queue(None, frames);
                }
                ClaimStep::Accept(socket) => self.reply_for_worker(socket.0, accept_frame(socket)),
            }
        }
    }

    /// Closes each connection whose socket the worker has dropped for a claim that has not won.
    pub(super) fn check_claims(&mut self) {
        if !self.link.stays() {
            return;
        }
        let raft = self.gateway.io.cluster().raft();
        let unserved = self.sockets.handle_tick(|number, id| {
            let node =
                self.routers.get(number.slot()).map_or_else(|| raft.node_id(), |it| it.node());
            raft.read_state(|state| state.socket(id).is_some_and(|it| it.owner().node == node))
        });
        for (number, Claim { connection, .. }) in unserved {
            self.count_unserved(number);
            let close = WorkerCommand::Reply(connection.0, WorkerReply::Close { planned_in: None });
            self.reply_for_worker(connection.0, frame(format!(r#"["close",{connection}]"#), close));
        }
        self.settle_claims();
    }

    /// The worker has ended a socket, but the cluster has not. The socket's own node can end it
    /// without a quorum.
    pub(super) fn disconnect_at_router(&mut self, socket: SocketNumber, close: bool) {
        if self.routers.get(socket.slot()).is_some() {
            self.count_unserved(socket);
            let action = WorkerCommand::Socket(socket, SocketAction::Disconnect { close });
            self.reply_for_worker(
                socket.0,
                frame(format!(r#"["disconnect",{socket},{close}]"#), action),
            );
        }
    }

    fn count_unserved(&self, number: SocketNumber) {
        let Some(socket) = self.sockets.get(number) else { return };
        SOCKETS_UNSERVED.add(1);
        if WARNINGS.admit("unserved") {
            warn!(socket = %socket.id, worker = self.hello.name, "disconnecting a client that no worker serves");
        }
    }

    pub(super) fn reply_for_worker(&mut self, number: u64, reply: WorkerFrame) {
        self.persistently(|agent| {
            agent.pass_on(number, reply);
            agent.flush_replies();
        });
    }
}

pub(super) fn accept_frame(socket: SocketNumber) -> WorkerFrame {
    frame(format!(r#"["accept",{socket}]"#), WorkerCommand::Reply(socket.0, WorkerReply::Accept))
}

fn frame(text: String, command: WorkerCommand) -> WorkerFrame {
    WorkerFrame { text: text.into(), command: Some(command) }
}
