//! The bounded queue of packets for one connection.
//!
//! Any thread may push a packet. The connection's task takes all of them when it wakes up, and
//! writes them in one call. A push wakes the task only if the outbox was empty.
//!
//! All packets in memory together have a limit too: if they exceed it, the transport
//! closes the connections with the fullest outboxes.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock};
use std::task::{Context, Poll, Waker};

use serde::Deserialize;
use tokio::sync::watch;

use super::connection_control::ConnectionControl;
use super::encoded::Encoded;
use super::packet_charge::{self, FREE_PACKETS, default_max_packets};
use crate::metrics;
use crate::protocol::engineio::{CloseReason, Revision, ServerCause};
use crate::protocol::socketio::ParserLimits;
use crate::util::lock::Lock as _;

/// How much may wait for one client, and what happens beyond that.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OutboxLimits {
    pub max_bytes: usize,
    /// While this has its default value, the limit follows `max_bytes`: 65,536 packets, and one
    /// more for every 128 bytes.
    pub max_packets: usize,
    pub policy: OutboxPolicy,
}

impl Default for OutboxLimits {
    fn default() -> Self {
        let max_bytes = 64 << 20;
        let max_packets = default_max_packets(max_bytes);
        Self { max_bytes, max_packets, policy: OutboxPolicy::Disconnect }
    }
}

impl OutboxLimits {
    /// The value of `max_packets` for this `max_bytes`, if the user sets none.
    pub(crate) fn default_max_packets(max_bytes: usize) -> usize {
        default_max_packets(max_bytes)
    }

    /// Lets the default of `max_packets` follow a `max_bytes` that a program has set.
    fn resolved(mut self) -> Self {
        if self.max_packets == Self::default().max_packets {
            self.max_packets = default_max_packets(self.max_bytes);
        }
        self
    }
}

/// What happens when a packet does not fit into an outbox.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum OutboxPolicy {
    /// The client is disconnected.
    #[default]
    Disconnect,
    /// Volatile packets are dropped first. The outbox takes a new volatile packet only while it is
    /// less than half full. When it is full, it drops the queued volatile packets. If that is not
    /// enough, the client is disconnected.
    DropVolatile,
}

/// How much waits for one client.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct OutboxSize {
    pub bytes: usize,
    pub packets: usize,
}

/// What happened to a pushed packet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Pushed {
    Queued,
    /// The connection is closing, or the client cannot take a volatile packet now.
    Dropped,
}

/// The packets that wait for one client.
///
/// The [limits](OutboxLimits) include packets that the connection's task has taken but the stream
/// has not accepted yet. A push beyond them drops the queue and closes the connection, so that a
/// slow client does not harm others. A volatile packet never causes that: it is dropped if the
/// client cannot take it now or if it does not fit.
#[derive(Debug)]
pub struct Outbox {
    inner: Mutex<OutboxQueue>,
    limits: OutboxLimits,
    revision: Revision,
    pub(super) control: ConnectionControl,
    extras: OnceLock<Box<OutboxExtras>>,
}

/// Most connections never need these fields.
#[derive(Debug, Default)]
struct OutboxExtras {
    /// See [`Outbox::watch_drains`].
    drains: OnceLock<watch::Sender<()>>,
    /// The size of the packets that wait for a CONNECT, or for the check of a recovered socket.
    held_bytes: AtomicUsize,
    /// See [`Outbox::set_parser_limits`].
    parser_limits: OnceLock<ParserLimits>,
}

#[derive(Debug)]
struct OutboxQueue {
    queue: VecDeque<Arc<Encoded>>,
    /// The size of all queued packets.
    bytes: usize,
    /// Packets that the task has taken and not written yet.
    taken: OutboxSize,
    waker: Option<Waker>,
    closing: Option<ServerCause>,
    /// A cause to close was not a planned one. It need not be the first cause.
    is_abrupt: bool,
    /// The client is too slow for its remaining packets, so the task must not flush them.
    is_discarded: bool,
    nudged: bool,
    /// Whether other clients get some of the queued packets too.
    is_shared: bool,
    /// False while the stream accepts no more bytes, or while no poll is open.
    writable: bool,
}

impl OutboxQueue {
    fn watch(&mut self, context: &Context<'_>) {
        if !self.waker.as_ref().is_some_and(|waker| waker.will_wake(context.waker())) {
            self.waker = Some(context.waker().clone());
        }
    }

