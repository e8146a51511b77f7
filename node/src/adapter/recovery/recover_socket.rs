//! Detaches a socket whose connection is lost, and recovers it when its client claims it.
//!
//! # Replay
//!
//! Queues the packets that a recovered or reclaimed socket has missed. A window may be larger than
//! an outbox. If the packets do not fit, the client gets a new socket.
//!
//! # Reclaim
//!
//! Reclaims the open sockets of this node after the cluster has declared the node dead.
//!
//! The node registers again with a new incarnation, which owns no sockets. In a namespace with
//! recovery, the cluster has kept the sockets. They are *orphaned* until the node has reclaimed
//! them: replicated packets skip them, and direct packets still reach them. When a claim is
//! committed, the node queues the packets that the socket has missed, so the client notices
//! nothing. In other namespaces, the node closes the connections.
//!
//! The node proposes its claims before anything that the application proposes under the new
//! incarnation. So a join that is called then finds the socket owned by this node again, and an
//! ack still follows the emits that its handler awaited. There is one exception: the node waits
//! for the claims of a namespace for at most one renewal interval of the lease. If the namespace's
//! delivery task needs longer, its claims come later.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use tracing::{info, warn};

use super::Recovery;
use super::claim::Claim;
use crate::adapter::local::connecting::Connecting;
use crate::adapter::local::phase::Phase;
use crate::adapter::local::recipient::Recipient;
use crate::adapter::local::sent_packets::SentPackets;
use crate::adapter::local::socket_rules::{AcceptTime, may_recover};
use crate::adapter::namespace::Adapter;
use crate::adapter::namespace::fan_out::OutgoingEvents;
use crate::adapter::observer::{Activity, RefusedConnect, SocketChange};
use crate::adapter::packets::encoded::Encoded;
use crate::adapter::packets::projection::Projection;
use crate::adapter::socket_end::SocketEnd;
use crate::adapter::socket_ends::{EndUrgency, PROPOSE_RETRY};
use crate::metrics::{self, RecoveryRefusal};
use crate::protocol::engineio::ServerCause;
use crate::protocol::socketio::Payload;
use crate::protocol::socketio::codec::Kind;
use crate::raft::{ChangeResult, Receipt};
use crate::state::{
    Backlog, Change, ClaimKey, EmptySpan, LogPosition, Login, MissedDisconnect, NO_CLAIM, NodeId,
    Outcome, Pid, Recovered, SharedPacket, SocketClaim, SocketId, State, Target, WindowPacket,
};
use crate::util::errors::ErrorKind;
use crate::util::limits::{WarningLimit, shorten};

impl Adapter {
    /// Reads which socket a client wants to recover from the payload of its CONNECT.
    pub fn claim_of(&self, auth: &str) -> Option<Claim> {
        self.recovery.as_ref()?;
        Claim::parse(auth, self.stamper().cluster_id())
    }

    /// Adds an offset to an event that middleware sends before the CONNECT, if the event needs
    /// one.
    pub(crate) fn stamped_early(&self, payload: Payload, auth: Option<&str>) -> Payload {
        self.stamper().stamp_early(payload, auth)
    }

    /// The node that has the claimed socket, according to this node's view. `None` if the socket
    /// is detached or does not belong to the client.
    pub(crate) fn owner_of(&self, claim: &Claim) -> Option<NodeId> {
        let view = self.view();
        let socket = view.socket(claim.socket)?;
        let is_owned_by_client =
            socket.pid() == claim.stored_pid() && *socket.namespace() == self.name;
        (is_owned_by_client && !socket.is_detached()).then(|| socket.owner().node)
    }

    /// Proposes to recover a socket. When the claim is committed, the delivery task queues the
    /// missed packets and the CONNECT, and moves the socket to [`Phase::Connected`].
    #[cfg(feature = "planted-bugs")]
    pub fn claim(&self, recipient: Arc<Recipient>, claim: &Claim) -> Receipt {
        self.claim_with(recipient, claim, None)
    }

    /// Whether the claimed socket exists, and has the `pid` and the binding of the claim.
    pub(crate) fn fits(&self, claim: &Claim) -> bool {
        let pid = self.cluster.raft.read_state(|state| Some(state.socket(claim.socket)?.pid()));
        pid == Some(claim.stored_pid())
    }

