//! The delivery task of a namespace: acts on committed changes in log order.
//!
//! The order guarantees that a packet's target is matched against the rooms and sessions as they
//! are at the packet's position in the log. The apply task hands over the effects in batches. For
//! each packet, the delivery task encodes one frame and pushes it to the outbox of each matching
//! socket. Of a run of packets, it builds only those that may have a recipient on this node.
//!
//! If this node proposed the change, the task answers its receipt after that. So an ack that a
//! handler sends after `emit(…).await` follows the packet.
//!
//! The task also delivers the direct packets of other nodes. Each one waits until this node has
//! applied as much of the log as its sender had: see [`CatchUp`]. On a node that lags, changes
//! also wait for direct packets: see `namespace/direct_order.rs`.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;
use tracing::warn;

use super::acks::Requester;
use super::delivery_queues::{BatchQueue, InboundBroadcast, PacketQueue};
use super::local::early_changes::PacketOrigin;
use super::local::room_membership::Plane;
use super::namespace::Adapter;
use super::namespace::fan_out::{Outgoing, OutgoingEvents};
use super::observer::SocketChange;
use super::packets::emit_flags::EmitFlags;
use super::tickets::{Redeemed, RedeemedTickets, has_ticket, last_ticket_index};
use crate::adapter::peers::Broadcast;
use crate::raft::{Delivery, DeliveryBatch, DeliveryEvent, MAX_EXTENSION, Status};
use crate::state::{
    Effect, LogPosition, NodeId, Owner, PacketRun, PlainPacket, RoomAction, Target,
};

/// How long a direct packet waits for the log at most. This is longer than an election and than
/// the default lease, so it ends only the wait of a node that is far behind or is draining. It
/// is extended while large entries are on their way.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(5);

/// The packets of this many batches are fetched together, at most.
const MAX_FETCHED_BATCHES: usize = 256;

struct Queues {
    batches: BatchQueue,
    packets: PacketQueue,
}

/// Runs until the node stops or the adapter is retired. Nothing here waits for a client, because
/// the apply task waits for this task when `applied` is full.
pub(super) async fn run(
    adapter: Arc<Adapter>,
    applied: mpsc::Receiver<DeliveryBatch>,
    inbound: mpsc::Receiver<InboundBroadcast>,
    shutdown: CancellationToken,
) {
    let mut catch_up = CatchUp::default();
    let queues =
        &mut Queues { batches: BatchQueue::new(applied), packets: PacketQueue::new(inbound) };
    loop {
        tokio::select! {
            biased;
            batch = queues.batches.next() => match batch {
                Some(batch) if has_ticket(&batch) => {
                    shutdown.run_until_cancelled(handle_batches(&adapter, batch, queues)).await;
                    // Under load, the next batch arrives during each fetch. So the direct packets
                    // that wait get their turn now, all together.
                    queues.packets.hold_arrived();
                    catch_up.deliver(&adapter, queues).await;
                }
                Some(batch) => {
                    handle_batch(&adapter, batch, &mut RedeemedTickets::default(), queues).await;
                    continue;
                }
                None => return,
            },
            Some(()) = queues.packets.hold_any() => catch_up.deliver(&adapter, queues).await,
            () = shutdown.cancelled() => {}
        }
        // The stop may have interrupted a fetch, and no packet may follow that gap.
        if shutdown.is_cancelled() {
            return;
        }
    }
}

/// Makes a direct packet wait for the joins and other changes that its sender had applied.
///
/// Meanwhile all direct packets of other nodes to this namespace wait. Ack messages do not,
/// because they do not pass through this task.
#[derive(Default)]
struct CatchUp {
    /// The log index for which the last timeout happened. While this node has not applied that
    /// index, packets do not wait at all. So a stalled log costs one timeout, and not one for each
    /// packet.
    missed_index: u64,
}

impl CatchUp {
    /// Delivers the held packets after the changes that their senders had, unless the node stops.
    async fn deliver(&mut self, adapter: &Arc<Adapter>, queues: &mut Queues) {
        let Some(index) = queues.packets.needed_index() else { return };
        let caught_up = self.wait_for(adapter, queues, index);
        if adapter.cluster.shutdown.run_until_cancelled(caught_up).await.is_some() {
            queues.packets.release(index, |from, packet| handle_broadcast(adapter, from, packet));
        }
    }

