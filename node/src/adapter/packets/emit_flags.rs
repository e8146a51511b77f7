//! How a packet travels: the mode of its namespace, and the flags of its emit.

use crate::state::Packet;

/// How packets of a namespace travel, unless the flags of an emit say otherwise.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, serde::Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum DeliveryMode {
    /// Through the raft log: all clients see one order, and no committed packet is lost.
    #[default]
    Replicated,
    /// Directly to the nodes that have a matching socket: at most once, and in order for each
    /// sender.
    Direct,
}

/// How one emit travels.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct EmitFlags {
    /// Use direct delivery, also in a replicated namespace.
    pub direct: bool,
    /// Drop the packet for clients that cannot take it now. Implies direct delivery.
    pub volatile: bool,
    /// Send only to sockets of this node. Implies direct delivery.
    pub local: bool,
    /// A WebSocket gets this packet uncompressed, and it is no reason to compress an HTTP response.
    pub uncompressed: bool,
}

impl EmitFlags {
    /// The flags with which a packet from the log is delivered.
    pub(in crate::adapter) fn of_packet(packet: &Packet) -> Self {
        let volatile = packet.target.is_volatile();
        Self { volatile, uncompressed: packet.uncompressed, ..Self::default() }
    }
}
