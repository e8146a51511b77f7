//! The state that an agent passes on when its worker moves to another node.
//!
//! It travels as JSON between nodes that may have different versions. So a new field needs a
//! default, and no field may change its meaning.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::gateway::agent::cores::agent_socket::MovedSocket;
use crate::gateway::agent::cores::claim_order::MovedClaims;
use crate::gateway::agent::cores::open_requests::TaskRequest;
use crate::gateway::agent::cores::outgoing::Origins;
use crate::gateway::agent::cores::router_channel::MovedRouter;
use crate::gateway::agent::cores::sockets::EndedSocket;
use crate::gateway::agent::requests::awaited_acks::MovedAcks;
use crate::gateway::protocol::{RouterSlot, SocketNumber};

#[derive(Serialize, Deserialize)]
pub(crate) struct AgentState {
    pub(crate) id: u64,
    #[serde(default)]
    pub(crate) last_call: u64,
    /// Also the router of the old node.
    pub(crate) routers: Vec<MovedRouter>,
    pub(crate) last_slot: RouterSlot,
    pub(crate) sockets: Vec<MovedSocket>,
    #[serde(default)]
    pub(crate) ended: Vec<(SocketNumber, EndedSocket)>,
    pub(crate) claims: MovedClaims,
    pub(crate) stale_rooms: BTreeSet<SocketNumber>,
    pub(crate) origins: Origins,
    pub(crate) sends: Vec<MovedAcks>,
    pub(crate) emits: Vec<MovedAcks>,
    #[serde(rename = "forwarded_asks")]
    pub(crate) forwarded_requests: Vec<(RouterSlot, TaskRequest)>,
}
