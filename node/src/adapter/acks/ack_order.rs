//! Keeps an ack behind the packets that this node emitted before it.
//!
//! A handler may emit to its socket and then answer the event, without awaiting the emit. The
//! packet still has to be committed, while an ack needs no agreement. So the ack waits here until
//! the packet has been delivered on this node, or is known to fail. An ack waits only for packets
//! that may be for its own socket. If none are pending, it is sent at once.
//!
//! Acks also work without a quorum, so none waits for longer than [`MAX_WAIT`].

use std::any::Any;
use std::collections::{BTreeMap, VecDeque};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use bytestring::ByteString;
use foldhash::fast::FixedState;
use hashbrown::HashMap;
use tokio::time::Instant;

use crate::adapter::local::Local;
use crate::adapter::local::recipient::Recipient;
use crate::adapter::packets::encoded::Encoded;
use crate::state::{SocketId, Target};

/// How long an ack waits at most. A commit usually takes a few milliseconds.
const MAX_WAIT: Duration = Duration::from_secs(1);
/// How many acks of a namespace wait at most. Further ones are sent at once.
const MAX_WAITING: usize = 10_000;

/// The packets of one namespace that this node has proposed, and that are not delivered here yet.
#[derive(Default)]
pub(in crate::adapter) struct PendingPackets {
    /// The number of pending packets, to be read without the lock.
    count: AtomicUsize,
    /// How many changes are pending that let other sockets join rooms. The rooms of a socket are
    /// not known for certain until then.
    joins: AtomicUsize,
    packets: Mutex<Packets>,
}

#[derive(Default)]
struct Packets {
    /// The number of the next packet.
    next: u64,
    pending: BTreeMap<u64, PendingPacket>,
    /// The numbers of the packets to the whole namespace, in order.
    to_all: VecDeque<u64>,
    /// The numbers of the packets to each room, in order.
    to_rooms: HashMap<ByteString, VecDeque<u64>, FixedState>,
    /// How many acks wait.
    waiting: usize,
    /// Whether a task looks for acks that have waited for too long.
    has_timeout_task: bool,
}

struct PendingPacket {
    target: Target,
    acks: Vec<WaitingAck>,
}

struct WaitingAck {
    recipient: Arc<Recipient>,
    packet: Arc<Encoded>,
    since: Instant,
    guard: Guard,
}

/// Dropped after the ack is queued, and never under the lock: it may be the last reference to a
/// socket with values of the application.
type Guard = Box<dyn Any + Send>;

/// The rooms of a socket, as far as they are known.
struct SocketRooms<'a> {
    id: &'a SocketId,
    rooms: Vec<ByteString>,
    may_be_in_any: bool,
}

impl Packets {
    fn begin(&mut self, target: Target) -> u64 {
        let number = self.next;
        self.next += 1;
        if target.rooms.is_empty() {
            self.to_all.push_back(number);
        }
        for room in &target.rooms {
            self.to_rooms.entry(room.clone()).or_default().push_back(number);
        }
        self.pending.insert(number, PendingPacket { target, acks: Vec::new() });
        number
    }

    /// The newest packet before number `end` that may be for the socket.
    fn newest(&self, socket_rooms: &SocketRooms<'_>, end: u64) -> Option<u64> {
        let own = socket_rooms.id.as_str();
        let is_excluded =
            |packet: &PendingPacket| packet.target.except.iter().any(|room| **room == *own);
        let is_for_it =
            |number: &u64| self.pending.get(number).is_some_and(|packet| !is_excluded(packet));
        if socket_rooms.may_be_in_any {
            return self
                .pending
                .range(..end)
                .rev()
                .map(|(number, _)| *number)
                .find(|number| is_for_it(number));
        }
        let rooms = socket_rooms.rooms.iter().map(|room| &**room).chain([own]);
        let to_rooms = rooms.filter_map(|room| self.to_rooms.get(room));
        let newest = |numbers: &VecDeque<u64>| {
            let older = numbers.partition_point(|number| *number < end);
            numbers.range(..older).rev().copied().find(|number| is_for_it(number))
        };
        to_rooms.chain([&self.to_all]).filter_map(newest).max()
    }