    /// Whether the claimed socket exists with another `pid`, so that the claim cannot succeed.
    pub(crate) fn is_foreign(&self, claim: &Claim) -> bool {
        let pid = self.cluster.raft.read_state(|state| Some(state.socket(claim.socket)?.pid()));
        pid.is_some_and(|pid| pid != claim.stored_pid())
    }

    /// The index up to which this node has applied the log, unless another connection than that of
    /// `recipient` has the socket there.
    pub(crate) fn claim_holds_at(&self, recipient: &Recipient) -> Option<u64> {
        self.cluster.raft.read_state(|state| {
            let newest = state.newest_claim(&self.name, recipient.id);
            newest.is_none_or(|claim| claim == recipient.claim).then(|| state.index())
        })
    }

    /// Like [`claim`](Self::claim), for a client that may have a token.
    pub(crate) fn claim_with(
        &self,
        recipient: Arc<Recipient>,
        claim: &Claim,
        login: Option<Login>,
    ) -> Receipt {
        self.cluster.ends.bring_forward(claim.socket);
        let change = SocketClaim {
            socket: claim.socket,
            pid: claim.stored_pid(),
            namespace: self.name.clone(),
            offset: claim.resume_after,
            key: claim.key,
            renews: false,
        };
        let Claim { pid, offset, partial_packet, .. } = *claim;
        let kept_data = self.cluster.raft.read_state(|state| state.data_kept_for(&change));
        let connecting =
            Connecting { recipient, pid, offset, partial_packet, kept_data, session: None };
        self.propose_connecting(
            connecting,
            Login::around(login, Change::SocketClaim(Box::new(change))),
            AcceptTime::AfterCommit,
        )
    }

    /// The cluster has refused the recovery. Returns false if the client has left, or has got the
    /// disconnect of its socket.
    pub fn refuse_claim(&self, recipient: &Recipient) -> bool {
        metrics::RECOVERIES.refused.add(1);
        self.connecting().remove(&(recipient.id, recipient.claim));
        !recipient.got_missed_disconnect.load(Ordering::Acquire)
            && recipient.advance(Phase::NotRecovered)
    }

    /// The parts of the log in which this node had no packet for one of its sockets.
    pub(crate) fn empty_spans(&self, recipient: &Recipient) -> Box<[EmptySpan]> {
        let Some(recovery) = &self.recovery else { return Box::default() };
        // The lock is held, so that no packet is half delivered.
        let delivered = recovery.delivered();
        let spans = self.local.with_sent(recipient, |sent, orphaned_at| {
            sent.empty_spans(&recovery.progress(orphaned_at.unwrap_or(*delivered)))
        });
        spans.unwrap_or_default()
    }

    /// Handles the loss of a socket's connection. With recovery, the socket is detached together
    /// with its `socket.data`, and its client can come back. Otherwise the socket ends.
    pub fn lose_connection(&self, recipient: &Recipient) {
        let (socket, claim) = (recipient.id, recipient.claim);
        let may_return = may_recover(recipient.phase(), claim, recipient.outbox.revision())
            || recipient.held_packets().is_some_and(|held| held.may_claim_again);
        // The client of a new socket learns its `pid` from the CONNECT.
        let lacks_pid = claim == NO_CLAIM && recipient.lacks_connect();
        let would_have_gap =
            || self.local.with_sent(recipient, |sent, _| sent.has_early_packet) == Some(true);
        if self.recovery_of(recipient).is_none() || !may_return || lacks_pid || would_have_gap() {
            return self.leave_namespace(recipient);
        }
        if recipient.phase() == Phase::Connecting {
            self.restore_data_early(recipient);
        }
        let spans = self.empty_spans(recipient);
        if !spans.is_empty() {
            // Like the end itself, this is proposed again if the queue refuses it.
            self.cluster.ends.propose(SocketEnd::EmptySpans { socket, spans }, EndUrgency::Urgent);
        }
        self.detach(recipient);
    }

    /// Restores `socket.data` for a connection that is lost before its claim is delivered. The
    /// claim takes the data out of the replicated state, so the `SocketDetached` must put it back.
    fn restore_data_early(&self, recipient: &Recipient) {
        let Some(handler) = recipient.handler() else { return };
        if let Some(socket) = self.connecting().get(&(recipient.id, recipient.claim)) {
            handler.restore(socket.kept_data.as_deref());
        }
    }

