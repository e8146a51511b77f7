//! One local socket, shared by its connection and the adapter.

use std::any::Any;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, Weak};

use super::connect_hold::ConnectHold;
use super::deferred_events::DeferredEvents;
use super::held_packets::{HeldPackets, PacketHold};
use super::phase::{Phase, SharedPhase};
use crate::adapter::acks::overdue_event::OverdueEvent;
use crate::adapter::acks::{PendingAcks, Requester};
use crate::adapter::packets::encoded::Encoded;
use crate::adapter::packets::outbox::{Outbox, Pushed};
use crate::metrics;
use crate::protocol::engineio::ServerCause;
use crate::protocol::socketio::Payload;
use crate::state::{ClaimKey, NO_CLAIM, SessionId, SocketId};
use crate::util::lock::Lock as _;

/// The `SocketInner` of `server/` for a socket. The adapter calls its methods. Other code gets it
/// from [`Recipient::handler`].
pub trait SocketHandler: Any + Send + Sync {
    /// An event was queued for the socket. Called only if
    /// `Adapter::set_outgoing_listeners` has turned it on.
    fn handle_outgoing(self: Arc<Self>, event: &Payload);

    /// The `socket.data` of the application as the text of a JSON object, to be kept while the
    /// client is away. `None` if it is empty or too large.
    fn data(self: Arc<Self>) -> Option<String>;

    /// The client has recovered its socket. `data` is the `socket.data` that the cluster kept
    /// while the client was away. Called before the socket is visible as connected, and also if
    /// the connection is lost during the recovery.
    fn restore(self: Arc<Self>, data: Option<&str>);
}

/// One local socket: its outbox, its phase, and the acks that its client has not sent yet.
///
/// A task that moves the phase forward also wakes the connection's task, which acts on it.
#[derive(Debug)]
pub struct Recipient {
    pub id: SocketId,
    pub outbox: Arc<Outbox>,
    /// Identifies the connection that has the socket.
    pub claim: ClaimKey,
    /// The session of a recovered socket.
    session: OnceLock<SessionId>,
    pub(in crate::adapter) overdue_event: OverdueEvent,
    phase: SharedPhase,
    /// Set if a worker checks the client of this recovered socket.
    hold: OnceLock<Box<PacketHold>>,
    connect_hold: ConnectHold,
    /// Set if the client gets a notice: see `recovery/notice.rs`.
    deferred: Option<Box<Mutex<DeferredEvents>>>,
    has_outgoing_listeners: AtomicBool,
    /// In [`Phase::Rejected`]: the client has got a CONNECT and a DISCONNECT, and no CONNECT_ERROR.
    pub(crate) got_missed_disconnect: AtomicBool,
    /// False if its client must get a new socket at each connect, even with recovery.
    is_recoverable: AtomicBool,
    /// Whether the socket may have `socket.data` that this node copies to the replicated state.
    pub(crate) copies_data: AtomicBool,
    /// Whether a recovery has found `socket.data` at the socket's previous connection.
    pub(crate) has_previous_data: AtomicBool,
    /// Whether the socket's worker has newer `socket.data` than it can send.
    pub(in crate::adapter) is_data_unsaved: AtomicBool,
    /// Whether `socket.data` has changed since it was read for the socket's end.
    pub(in crate::adapter) has_new_data: AtomicBool,
    /// Whether this node has proposed the socket's `SocketDetached`.
    pub(in crate::adapter) is_detached: AtomicBool,
    /// The agent of the worker that serves the socket, or 0.
    worker: AtomicU64,
    /// The agent of a worker that has stopped. Its last packets may still be on their way.
    stopped_worker: AtomicU64,
    pending_acks: Mutex<PendingAcks>,
    handler: OnceLock<Weak<dyn SocketHandler>>,
}

impl Recipient {
    pub fn new(id: SocketId, outbox: Arc<Outbox>) -> Self {
        Self::claiming(id, outbox, NO_CLAIM)
    }

    /// A socket that its client wants to recover.
    pub fn claiming(id: SocketId, outbox: Arc<Outbox>, claim: ClaimKey) -> Self {
        Self {
            id,
            outbox,
            claim,
            session: OnceLock::new(),
            overdue_event: OverdueEvent::default(),
            phase: SharedPhase::default(),
            hold: OnceLock::new(),
            connect_hold: ConnectHold::default(),
            deferred: None,
            has_outgoing_listeners: AtomicBool::new(false),
            got_missed_disconnect: AtomicBool::new(false),
            is_recoverable: AtomicBool::new(true),
            copies_data: AtomicBool::new(false),
            has_previous_data: AtomicBool::new(false),
            is_data_unsaved: AtomicBool::new(false),
            has_new_data: AtomicBool::new(false),
            is_detached: AtomicBool::new(false),
            worker: AtomicU64::new(0),
            stopped_worker: AtomicU64::new(0),
            pending_acks: Mutex::default(),
            handler: OnceLock::new(),
        }
    }

