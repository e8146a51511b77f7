//! The state that an agent passes on when its worker moves to another node.
//!
//! It travels as JSON between nodes that may have different versions. So a new field needs a
//! default, and no field may change its meaning.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use bytestring::ByteString;
use futures_util::stream::FuturesUnordered;
use serde::{Deserialize, Serialize};

use super::WorkerAgent;
use super::agent_sockets::{AgentSocket, KnownRooms};
use super::ask_ends::TaskAsk;
use super::awaited_acks::{AwaitedAcks, MovedAcks};
use super::channels::RouterChannel;
use super::claim_order::{ClaimOrder, MovedClaims};
use super::cores::outgoing::{Origins, Outgoing};
use crate::adapter::EmitFlags;
use crate::apps::services::gateway::lock;
use crate::apps::services::gateway::protocol::{
    ConnectionNumber, Json, RouterSlot, SocketAction, SocketNumber,
};
use crate::socketio::Payload;
use crate::state::{Incarnation, NodeId};

#[derive(Serialize, Deserialize)]
pub(super) struct AgentState {
    id: u64,
    /// Also the router of the old node.
    routers: Vec<MovedRouter>,
    last_slot: RouterSlot,
    sockets: Vec<MovedSocket>,
    claims: MovedClaims,
    stale_rooms: BTreeSet<SocketNumber>,
    origins: Origins,
    sends: Vec<MovedAcks>,
    emits: Vec<MovedAcks>,
    forwarded_asks: Vec<(RouterSlot, TaskAsk)>,
}

#[derive(Serialize, Deserialize)]
struct MovedRouter {
    slot: RouterSlot,
    node: NodeId,
    incarnation: Incarnation,
    connections: BTreeSet<ConnectionNumber>,
}

#[derive(Serialize, Deserialize)]
struct MovedSocket {
    number: SocketNumber,
    id: String,
    namespace: ByteString,
    is_connected: bool,
    is_accepted: bool,
    rooms: KnownRooms,
    deferred: Vec<MovedAction>,
}

/// The actions that can wait for their socket to connect.
#[derive(Serialize, Deserialize)]
enum MovedAction {
    Emit {
        json: ByteString,
        attachments: Vec<Vec<u8>>,
        volatile: bool,
        uncompressed: bool,
        #[serde(default)]
        direct: bool,
        ask: u64,
        timeout: Duration,
    },
    Rooms {
        rooms: Vec<ByteString>,
        joins: bool,
        ask: u64,
    },
}

impl MovedAction {
    fn new(action: SocketAction) -> Option<Self> {
        match action {
            SocketAction::Emit { event, flags, ask, timeout, .. } => Some(Self::Emit {
                json: event.json,
                attachments: event.attachments.into_iter().map(Vec::from).collect(),
                volatile: flags.volatile,
                uncompressed: flags.uncompressed,
                direct: flags.direct,
                ask,
                timeout,
            }),
            SocketAction::Rooms { rooms, joins, ask } => Some(Self::Rooms { rooms, joins, ask }),
            SocketAction::Disconnect { .. } | SocketAction::SetSession(_) => None,
        }
    }

    fn into_action(self) -> SocketAction {
        match self {
            Self::Emit { json, attachments, volatile, uncompressed, direct, ask, timeout } => {
                let attachments = attachments.into_iter().map(Bytes::from).collect();
                let flags = EmitFlags { volatile, uncompressed, direct, ..EmitFlags::default() };
                let event = Payload { json, attachments };
                SocketAction::Emit { event, flags, own_sockets: false, ask, timeout }
            }
            Self::Rooms { rooms, joins, ask } => SocketAction::Rooms { rooms, joins, ask },
        }
    }
}