    /// Another connection has claimed the socket. Closes the old connection, which `claim`
    /// identifies. It is probably broken already.
    pub(in crate::adapter) fn handle_taken(&self, socket: &SocketId, claim: ClaimKey) {
        let Some(recipient) = self.local.get(socket) else { return };
        if recipient.claim == claim {
            self.local.remove_recipient(&recipient);
            tracing::debug!(%socket, "another connection has recovered the socket");
            recipient.outbox.close_because(ServerCause::SocketRecovered);
        }
    }

    /// Connects a recovered socket: queues the missed packets, then the CONNECT. The client
    /// expects this order, which is that of the official server. `notice.rs` has the exception.
    pub(in crate::adapter) fn complete_recovery(&self, recovered: Recovered) -> OutgoingEvents {
        // The lock is held, so that the end of the connection is handled either before or after
        // all of this.
        let mut connecting = self.connecting();
        let Some(socket) = connecting.remove(&(recovered.socket, recovered.claim)) else {
            drop(connecting);
            // Either this node reclaims a socket that is still connected, or the client's new
            // connection has ended and has proposed that already.
            return self.complete_reclaim(recovered);
        };
        let Recovered { rooms, session, value, data, backlog, .. } = recovered;
        let recipient = &socket.recipient;
        // An old connection of this node may still have the socket, from before the cluster
        // declared the node dead.
        if let Some(before) = self.local.remove(&recipient.id) {
            tracing::debug!(socket = %before.id, "another connection has recovered the socket");
            before.outbox.close_because(ServerCause::SocketRecovered);
        }
        let (missed, fits) = newest_that_fit(&backlog, recipient);
        if !fits {
            self.give_back(recipient, data.as_deref(), RecoveryRefusal::Outbox);
            return OutgoingEvents::default();
        }
        let has_exact_data = data.is_some() || recipient.has_previous_data.load(Ordering::Acquire);
        let data = match backlog.data_copy().filter(|_| !has_exact_data) {
            Some(copy) if copy.text.is_none() => {
                self.give_back(recipient, None, RecoveryRefusal::DataLost);
                return OutgoingEvents::default();
            }
            Some(copy) => copy.text.clone(),
            None => data,
        };
        metrics::RECOVERIES.recovered.add(1);
        self.cluster.observer.tell(|observer| {
            let (session, is_recovered) = (value.as_deref(), true);
            let change = SocketChange::Connected { rooms: &rooms, session, is_recovered };
            observer.handle_change(&self.name, recipient, change);
        });
        let Replayed { events, range } =
            self.replay(recipient, &backlog, missed, socket.partial_packet);
        recipient.set_session(session);
        if let Some(handler) = recipient.handler() {
            handler.restore(data.as_deref());
        }
        let answer = self.connect_answer(&socket, true);
        self.local.insert(recipient.clone(), &rooms, value, |recipient| {
            if let Some(mut held) = recipient.held_packets() {
                answer.hold(recipient, &mut held);
                recipient.advance(Phase::Provisional);
                recipient.outbox.nudge();
            } else {
                answer.send(recipient, Phase::Connected);
            }
        });
        self.local.with_sent(recipient, |sent, _| *sent = SentPackets::after(socket.offset));
        self.note_replay(recipient, range, &backlog);
        events
    }

    /// Refuses a claim that the cluster has granted. The socket is detached again, and ends like any
    /// other whose client does not come back. So the hook for departed sockets runs for it.
    fn give_back(&self, recipient: &Recipient, data: Option<&str>, reason: RecoveryRefusal) {
        let (socket, claim) = (recipient.id, recipient.claim);
        metrics::RECOVERIES.refused.add(1);
        reason.counter().add(1);
        let refused = RefusedConnect::recovery(&self.name, socket, None, reason);
        self.cluster.observer.tell(|observer| observer.handle_refusal(refused));
        tracing::debug!(%socket, reason = reason.as_str(), "recovery refused");
        let detached = SocketEnd::Detached { socket, claim, data: data.map(Into::into) };
        self.cluster.ends.propose(detached, EndUrgency::Unpaced);
        if recipient.advance(Phase::NotRecovered) {
            recipient.outbox.nudge();
        }
    }

    fn note_replay(&self, recipient: &Recipient, range: Option<PacketRange>, backlog: &Backlog) {
        if let Some(recovery) = &self.recovery {
            let claim = recovery.progress(backlog.until);
            self.local.with_sent(recipient, |sent, _| sent.note_replay(range, &claim));
        }
    }