    fn size(&self) -> OutboxSize {
        let OutboxSize { bytes, packets } = self.taken;
        OutboxSize { bytes: bytes + self.bytes, packets: packets + self.queue.len() }
    }

    fn exceeded_limit(&self, limits: &OutboxLimits) -> Option<ServerCause> {
        let size = self.size();
        if size.bytes > limits.max_bytes {
            Some(ServerCause::OutboxBytes)
        } else if size.packets > limits.max_packets {
            Some(ServerCause::OutboxPackets)
        } else {
            None
        }
    }

    fn has_room_for_volatile(&self, bytes: usize, limits: &OutboxLimits) -> bool {
        let OutboxLimits { max_bytes, max_packets, policy } = *limits;
        let size = self.size();
        let is_low = size.bytes < max_bytes / 2 && size.packets < max_packets / 2;
        let fits = size.bytes + bytes <= max_bytes && size.packets < max_packets;
        fits && (policy == OutboxPolicy::Disconnect || is_low)
    }

    fn drop_volatile(&mut self) {
        let before = self.queue.len();
        self.queue.retain(|packet| !packet.is_volatile);
        self.bytes = self.queue.iter().map(|packet| packet.frames().len()).sum();
        metrics::DROPS_OUTBOX_FULL.add((before - self.queue.len()) as u64);
    }
}

impl Outbox {
    pub fn new(limits: OutboxLimits) -> Self {
        Self::for_revision(Revision::V4, limits)
    }

    /// An outbox for a client with this revision of Engine.IO.
    pub(crate) fn for_revision(revision: Revision, limits: OutboxLimits) -> Self {
        let inner = OutboxQueue {
            queue: VecDeque::new(),
            bytes: 0,
            taken: OutboxSize::default(),
            waker: None,
            closing: None,
            is_abrupt: false,
            is_discarded: false,
            nudged: false,
            is_shared: false,
            writable: true,
        };
        Self {
            inner: Mutex::new(inner),
            limits: limits.resolved(),
            revision,
            control: ConnectionControl::default(),
            extras: OnceLock::new(),
        }
    }

    pub(in crate::adapter) fn limits(&self) -> OutboxLimits {
        self.limits
    }

    /// Notes that the application has its own limits for this client, which may then receive
    /// stored packets beyond the node's limits. Only the first call counts.
    pub(crate) fn set_parser_limits(&self, limits: ParserLimits) {
        if limits != ParserLimits::default() {
            self.extras().parser_limits.get_or_init(|| limits);
        }
    }

    pub(in crate::adapter) fn parser_limits(&self) -> ParserLimits {
        self.extras.get().and_then(|extras| extras.parser_limits.get().copied()).unwrap_or_default()
    }

    /// The client's revision of Engine.IO. A few packets differ for revision 3.
    pub(crate) fn revision(&self) -> Revision {
        self.revision
    }

    /// Queues a packet that other clients may get too. Wakes the connection's task if the outbox
    /// was empty.
    pub fn push(&self, packet: Arc<Encoded>) -> Pushed {
        let mut inner = self.inner.locked();
        inner.is_shared = true;
        self.queue(inner, packet)
    }

    /// Queues a packet for this client alone, such as an ack. The connection's task writes it at
    /// once, without yielding to tasks that may push more.
    pub(crate) fn push_own(&self, packet: Arc<Encoded>) -> Pushed {
        self.queue(self.inner.locked(), packet)
    }

    /// Queues a packet for this client alone, and [wakes](Self::nudge) the connection's task.
    pub(crate) fn push_and_nudge(&self, packet: Arc<Encoded>) -> Pushed {
        let pushed = self.push_own(packet);
        self.nudge();
        pushed
    }

    /// Queues a packet that was held back for this client, even if the connection is closing. The
    /// hold has applied the limits.
    pub(in crate::adapter) fn push_overdue(&self, packet: Arc<Encoded>) {
        let mut inner = self.inner.locked();
        if !inner.is_discarded {
            metrics::DELIVERIES.add(1);
            inner.bytes += packet.frames().len();
            inner.queue.push_back(packet);
            wake(inner);
        }
    }