impl WorkerAgent {
    /// Queues the last frames for the worker, and takes the state from this agent.
    pub(super) fn export_state(&mut self) -> Bytes {
        let sends = std::mem::take(&mut self.sends);
        let sends = self.export_acks(sends);
        let emits = std::mem::take(&mut self.emits);
        let emits = self.export_acks(emits);
        self.outgoing.queue_frame("moved", format_args!(""));

        let own_router = MovedRouter {
            slot: self.own_slot,
            node: self.gateway.io.cluster().raft().node_id(),
            incarnation: self.outage.incarnation,
            connections: self.gateway.router().connections_of(self.worker).collect(),
        };
        let routers = self.channels.iter_mut().map(|(slot, channel)| MovedRouter {
            slot: *slot,
            node: channel.node,
            incarnation: channel.incarnation(),
            connections: std::mem::take(&mut channel.connections),
        });
        let sockets = self.sockets.drain().map(|(number, socket)| MovedSocket {
            number,
            id: socket.id.to_string(),
            namespace: socket.namespace.adapter.name().clone(),
            is_connected: socket.is_connected,
            is_accepted: socket.is_accepted,
            rooms: socket.rooms,
            deferred: socket.deferred.into_iter().filter_map(MovedAction::new).collect(),
        });
        let mut forwarded_asks = std::mem::take(&mut self.forwarded_asks);
        forwarded_asks.extend(lock(&self.task_asks).iter().map(|ask| (self.own_slot, *ask)));
        let state = AgentState {
            id: self.id,
            routers: routers.chain([own_router]).collect(),
            last_slot: self.last_slot,
            sockets: sockets.collect(),
            claims: std::mem::take(&mut self.claims).export(),
            stale_rooms: std::mem::take(&mut self.stale_rooms),
            origins: self.outgoing.export(),
            sends,
            emits,
            forwarded_asks,
        };
        serde_json::to_vec(&state).expect("the state has only plain values").into()
    }

    fn export_acks(&mut self, awaited: FuturesUnordered<AwaitedAcks>) -> Vec<MovedAcks> {
        let export = |acks: AwaitedAcks| {
            let (frames, rest) = acks.export();
            self.outgoing.queue(None, frames);
            rest
        };
        awaited.into_iter().filter_map(export).collect()
    }

    /// Continues where the worker's old agent has stopped. The channels are not open yet.
    pub(super) fn import_state(&mut self, state: AgentState) {
        let own_node = self.gateway.io.cluster().raft().node_id();
        self.id = state.id;
        self.last_slot = state.last_slot;
        self.claims = ClaimOrder::import(state.claims);
        self.stale_rooms = state.stale_rooms;
        self.outgoing = Outgoing::import(state.origins);
        self.forwarded_asks = state.forwarded_asks;
        self.sends = state.sends.iter().map(|it| AwaitedAcks::import(&self.gateway, it)).collect();
        self.emits = state.emits.iter().map(|it| AwaitedAcks::import(&self.gateway, it)).collect();
        for MovedRouter { slot, node, incarnation, connections } in state.routers {
            if node == own_node {
                self.own_slot = slot;
                self.outgoing.queue_frame("resumed", format_args!("{}", Json(connections)));
            } else {
                let id = self.channel_id(slot);
                self.channels
                    .insert(slot, RouterChannel::resumed(id, node, incarnation, connections));
            }
        }
        for moved in state.sockets {
            let Ok(id) = moved.id.parse() else { continue };
            let mut socket = AgentSocket {
                id,
                namespace: self.gateway.use_namespace(&moved.namespace),
                is_connected: moved.is_connected,
                is_accepted: false,
                deferred: Vec::new(),
                deferred_bytes: 0,
                rooms: moved.rooms,
                last_ack: 0,
            };
            moved.deferred.into_iter().for_each(|action| socket.defer(action.into_action()));
            self.sockets.insert(moved.number, socket);
            if moved.is_accepted {
                self.mark_accepted(moved.number);
            }
        }
        self.is_arriving = true;
    }

    /// Ends the arrival once each router has resumed the worker or is lost. Before that, the replies
    /// of the worker could not keep their place among its actions.
    pub(super) fn check_arrival(&mut self) {
        if !self.is_arriving || self.channels.values().any(RouterChannel::awaits_resume) {
            return;
        }
        self.is_arriving = false;
        let waiting =
            self.sockets.iter().filter(|(_, it)| it.is_connected && !it.deferred.is_empty());
        for number in waiting.map(|(number, _)| *number).collect::<Vec<_>>() {
            self.run_deferred(number);
        }
        self.settle_claims();
    }
}