    /// A client has claimed a socket that the application has disconnected. If it cannot know
    /// that, it gets its packets, the CONNECT that releases them in the client, and the DISCONNECT.
    /// No handler runs: the socket has ended long ago. Otherwise the client has connected again on
    /// purpose, and gets a new socket.
    pub(in crate::adapter) fn send_missed_disconnect(
        &self,
        missed: MissedDisconnect,
    ) -> OutgoingEvents {
        let MissedDisconnect { socket, claim, backlog, has_gap, is_unsent } = missed;
        let Some(mut socket) = self.connecting().remove(&(socket, claim)) else {
            return OutgoingEvents::default();
        };
        let recipient = socket.recipient.clone();
        // No worker checks an ended socket. A required check runs before such a claim, unless this
        // node did not know of the disconnect yet. The client then gets no packets.
        recipient.release_packets(|| !self.requires_check());
        let (missed, fits) = newest_that_fit(&backlog, &recipient);
        let Replayed { events, range } =
            self.replay(&recipient, &backlog, missed, socket.partial_packet);
        if range.is_none() && fits && !is_unsent {
            return events;
        }
        let is_recovered = !has_gap && fits && !recipient.is_held();
        if !is_recovered {
            // With another `pid`, the client does not count as recovered.
            socket.pid = Pid::random();
        }
        recipient.got_missed_disconnect.store(true, Ordering::Release);
        self.connect_answer(&socket, is_recovered).send(&recipient, Phase::Rejected);
        recipient.outbox.push_and_nudge(self.encode(Kind::Disconnect, None, &Payload::default()));
        events
    }
}

/// The newest packets of a backlog that fit into the socket's outbox together with a CONNECT and a
/// DISCONNECT, and whether these are all. A kept packet counts for more than its frames.
fn newest_that_fit(backlog: &Backlog, recipient: &Recipient) -> (Vec<SharedPacket>, bool) {
    let (mut missed, limits) = (backlog.window_packets(), recipient.outbox.limits());
    let mut queued = recipient.outbox.size();
    if let Some((packets, bytes)) = recipient.deferred_events().map(|deferred| deferred.size()) {
        // The notice is a further packet.
        queued.packets += packets + 1;
        queued.bytes += bytes;
    }
    let mut bytes = queued.bytes as u64;
    let newest = missed.iter().rev().take(limits.max_packets.saturating_sub(queued.packets + 2));
    let fitting = newest.take_while(|packet| {
        bytes += packet.bytes();
        bytes <= limits.max_bytes as u64
    });
    let excess = missed.len() - fitting.count();
    missed.drain(..excess);
    (missed, excess == 0)
}

/// The positions of a first and a last packet.
type PacketRange = (LogPosition, LogPosition);

/// What a replay has queued.
struct Replayed {
    /// Empty unless the socket has outgoing listeners.
    events: OutgoingEvents,
    range: Option<PacketRange>,
}

/// What a socket gets for one packet that it missed.
struct MissedParts {
    /// The parts for its rooms that have a projector, with their offsets.
    parts: Vec<Payload>,
    /// Whether the packet itself follows the parts.
    gets_packet: bool,
}

impl Adapter {
    /// Queues the packets that a socket missed.
    /// `partial_packet` is the packet of which the client has only some parts, and the key of the
    /// last part that it has.
    fn replay(
        &self,
        recipient: &Arc<Recipient>,
        backlog: &Backlog,
        missed: Vec<SharedPacket>,
        partial_packet: Option<(LogPosition, u32)>,
    ) -> Replayed {
        metrics::RECOVERIES.replayed.add(missed.len() as u64);
        let has_listeners = recipient.has_outgoing_listeners();
        let (mut events, mut range) = (OutgoingEvents::default(), None::<PacketRange>);
        for packet in missed {
            let position = packet.position;
            let partial = partial_packet.filter(|(partial, _)| *partial == position);
            let last_key = partial.map(|(_, key)| key);
            let MissedParts { mut parts, gets_packet } =
                self.missed_parts(recipient.id, &packet, backlog, last_key);
            parts.retain(|part| self.may_replay(part, recipient));
            let frames = if gets_packet { self.replay_frames(&packet, recipient) } else { None };
            if frames.is_some() || !parts.is_empty() {
                range = Some((range.map_or(position, |(first, _)| first), position));
                self.cluster.observer.tell(|observer| {
                    let payload = packet.to_payload();
                    let activity = Activity::Replayed(&payload);
                    observer.handle_activity(Some(&self.name), recipient.id, activity);
                });
            }
            for part in parts {
                recipient.push_missed(self.encode(Kind::Event, None, &part));
                if has_listeners {
                    events.add(recipient, part);
                }
            }
            if let Some(frames) = frames {
                recipient.push_missed(frames);
                if has_listeners {
                    let payload = self.stamper().with_offset(&packet.to_payload(), position);
                    events.add(recipient, payload);
                }
            }
        }
        Replayed { events, range }
    }