    /// Handles committed changes up to `index`, or until it is time to give up.
    async fn wait_for(&mut self, adapter: &Arc<Adapter>, queues: &mut Queues, index: u64) {
        let handed_over = adapter.cluster.raft.handed_over(index);
        let given_up = self.give_up(adapter, index);
        tokio::pin!(handed_over, given_up);
        loop {
            tokio::select! {
                // Usually the first branch is ready, so no timer is started.
                biased;
                () = &mut handed_over => break,
                () = &mut given_up => break,
                batch = queues.batches.next() => match batch {
                    Some(batch) => _ = handle_batches(adapter, batch, queues).await,
                    None => return,
                },
            }
        }
        // More batches may arrive during a fetch, and the direct packet must not wait for those.
        let mut waiting = queues.batches.len();
        while waiting > 0
            && let Some(batch) = queues.batches.try_next()
        {
            waiting = waiting.saturating_sub(handle_batches(adapter, batch, queues).await);
        }
    }

    /// Resolves when this node has no lease, or at the timeout. Direct packets must work without a
    /// quorum, and then no leader tells this node that `index` is committed.
    async fn give_up(&mut self, adapter: &Adapter, index: u64) {
        let raft = &adapter.cluster.raft;
        if raft.applied_index() < self.missed_index {
            return;
        }
        let mut status = raft.status();
        let has_no_lease =
            |status: &Status| matches!(status, Status::Starting | Status::Fenced | Status::Down);
        for _ in 0..MAX_EXTENSION {
            if tokio::time::timeout(CATCH_UP_TIMEOUT, status.wait_for(has_no_lease)).await.is_ok() {
                return;
            }
            if !raft.is_transferring() {
                break;
            }
        }
        self.missed_index = index;
        let (namespace, applied) = (&adapter.name, raft.applied_index());
        warn!(?namespace, index, applied, "direct packets stop waiting for the log");
    }
}

/// Handles a batch. If it has a ticket, this also handles the batches that wait, so that they share
/// one fetch. Returns the number of batches.
async fn handle_batches(
    adapter: &Arc<Adapter>,
    first: DeliveryBatch,
    queues: &mut Queues,
) -> usize {
    if !has_ticket(&first) {
        handle_batch(adapter, first, &mut RedeemedTickets::default(), queues).await;
        return 1;
    }
    let waiting = std::iter::from_fn(|| queues.batches.try_next());
    let batches: Vec<_> = [first].into_iter().chain(waiting).take(MAX_FETCHED_BATCHES).collect();
    let count = batches.len();
    adapter.fetched_index.store(last_ticket_index(&batches), Ordering::SeqCst);
    let redeemer = adapter.redeemer();
    let redeemed = Box::pin(redeemer.redeem_tickets(redeemer.find_wanted(&batches)));
    let mut tickets = redeemed.await;
    for batch in batches {
        handle_batch(adapter, batch, &mut tickets, queues).await;
    }
    count
}

async fn handle_batch(
    adapter: &Arc<Adapter>,
    DeliveryBatch { batch, handled: _batch_guard }: DeliveryBatch,
    tickets: &mut RedeemedTickets,
    queues: &mut Queues,
) {
    adapter.expire_early_changes();
    let markers = adapter.cluster.raft.awaited_markers();
    queues.packets.hold_arrived();
    let mut last_index = 0;
    for Delivery { news: event, waiter } in batch {
        // No packet waits for a volatile one. But it must not overtake one that is here already.
        if let DeliveryEvent::Applied(LogPosition { index, .. }, effect) = &event
            && let Effect::Packet(_, sender)
            | Effect::Packets(_, sender)
            | Effect::Ticket(_, sender) = effect
            && std::mem::replace(&mut last_index, *index) < *index
        {
            let deliver = |from, packet: &Broadcast| handle_broadcast(adapter, from, packet);
            queues.packets.release(index - 1, deliver);
            queues.packets.note_logged(sender.node, *index);
        }
        match event {
            DeliveryEvent::Applied(last, Effect::Ticket(ticket, sender)) => match tickets.next() {
                Redeemed::Packets(packets) => {
                    for (following, packet) in packets {
                        let position = LogPosition { position: last.position - following, ..last };
                        handle_in_order(adapter, position, packet);
                    }
                }
                Redeemed::Lost => {
                    adapter.redeemer().close_recipients(&ticket, sender.node, tickets)
                }
            },
            DeliveryEvent::Applied(last, Effect::Packets(run, sender)) => {
                handle_run(adapter, last, &run, sender);
            }
            DeliveryEvent::Applied(position @ LogPosition { index, .. }, effect) => {
                // The connection may have sockets in namespaces that still await direct packets.
                if matches!(effect, Effect::Close { .. } | Effect::Disconnect { close: true, .. })
                    && markers.has_any_up_to(index)
                {
                    hold_changes(adapter, queues, index, markers.wait_up_to(index).boxed()).await;
                }
                handle_in_order(adapter, position, effect);
            }
            DeliveryEvent::Marker(marker) => {
                let arrival = adapter.cluster.wait_for_marker(&adapter.name, &marker);
                hold_changes(adapter, queues, marker.index, arrival.boxed()).await;
            }
            DeliveryEvent::Registered => adapter.handle_new_incarnation(),
            DeliveryEvent::Opening => {
                adapter.reclaim_sockets();
                adapter.propose_uncommitted_sockets();
            }
        }
        if let Some((waiter, outcome)) = waiter {
            waiter.resolve(Ok(outcome));
        }
    }
}

