//! Sends and receives the notices of an agent. `cores/router_channel.rs` decides on their way.

use std::ops::Range;

use tracing::warn;

use crate::adapter::Cluster;
use crate::gateway::Gateway;
use crate::gateway::agent::calls::pending_changes::{Confirmation, PendingStep};
use crate::gateway::agent::cores::action_order::Mark;
use crate::gateway::agent::cores::link_phase::LinkStep;
use crate::gateway::agent::cores::router_channel::{Route, RouterChannel};
use crate::gateway::agent::cores::routers::Routers;
use crate::gateway::agent::link::Link;
use crate::gateway::agent::requests::Requests;
use crate::gateway::protocol::{ChannelId, ChannelLoss, NoticeContent, RouterSlot, SocketNumber};
use crate::raft::Persistence;
use crate::state::NodeId;

/// Sends the replies, behind the pending changes.
pub(crate) fn flush(channel: &mut RouterChannel, link: &mut Link) {
    match channel.flush(link.pending.order.holds_remote_replies()) {
        Some(Route::Stream(number)) => send_now(channel, &link.cluster, number),
        Some(Route::StreamAfterChanges(number)) => {
            let slot = channel.id().slot;
            link.pending.push(None, PendingStep::Replies { slot, number, is_logged: false });
            link.pending.order.mark(Mark::BeforeDirect);
        }
        Some(Route::Log) => flush_to_log(channel, link, Link::as_reply),
        None => {}
    }
}

/// Puts all unconfirmed replies into the log.
fn flush_to_log(
    channel: &mut RouterChannel,
    link: &mut Link,
    persistence: fn(&Link) -> Persistence,
) {
    let numbers = channel.flush_to_log();
    for (number, (namespace, notice)) in channel.unconfirmed(numbers) {
        let payload = channel.copy_for_log(notice).encode();
        let persistence = Some(persistence(link));
        let receipt =
            link.cluster.propose_notice(channel.node(), namespace.clone(), payload, persistence);
        let step = PendingStep::Replies { slot: channel.id().slot, number, is_logged: true };
        link.pending.push(Some(receipt.into()), step);
    }
}

pub(crate) fn send_now(channel: &mut RouterChannel, cluster: &Cluster, number: u64) {
    channel.mark_sendable(number);
    send(channel, cluster, number..number + 1);
}

fn send(channel: &RouterChannel, cluster: &Cluster, numbers: Range<u64>) {
    for (_, (namespace, notice)) in channel.unconfirmed(numbers) {
        let payload = notice.encode();
        cluster.send_notice(channel.node(), Some(namespace.clone()), payload);
    }
}

pub(crate) fn notify(channel: &RouterChannel, gateway: &Gateway, content: NoticeContent) {
    gateway.notify(channel.node(), channel.id(), channel.received(), content);
}

/// Returns a loss if the router's node refuses connections. That node may still live, so it gets
/// `Closed` through the log. It then closes the clients, and skips the frames that the worker has.
pub(crate) fn report_refusal(channel: &RouterChannel, link: &Link) -> Option<ChannelLoss> {
    let is_lost = link.cluster.is_refused_by(channel.node())
        && channel.has_connections()
        && link.phase.is(LinkStep::Serving)
        && link.hello.abilities().is_replaced_by_reconnect();
    let propose = || {
        link.gateway.propose_closed(
            channel.node(),
            channel.id(),
            channel.received(),
            Some(link.as_agent()),
        )
    };
    let is_told = is_lost && !propose().has_failed();
    is_told.then_some(ChannelLoss::Refused)
}