    /// A random number that identifies this socket on this connection, for statistics.
    #[inline]
    pub(crate) fn key(&self) -> u64 {
        let end = self.id.as_bytes().last_chunk().expect("an id has 20 bytes");
        u64::from_le_bytes(*end) ^ self.claim
    }

    /// The session of a recovered socket.
    pub fn session(&self) -> Option<SessionId> {
        self.session.get().copied()
    }

    pub(in crate::adapter) fn set_session(&self, session: SessionId) {
        // A connection recovers a socket at most once, so the value cannot be set already.
        let _ = self.session.set(session);
    }

    /// Sets the `SocketInner` of `server/`. Only the first call has an effect.
    pub(crate) fn set_handler(&self, handler: Weak<dyn SocketHandler>) {
        let _ = self.handler.set(handler);
    }

    /// The `SocketInner` of `server/`, while it exists.
    pub(crate) fn handler(&self) -> Option<Arc<dyn SocketHandler>> {
        self.handler.get()?.upgrade()
    }

    /// Whether the [handler](SocketHandler) is called for queued events.
    pub(in crate::adapter) fn has_outgoing_listeners(&self) -> bool {
        self.has_outgoing_listeners.load(Ordering::Relaxed)
    }

    /// Sets whether the handler is called for queued events, and returns the previous value.
    pub(in crate::adapter) fn set_has_outgoing_listeners(
        &self,
        has_outgoing_listeners: bool,
    ) -> bool {
        self.has_outgoing_listeners.swap(has_outgoing_listeners, Ordering::Relaxed)
    }

    /// With `false`, a new socket gets no `pid`, and a connected one ends with its connection.
    pub(crate) fn set_recoverable(&self, is_recoverable: bool) {
        self.is_recoverable.store(is_recoverable, Ordering::Release);
    }

    pub(crate) fn is_recoverable(&self) -> bool {
        self.is_recoverable.load(Ordering::Acquire)
    }

    /// The worker of this agent serves the socket from now on.
    pub(crate) fn set_worker(&self, agent: u64) {
        self.worker.store(agent, Ordering::Release);
    }

    /// The socket leaves its worker. If that worker stops, its last packets still reach the socket.
    pub(crate) fn leave_worker(&self, worker_stops: bool) {
        let agent = self.worker.load(Ordering::Acquire);
        if worker_stops && agent != 0 {
            self.stopped_worker.store(agent, Ordering::Release);
        }
        self.set_worker(0);
    }

    /// Whether a packet with this [`Target::worker`](crate::state::Target::worker) is for the socket.
    pub(in crate::adapter) fn is_served_by(&self, worker: Option<u64>) -> bool {
        // `leave_worker` writes in the opposite order, so that no moment has neither value.
        worker.is_none_or(|agent| {
            self.worker.load(Ordering::Acquire) == agent
                || self.stopped_worker.load(Ordering::Acquire) == agent
        })
    }

    /// Queues an event for the client, or holds it.
    #[inline]
    pub(in crate::adapter) fn push(&self, packet: Arc<Encoded>) -> Pushed {
        match self.held_packets() {
            None if self.connect_hold.is_active() => self.connect_hold.push(packet, &self.outbox),
            None => self.outbox.push(packet),
            Some(mut held) => held.push(packet, &self.outbox),
        }
    }

    /// Queues a packet for this client alone, such as an ack. It does not overtake a held CONNECT.
    #[inline]
    pub(crate) fn push_own(&self, packet: Arc<Encoded>) {
        if self.connect_hold.is_active() {
            self.connect_hold.push(packet, &self.outbox);
        } else {
            self.outbox.push_own(packet);
        }
    }

    /// Queues or holds the CONNECT, and the packets that belong to it.
    pub(in crate::adapter) fn push_connect(&self, packets: impl IntoIterator<Item = Arc<Encoded>>) {
        self.connect_hold.answer(packets, &self.outbox);
    }

    /// Holds the CONNECT until [`release_connect`](Self::release_connect): see `connect_hold.rs`.
    /// Call this before the socket is proposed.
    pub(crate) fn hold_connect(&self) {
        self.connect_hold.begin();
    }

    /// Makes a held CONNECT wait for one more release. Returns false if it is not held.
    pub(crate) fn extend_connect_hold(&self) -> bool {
        self.connect_hold.is_active() && self.connect_hold.add_holder()
    }

    pub(crate) fn release_connect(&self) {
        if self.connect_hold.is_active() {
            self.connect_hold.remove_holder(&self.outbox);
        }
    }

    /// Closes the connection instead of sending a held CONNECT, so that the client tries again.
    pub(crate) fn fail_connect(&self, cause: ServerCause) {
        if self.connect_hold.discard(&self.outbox) {
            self.outbox.close_because(cause);
        }
    }

