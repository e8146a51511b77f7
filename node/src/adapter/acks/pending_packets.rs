//! Shares the [`AckOrder`] of a namespace between tasks, and queues the acks that it releases.

use std::any::Any;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};

use tokio::sync::oneshot;
use tokio::time::Instant;

use super::ack_order::{AckOrder, SocketRooms};
use crate::adapter::local::Local;
use crate::adapter::local::recipient::Recipient;
use crate::adapter::packets::encoded::Encoded;
use crate::state::{SocketId, Target};
use crate::util::lock::Lock as _;

/// The packets of one namespace that this node has proposed, and that are not delivered here yet.
#[derive(Default)]
pub(in crate::adapter) struct PendingPackets {
    /// The number of pending packets, to be read without the lock.
    count: AtomicUsize,
    /// How many `JoinMatching` changes of this node are pending. While there are any, a socket may
    /// be about to join any room.
    joins: AtomicUsize,
    packets: Mutex<Packets>,
}

#[derive(Default)]
struct Packets {
    order: AckOrder<HeldAck>,
    /// Whether a task looks for acks that have waited for too long.
    has_timeout_task: bool,
}

struct HeldAck {
    recipient: Arc<Recipient>,
    packet: Option<Arc<Encoded>>,
    guard: Guard,
}

/// Dropped after the ack is queued, and never under the lock: it may be the last reference to a
/// socket with values of the application.
type Guard = Box<dyn Any + Send>;

impl PendingPackets {
    /// Counts a pending change that may add any socket to rooms, until `end_join`.
    pub(in crate::adapter) fn begin_join(&self) {
        self.joins.fetch_add(1, Ordering::AcqRel);
    }

    pub(in crate::adapter) fn end_join(&self) {
        self.joins.fetch_sub(1, Ordering::AcqRel);
    }

    pub(in crate::adapter) fn begin(&self, target: Target) -> u64 {
        let mut packets = self.packets.locked();
        let number = packets.order.begin(target);
        self.count.store(packets.order.packet_count(), Ordering::Release);
        number
    }

    pub(in crate::adapter) fn end(&self, local: &Local, number: u64) {
        let mut packets = self.packets.locked();
        let guards = queue_acks(packets.order.end(number, |id| self.socket_rooms(local, id)));
        self.count.store(packets.order.packet_count(), Ordering::Release);
        drop(packets);
        drop(guards);
    }

    fn socket_rooms(&self, local: &Local, id: &SocketId) -> SocketRooms {
        if self.joins.load(Ordering::Acquire) > 0 {
            SocketRooms::Any
        } else {
            SocketRooms::Known(local.rooms_of(id))
        }
    }

    /// Queues an ack, behind the pending packets for the same socket. `guard` is kept until then.
    /// Returns true if the caller must start `Adapter::send_late_acks`.
    pub(in crate::adapter) fn push_ack(
        &self,
        local: &Local,
        recipient: &Arc<Recipient>,
        packet: Option<Arc<Encoded>>,
        guard: impl Any + Send,
    ) -> bool {
        if self.count.load(Ordering::Acquire) > 0 {
            let mut packets = self.packets.locked();
            let rooms = self.socket_rooms(local, &recipient.id);
            if let Some(number) = packets.order.packet_to_await(&recipient.id, &rooms) {
                let ack = HeldAck { recipient: recipient.clone(), packet, guard: Box::new(guard) };
                packets.order.hold(number, recipient.id, ack, Instant::now());
                return !std::mem::replace(&mut packets.has_timeout_task, true);
            }
        }
        if let Some(packet) = packet {
            recipient.push_own(packet);
        }
        false
    }

    /// See [`AckOrder::watch_newest`].
    pub(super) fn watch_newest(
        &self,
        local: &Local,
        socket: &SocketId,
    ) -> Option<oneshot::Receiver<()>> {
        if self.count.load(Ordering::Acquire) == 0 {
            return None;
        }
        let mut packets = self.packets.locked();
        packets.order.watch_newest(socket, &self.socket_rooms(local, socket))
    }

    /// Sends the acks that have waited for too long. Returns false if no ack waits any more.
    pub(in crate::adapter) fn send_late(&self, now: Instant) -> bool {
        let mut packets = self.packets.locked();
        let guards = queue_acks(packets.order.take_late(now));
        packets.has_timeout_task = packets.order.has_waiting_acks();
        let has_timeout_task = packets.has_timeout_task;
        drop(packets);
        drop(guards);
        has_timeout_task
    }
}

