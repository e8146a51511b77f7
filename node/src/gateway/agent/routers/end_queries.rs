//! Replies to routers whose sockets wait until the worker has ended those of a silent node.

use super::channels::{Channels, end_socket, report_refusal};
use crate::gateway::agent::cores::agent_socket::Phase;
use crate::gateway::agent::link::Link;
use crate::gateway::agent::requests::Requests;
#[cfg(feature = "planted-bugs")]
use crate::gateway::planted::GatewayBug;
use crate::gateway::protocol::{ChannelLoss, Ends, RecoveredSocket, RouterSlot};

/// Returns the ends that the worker has handled. The router repeats its query for the others.
pub(crate) fn handled_ends(
    link: &mut Link,
    channels: &mut Channels,
    requests: &mut Requests,
    query: Ends,
) -> Option<Ends> {
    let (Ends::OfNode(owner) | Ends::Claimed(owner, _)) = query else { return None };
    // The agent has no channel to its own node. That node's router replies once it is heard again.
    let is_own_node = owner.node == link.cluster.raft().node_id()
        && owner.incarnation == link.outage.incarnation();
    #[cfg(feature = "planted-bugs")]
    let is_own_node = is_own_node && !GatewayBug::AgentDeniesOwnNode.is_planted();
    if is_own_node {
        return None;
    }
    let channel = channels.routers.iter().find(|channel| channel.owner() == owner);
    if let Some(channel) = channel {
        let slot = channel.id().slot;
        let alive = link.cluster.raft().read_state(|state| state.alive(owner.node));
        let has_ended = alive != Some(owner.incarnation) && link.phase.stays();
        let loss = has_ended.then_some(ChannelLoss::NodeEnded);
        if let Some(cause) = loss.or_else(|| report_refusal(channel, link)) {
            // Clients wait, so this does not wait for the next tick.
            channels.close_channel(link, requests, slot, Some((owner.node, cause)));
        } else if link.outgoing.has_frames_of(slot) {
            return None;
        } else if channel.has_connections() {
            let Ends::Claimed(_, sockets) = query else { return None };
            // A router that this node still hears sends the last events and the end itself.
            let may_end =
                link.phase.stays() && !link.cluster.heard_peers().contains(&(owner, true));
            let ended = end_claimed(link, slot, sockets, may_end);
            return (!ended.is_empty()).then_some(Ends::Claimed(owner, ended));
        }
    }
    (!link.outgoing.has_frames_of_lost_router()).then_some(Ends::OfNode(owner))
}

/// A committed claim proves that the socket's older connection has ended. Tells the worker so, and
/// returns the sockets whose ends it had handled before.
fn end_claimed(
    link: &mut Link,
    slot: RouterSlot,
    mut sockets: Vec<RecoveredSocket>,
    may_end: bool,
) -> Vec<RecoveredSocket> {
    let has_caught_up = !link.outgoing.has_frames_of_lost_router();
    sockets.retain(|socket| {
        let older = link.sockets.older_than(*socket).filter(|number| number.slot() == slot);
        let Some(older) = older else { return has_caught_up };
        // Before that phase, the router still needs the worker's verdict.
        if may_end && link.sockets.get(older).is_some_and(|it| it.phase() == Phase::Open) {
            end_socket(link, older);
            link.outgoing.note_lost_router();
        }
        false
    });
    sockets
}