    /// Whether the CONNECT or the packets behind it are held.
    pub(crate) fn has_connect_hold(&self) -> bool {
        self.connect_hold.is_active()
    }

    /// Whether a hold has kept the CONNECT from the client so far.
    pub(in crate::adapter) fn lacks_connect(&self) -> bool {
        self.connect_hold.is_unanswered()
    }

    /// Queues the packets behind a released CONNECT. With `is_forced`, this does not wait for the
    /// release. Returns whether the hold has ended now.
    pub(crate) fn finish_connect_hold(&self, is_forced: bool) -> bool {
        self.connect_hold.is_active() && self.connect_hold.finish(is_forced, &self.outbox)
    }

    /// Frees the held packets of a socket that has ended.
    pub(in crate::adapter) fn clear_held_packets(&self) {
        if let Some(mut held) = self.held_packets() {
            held.clear(&self.outbox);
        }
        self.connect_hold.discard(&self.outbox);
    }

    #[inline]
    pub(in crate::adapter) fn push_volatile(&self, packet: Arc<Encoded>) -> Pushed {
        if self.is_held() {
            metrics::DROPS_VOLATILE.add(1);
            return Pushed::Dropped;
        }
        if self.connect_hold.is_active() {
            return self.connect_hold.push(packet, &self.outbox);
        }
        self.outbox.push_volatile(packet)
    }

    /// Queues, holds or defers a packet that the client has missed.
    pub(in crate::adapter) fn push_missed(&self, packet: Arc<Encoded>) {
        if let Some(mut held) = self.held_packets() {
            held.push(packet, &self.outbox);
        } else if let Some(mut deferred) = self.deferred_events() {
            deferred.push(packet, &self.outbox);
        } else {
            self.push(packet);
        }
    }

    pub(crate) fn enable_notice(&mut self) {
        self.deferred = Some(Box::default());
    }

    pub(crate) fn gets_notice(&self) -> bool {
        self.deferred.is_some()
    }

    /// `None` unless the client gets a notice. Take only the outbox's lock under this one.
    pub(in crate::adapter) fn deferred_events(&self) -> Option<MutexGuard<'_, DeferredEvents>> {
        Some(self.deferred.as_ref()?.locked())
    }

    /// Waits while another thread queues the notice and the missed packets, so that no ack
    /// overtakes them.
    pub(crate) fn wait_for_notice(&self) {
        drop(self.deferred_events());
    }

    /// Gives a refused client the emits of its middleware.
    pub(crate) fn send_deferred_events(&self) {
        let Some(mut deferred) = self.deferred_events() else { return };
        for packet in deferred.take() {
            self.outbox.push_own(packet);
        }
    }

    /// Holds all packets until [`admit`](Self::admit). Call this before the claim is proposed.
    pub(crate) fn hold_packets(&self) {
        self.hold.get_or_init(Box::default);
    }

    /// Stays true for a socket that ends before it is admitted.
    pub(crate) fn is_held(&self) -> bool {
        self.held_packets().is_some()
    }

    #[inline]
    pub(in crate::adapter) fn held_packets(&self) -> Option<MutexGuard<'_, HeldPackets>> {
        self.hold.get()?.lock()
    }

    /// Connects a held socket and sends its packets, unless it has ended.
    pub(crate) fn admit(&self) {
        self.release_packets(|| self.advance(Phase::Connected));
    }

    pub(in crate::adapter) fn release_packets(&self, may_release: impl FnOnce() -> bool) {
        if let Some(hold) = self.hold.get() {
            hold.release(&self.outbox, may_release, |packets| self.push_connect(packets));
        }
    }

    pub fn phase(&self) -> Phase {
        self.phase.get()
    }

    /// Whether the socket may still connect, and its connect handlers have not run yet.
    pub(crate) fn is_connecting(&self) -> bool {
        self.phase() <= Phase::Provisional
    }

    /// Moves the socket to `phase`. Returns false if it is there already, or further.
    pub(crate) fn advance(&self, phase: Phase) -> bool {
        let is_new = self.phase.advance(phase);
        if is_new {
            self.outbox.count_phase_change();
        }
        is_new
    }

    /// The client answers the packet with this ack id. Returns who waits for the answer, if
    /// anyone.
    pub(in crate::adapter) fn take_pending_ack(&self, id: u64) -> Option<Requester> {
        self.pending_acks().take(id)
    }

    /// The socket has ended. Returns everyone who still waits for its acks.
    pub(in crate::adapter) fn take_pending_acks(&self) -> impl Iterator<Item = Requester> + use<> {
        std::mem::take(&mut *self.pending_acks()).into_requesters()
    }

    /// Whether the client has not answered an emit yet.
    pub(crate) fn owes_acks(&self) -> bool {
        !self.pending_acks().is_empty()
    }

    pub(in crate::adapter) fn pending_acks(&self) -> MutexGuard<'_, PendingAcks> {
        self.pending_acks.locked()
    }
}
