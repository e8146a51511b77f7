//! Fetches the packets that tickets stand for, if they may have a recipient on this node.
//! `raft/parcels/` explains tickets, and moves the packets.
//!
//! The delivery task fetches for all waiting batches at once. It does not know yet who will be in
//! a room at a ticket's position, so it *looks ahead*: it counts every join before the ticket, and
//! no leave. Fetching too much is harmless, because each packet is matched at its position as
//! usual.

use std::collections::VecDeque;

use bytestring::ByteString;
use foldhash::fast::FixedState;
use hashbrown::HashSet;
use tracing::warn;

use super::local::Local;
use crate::metrics;
use crate::protocol::engineio::ServerCause;
use crate::raft::{DeliveryBatch, DeliveryEvent, ParcelBug, Raft, WantedPackets};
use crate::state::{
    Effect, Namespace, NodeId, Owner, PacketTexts, SessionValue, SocketId, TargetHash, Ticket,
    node_hash, room_hash,
};
use crate::util::limits::WarningLimit;

static WARNINGS: WarningLimit = WarningLimit::new();

type Hashes = HashSet<TargetHash, FixedState>;

/// Each ticket, with its sender and the places of its wanted packets.
type WantedByTicket<'a> = Vec<(Owner, &'a Ticket, Vec<u32>)>;

/// What this node has for one ticket.
pub(super) enum Redeemed {
    /// The wanted packets, each with the number of packets that follow it in the ticket.
    Packets(Vec<(u32, Effect)>),
    Lost,
}

/// The results for the tickets of some batches, in their order.
#[derive(Default)]
pub(super) struct RedeemedTickets {
    tickets: VecDeque<Redeemed>,
    /// Of all lost tickets.
    lost_hashes: Hashes,
}

impl RedeemedTickets {
    pub(super) fn next(&mut self) -> Redeemed {
        self.tickets.pop_front().expect("each ticket of the batches was redeemed")
    }
}

/// The hashes that this node may have at a later position of the log.
struct LookAhead<'a> {
    local: &'a Local,
    added: Hashes,
    /// A projector sends parts of a packet to rooms that the packet does not name.
    wants_all: bool,
}

impl<'a> LookAhead<'a> {
    fn new(local: &'a Local, me: NodeId, wants_all: bool) -> Self {
        Self { local, added: Hashes::from_iter([node_hash(me)]), wants_all }
    }

    fn note(&mut self, effect: &Effect) {
        match effect {
            Effect::SocketUp { socket, rooms, value, .. } => {
                self.add(socket, rooms, value.as_deref());
            }
            Effect::SocketRecovered { recovered, .. } => {
                self.add(&recovered.socket, &recovered.rooms, recovered.value.as_deref());
            }
            Effect::Joined { socket, rooms, .. } => self.add(socket, rooms, None),
            Effect::SessionChanged { socket, value, .. } => self.add(socket, &[], Some(value)),
            Effect::SocketGone { .. }
            | Effect::Left { .. }
            | Effect::Disconnect { .. }
            | Effect::Close { .. }
            | Effect::Packet(..)
            | Effect::Packets(..)
            | Effect::Notice { .. }
            | Effect::Ticket(..)
            | Effect::SocketTaken { .. }
            | Effect::Reconnect(_)
            | Effect::NodeUp { .. }
            | Effect::DisconnectMissed { .. }
            | Effect::CallRuns { .. }
            | Effect::CallJoinsFailed { .. }
            | Effect::CallAdvanced
            | Effect::CallEnded { .. }
            | Effect::NodeDown { .. } => {}
        }
    }

    fn add(&mut self, socket: &SocketId, rooms: &[ByteString], session: Option<&SessionValue>) {
        let keys = self.local.session_keys();
        let entries = session.into_iter().flat_map(|session| keys.entries(session));
        self.added.extend(entries.map(|entry| keys.hash_of(&entry)));
        self.added.extend(rooms.iter().map(|room| room_hash(room)));
        self.added.insert(room_hash(socket.as_str()));
    }

    /// The places of the wanted packets in the ticket.
    fn wanted(&self, ticket: &Ticket) -> Vec<u32> {
        let wants_all = self.wants_all || !self.local.indexes_all(&ticket.session_keys);
        let is_mine = |hash: &TargetHash| self.added.contains(hash) || self.local.has_hash(*hash);
        let wanted = (0..).zip(ticket.packets());
        wanted
            .filter(|(_, hashes)| wants_all || hashes.iter().any(is_mine))
            .map(|(place, _)| place)
            .collect()
    }
}