    fn queue(&self, mut inner: MutexGuard<'_, OutboxQueue>, packet: Arc<Encoded>) -> Pushed {
        if inner.closing.is_some() {
            return Pushed::Dropped;
        }
        inner.bytes += packet.frames().len();
        inner.queue.push_back(packet);
        if inner.exceeded_limit(&self.limits).is_some() {
            if self.limits.policy == OutboxPolicy::DropVolatile {
                inner.drop_volatile();
            }
            if let Some(cause) = inner.exceeded_limit(&self.limits) {
                close_slow_consumer(inner, cause);
                self.signal_drain();
                return Pushed::Dropped;
            }
        }
        metrics::DELIVERIES.add(1);
        if inner.size().packets > FREE_PACKETS {
            packet_charge::note_long_outbox();
        }
        if inner.queue.len() == 1 {
            wake(inner);
        }
        Pushed::Queued
    }

    /// Queues a volatile packet if the client can take it now. Otherwise drops it.
    pub fn push_volatile(&self, packet: Arc<Encoded>) -> Pushed {
        let mut inner = self.inner.locked();
        if !inner.writable {
            metrics::DROPS_VOLATILE.add(1);
            return Pushed::Dropped;
        }
        if !inner.has_room_for_volatile(packet.frames().len(), &self.limits) {
            metrics::DROPS_OUTBOX_FULL.add(1);
            return Pushed::Dropped;
        }
        inner.is_shared = true;
        self.queue(inner, packet)
    }

    /// Closes the connection after the queued packets have been sent. Only the first reason
    /// counts.
    pub fn close(&self, reason: CloseReason) {
        self.close_because(ServerCause::Unspecified(reason));
    }

    /// Like [`close`](Self::close), with the cause for the log. A later cause that is not planned
    /// still stops a planned close from waiting for the client.
    pub(crate) fn close_because(&self, cause: ServerCause) {
        let mut inner = self.inner.locked();
        if !inner.is_abrupt {
            inner.closing.get_or_insert(cause);
            inner.is_abrupt = !cause.is_planned();
            wake(inner);
            self.signal_drain();
        }
    }

    pub(crate) fn is_closed_abruptly(&self) -> bool {
        self.inner.locked().is_abrupt
    }

    /// Closes the connection and drops its queued packets, because all outboxes together are too
    /// large. A connection that is closing already keeps its reason, but gives up its last
    /// packets.
    pub(crate) fn close_slow_consumer(&self) {
        close_slow_consumer(self.inner.locked(), ServerCause::TotalOutboxBytes);
        self.signal_drain();
    }

    /// Runs `flush`, unless the client is closed as a slow consumer first. Only the connection's
    /// task may call this.
    pub(crate) async fn until_discarded<T>(&self, flush: impl Future<Output = T>) -> Option<T> {
        let discarded = poll_fn(|context| {
            let mut inner = self.inner.locked();
            inner.watch(context);
            if inner.is_discarded { Poll::Ready(()) } else { Poll::Pending }
        });
        tokio::select! {
            biased;
            flushed = flush => Some(flushed),
            () = discarded => None,
        }
    }

    /// Wakes the connection's task although nothing was queued, for example because the
    /// [phase](crate::adapter::Phase) of a socket has changed.
    pub fn nudge(&self) {
        let mut inner = self.inner.locked();
        inner.nudged = true;
        wake(inner);
    }

    /// Ready when there is something to send, a nudge or a reason to close. The value is true if
    /// other clients get some of the queued packets too.
    ///
    /// Only the connection's task may call this: the outbox wakes only the task that polled last.
    pub fn poll_pending(&self, context: &Context<'_>) -> Poll<bool> {
        let mut inner = self.inner.locked();
        // The task calls `poll_pending` only after it has written what it took. Until then, it
        // calls `poll_nudge`.
        self.set_taken(&mut inner, OutboxSize::default());
        if !inner.queue.is_empty() || inner.closing.is_some() || inner.nudged {
            inner.nudged = false;
            return Poll::Ready(inner.is_shared);
        }
        inner.watch(context);
        Poll::Pending
    }

    /// Ready when there is a nudge or a reason to close. Queued packets do not make it ready. The
    /// connection's task uses this while its transport accepts no bytes. Otherwise the same as
    /// [`poll_pending`](Self::poll_pending).
    pub(crate) fn poll_nudge(&self, context: &Context<'_>) -> Poll<()> {
        let mut inner = self.inner.locked();
        if inner.closing.is_some() || inner.nudged {
            inner.nudged = false;
            return Poll::Ready(());
        }
        inner.watch(context);
        Poll::Pending
    }

