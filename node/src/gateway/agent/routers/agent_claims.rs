//! Carries out the decisions of `claim_order.rs`, and ends the sockets that the worker has lost.

use tracing::warn;

use super::channels::Channels;
use crate::gateway::agent::cores::claim_order::{Claim, ClaimStep};
use crate::gateway::agent::link::Link;
use crate::gateway::protocol::{
    Frames, SocketAction, SocketNumber, WorkerCommand, WorkerFrame, WorkerReply,
};
use crate::metrics::worker_metrics::SOCKETS_UNSERVED;
use crate::util::limits::WarningLimit;

static WARNINGS: WarningLimit = WarningLimit::new();

/// Acts on the delayed `connect` frames. If the worker stops, the next one gets their sockets.
pub(crate) fn settle_claims(link: &mut Link, channels: &mut Channels) {
    if !link.phase.stays() {
        return;
    }
    for step in link.sockets.next_claim_steps() {
        match step {
            ClaimStep::Announce(connect) => {
                let mut frames = Frames::default();
                frames.push_text(&connect);
                link.outgoing.queue(None, frames);
            }
            ClaimStep::Accept(socket) => {
                channels.reply_for_worker(link, socket.0, WorkerFrame::accept(socket))
            }
        }
    }
}

/// Closes each connection whose socket the worker has dropped for a claim that has not won.
pub(crate) fn check_claims(link: &mut Link, channels: &mut Channels) {
    if !link.phase.stays() {
        return;
    }
    let raft = link.cluster.raft();
    let unserved = link.sockets.handle_tick(|number, id| {
        let node =
            channels.routers.get(number.slot()).map_or_else(|| raft.node_id(), |it| it.node());
        raft.read_state(|state| state.socket(id).is_some_and(|it| it.owner().node == node))
    });
    for (number, Claim { connection, .. }) in unserved {
        count_unserved(link, number);
        let close = WorkerCommand::Reply(connection.0, WorkerReply::Close { planned_in: None });
        let frame = WorkerFrame::new(format!(r#"["close",{connection}]"#), close);
        channels.reply_for_worker(link, connection.0, frame);
    }
    settle_claims(link, channels);
}

/// The worker has ended a socket, but the cluster has not. The socket's own node can end it
/// without a quorum.
pub(crate) fn disconnect_at_router(
    link: &mut Link,
    channels: &mut Channels,
    socket: SocketNumber,
    close: bool,
) {
    if channels.routers.get(socket.slot()).is_some() {
        count_unserved(link, socket);
        let action = WorkerCommand::Socket(socket, SocketAction::Disconnect { close });
        let frame = WorkerFrame::new(format!(r#"["disconnect",{socket},{close}]"#), action);
        channels.reply_for_worker(link, socket.0, frame);
    }
}

fn count_unserved(link: &Link, number: SocketNumber) {
    let Some(socket) = link.sockets.get(number) else { return };
    SOCKETS_UNSERVED.add(1);
    if WARNINGS.admit("unserved") {
        warn!(socket = %socket.id, worker = link.hello.name, "disconnecting a client that no worker serves");
    }
}
