//! Decides which nodes get a direct packet, and which arriving packets have no recipient here.
//!
//! A join counts on its socket's node at once, and on other nodes only after its commit. So in a
//! small cluster, a packet for a room also goes to the nodes at which the sender knows no member.

use std::sync::Arc;

use bytestring::ByteString;

use super::Adapter;
use crate::adapter::cluster::Cluster;
use crate::adapter::packets::emit_flags::{DeliveryMode, EmitFlags};
use crate::adapter::peers::Broadcast;
use crate::state::{GUESTS_PREFIX, NodeId, SocketId, State, Target};

/// In a larger cluster, a packet goes only to the nodes that are known to have recipients.
const MAX_SMALL_CLUSTER: usize = 5;

/// The other nodes that get a direct packet.
#[derive(Default)]
pub(super) struct Route {
    pub(super) peers: Vec<NodeId>,
    /// These have a recipient only if a socket has just joined. The emit neither waits for them,
    /// nor needs their links.
    pub(super) optional: Vec<NodeId>,
}

impl Adapter {
    pub(super) fn route(&self, target: &Target, flags: EmitFlags, has_ack: bool) -> Route {
        if flags.local {
            return Route::default();
        }
        let is_direct_namespace = self.mode == DeliveryMode::Direct;
        let is_only_volatile = !is_direct_namespace && !flags.direct;
        if is_only_volatile || names_only_sockets(&self.view(), target) {
            return Route { peers: self.interested_peers(target), optional: Vec::new() };
        }
        let mut others = self.cluster.other_nodes();
        let is_small = others.len() < MAX_SMALL_CLUSTER;
        // A client may have the ack of its join already, so each node counts.
        if is_small && is_direct_namespace {
            return Route { peers: others, optional: Vec::new() };
        }
        let peers = self.interested_peers(target);
        others.retain(|node| is_small && !has_ack && !peers.contains(node));
        Route { peers, optional: others }
    }

    /// Whether each node sends its direct packets for rooms to all others.
    pub(crate) fn sends_rooms_to_all(&self) -> bool {
        self.cluster.live_peers().len() < MAX_SMALL_CLUSTER
    }

    /// The other nodes on which the replicated state has a matching socket. Returns all other live
    /// nodes if this node cannot prove that its view is fresh, or if the packet may be for a
    /// provisional socket.
    pub(in crate::adapter) fn interested_peers(&self, target: &Target) -> Vec<NodeId> {
        let raft = &self.cluster.raft;
        // The order matters: a view that is loaded after the check is at least as new as the one
        // that was checked.
        let is_fresh = raft.is_fresh();
        let view = raft.view();
        let me = raft.node_id();
        if is_fresh && !self.may_match_uncommitted(&view, target) {
            view.nodes_of_target(&self.name, target)
                .into_iter()
                .filter(|node| *node != me)
                .collect()
        } else {
            self.cluster.other_nodes()
        }
    }

    /// Whether it is certain that a packet of another node has no effect here.
    fn has_no_use_for(&self, packet: &Broadcast) -> bool {
        // The order matters: the local sockets are read after all that the sender had applied.
        packet.ack.is_none()
            && packet.target.notice_receiver(&packet.payload).is_none()
            && self.cluster.raft.has_handed_over(packet.applied)
            && self.unhandled.is_none()
            && !self.local.may_match(&packet.target)
            && !self.is_projected(&packet.target)
    }
}

impl Cluster {
    /// Says if the cluster is too large for a direct namespace of this node.
    pub(crate) fn direct_namespace_warning(&self) -> Option<String> {
        let nodes = self.live_peers().len() + 1;
        if nodes <= MAX_SMALL_CLUSTER {
            return None;
        }
        let name = self.first_direct_namespace()?;
        Some(format!(
            "the namespace {name:?} has direct delivery, which suits up to \
             {MAX_SMALL_CLUSTER} nodes. On {nodes}, a client can miss emits to a room that it has \
             just joined. Confirm the join before you tell the client, or use replicated delivery"
        ))
    }

    /// Lets the links drop the packets that have no recipient on this node. Such a packet then
    /// wakes only the thread that reads it.
    pub(crate) fn drop_unwanted_packets(self: &Arc<Self>) {
        let cluster = Arc::downgrade(self);
        self.peers.drop_packets_if(move |packet| {
            let adapter = cluster.upgrade().and_then(|it| it.find_adapter(&packet.namespace));
            adapter.is_some_and(|adapter| adapter.has_no_use_for(packet))
        });
    }
}

/// Whether each room of the target is the id of a known socket. A worker's target names the room
/// of its guests beside each id.
pub(super) fn names_only_sockets(state: &State, target: &Target) -> bool {
    let is_socket = |room: &ByteString| {
        let id = room.strip_prefix(GUESTS_PREFIX).unwrap_or(room);
        id.parse::<SocketId>().is_ok_and(|id| state.socket(id).is_some())
    };
    !target.rooms.is_empty() && target.rooms.iter().all(is_socket)
}
