//! The state that an agent passes on when its worker moves to another node.
//!
//! It travels as JSON between nodes that may have different versions. So a new field needs a
//! default, and no field may change its meaning.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::awaited_acks::MovedAcks;
use super::cores::agent_socket::MovedSocket;
use super::cores::claim_order::MovedClaims;
use super::cores::open_requests::TaskRequest;
use super::cores::outgoing::Origins;
use super::cores::router_channel::MovedRouter;
use crate::apps::services::gateway::protocol::{RouterSlot, SocketNumber};

#[derive(Serialize, Deserialize)]
pub(super) struct AgentState {
    pub(super) id: u64,
    #[serde(default)]
    pub(super) last_call: u64,
    /// Also the router of the old node.
    pub(super) routers: Vec<MovedRouter>,
    pub(super) last_slot: RouterSlot,
    pub(super) sockets: Vec<MovedSocket>,
    pub(super) claims: MovedClaims,
    pub(super) stale_rooms: BTreeSet<SocketNumber>,
    pub(super) origins: Origins,
    pub(super) sends: Vec<MovedAcks>,
    pub(super) emits: Vec<MovedAcks>,
    #[serde(rename = "forwarded_asks")]
    pub(super) forwarded_requests: Vec<(RouterSlot, TaskRequest)>,
}