/// Delivers only the direct packets that precede the log entry `index`, until `end` resolves.
async fn hold_changes(
    adapter: &Adapter,
    queues: &mut Queues,
    index: u64,
    mut end: BoxFuture<'_, ()>,
) {
    let Queues { batches, packets } = queues;
    let deliver = |from, packet: &Broadcast| handle_broadcast(adapter, from, packet);
    loop {
        packets.release(index - 1, deliver);
        tokio::select! {
            biased;
            () = &mut end => break,
            () = adapter.cluster.shutdown.cancelled() => break,
            Some(()) = batches.hold_next() => {}
            Some(()) = packets.hold_next() => {}
        }
    }
    packets.hold_arrived();
    packets.release(index - 1, deliver);
}

/// `last` is the position of the run.
pub(super) fn handle_run(
    adapter: &Arc<Adapter>,
    last: LogPosition,
    run: &PacketRun,
    sender: Owner,
) {
    let mut packets = run.packets_at(last).peekable();
    while packets.peek().is_some()
        && let Some((position, packet)) = next_wanted(adapter, &mut packets)
    {
        handle_in_order(adapter, position, Effect::Packet(packet.to_packet(), sender));
    }
}

/// Finds the next packet of a run that may have a recipient. The packets before it count as
/// delivered, just as if [`handle_in_order`] had found no recipient for them.
fn next_wanted<'a>(
    adapter: &Adapter,
    packets: impl Iterator<Item = (LogPosition, PlainPacket<'a>)>,
) -> Option<(LogPosition, PlainPacket<'a>)> {
    let _delivery_lock = adapter.delivery_lock();
    let mut recovery = adapter.recovery.as_ref().map(|recovery| (recovery, recovery.delivered()));
    let redeemer = adapter.redeemer();
    for (position, packet) in packets {
        let texts = packet.texts();
        if redeemer.wants(texts) {
            return Some((position, packet));
        }
        if let Some((recovery, delivered)) = &mut recovery {
            **delivered = position;
            if !Target::is_exact_except(texts.except()) {
                recovery.note_inexact(position);
            }
        }
    }
    None
}

fn handle_in_order(adapter: &Arc<Adapter>, position: LogPosition, effect: Effect) {
    let delivery_lock = adapter.delivery_lock();
    let delivered = adapter.recovery.as_ref().map(|recovery| recovery.advance_delivered(position));
    // A packet without a position takes that lock itself, for its offset.
    let is_volatile = matches!(&effect, Effect::Packet(packet, _) if packet.target.is_volatile());
    let delivered = delivered.filter(|_| !is_volatile);
    let events = handle_effect(adapter, position, effect);
    drop((delivered, delivery_lock));
    events.notify();
}