fn effects(batch: &DeliveryBatch) -> impl Iterator<Item = &Effect> {
    batch.batch.iter().filter_map(|delivery| match &delivery.news {
        DeliveryEvent::Applied(_, effect) => Some(effect),
        DeliveryEvent::Registered | DeliveryEvent::Opening | DeliveryEvent::Marker(_) => None,
    })
}

pub(super) fn has_ticket(batch: &DeliveryBatch) -> bool {
    effects(batch).any(|effect| matches!(effect, Effect::Ticket(..)))
}

/// The log index of the last ticket in these batches.
pub(super) fn last_ticket_index(batches: &[DeliveryBatch]) -> u64 {
    let mut deliveries = batches.iter().flat_map(|batch| &batch.batch).rev();
    let index = deliveries.find_map(|delivery| match &delivery.news {
        DeliveryEvent::Applied(position, Effect::Ticket(..)) => Some(position.index),
        _ => None,
    });
    index.unwrap_or(0)
}

/// The parts of a namespace that its tickets concern.
pub(super) struct Redeemer<'a> {
    pub(super) namespace: &'a Namespace,
    pub(super) local: &'a Local,
    pub(super) raft: &'a Raft,
    pub(super) has_projector: bool,
}

impl Redeemer<'_> {
    /// Whether the delivery task may have something to do for an effect, if it has handled
    /// everything before.
    pub(super) fn is_concerned_by(&self, effect: &Effect) -> bool {
        match effect {
            Effect::Packet(packet, _) => {
                packet.ack.is_some() || self.has_projector || self.local.may_match(&packet.target)
            }
            Effect::Packets(run, _) => run.packets().any(|packet| self.wants(packet.texts())),
            Effect::Ticket(ticket, _) => !self.look_ahead().wanted(ticket).is_empty(),
            Effect::Notice { to, .. } => *to == self.raft.node_id(),
            _ => true,
        }
    }

    /// Whether a packet of a run may have a recipient on this node.
    pub(super) fn wants(&self, packet: PacketTexts<'_>) -> bool {
        self.has_projector || self.local.may_match_texts(packet)
    }

    /// Fetches the packets that [`find_wanted`](Self::find_wanted) has found.
    pub(super) async fn redeem_tickets(&self, tickets: WantedByTicket<'_>) -> RedeemedTickets {
        let wanted = tickets.iter().filter(|(_, _, places)| !places.is_empty());
        let wanted = wanted.map(|(sender, ticket, places)| WantedPackets {
            sender: *sender,
            parcel: ticket.parcel,
            keepers: ticket.keepers.clone(),
            numbers: places.iter().map(|place| ticket.first.saturating_add(*place)).collect(),
        });
        let wanted = wanted.collect();
        let mut fetched = self.raft.parcels().fetch(wanted).await.into_iter();
        let mut redeemed = RedeemedTickets::default();
        for (_, ticket, places) in tickets {
            let packets =
                if places.is_empty() { Some(Vec::new()) } else { fetched.next().flatten() };
            let last = ticket.packet_count() as u32 - 1;
            redeemed.tickets.push_back(match packets.filter(|all| all.len() == places.len()) {
                Some(packets) => {
                    Redeemed::Packets(places.iter().map(|at| last - at).zip(packets).collect())
                }
                None => {
                    metrics::PARCEL_PACKETS_LOST.add(places.len() as u64);
                    redeemed.lost_hashes.extend(&ticket.hashes);
                    Redeemed::Lost
                }
            });
        }
        redeemed
    }

    pub(super) fn find_wanted<'a>(&self, batches: &'a [DeliveryBatch]) -> WantedByTicket<'a> {
        let mut look_ahead = self.look_ahead();
        let mut tickets = Vec::new();
        for effect in batches.iter().flat_map(effects) {
            look_ahead.note(effect);
            if let Effect::Ticket(ticket, sender) = effect {
                tickets.push((*sender, &**ticket, look_ahead.wanted(ticket)));
            }
        }
        tickets
    }

    /// Closes the connections of the sockets that a lost ticket may be for, so that no client goes
    /// on with a gap. Finding them takes a look at every socket. So this also closes those of the
    /// lost tickets that follow, which then find nobody.
    pub(super) fn close_recipients(&self, lost: &Ticket, sender: NodeId, all: &RedeemedTickets) {
        if self.raft.parcels().has_bug(ParcelBug::LossIgnored) {
            return;
        }
        let recipients = if self.has_projector || !self.local.indexes_all(&lost.session_keys) {
            self.local.with_hash(|_| true)
        } else if lost.hashes.iter().any(|hash| self.local.has_hash(*hash)) {
            self.local.with_hash(|hash| all.lost_hashes.contains(&hash))
        } else if lost.hashes.contains(&node_hash(self.raft.node_id())) {
            // Only notices are lost. Their sender repeats them, if it lives.
            Vec::new()
        } else {
            return;
        };
        if WARNINGS.admit(self.namespace) {
            let name = self.raft.read_state(|state| Some(state.node(sender)?.up.name.clone()));
            let (namespace, sockets) = (self.namespace, recipients.len());
            warn!(
                ?namespace,
                sockets,
                peer = sender,
                peer_name = name.as_deref(),
                "packets could not be fetched from their sender or its keepers; closing their sockets"
            );
        }
        for recipient in recipients {
            self.local.remove_recipient(&recipient);
            recipient.outbox.close_because(ServerCause::PacketsLost);
        }
    }

    fn look_ahead(&self) -> LookAhead<'_> {
        LookAhead::new(self.local, self.raft.node_id(), self.has_projector)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use serde_json::json;
    use smallvec::SmallVec;

    use super::*;
    use crate::adapter::{Outbox, OutboxLimits, Recipient};
    use crate::state::{RoomAction, SessionKeys};

    fn local_with(rooms: &[ByteString]) -> (Local, SocketId) {
        let local = Local::new(4).with_session_keys(&SessionKeys::new(["user"]));
        let (id, outbox) = (SocketId::random(), Arc::new(Outbox::new(OutboxLimits::default())));
        local.insert(Arc::new(Recipient::new(id, outbox)), rooms, None, |_| {});
        (local, id)
    }

    fn session(user: u32) -> Arc<SessionValue> {
        Arc::new(SessionValue::parse(&json!({"user": user}).to_string()).unwrap())
    }

    #[test]
    fn joins_count_at_once_and_leaves_only_after_their_delivery() {
        let (local, socket) = local_with(&["a".into()]);
        let ticket = Ticket::for_rooms(&[&["a"], &["x", "b"], &[socket.as_str()], &["x"]]);
        let mut ahead = LookAhead::new(&local, 1, false);
        assert_eq!(ahead.wanted(&ticket), [0, 2]);
        let (namespace, owner) = (ByteString::from("/"), Owner::NOBODY);
        let rooms = SmallVec::from(["b".into()]);
        ahead.note(&Effect::Joined { namespace: namespace.clone(), owner, socket, rooms });
        ahead.note(&Effect::Left { namespace, owner, socket, rooms: SmallVec::from(["a".into()]) });
        assert_eq!(ahead.wanted(&ticket), [0, 1, 2]);
        local.commit_rooms(&socket, &["a".into()], RoomAction::Leave);
        assert_eq!(ahead.wanted(&ticket), [1, 2]);
        local.remove(&socket);
        assert!(LookAhead::new(&local, 1, false).wanted(&ticket).is_empty());
        assert_eq!(LookAhead::new(&local, 1, true).wanted(&ticket), [0, 1, 2, 3]);
    }

    #[test]
    fn filters_are_found_by_their_values_whatever_the_order_of_the_senders_keys() {
        let (local, socket) = local_with(&[]);
        let keys = SessionKeys::new(["team", "user"]);
        let hash = |user: serde_json::Value| {
            keys.hash_of(&keys.entries_of(&json!({"user": user}).try_into().unwrap()).unwrap()[0])
        };
        let mut ticket = Ticket {
            hashes: vec![hash(json!(7.0)), hash(json!("7")), hash(json!(8)), node_hash(1)],
            session_keys: vec!["user".into()],
            ..Ticket::for_rooms(&[])
        };
        local.set_session(&socket, session(7));
        let mut ahead = LookAhead::new(&local, 1, false);
        assert_eq!(ahead.wanted(&ticket), [0, 3]);
        assert_eq!(local.with_hash(|hash| hash == ticket.hashes[0]).len(), 1);
        let (namespace, owner) = ("/".into(), Owner::NOBODY);
        ahead.note(&Effect::SessionChanged { namespace, owner, socket, value: session(8) });
        assert_eq!(ahead.wanted(&ticket), [0, 2, 3]);
        local.set_session(&socket, session(8));
        assert_eq!(ahead.wanted(&ticket), [2, 3]);
        ticket.session_keys.push("team".into());
        assert_eq!(ahead.wanted(&ticket), [0, 1, 2, 3], "this node has no index of that key");
    }
}