/// Call this under the lock and before `count` is lowered, so that no later ack overtakes these.
fn queue_acks(acks: Vec<HeldAck>) -> Vec<Guard> {
    let queue = |ack: HeldAck| {
        if let Some(packet) = ack.packet {
            ack.recipient.push_own(packet);
        }
        ack.guard
    };
    acks.into_iter().map(queue).collect()
}

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;

    use bytestring::ByteString;

    use super::*;
    use crate::adapter::acks::ack_order::MAX_WAIT;
    use crate::adapter::{Outbox, OutboxLimits};

    struct Node {
        pending: PendingPackets,
        local: Local,
    }

    impl Node {
        fn new() -> Self {
            Self { pending: PendingPackets::default(), local: Local::new(1) }
        }

        fn connect(&self, rooms: &[&'static str]) -> Arc<Recipient> {
            let outbox = Arc::new(Outbox::new(OutboxLimits::default()));
            let recipient = Arc::new(Recipient::new(SocketId::random(), outbox));
            let rooms: Vec<_> = rooms.iter().map(|room| ByteString::from(*room)).collect();
            self.local.insert(recipient.clone(), &rooms, None, |_recipient| {});
            recipient
        }

        fn begin(&self, rooms: &[&str]) -> u64 {
            let rooms = rooms.iter().map(|room| ByteString::from(*room)).collect();
            self.pending.begin(Target { rooms, ..Target::default() })
        }

        fn end(&self, number: u64) {
            self.pending.end(&self.local, number);
        }

        fn ack(&self, recipient: &Arc<Recipient>) -> bool {
            self.pending.push_ack(&self.local, recipient, Some(Encoded::engine_text("43")), ())
        }
    }

    fn received(recipient: &Recipient) -> usize {
        let mut packets = VecDeque::new();
        recipient.outbox.take_pending(&mut packets);
        packets.len()
    }

    #[test]
    fn ack_waits_for_all_packets_to_its_socket() {
        let node = Node::new();
        let socket = node.connect(&["news"]);
        for rooms in [&[][..], &["news", "other"], &["news", "news"], &[socket.id.as_str()]] {
            for is_in_order in [true, false] {
                let mut packets = [node.begin(rooms), node.begin(rooms)];
                node.ack(&socket);
                if !is_in_order {
                    packets.reverse();
                }
                node.end(packets[0]);
                assert_eq!(received(&socket), 0, "{rooms:?}");
                node.end(packets[1]);
                assert_eq!(received(&socket), 1, "{rooms:?}");
            }
        }
    }

    #[test]
    fn ack_does_not_wait_for_packets_to_others() {
        let node = Node::new();
        let (socket, other) = (node.connect(&["news"]), node.connect(&["other"]));
        node.begin(&["other"]);
        node.begin(&[other.id.as_str()]);
        let except = [ByteString::from(socket.id.as_str())].into_iter().collect();
        node.pending.begin(Target { except, ..Target::default() });
        node.ack(&socket);
        assert_eq!(received(&socket), 1);
        node.ack(&other);
        assert_eq!(received(&other), 0);
    }

    #[test]
    fn ack_waits_for_packets_to_any_room_while_others_may_let_its_socket_join() {
        let node = Node::new();
        let socket = node.connect(&[]);
        node.pending.joins.store(1, Ordering::Release);
        let packet = node.begin(&["room"]);
        node.ack(&socket);
        assert_eq!(received(&socket), 0);
        node.end(packet);
        assert_eq!(received(&socket), 1);
    }

    #[test]
    fn acks_keep_their_order_and_none_waits_for_later_packets() {
        let node = Node::new();
        let socket = node.connect(&[]);
        let packet = node.begin(&[]);
        assert!(node.ack(&socket), "the first ack starts the timeout task");
        assert!(!node.ack(&socket));
        node.begin(&[]);
        node.end(packet);
        assert_eq!(received(&socket), 2);
    }

    #[tokio::test(start_paused = true)]
    async fn ack_does_not_wait_for_long() {
        let node = Node::new();
        let socket = node.connect(&[]);
        node.begin(&[]);
        node.ack(&socket);
        tokio::time::advance(MAX_WAIT / 2).await;
        assert!(node.pending.send_late(Instant::now()));
        assert_eq!(received(&socket), 0);
        tokio::time::advance(MAX_WAIT / 2).await;
        assert!(!node.pending.send_late(Instant::now()));
        assert_eq!(received(&socket), 1);
    }

    /// A value of the application that emits when its socket ends.
    struct EmitOnDrop(Arc<Node>);

    impl Drop for EmitOnDrop {
        fn drop(&mut self) {
            self.0.begin(&[]);
        }
    }

    #[test]
    fn guard_may_emit_when_it_is_dropped() {
        let node = Arc::new(Node::new());
        let socket = node.connect(&[]);
        let packet = node.begin(&[]);
        let guard = EmitOnDrop(node.clone());
        node.pending.push_ack(&node.local, &socket, Some(Encoded::engine_text("43")), guard);
        node.end(packet);
        assert_eq!(node.pending.count.load(Ordering::Acquire), 1);
    }
}