    /// Like [`poll_nudge`](Self::poll_nudge), but a planned close does not make it ready.
    pub(crate) fn poll_nudge_while_closing(&self, context: &Context<'_>) -> Poll<()> {
        let mut inner = self.inner.locked();
        if std::mem::take(&mut inner.nudged) || inner.is_abrupt {
            return Poll::Ready(());
        }
        inner.watch(context);
        Poll::Pending
    }

    /// Removes the waker until the next poll. The connection's task calls this while it is awake,
    /// so that an ack from its own handlers does not schedule it again. No packet is missed,
    /// because the task polls the outbox before it sleeps.
    pub(crate) fn unwatch(&self) {
        self.inner.locked().waker = None;
    }

    /// Swaps the queued packets with `pending`, which must be empty, and returns their size in
    /// bytes. They count towards the limits until the task calls
    /// [`poll_pending`](Self::poll_pending), [`mark_stalled`](Self::mark_stalled) or
    /// [`mark_writable`](Self::mark_writable).
    pub fn take_pending(&self, pending: &mut VecDeque<Arc<Encoded>>) -> usize {
        let mut inner = self.inner.locked();
        std::mem::swap(&mut inner.queue, pending);
        let bytes = std::mem::take(&mut inner.bytes);
        inner.is_shared = false;
        self.set_taken(&mut inner, OutboxSize { bytes, packets: pending.len() });
        bytes
    }

    /// Why the connection is to be closed, if it is. This is only a request: if the connection's
    /// task finds another reason before it looks here, the handlers and the log get that one.
    pub fn closing(&self) -> Option<CloseReason> {
        self.close_cause().map(ServerCause::reason)
    }

    pub(crate) fn close_cause(&self) -> Option<ServerCause> {
        self.inner.locked().closing
    }

    /// Whether the client accepts bytes now, so that a volatile packet would be queued.
    pub fn is_writable(&self) -> bool {
        self.inner.locked().writable
    }

    /// Sets whether the client accepts bytes now. Packets that were taken count as written.
    pub(crate) fn mark_writable(&self, writable: bool) {
        let mut inner = self.inner.locked();
        inner.writable = writable;
        self.set_taken(&mut inner, OutboxSize::default());
    }

    /// The stream accepts no more bytes for now. `left` is the part of the taken packets that is
    /// not written yet.
    pub(crate) fn mark_stalled(&self, left: OutboxSize) {
        let mut inner = self.inner.locked();
        inner.writable = false;
        self.set_taken(&mut inner, left);
    }

    fn set_taken(&self, inner: &mut OutboxQueue, taken: OutboxSize) {
        let before = std::mem::replace(&mut inner.taken, taken);
        if before.packets > 0 && inner.size().packets == 0 {
            self.signal_drain();
        }
    }

    /// The receiver sees a change each time the outbox becomes empty, and when the connection
    /// begins to close. Read the [`size`](Self::size) after this call, so that no change is missed.
    pub(crate) fn watch_drains(&self) -> watch::Receiver<()> {
        self.extras().drains.get_or_init(|| watch::Sender::new(())).subscribe()
    }

    fn signal_drain(&self) {
        if let Some(drains) = self.extras.get().and_then(|extras| extras.drains.get()) {
            drains.send_replace(());
        }
    }

    /// Waits until the outbox is empty. Returns false if the connection closes.
    pub(crate) async fn drained(&self) -> bool {
        let mut drains = self.watch_drains();
        if self.closing().is_none() && self.size().packets > 0 {
            drains.changed().await.expect("the outbox owns the sender");
        }
        self.closing().is_none()
    }

    /// What this outbox adds to `outbox.max_total_bytes`, beside the frames of its packets. A
    /// `max_packets` that the user has set allows its packets without a charge.
    pub(crate) fn charge(&self) -> usize {
        let is_default = self.limits.max_packets == default_max_packets(self.limits.max_bytes);
        if is_default { packet_charge::charge_for(self.size().packets) } else { 0 }
    }

    /// How much of `outbox.max_total_bytes` the end of this connection can free.
    pub(crate) fn share_of_total(&self) -> usize {
        let held = self.extras.get().map_or(0, |extras| extras.held_bytes.load(Ordering::Relaxed));
        self.size().bytes + held + self.charge()
    }

    pub(in crate::adapter) fn add_held_bytes(&self, bytes: usize) {
        self.extras().held_bytes.fetch_add(bytes, Ordering::Relaxed);
    }