fn handle_effect(adapter: &Arc<Adapter>, position: LogPosition, effect: Effect) -> OutgoingEvents {
    if let Effect::Disconnect { socket, .. } | Effect::Close { socket, .. } = &effect
        && let Some(listener) = adapter.cluster.close_listener.get()
        && let Some(recipient) = adapter.local.get(socket)
    {
        listener(&recipient);
    }
    match effect {
        Effect::SocketUp { socket, rooms, value, .. } => {
            adapter.complete_connect(&socket, &rooms, value);
            let watched = adapter.watched_rooms(&rooms);
            return adapter.send_lists(&socket, watched, OutgoingEvents::default());
        }
        Effect::Joined { socket, rooms, .. } => {
            adapter.report_change(&socket, SocketChange::Joined(&rooms));
            adapter.local.commit_rooms(&socket, &rooms, RoomAction::Join);
            let watched = adapter.watched_rooms(&rooms);
            return adapter.send_lists(&socket, watched, OutgoingEvents::default());
        }
        Effect::Left { socket, rooms, .. } => {
            adapter.report_change(&socket, SocketChange::Left(&rooms));
            adapter.local.commit_rooms(&socket, &rooms, RoomAction::Leave)
        }
        Effect::Disconnect { socket, close, .. } => {
            if let Some(listener) = adapter.last_rooms_listener.get()
                && adapter.local.get(&socket).is_some()
            {
                let rooms = || adapter.local.rooms_of(&socket);
                listener(socket, adapter.local.with_pending_calls(&socket, rooms));
            }
            adapter.disconnect_local(&socket, close)
        }
        Effect::Close { socket, motive, .. } => adapter.close_connection(&socket, motive),
        Effect::SessionChanged { socket, value, .. } => {
            adapter.report_change(&socket, SocketChange::Session(&value));
            adapter.local.set_session(&socket, value);
            if let Some(listener) = adapter.session_listener.get() {
                listener(socket);
            }
        }
        Effect::Packet(packet, origin) => {
            let requester = packet.ack.map(|key| Requester { node: origin.node, key });
            if let Some(key) = packet.ack
                && origin.node == adapter.cluster.raft.node_id()
            {
                adapter.expect_acks(&packet.target, key, position.index);
            }
            let flags = EmitFlags::of_packet(&packet);
            let events = adapter.deliver(Outgoing {
                position: (!flags.volatile).then_some(position),
                origin: Some(PacketOrigin { index: position.index, sender: origin.node }),
                target: &packet.target,
                payload: &packet.payload,
                plane: Plane::Replicated,
                flags,
                requester,
            });
            if let Some(recovery) = adapter.recovery.as_ref().filter(|_| !flags.volatile) {
                recovery.note_target(&packet.target, position);
            }
            return events;
        }
        Effect::Notice { sender, to, payload, .. } => {
            adapter.cluster.handle_notice(sender.node, to, &payload)
        }
        Effect::SocketTaken { socket, claim, .. } => adapter.handle_taken(&socket, claim),
        Effect::SocketRecovered { recovered, .. } => {
            let (socket, watched) = (recovered.socket, adapter.watched_rooms(&recovered.rooms));
            let replayed = adapter.complete_recovery(*recovered);
            return adapter.send_lists(&socket, watched, replayed);
        }
        Effect::DisconnectMissed { missed, .. } => return adapter.send_missed_disconnect(*missed),
        // The connection has removed the socket already.
        Effect::SocketGone { .. } => {}
        // Only its waiter matters.
        Effect::CallEnded { .. } => {}
        // These do not get here.
        Effect::NodeUp { .. }
        | Effect::NodeDown { .. }
        | Effect::Packets(..)
        | Effect::Ticket(..)
        | Effect::CallRuns { .. }
        | Effect::CallJoinsFailed { .. }
        | Effect::CallAdvanced
        | Effect::Reconnect(_) => {}
    }
    OutgoingEvents::default()
}

fn handle_broadcast(adapter: &Adapter, from: NodeId, broadcast: &Broadcast) {
    if let Some(to) = broadcast.target.notice_receiver(&broadcast.payload) {
        return adapter.cluster.handle_notice(from, to, &broadcast.payload);
    }
    if adapter.cluster.is_unconfirmed_probe(broadcast) {
        return;
    }
    let requester = broadcast.ack.map(|key| Requester { node: from, key });
    let Broadcast { volatile, uncompressed, .. } = *broadcast;
    let flags = EmitFlags { volatile, uncompressed, ..EmitFlags::default() };
    let events = adapter.deliver(Outgoing {
        position: None,
        origin: None,
        target: &broadcast.target,
        payload: &broadcast.payload,
        plane: Plane::Direct,
        flags,
        requester,
    });
    events.notify();
}
