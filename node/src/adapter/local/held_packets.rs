//! Holds the packets of a recovered socket until the application has checked its client.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};

use crate::adapter::packets::encoded::Encoded;
use crate::adapter::packets::outbox::{Outbox, Pushed};
use crate::protocol::engineio::ServerCause;
use crate::util::lock::Lock as _;

#[derive(Debug, Default)]
pub(super) struct PacketHold {
    /// Written under the lock. After the release, a packet costs no further lock.
    is_released: AtomicBool,
    held: Mutex<HeldPackets>,
}

#[derive(Debug, Default)]
pub(in crate::adapter) struct HeldPackets {
    packets: Vec<Arc<Encoded>>,
    bytes: usize,
    /// The index of the CONNECT in `packets`, unless the client has got it.
    connect_at: Option<usize>,
    /// Replaces the CONNECT if that must pass the held packets.
    passing_connect: Option<Arc<Encoded>>,
    /// Those of `packets` that the check itself has emitted. They all follow the CONNECT.
    from_check: Vec<Arc<Encoded>>,
    /// The client has got a CONNECT_ERROR, and may claim the socket again with other credentials.
    pub(in crate::adapter) may_claim_again: bool,
}

impl PacketHold {
    /// `None` after the release. Take only the locks of the `ConnectHold` and the outbox under it.
    pub(super) fn lock(&self) -> Option<MutexGuard<'_, HeldPackets>> {
        if self.is_released.load(Ordering::Acquire) {
            return None;
        }
        let held = self.held.locked();
        (!self.is_released.load(Ordering::Acquire)).then_some(held)
    }

    /// Passes the packets to `send`, if `may_release` returns true under the lock.
    pub(super) fn release(
        &self,
        outbox: &Outbox,
        may_release: impl FnOnce() -> bool,
        send: impl FnOnce(Vec<Arc<Encoded>>),
    ) {
        let Some(mut held) = self.lock().filter(|_| may_release()) else { return };
        send(held.take(outbox));
        self.is_released.store(true, Ordering::Release);
        outbox.nudge();
    }
}

impl HeldPackets {
    /// Beyond the limits of the outbox, the connection closes.
    pub(super) fn push(&mut self, packet: Arc<Encoded>, outbox: &Outbox) -> Pushed {
        self.bytes += packet.frames().len();
        outbox.add_held_bytes(packet.frames().len());
        if self.bytes > outbox.limits().max_bytes {
            outbox.close_because(ServerCause::OutboxBytes);
        } else if self.packets.len() >= outbox.limits().max_packets {
            outbox.close_because(ServerCause::OutboxPackets);
        } else {
            self.packets.push(packet);
            return Pushed::Queued;
        }
        Pushed::Dropped
    }

    pub(in crate::adapter) fn push_connect(&mut self, connect: Arc<Encoded>) {
        self.connect_at = Some(self.packets.len());
        self.packets.push(connect);
    }

    /// Puts the CONNECT and `events` before the missed packets.
    pub(in crate::adapter) fn prepend_connect(
        &mut self,
        connect: Arc<Encoded>,
        events: impl Iterator<Item = Arc<Encoded>>,
        passing_connect: Option<Arc<Encoded>>,
    ) {
        self.packets.splice(..0, std::iter::once(connect).chain(events));
        self.connect_at = Some(0);
        self.passing_connect = passing_connect;
    }

    pub(in crate::adapter) fn push_from_check(&mut self, packet: Arc<Encoded>, outbox: &Outbox) {
        if matches!(self.push(packet.clone(), outbox), Pushed::Queued) {
            self.from_check.push(packet);
        }
    }

    /// Lets the emits of the check pass the other held packets.
    pub(in crate::adapter) fn send_from_check(&mut self, outbox: &Outbox) {
        let mut passing = self.from_check.iter().peekable();
        self.packets.retain(|packet| passing.next_if(|it| Arc::ptr_eq(it, packet)).is_none());
        for packet in self.from_check.drain(..) {
            outbox.push_own(packet);
        }
    }

    pub(in crate::adapter) fn has_connect(&self) -> bool {
        self.connect_at.is_some()
    }

    /// Lets the CONNECT pass the held packets.
    pub(in crate::adapter) fn send_connect(&mut self, outbox: &Outbox) {
        if let Some(index) = self.connect_at.take() {
            let connect = self.packets.remove(index);
            outbox.push_own(self.passing_connect.take().unwrap_or(connect));
        }
    }

    pub(super) fn take(&mut self, outbox: &Outbox) -> Vec<Arc<Encoded>> {
        let packets = std::mem::take(&mut self.packets);
        self.clear(outbox);
        packets
    }

    /// Frees the packets of a socket that has ended. Handlers of its connection keep the socket.
    pub(in crate::adapter) fn clear(&mut self, outbox: &Outbox) {
        // Without this test, each connection would allocate the outbox's counter.
        if self.bytes > 0 {
            outbox.remove_held_bytes(std::mem::take(&mut self.bytes));
        }
        self.packets = Vec::new();
        self.from_check = Vec::new();
        self.connect_at = None;
        self.passing_connect = None;
    }
}