    pub(in crate::adapter) fn remove_held_bytes(&self, bytes: usize) {
        self.extras().held_bytes.fetch_sub(bytes, Ordering::Relaxed);
    }

    fn extras(&self) -> &OutboxExtras {
        self.extras.get_or_init(Box::default)
    }

    /// The number of packets that the connection's task has not taken yet.
    pub(crate) fn queued_packets(&self) -> usize {
        self.inner.locked().queue.len()
    }

    /// How much waits for the client.
    pub(crate) fn size(&self) -> OutboxSize {
        self.inner.locked().size()
    }
}

/// Closes the connection of a client that reads too slowly, and drops its queued packets.
fn close_slow_consumer(mut inner: MutexGuard<'_, OutboxQueue>, cause: ServerCause) {
    let dropped = inner.queue.len();
    inner.queue = VecDeque::new();
    inner.bytes = 0;
    inner.closing.get_or_insert(cause);
    inner.is_abrupt = true;
    inner.is_discarded = true;
    metrics::DROPS_SLOW_CONSUMER.add(dropped as u64);
    wake(inner);
}

/// Releases the lock before it wakes the task, because the task needs the lock at once.
fn wake(mut inner: MutexGuard<'_, OutboxQueue>) {
    let waker = inner.waker.take();
    drop(inner);
    if let Some(waker) = waker {
        waker.wake();
    }
}

#[cfg(test)]
mod tests {
    use std::task::Wake;

    use super::*;

    const LIMITS: OutboxLimits =
        OutboxLimits { max_bytes: 64, max_packets: 3, policy: OutboxPolicy::Disconnect };

    #[derive(Default)]
    struct Count(AtomicUsize);

    impl Wake for Count {
        fn wake(self: Arc<Self>) {
            self.0.fetch_add(1, Ordering::Relaxed);
        }
    }

    fn packet() -> Arc<Encoded> {
        Encoded::engine_text("2")
    }

    fn poll(outbox: &Outbox, count: &Arc<Count>) -> bool {
        let waker = Waker::from(count.clone());
        outbox.poll_pending(&Context::from_waker(&waker)).is_ready()
    }

    #[test]
    fn task_is_woken_when_the_outbox_fills_and_not_again() {
        let (outbox, count) = (Outbox::new(LIMITS), Arc::default());
        assert!(!poll(&outbox, &count));
        outbox.push(packet());
        outbox.push(packet());
        assert_eq!(count.0.load(Ordering::Relaxed), 1);
        assert!(poll(&outbox, &count));
        let mut pending = VecDeque::new();
        outbox.take_pending(&mut pending);
        assert_eq!(pending.len(), 2);
        assert!(!poll(&outbox, &count));
    }

    #[test]
    fn outbox_knows_whether_other_clients_get_its_packets_too() {
        let outbox = Outbox::new(LIMITS);
        let waker = Waker::noop();
        let pending = || outbox.poll_pending(&Context::from_waker(waker));
        let take = || outbox.take_pending(&mut VecDeque::new());
        outbox.push_own(packet());
        assert_eq!(pending(), Poll::Ready(false));
        outbox.push(packet());
        assert_eq!(pending(), Poll::Ready(true), "it goes with the other");
        take();
        outbox.push_and_nudge(packet());
        assert_eq!(pending(), Poll::Ready(false));
        take();
        outbox.push_volatile(packet());
        assert_eq!(pending(), Poll::Ready(true));
    }

    #[test]
    fn nudge_wakes_once() {
        let (outbox, count) = (Outbox::new(LIMITS), Arc::default());
        assert!(!poll(&outbox, &count));
        outbox.nudge();
        assert_eq!(count.0.load(Ordering::Relaxed), 1);
        assert!(poll(&outbox, &count));
        assert!(!poll(&outbox, &count));
    }

    #[test]
    fn nudge_is_seen_although_its_packet_was_taken_before() {
        let (outbox, count) = (Outbox::new(LIMITS), Arc::default());
        assert!(!poll(&outbox, &count));
        outbox.unwatch();
        outbox.push_and_nudge(packet());
        outbox.take_pending(&mut VecDeque::new());
        assert!(poll(&outbox, &count), "there was a nudge");
        assert!(!poll(&outbox, &count));
    }