    /// The frames of a missed packet with its offset, encoded once for all clients that missed it.
    /// Returns `None` if the client would refuse the packet.
    fn replay_frames(&self, packet: &WindowPacket, recipient: &Recipient) -> Option<Arc<Encoded>> {
        let stamped = || self.stamper().with_offset(&packet.to_payload(), packet.position);
        let encode = |payload: Payload| self.encode(Kind::Event, None, &payload).into_replay();
        let shared = self.recovery.as_ref().and_then(|Recovery { replays, .. }| {
            let max_bytes = recipient.outbox.limits().max_bytes as u64;
            let is_for_all =
                |payload: &Payload| self.cluster.packet_limits().check(payload).is_ok();
            let frames = replays.frames(packet.position, max_bytes, || {
                Some(stamped()).filter(is_for_all).map(encode)
            });
            if replays.needs_expiry_task() {
                self.cluster.spawn(replays.clone().clear_when_idle());
            }
            frames
        });
        shared.or_else(|| Some(stamped()).filter(|it| self.may_replay(it, recipient)).map(encode))
    }

    /// A stored packet can exceed the limits if it was emitted under other ones. Its client would
    /// close the connection, recover, and get the same packet again.
    fn may_replay(&self, stamped: &Payload, recipient: &Recipient) -> bool {
        static WARNINGS: WarningLimit = WarningLimit::new();
        let limits = self.cluster.packet_limits().raised_by(recipient.outbox.parser_limits());
        let Err(error) = limits.check(stamped).map_err(ErrorKind::from) else { return true };
        if WARNINGS.admit(error.as_str()) {
            let event = stamped.event_name().unwrap_or_default();
            warn!(
                namespace = &*self.name,
                event = shorten(&event),
                %error,
                "a recovery skips a stored packet that the client would refuse"
            );
        }
        false
    }

    /// The parts of a packet that a socket missed. `last_key` is the key of the last part that its
    /// client has already.
    fn missed_parts(
        &self,
        socket: SocketId,
        packet: &WindowPacket,
        backlog: &Backlog,
        last_key: Option<u32>,
    ) -> MissedParts {
        let projections = self.projections.load();
        if projections.is_empty() {
            return MissedParts { parts: Vec::new(), gets_packet: true };
        }
        let position = packet.position;
        let rooms = backlog.rooms_at(position);
        let mut parts = Vec::new();
        let (mut is_projected, mut is_in_plain_room) = (false, false);
        for room in packet.texts().rooms().filter(|room| rooms.contains(room)) {
            let of_room = |projection: &&Arc<Projection>| room.starts_with(&*projection.prefix);
            if let Some(projection) = projections.iter().find(of_room) {
                is_projected = true;
                parts.extend(projection.projector.project_for(room, &packet.to_payload(), &rooms));
            } else {
                is_in_plain_room = true;
            }
        }
        let is_named = packet.texts().rooms().any(|room| room == socket.as_str());
        let gets_packet = is_in_plain_room || is_named || !is_projected;
        parts.sort_by_key(|part| part.key);
        parts.retain(|part| last_key.is_none_or(|last_key| part.key > last_key));
        let stamp = self.stamper().for_parts(Some(position));
        let is_last = |at: usize| !gets_packet && at + 1 == parts.len();
        let stamped = parts
            .iter()
            .enumerate()
            .map(|(at, part)| stamp.of_part(part, is_last(at)).into_owned());
        MissedParts { parts: stamped.collect(), gets_packet }
    }
}

