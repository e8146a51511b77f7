//! The state that an agent passes on when its worker moves to another node.
//!
//! It travels as JSON between nodes that may have different versions. So a new field needs a
//! default, and no field may change its meaning.

use std::collections::BTreeSet;

use bytes::Bytes;
use futures_util::stream::FuturesUnordered;
use serde::{Deserialize, Serialize};

use super::WorkerAgent;
use super::awaited_acks::{AwaitedAcks, MovedAcks};
use super::cores::agent_socket::MovedSocket;
use super::cores::claim_order::MovedClaims;
use super::cores::link_phase::LinkStep;
use super::cores::open_asks::{OpenAsks, TaskAsk};
use super::cores::outgoing::{Origins, Outgoing};
use super::cores::router_channel::{MovedRouter, RouterChannel};
use super::cores::routers::Routers;
#[cfg(feature = "planted-bugs")]
use crate::apps::services::gateway::planted::GatewayBug;
use crate::apps::services::gateway::protocol::{Json, RouterSlot, SocketNumber};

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

impl WorkerAgent {
    /// Queues the last frames for the worker, and takes the state from this agent.
    pub(super) fn export_state(&mut self) -> Bytes {
        let sends = std::mem::take(&mut self.sends);
        let sends = self.export_acks(sends);
        let emits = std::mem::take(&mut self.emits);
        let emits = self.export_acks(emits);
        self.outgoing.queue_frame("moved", format_args!(""));

        let own_router = MovedRouter {
            slot: self.routers.own_slot(),
            node: self.gateway.io.cluster().raft().node_id(),
            incarnation: self.outage.incarnation(),
            connections: self.gateway.router().connections_of(self.worker),
        };
        let (sockets, claims, stale_rooms) = self.sockets.export();
        let state = AgentState {
            id: self.id,
            routers: self
                .routers
                .iter_mut()
                .map(RouterChannel::export)
                .chain([own_router])
                .collect(),
            last_slot: self.routers.last_slot(),
            sockets,
            claims,
            stale_rooms,
            origins: self.outgoing.export(),
            sends,
            emits,
            forwarded_asks: self.asks.export(self.routers.own_slot()),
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
        let sockets = (state.sockets, state.claims, state.stale_rooms);
        self.sockets.import(sockets, |name| self.gateway.use_namespace(name));
        self.outgoing = Outgoing::import(state.origins);
        self.asks = OpenAsks::import(state.forwarded_asks);
        self.sends = state.sends.iter().map(|it| AwaitedAcks::import(&self.gateway, it)).collect();
        #[cfg(feature = "planted-bugs")]
        if GatewayBug::MoveForgetsAsks.is_planted() {
            self.sends.clear();
        }
        self.emits = state.emits.iter().map(|it| AwaitedAcks::import(&self.gateway, it)).collect();
        if let Some(own) = state.routers.iter().find(|router| router.node == own_node) {
            self.outgoing.queue_frame("resumed", format_args!("{}", Json(&own.connections)));
        }
        self.routers = Routers::import(self.channel_id(), state.routers, state.last_slot);
        self.link.begin(LinkStep::Arriving, []);
    }

    /// Ends the arrival once each router has resumed the worker or is lost.
    pub(super) fn check_arrival(&mut self) {
        if !self.link.is(LinkStep::Arriving)
            || self.routers.iter().any(RouterChannel::awaits_resume)
        {
            return;
        }
        self.link.begin(LinkStep::Serving, []);
        let waiting = self.sockets.iter().filter(|(_, it)| it.phase().is_connected());
        for number in waiting.map(|(number, _)| *number).collect::<Vec<_>>() {
            self.run_deferred(number);
        }
        self.settle_claims();
    }
}
