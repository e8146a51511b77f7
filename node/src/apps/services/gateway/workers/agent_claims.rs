//! Carries out the decisions of `claim_order.rs`, and ends the sockets that the worker has lost.

use tracing::warn;

use super::claim_order::{Claim, ClaimStep};
use super::{AgentPhase, WorkerAgent};
use crate::apps::services::gateway::protocol::{
    AgentUpdate, FrameBatch, Frames, SocketAction, SocketNumber, UNWANTED_ACK, WorkerCommand,
    WorkerFrame, WorkerReply,
};
use crate::limits::WarningLimit;
use crate::metrics::worker_metrics::SOCKETS_UNSERVED;
use crate::socketio::Elements;

static WARNINGS: WarningLimit = WarningLimit::new();

impl WorkerAgent {
    /// Changes the frames of a batch that name another connection of a socket than the worker has.
    pub(super) fn order_claims(&mut self, FrameBatch { frames, updates, .. }: &mut FrameBatch) {
        let mut must_rewrite = self.claims.has_superseded();
        for update in updates {
            match *update {
                AgentUpdate::Socket {
                    socket,
                    connection,
                    ref id,
                    ref namespace,
                    claimed_at,
                    ..
                } => {
                    if self.gateway.use_namespace(namespace).adapter.recovery().is_some()
                        && let Ok(id) = id.parse()
                    {
                        let (is_connected, is_accepted) = (false, false);
                        let claim = Claim { id, connection, claimed_at, is_connected, is_accepted };
                        must_rewrite |= self.claims.add(socket, claim);
                    }
                }
                AgentUpdate::Connected(socket) => self.claims.handle_connected(socket),
                _ => {}
            }
        }
        if must_rewrite {
            frames.rewrite(|frame| self.replacement_for(frame));
        }
    }

    fn replacement_for(&mut self, frame: &str) -> Option<String> {
        let mut elements = Elements::of(frame);
        let (kind, number) = (elements.next()?, SocketNumber(elements.next()?.parse().ok()?));
        match kind.trim_matches('"') {
            // The router awaits a `done` for each frame. The worker ignores this one.
            "connect" if self.claims.hold(number, frame) => {
                Some(format!(r#"["disconnected",{number},"transport close"]"#))
            }
            "event" => {
                let successor = self.claims.successor_of(number)?;
                let (args, count) = (elements.next()?, elements.next()?);
                let ack = if elements.next()? == "0" { 0 } else { UNWANTED_ACK };
                Some(format!(r#"["event",{successor},{args},{count},{ack}]"#))
            }
            _ => None,
        }
    }

    /// Acts on the held `connect` frames. If the worker stops, the next one gets their sockets.
    pub(super) fn settle_claims(&mut self) {
        if !self.claims.has_held() || self.phase != AgentPhase::Serving {
            return;
        }
        for step in self.claims.next_steps() {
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
        if self.phase != AgentPhase::Serving {
            return;
        }
        for (number, Claim { id, connection, .. }) in self.claims.handle_tick() {
            let raft = self.gateway.io.cluster().raft();
            let node =
                self.channels.get(&number.slot()).map_or_else(|| raft.node_id(), |it| it.node);
            if raft.read_state(|state| state.socket(id).is_some_and(|it| it.owner().node == node)) {
                self.count_unserved(number);
                self.claims.remove(number);
                let close =
                    WorkerCommand::Reply(connection.0, WorkerReply::Close { planned_in: None });
                self.reply_for_worker(
                    connection.0,
                    frame(format!(r#"["close",{connection}]"#), close),
                );
            }
        }
        self.settle_claims();
    }

    /// The worker has ended a socket, but the cluster has not. The socket's own node can end it
    /// without a quorum.
    pub(super) fn disconnect_at_router(&mut self, socket: SocketNumber, close: bool) {
        if self.channels.contains_key(&socket.slot()) {
            self.count_unserved(socket);
            let action = WorkerCommand::Socket(socket, SocketAction::Disconnect { close });
            self.reply_for_worker(
                socket.0,
                frame(format!(r#"["disconnect",{socket},{close}]"#), action),
            );
        }
    }

    fn count_unserved(&self, number: SocketNumber) {
        let Some(socket) = self.sockets.get(&number) else { return };
        SOCKETS_UNSERVED.add(1);
        if WARNINGS.admit("unserved") {
            warn!(socket = %socket.id, worker = self.hello.name, "disconnecting a client that no worker serves");
        }
    }

    fn reply_for_worker(&mut self, number: u64, reply: WorkerFrame) {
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
