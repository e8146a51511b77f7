//! Keeps the events that would precede a CONNECT, for a client that gets a recovery notice first.

use std::sync::Arc;

use crate::adapter::packets::encoded::Encoded;
use crate::adapter::packets::outbox::Outbox;
use crate::protocol::engineio::ServerCause;

/// The emits of middleware, and then the missed packets.
#[derive(Debug, Default)]
pub(in crate::adapter) struct DeferredEvents {
    packets: Vec<Arc<Encoded>>,
    bytes: usize,
    is_answered: bool,
}

impl DeferredEvents {
    /// Beyond the limits of the outbox, the connection closes.
    pub(in crate::adapter) fn push(&mut self, packet: Arc<Encoded>, outbox: &Outbox) {
        if self.is_answered {
            outbox.push(packet);
            return;
        }
        self.bytes += packet.frames().len();
        if self.bytes > outbox.limits().max_bytes {
            outbox.close_because(ServerCause::OutboxBytes);
        } else if self.packets.len() >= outbox.limits().max_packets {
            outbox.close_because(ServerCause::OutboxPackets);
        } else {
            self.packets.push(packet);
        }
    }

    /// The number of packets, and their bytes.
    pub(in crate::adapter) fn size(&self) -> (usize, usize) {
        (self.packets.len(), self.bytes)
    }

    /// Called when the CONNECT is answered. Later events go straight to the outbox.
    pub(in crate::adapter) fn take(&mut self) -> Vec<Arc<Encoded>> {
        self.is_answered = true;
        self.bytes = 0;
        std::mem::take(&mut self.packets)
    }
}