/// Tells the worker of the end of a socket whose router cannot do so.
pub(crate) fn end_socket(link: &mut Link, socket: SocketNumber) {
    // A worker that has released its sockets gets no frame, and can use the number until it exits.
    let mut ended_at = u64::MAX;
    if !link.phase.is(LinkStep::Releasing) {
        link.outgoing.queue_frame("disconnected", format_args!(r#"{socket},"transport close""#));
        ended_at = link.outgoing.queued();
    }
    link.sockets.note_end(socket, ended_at);
    link.sockets.remove(socket, &mut link.outgoing);
}

/// The agent's ends of its channels. `replies.rs` fills them.
#[derive(Default)]
pub(crate) struct Channels {
    pub(crate) routers: Routers,
}

impl Channels {
    pub(crate) fn channel_id(&self, link: &Link) -> ChannelId {
        let slot = self.routers.own_slot();
        ChannelId { node: link.cluster.raft().node_id(), agent: link.id, slot }
    }

    /// Sends the replies for other nodes, so that the next direct packet cannot overtake them.
    pub(crate) fn flush_replies(&mut self, link: &mut Link) {
        for channel in self.routers.iter_mut() {
            flush(channel, link);
        }
        link.pending.order.note_flush();
    }

    /// Proposes the replies for other nodes, so that the next change cannot overtake them.
    pub(crate) fn flush_replies_to_log(&mut self, link: &mut Link) {
        for channel in self.routers.iter_mut() {
            flush_to_log(channel, link, Link::as_reply);
        }
        link.pending.order.note_flush();
    }

    /// Tells the routers that the worker is gone. No change may be pending.
    pub(crate) fn finish_channels(&mut self, link: &mut Link) {
        for channel in self.routers.iter_mut() {
            let number = channel.seal(true);
            send_now(channel, &link.cluster, number);
            // The stream to the router may be what is broken.
            if channel.is_open() && link.cluster.raft().is_out_of_service() {
                flush_to_log(channel, link, Link::as_agent);
            }
        }
    }

    /// Sends the replies so far, and asks their routers to confirm them at once.
    pub(crate) fn confirm_replies(&mut self, link: &mut Link) -> Vec<Confirmation> {
        let request = |channel: &mut RouterChannel| {
            let confirmation = channel.ask_for_confirmation()?;
            flush(channel, link);
            Some(confirmation)
        };
        self.routers.iter_mut().filter_map(request).collect()
    }

    /// Offers the worker to new nodes, sends heartbeats, and repeats lost notices.
    pub(crate) fn check_channels(&mut self, link: &mut Link, requests: &mut Requests) {
        let cluster = &link.cluster;
        let raft = cluster.raft();
        let alive = |node| raft.read_state(|state| state.alive(node));
        if link.phase.stays() && !link.outage.has_node_ended() {
            for node in cluster.other_nodes() {
                let Some(incarnation) = alive(node) else { continue };
                self.routers.add(self.channel_id(link), node, incarnation);
            }
        }
        let has_lease = !raft.lease_left().is_zero();
        let mut lost = Vec::new();
        for channel in self.routers.iter_mut() {
            let node = channel.node();
            let loss = channel.handle_tick(alive(node), raft.is_peer_taken_out(node), has_lease);
            if let Some(cause) = loss.or_else(|| report_refusal(channel, link)) {
                lost.push((channel.id().slot, (node, cause)));
                continue;
            }
            if !channel.is_open() {
                let offer = NoticeContent::Offer {
                    incarnation: link.outage.incarnation(),
                    abilities: link.hello.abilities(),
                    namespaces: link.hello.namespaces.clone(),
                    resumes: channel.awaits_resume(),
                };
                notify(channel, &link.gateway, offer);
            }
            let is_up = cluster.is_connected_to(node);
            let is_receiving = cluster.may_have_backlog_from(node);
            let repeats = channel.due_repeats(is_up, is_receiving, cluster.has_backlog_to(node));
            send(channel, cluster, repeats);
        }
        lost.into_iter()
            .for_each(|(slot, loss)| self.close_channel(link, requests, slot, Some(loss)));
        self.send_heartbeats(link, self.count_connections(link));
    }

    /// In a wave of connects, the next heartbeat would tell the routers too late.
    pub(crate) fn report_changed_connections(&mut self, link: &Link) {
        let total = self.count_connections(link);
        if self.routers.is_report_due(total) {
            self.send_heartbeats(link, total);
        }
    }

    /// Tells this node's router of the worker's other connections, and returns the total.
    fn count_connections(&self, link: &Link) -> usize {
        let others = self.routers.connections();
        others + link.gateway.route(|it, _| it.workers.set_other_connections(link.worker, others))
    }

    fn send_heartbeats(&mut self, link: &Link, connections: usize) {
        for (channel, others) in self.routers.report(connections) {
            notify(channel, &link.gateway, NoticeContent::OtherConnections(others));
        }
    }

    /// Removes the channel to a lost router, and tells the worker that its clients there are gone.
    /// Without a `loss`, the router has closed the channel.
    pub(crate) fn close_channel(
        &mut self,
        link: &mut Link,
        requests: &mut Requests,
        slot: RouterSlot,
        loss: Option<(NodeId, ChannelLoss)>,
    ) {
        let is_served = !link.phase.is(LinkStep::Releasing);
        let closed = self.routers.remove(slot, is_served && loss.is_some());
        if let (Some((peer, cause)), connections @ 1..) = (loss, closed.len()) {
            let peer_name = link.gateway.peer_name(peer);
            warn!(peer, peer_name, connections, %cause, "a worker lost the clients of a node");
        }
        let numbers = link.sockets.iter().map(|(number, _)| *number);
        let sockets: Vec<_> = numbers.filter(|number| number.slot() == slot).collect();
        sockets.iter().for_each(|number| end_socket(link, *number));
        if is_served {
            if !sockets.is_empty() || link.outgoing.has_frames_of(slot) {
                link.outgoing.note_lost_router();
            }
            requests.open.handle_lost_router(slot, &mut link.outgoing);
            for connection in closed {
                link.outgoing
                    .queue_frame("closed", format_args!("{connection},\"transport close\""));
            }
        }
        link.phase.confirm(slot, &mut link.outgoing);
    }
}