impl Adapter {
    /// The node has registered with a new incarnation. The delivery task calls this in log order.
    /// Marks the sockets as orphaned, or closes them if the namespace has no recovery.
    pub(in crate::adapter) fn handle_new_incarnation(&self) {
        if let Some(recovery) = &self.recovery {
            // The lock is held, because the offsets in direct packets change when there are
            // orphaned sockets.
            let delivered = recovery.delivered();
            return self.local.orphan_all(*delivered);
        }
        let lost = self.local_recipients(&Target::default());
        if !lost.is_empty() {
            let sockets = lost.len();
            warn!(namespace = ?self.name, sockets, "closing sockets: this node was declared dead");
        }
        for recipient in lost {
            self.close_lost(&recipient);
        }
    }

    /// Proposes a claim for each orphaned socket.
    pub(in crate::adapter) fn reclaim_sockets(self: &Arc<Self>) {
        if !self.local.has_orphaned() {
            return;
        }
        let orphaned = self.local.orphaned();
        info!(namespace = ?self.name, sockets = orphaned.len(), "reclaiming orphaned sockets");
        let view = self.view();
        for (recipient, delivered) in orphaned {
            self.propose_reclaim(&view, recipient, delivered);
        }
    }

    fn propose_reclaim(
        self: &Arc<Self>,
        view: &State,
        recipient: Arc<Recipient>,
        delivered: LogPosition,
    ) {
        let row = view.socket(recipient.id).filter(|row| *row.namespace() == self.name);
        let Some(row) = row else { return self.close_lost(&recipient) };
        let claim = SocketClaim {
            socket: recipient.id,
            pid: row.pid(),
            namespace: self.name.clone(),
            offset: delivered,
            key: recipient.claim,
            renews: true,
        };
        let (waiter, _receipt) = Receipt::pending();
        let (adapter, orphaned) = (self.clone(), recipient.clone());
        let waiter =
            waiter.before_result(move |answer| adapter.handle_reclaim_answer(&orphaned, answer));
        // The lock is held. So either the phase shows that the connection has ended, or its end is
        // proposed after the claim.
        let _connecting = self.connecting();
        if recipient.phase().is_accepted() {
            let change = Change::SocketClaim(Box::new(claim));
            self.cluster.raft.proposals().enqueue_while_fenced(change, waiter);
        }
    }

    /// Handles refusals only. The delivery task acts on a committed claim, in order with the
    /// packets.
    fn handle_reclaim_answer(self: &Arc<Self>, recipient: &Recipient, answer: &ChangeResult) {
        match answer {
            Ok(Outcome::UnknownSocket | Outcome::Refused(_)) => self.close_lost(recipient),
            // After a timeout, the claim may still be committed, or this incarnation has ended
            // too.
            Ok(_) | Err(ErrorKind::Timeout | ErrorKind::Draining) => {}
            Err(_) => self.schedule_reclaim_retry(),
        }
    }

    /// Schedules one retry for all claims that were refused. It does no harm to claim a socket
    /// twice.
    fn schedule_reclaim_retry(self: &Arc<Self>) {
        let Some(recovery) = &self.recovery else { return };
        if recovery.is_retry_scheduled.swap(true, Ordering::AcqRel) {
            return;
        }
        let adapter = self.clone();
        self.cluster.spawn(async move {
            tokio::time::sleep(PROPOSE_RETRY).await;
            if let Some(recovery) = &adapter.recovery {
                recovery.is_retry_scheduled.store(false, Ordering::Release);
            }
            adapter.reclaim_sockets();
        });
    }

    /// The socket has ended, or another connection has claimed it. Closes the connection, so that
    /// the client connects again.
    fn close_lost(&self, recipient: &Recipient) {
        self.local.remove_recipient(recipient);
        tracing::debug!(socket = %recipient.id, "socket was lost while this node counted as dead");
        recipient.outbox.close_because(ServerCause::SocketLost);
    }

    /// The cluster has assigned an orphaned socket to this node again. Queues the packets that it
    /// has missed.
    pub(in crate::adapter) fn complete_reclaim(&self, recovered: Recovered) -> OutgoingEvents {
        let Recovered { socket, claim, rooms, value, backlog, .. } = recovered;
        let Some(recipient) = self.local.get_orphaned(&socket, claim) else {
            return OutgoingEvents::default();
        };
        let (missed, fits) = newest_that_fit(&backlog, &recipient);
        if !fits {
            self.close_lost(&recipient);
            return OutgoingEvents::default();
        }
        metrics::RECOVERIES.renewed.add(1);
        let Replayed { events, range } = self.replay(&recipient, &backlog, missed, None);
        self.local.reclaim(&socket, &rooms, value);
        self.note_replay(&recipient, range, &backlog);
        events
    }
}
