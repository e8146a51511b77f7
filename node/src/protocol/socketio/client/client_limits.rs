//! Limits the memory that one client can make the server use.

use crate::protocol::socketio::PacketLimits;

/// The limits on what one client can make the server keep in memory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    pub packets: PacketLimits,
    /// The number of namespaces that one connection is in, or has asked for. The server refuses
    /// further ones (see [`check_limits`](super::Client::check_limits)).
    pub max_namespaces: u16,
    /// The total size of the attachments of one packet, in bytes.
    pub max_attachment_bytes: u32,
    /// The number of events that arrive before their CONNECT is answered.
    pub max_early_packets: u16,
    /// The total size of those events, in bytes.
    pub max_early_bytes: u32,
    /// The total size of the events of provisional sockets, in bytes. A socket is provisional
    /// ("welcomed") from the answer to its CONNECT until the cluster has committed it.
    pub max_welcomed_bytes: u32,
}

impl Default for Limits {
    /// The limits of a packet are those of the official parser. The size of its attachments is ten
    /// times the default of `engine.max_payload_bytes`. An idle connection takes 5 KiB with one
    /// socket, so a client in all these namespaces takes less than 50 MiB. Dynamic namespaces take
    /// more, and have a lower limit in `server/connection/`.
    fn default() -> Self {
        Self {
            packets: PacketLimits::OFFICIAL,
            max_namespaces: 10_000,
            max_attachment_bytes: 10_000_000,
            max_early_packets: 4096,
            max_early_bytes: 1_000_000,
            max_welcomed_bytes: 10_000_000,
        }
    }
}

impl Limits {
    /// The limits for clients whose messages may have `max_payload_bytes`. An event is never too
    /// large as a whole if each of its messages is short enough.
    ///
    /// The exception: all events before the answer to a CONNECT share the size of one message (at
    /// least 1 MB), attachments included. Middleware has not accepted their client yet.
    pub(crate) fn for_payloads(max_payload_bytes: usize, packets: PacketLimits) -> Self {
        let limits = Self::default();
        let message = u32::try_from(max_payload_bytes).unwrap_or(u32::MAX);
        let event_size = |it: PacketLimits| message.saturating_mul(u32::from(it.max_attachments));
        Self {
            packets,
            max_attachment_bytes: limits.max_attachment_bytes.max(event_size(packets)),
            max_early_bytes: limits.max_early_bytes.max(message),
            max_welcomed_bytes: limits.max_welcomed_bytes.max(event_size(PacketLimits::OFFICIAL)),
            ..limits
        }
    }
}