    #[test]
    fn nudge_wakes_a_task_whose_client_takes_no_packets() {
        let (outbox, count) = (Outbox::new(LIMITS), Arc::<Count>::default());
        outbox.push(packet());
        let waker = Waker::from(count.clone());
        assert!(outbox.poll_nudge(&Context::from_waker(&waker)).is_pending());
        outbox.push_and_nudge(packet());
        assert_eq!(count.0.load(Ordering::Relaxed), 1);
        assert!(outbox.poll_nudge(&Context::from_waker(&waker)).is_ready());
    }

    #[test]
    fn too_many_packets_end_a_slow_client() {
        let outbox = Outbox::new(LIMITS);
        for _ in 0..3 {
            assert_eq!(outbox.push(packet()), Pushed::Queued);
        }
        assert_eq!(outbox.closing(), None);
        assert_eq!(outbox.push(packet()), Pushed::Dropped);
        assert_eq!(outbox.closing(), Some(CloseReason::SlowConsumer));
        assert_eq!(outbox.close_cause(), Some(ServerCause::OutboxPackets));
    }

    #[test]
    fn too_many_bytes_end_a_slow_client() {
        let outbox = Outbox::new(LIMITS);
        assert_eq!(outbox.push(Encoded::engine_text(&"4".repeat(80))), Pushed::Dropped);
        assert_eq!(outbox.closing(), Some(CloseReason::SlowConsumer));
        assert_eq!(outbox.close_cause(), Some(ServerCause::OutboxBytes));
    }

    /// Pushes one short packet until the outbox refuses it, and returns how many have fitted.
    fn capacity(limits: OutboxLimits) -> usize {
        let outbox = Outbox::new(limits);
        let packet = packet();
        (0..).take_while(|_| outbox.push(packet.clone()) == Pushed::Queued).count()
    }

    #[test]
    fn number_of_short_packets_follows_the_bytes_unless_it_is_set() {
        let small = OutboxLimits { max_bytes: 1 << 20, ..OutboxLimits::default() };
        assert_eq!(capacity(small), 65_536 + 8192);
        assert_eq!(capacity(OutboxLimits { max_packets: 65_536, ..small }), 65_536);
        assert_eq!(capacity(OutboxLimits { max_packets: 80_000, ..small }), 80_000);
        assert_eq!(Outbox::new(OutboxLimits::default()).limits().max_packets, 589_824);
    }

    #[test]
    fn only_packets_beyond_the_free_ones_are_charged_and_only_by_default() {
        let packet = packet();
        let set = OutboxLimits { max_packets: 80_000, ..OutboxLimits::default() };
        for (limits, expected) in [(OutboxLimits::default(), 256), (set, 0)] {
            let outbox = Outbox::new(limits);
            for _ in 0..FREE_PACKETS + 2 {
                outbox.push(packet.clone());
            }
            assert_eq!(outbox.charge(), expected);
        }
    }

    #[test]
    fn drain_is_signalled_when_the_last_packet_is_written_and_at_a_close() {
        let outbox = Outbox::new(LIMITS);
        let mut drains = outbox.watch_drains();
        let mut has_drained = || drains.borrow_and_update().has_changed();
        outbox.mark_writable(true);
        assert!(!has_drained(), "nothing was written");
        outbox.push(packet());
        outbox.take_pending(&mut VecDeque::new());
        outbox.mark_stalled(OutboxSize { bytes: 1, packets: 1 });
        outbox.push(packet());
        outbox.mark_writable(true);
        assert!(!has_drained(), "one is queued");
        outbox.take_pending(&mut VecDeque::new());
        assert!(!has_drained(), "one is taken");
        outbox.mark_writable(false);
        assert!(has_drained());
        outbox.close(CloseReason::ForcedClose);
        assert!(has_drained());
    }

    #[test]
    fn outbox_is_small() {
        assert!(size_of::<OutboxQueue>() <= 80, "{}", size_of::<OutboxQueue>());
    }

    #[test]
    fn volatile_packet_is_dropped_while_the_client_takes_no_packets() {
        let outbox = Outbox::new(LIMITS);
        outbox.mark_writable(false);
        assert_eq!(outbox.push_volatile(packet()), Pushed::Dropped);
        assert_eq!(outbox.push(packet()), Pushed::Queued);
        outbox.mark_writable(true);
        assert_eq!(outbox.push_volatile(packet()), Pushed::Queued);
    }