    /// Removes a packet that was delivered, or failed. Acks whose socket has another, older packet
    /// pending wait for that one. The others are sent.
    fn end(
        &mut self,
        number: u64,
        socket_rooms: impl Fn(&SocketId) -> SocketRooms<'_>,
    ) -> Vec<Guard> {
        let Some(ended) = self.pending.remove(&number) else { return Vec::new() };
        if ended.target.rooms.is_empty() {
            remove_sorted(&mut self.to_all, number);
        }
        for room in &ended.target.rooms {
            if let Some(numbers) = self.to_rooms.get_mut(room) {
                remove_sorted(numbers, number);
                if numbers.is_empty() {
                    self.to_rooms.remove(room);
                }
            }
        }
        let mut guards = Vec::new();
        for ack in ended.acks {
            let older = self.newest(&socket_rooms(&ack.recipient.id), number);
            match older.and_then(|older| self.pending.get_mut(&older)) {
                Some(packet) => packet.acks.push(ack),
                None => guards.push(self.send(ack)),
            }
        }
        guards
    }

    /// Sends the acks that have waited for too long.
    fn send_late(&mut self, now: Instant) -> Vec<Guard> {
        let mut late = Vec::new();
        for packet in self.pending.values_mut() {
            let is_late = |ack: &mut WaitingAck| now - ack.since >= MAX_WAIT;
            late.extend(packet.acks.extract_if(.., is_late));
        }
        late.into_iter().map(|ack| self.send(ack)).collect()
    }

    fn send(&mut self, ack: WaitingAck) -> Guard {
        self.waiting -= 1;
        ack.recipient.outbox.push_own(ack.packet);
        ack.guard
    }
}

/// Packets usually end in their order, so this removes the first number and moves no others.
fn remove_sorted(numbers: &mut VecDeque<u64>, number: u64) {
    if let Ok(index) = numbers.binary_search(&number) {
        numbers.remove(index);
    }
}

impl PendingPackets {
    /// Counts a pending change that may add any socket to rooms, until `end_join`.
    pub(in crate::adapter) fn begin_join(&self) {
        self.joins.fetch_add(1, Ordering::AcqRel);
    }

    pub(in crate::adapter) fn end_join(&self) {
        self.joins.fetch_sub(1, Ordering::AcqRel);
    }

    pub(in crate::adapter) fn begin(&self, target: Target) -> u64 {
        let mut packets = self.lock();
        let number = packets.begin(target);
        self.count.store(packets.pending.len(), Ordering::Release);
        number
    }

    pub(in crate::adapter) fn end(&self, local: &Local, number: u64) {
        let mut packets = self.lock();
        let guards = packets.end(number, |id| self.socket_rooms(local, id));
        self.count.store(packets.pending.len(), Ordering::Release);
        drop(packets);
        drop(guards);
    }

    fn socket_rooms<'a>(&self, local: &Local, id: &'a SocketId) -> SocketRooms<'a> {
        let may_be_in_any = self.joins.load(Ordering::Acquire) > 0;
        let rooms = if may_be_in_any { Vec::new() } else { local.rooms_of(id) };
        SocketRooms { id, rooms, may_be_in_any }
    }

    /// Queues an ack, behind the pending packets for the same socket. `guard` is kept until then.
    /// Returns true if the caller must start `Adapter::send_late_acks`.
    pub(in crate::adapter) fn push_ack(
        &self,
        local: &Local,
        recipient: &Arc<Recipient>,
        packet: Arc<Encoded>,
        guard: impl Any + Send,
    ) -> bool {
        if self.count.load(Ordering::Acquire) > 0 {
            let mut packets = self.lock();
            let newest = packets.newest(&self.socket_rooms(local, &recipient.id), u64::MAX);
            if packets.waiting < MAX_WAITING
                && let Some(pending) = newest.and_then(|newest| packets.pending.get_mut(&newest))
            {
                let (recipient, since) = (recipient.clone(), Instant::now());
                pending.acks.push(WaitingAck { recipient, packet, since, guard: Box::new(guard) });
                packets.waiting += 1;
                return !std::mem::replace(&mut packets.has_timeout_task, true);
            }
        }
        recipient.outbox.push_own(packet);
        false
    }

    /// Sends the acks that have waited for too long. Returns false if no ack waits any more.
    pub(in crate::adapter) fn send_late(&self, now: Instant) -> bool {
        let mut packets = self.lock();
        let guards = packets.send_late(now);
        packets.has_timeout_task = packets.waiting > 0;
        let has_timeout_task = packets.has_timeout_task;
        drop(packets);
        drop(guards);
        has_timeout_task
    }

    fn lock(&self) -> MutexGuard<'_, Packets> {
        self.packets.lock().expect("nothing panics while it holds the pending packets")
    }
}

#[cfg(test)]
mod tests {
    use super::*;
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
            self.pending.push_ack(&self.local, recipient, Encoded::engine_text("43"), ())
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
        assert!(node.ack(&socket), "somebody must look after it");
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
        node.pending.push_ack(&node.local, &socket, Encoded::engine_text("43"), guard);
        node.end(packet);
        assert_eq!(node.pending.count.load(Ordering::Acquire), 1);
    }
}