    #[test]
    fn volatile_packet_that_does_not_fit_is_dropped_and_closes_no_connection() {
        let outbox = Outbox::new(LIMITS);
        for _ in 0..3 {
            assert_eq!(outbox.push_volatile(packet()), Pushed::Queued);
        }
        assert_eq!(outbox.push_volatile(packet()), Pushed::Dropped);
        let long = Encoded::engine_text(&"4".repeat(80));
        assert_eq!(Outbox::new(LIMITS).push_volatile(long), Pushed::Dropped);
        assert_eq!(outbox.closing(), None);
        outbox.push(packet());
        assert_eq!(
            outbox.closing(),
            Some(CloseReason::SlowConsumer),
            "this policy does not drop them"
        );
    }

    #[test]
    fn waiting_volatile_packets_make_way_if_the_policy_says_so() {
        let policy = OutboxPolicy::DropVolatile;
        let outbox = Outbox::new(OutboxLimits { max_packets: 4, policy, ..LIMITS });
        for _ in 0..2 {
            assert_eq!(outbox.push_volatile(packet().into_volatile()), Pushed::Queued);
        }
        let refused = outbox.push_volatile(packet().into_volatile());
        assert_eq!(refused, Pushed::Dropped, "the outbox is half full");
        for _ in 0..4 {
            assert_eq!(outbox.push(packet()), Pushed::Queued);
        }
        assert_eq!(outbox.size(), OutboxSize { bytes: 12, packets: 4 }, "of 3 bytes each");
        assert_eq!(outbox.push(packet()), Pushed::Dropped);
        assert_eq!(outbox.closing(), Some(CloseReason::SlowConsumer), "it did not help");
    }

    #[test]
    fn outbox_with_half_of_its_bytes_refuses_volatile_packets_with_that_policy() {
        let policy = OutboxPolicy::DropVolatile;
        let outbox = Outbox::new(OutboxLimits { max_packets: 100, policy, ..LIMITS });
        outbox.push(Encoded::engine_text(&"4".repeat(30)));
        assert_eq!(outbox.push_volatile(packet()), Pushed::Dropped);
        assert_eq!(outbox.closing(), None);
    }

    #[test]
    fn taken_packets_count_until_they_are_written() {
        let (outbox, count) = (Outbox::new(LIMITS), Arc::default());
        let mut pending = VecDeque::new();
        outbox.push(packet());
        outbox.push(packet());
        assert_eq!(outbox.take_pending(&mut pending), 6);
        assert_eq!(outbox.size(), OutboxSize { bytes: 6, packets: 2 });
        outbox.mark_stalled(OutboxSize { bytes: 2, packets: 1 });
        assert!(!outbox.is_writable());
        outbox.push(packet());
        assert_eq!(outbox.size(), OutboxSize { bytes: 5, packets: 2 });
        assert!(poll(&outbox, &count), "the stream takes bytes again");
        assert_eq!(outbox.size(), OutboxSize { bytes: 3, packets: 1 });

        outbox.mark_stalled(OutboxSize { bytes: 0, packets: 3 });
        assert_eq!(outbox.push(packet()), Pushed::Dropped);
        assert_eq!(outbox.closing(), Some(CloseReason::SlowConsumer));
    }

    #[test]
    fn revocation_interrupts_a_planned_close_and_keeps_its_cause() {
        let (outbox, count) = (Outbox::new(LIMITS), Arc::<Count>::default());
        let waker = Waker::from(count.clone());
        let poll = || outbox.poll_nudge_while_closing(&Context::from_waker(&waker));
        outbox.close_because(ServerCause::AskedToReconnect);
        outbox.close_because(ServerCause::Drained);
        assert!(poll().is_pending());
        outbox.close_because(ServerCause::TokenRevoked);
        assert_eq!(count.0.load(Ordering::Relaxed), 1);
        outbox.close_because(ServerCause::Drained);
        assert!(poll().is_ready() && outbox.is_closed_abruptly());
        assert_eq!(outbox.close_cause(), Some(ServerCause::AskedToReconnect));
    }

    #[test]
    fn first_close_reason_is_kept_and_later_packets_are_dropped() {
        let outbox = Outbox::new(LIMITS);
        outbox.close(CloseReason::ServerShutdown);
        outbox.close(CloseReason::ForcedClose);
        assert_eq!(outbox.closing(), Some(CloseReason::ServerShutdown));
        assert_eq!(outbox.push(packet()), Pushed::Dropped);
    }
}
