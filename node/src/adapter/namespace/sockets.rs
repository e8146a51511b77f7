//! Proposes the changes of sockets: their start, their rooms, and their end.
//!
//! # New sockets
//!
//! Adds new sockets to a namespace: proposes each one to the cluster, and answers its CONNECT.
//!
//! Usually the delivery task answers the CONNECT, when the [`SocketUp`](Change::SocketUp) of the
//! socket is committed.
//!
//! In a namespace with direct delivery and without recovery, most sockets are accepted *early*:
//! this node answers the CONNECT at once, and the socket is [provisional](Phase::Provisional)
//! until its `SocketUp` is committed. [`accept_time`] has the conditions.
//!
//! - The `SocketUp` is deferrable: the proposal queue sends it with the next urgent change, or
//!   after 5 ms. So connections that begin at about the same time share one replication round. If
//!   a connection ends before that, the queue usually drops the `SocketUp`, and the cluster never
//!   learns of the socket. [`flush`](Adapter::flush) sends the `SocketUp` at once.
//! - A provisional socket takes part in direct packets only.
//! - Other nodes do not know the socket, but their packets reach it. If a packet [may be for such
//!   a socket](Adapter::may_match_uncommitted), its sender sends it to all nodes, and waits for
//!   acks from all nodes.
//! - When another node lets matching sockets join, leave or disconnect, this applies only to
//!   sockets whose `SocketUp` is committed before that change.
//! - If the node loses its quorum, the socket [continues](Adapter::accept_without_commit) without
//!   being committed. Its joins fail until the cluster knows it.
//!
//! If the namespace has connect handlers, the CONNECT then waits for their joins and session
//! writes: see `local/connect_hold.rs`.
//!
//! # Rooms
//!
//! Proposes joins and leaves.
//!
//! On this node, a join counts for direct packets as soon as it is called. When it is committed,
//! the delivery task makes it count for replicated packets too, and then answers the receipt. A
//! worker's join can count for them earlier: see `early_rooms.rs`.
//!
//! # Ends
//!
//! Ends sockets, because their client has left or the application disconnects them.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytestring::ByteString;
use tracing::warn;

use super::Adapter;
use crate::adapter::acks::AckReport;
use crate::adapter::local::connecting::{Connecting, PidBinding, stored_pid};
use crate::adapter::local::phase::Phase;
use crate::adapter::local::recipient::Recipient;
use crate::adapter::local::room_events::{RoomEvent, RoomEventWatcher};
use crate::adapter::local::room_membership::Plane;
use crate::adapter::local::socket_rules::{
    AcceptTime, ConnectStep, EndStep, accept_time, accepts_at_commit, connect_step, end_step,
    must_propose_while_fenced,
};
use crate::adapter::observer::SocketChange;
use crate::adapter::packets::emit_flags::DeliveryMode;
use crate::adapter::packets::encoded::Encoded;
use crate::adapter::recovery::claim::pid_text;
use crate::adapter::recovery::{Recovery, WindowLimit};
use crate::adapter::socket_end::SocketEnd;
use crate::adapter::socket_ends::EndUrgency;
use crate::metrics;
use crate::protocol::engineio::{Revision, ServerCause};
use crate::protocol::socketio::Payload;
use crate::protocol::socketio::codec::Kind;
use crate::raft::{Persistence, Receipt, Waiter};
use crate::state::{
    CallKey, Change, CloseMotive, Login, NO_CLAIM, Outcome, RoomAction, Rooms, SessionId,
    SessionValue, SocketId, SocketUp, State, Target,
};
use crate::util::errors::ErrorKind;
use crate::util::limits::WarningLimit;

/// The session of a new socket.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ConnectSession {
    pub(crate) id: SessionId,
    /// If set, the cluster creates the session if it does not exist, and keeps it for this long
    /// after its last socket has left.
    pub(crate) keep: Option<Duration>,
    /// This node has a pending write to the session.
    pub(crate) is_written: bool,
}

impl Adapter {
    /// Proposes a new socket to the cluster. When the change is committed, the delivery task
    /// queues the CONNECT and moves the socket to [`Phase::Connected`].
    ///
    /// With [`DeliveryMode::Direct`] and without recovery, the CONNECT may be queued at once. For
    /// this, the socket must have no rooms and no session by which other nodes could select it,
    /// and the proposal queue must accept the change.
    #[cfg(feature = "planted-bugs")]
    pub fn connect(&self, recipient: Arc<Recipient>, session: SessionId, rooms: Rooms) -> Receipt {
        let session = ConnectSession { id: session, keep: None, is_written: false };
        self.connect_with_session(recipient, session, rooms)
    }

    /// The same as [`connect`](Self::connect), for a session that is to be created or that has a
    /// pending write.
    #[cfg(feature = "planted-bugs")]
    pub(crate) fn connect_with_session(
        &self,
        recipient: Arc<Recipient>,
        session: ConnectSession,
        rooms: Rooms,
    ) -> Receipt {
        self.connect_bound(recipient, session, rooms, None, None)
    }

    /// The same. Only a claim with the same `binding` can recover the socket.
    pub(crate) fn connect_bound(
        &self,
        recipient: Arc<Recipient>,
        session: ConnectSession,
        rooms: Rooms,
        binding: Option<PidBinding>,
        login: Option<Login>,
    ) -> Receipt {
        let has_session = || {
            session.keep.is_some()
                || session.is_written
                || self.cluster.raft.read_state(|state| state.session_row(session.id).is_some())
        };
        let accept = accept_time(self.accepts_early(), !rooms.is_empty(), has_session);
        self.propose_window_keys();
        let connecting = Connecting::new(recipient, session.id);
        let up = self.socket_up(&connecting, session.id, session.keep, rooms, binding);
        self.propose_connecting(connecting, Login::around(login, up), accept)
    }

    /// Gives the recovery windows this node's session keys, before they get a socket of this node.
    fn propose_window_keys(&self) {
        if self.recovery.is_some()
            && let Some(keys) = self.cluster.raft.read_state(State::missing_window_keys)
        {
            // If this is refused, so is the socket.
            let _ = self.cluster.raft.proposals().enqueue_without_receipt(keys);
        }
    }

    /// `None` if the client must not recover this socket.
    pub(in crate::adapter) fn recovery_of(&self, recipient: &Recipient) -> Option<&Recovery> {
        self.recovery.as_ref().filter(|_| recipient.is_recoverable())
    }

    fn socket_up(
        &self,
        socket: &Connecting,
        session: SessionId,
        keep: Option<Duration>,
        rooms: Rooms,
        binding: Option<PidBinding>,
    ) -> Change {
        let recovery = self.recovery_of(&socket.recipient);
        let up = Box::new(SocketUp {
            parent: self.parent_key.load(Ordering::Relaxed),
            socket: socket.recipient.id,
            pid: stored_pid(socket.pid, binding),
            namespace: self.name.clone(),
            session,
            keep_session_ms: keep.map_or(0, |keep| keep.as_millis() as u64),
            rooms,
            recovery: recovery.map(Recovery::terms),
        });
        match recovery.map(|recovery| recovery.limit) {
            Some(WindowLimit::Shared) => Change::SharedSocketUp(up),
            Some(WindowLimit::Own) | None => Change::SocketUp(up),
        }
    }

    /// Proposes the change that makes the delivery task connect a socket.
    ///
    /// With [`AcceptTime::Early`], this also answers the CONNECT at once, if the proposal queue
    /// accepts the change. [`accept_time`] decides which sockets are accepted early.
    pub(in crate::adapter) fn propose_connecting(
        &self,
        socket: Connecting,
        change: Change,
        accept: AcceptTime,
    ) -> Receipt {
        // The lock is held during the proposal, so that the end of the connection is handled
        // either before or after all of this.
        let mut connecting = self.connecting();
        let key = (socket.recipient.id, socket.recipient.claim);
        let is_proposed = connecting.contains_key(&key);
        let early_connect = match connect_step(socket.recipient.phase(), is_proposed, accept) {
            ConnectStep::Ended => return Receipt::resolved(Err(ErrorKind::Gone)),
            ConnectStep::Committed => return Receipt::done(),
            ConnectStep::Propose => None,
            ConnectStep::ProposeAndAccept => Some(self.connect_packet(&socket)),
        };
        let recipient = socket.recipient.clone();
        connecting.insert(key, socket);
        let Some(connect) = early_connect else { return self.propose(change) };
        match self.cluster.raft.proposals().try_enqueue_deferrable(change) {
            Ok(receipt) => {
                self.local.insert(recipient, &[], None, |recipient| {
                    // The phase first, as in `ConnectAnswer::send`.
                    recipient.advance(Phase::Provisional);
                    recipient.push_connect([connect]);
                    recipient.outbox.nudge();
                });
                receipt
            }
            Err(error) => Receipt::resolved(Err(error)),
        }
    }

    /// Whether this namespace accepts sockets before their `SocketUp` is committed.
    pub(in crate::adapter) fn accepts_early(&self) -> bool {
        self.mode == DeliveryMode::Direct && self.recovery.is_none()
    }

    /// Lets a provisional socket continue without a commit, because the cluster cannot commit its
    /// `SocketUp` now or the caller cannot wait. The socket then behaves like a socket that was
    /// committed before the quorum was lost. Returns false if the namespace accepts no sockets
    /// early, if the CONNECT is not answered yet, or if the socket is ending.
    pub(crate) fn accept_without_commit(&self, recipient: &Recipient) -> bool {
        let phase = recipient.phase();
        if !self.accepts_early() {
            return false;
        }
        if phase == Phase::Provisional && recipient.advance(Phase::Connected) {
            recipient.outbox.nudge();
        }
        phase.is_accepted()
    }

    /// Proposes the sockets that were accepted early and that the cluster does not know yet, ahead
    /// of everything else. Called just before the node may propose again, so that the next changes
    /// of these sockets find them committed.
    pub(in crate::adapter) fn propose_uncommitted_sockets(&self) {
        if !self.accepts_early() {
            return;
        }
        for connecting in self.connecting().values() {
            let recipient = &connecting.recipient;
            let is_local = self.local.get(&recipient.id).is_some();
            if !must_propose_while_fenced(recipient.phase(), is_local) {
                continue;
            }
            let Some(session) = connecting.session else { continue };
            // The connect task may have proposed this socket too. A second `SocketUp` changes
            // nothing.
            let (waiter, _receipt) = Receipt::pending();
            let up = self.socket_up(connecting, session, None, Rooms::new(), None);
            self.cluster.raft.proposals().enqueue_while_fenced(up, waiter);
        }
    }

    /// This node's sockets that match `target` and that the cluster does not know yet.
    pub(in crate::adapter) fn uncommitted_sockets(&self, target: &Target) -> Vec<SocketId> {
        if !self.accepts_early() || self.connecting().is_empty() {
            return Vec::new();
        }
        let mut sockets = self.local_sockets(target);
        let connecting = self.connecting();
        sockets.retain(|id| connecting.contains_key(&(*id, NO_CLAIM)));
        sockets
    }

    /// Proposes deferred `SocketUp` changes now, instead of waiting for other changes.
    pub(crate) fn flush(&self) {
        if self.accepts_early() {
            self.cluster.raft.proposals().flush();
        }
    }

    /// Connects a socket whose `SocketUp` is committed: adds it to the local sockets, and queues
    /// its CONNECT unless it was accepted early.
    pub(in crate::adapter) fn complete_connect(
        &self,
        id: &SocketId,
        rooms: &[ByteString],
        session: Option<Arc<SessionValue>>,
    ) {
        // The lock is held, so that the end of the connection is handled either before or after
        // all of this.
        let mut connecting = self.connecting();
        // If the connection has ended, the socket's end is proposed already.
        let Some(socket) = connecting.remove(&(*id, NO_CLAIM)) else { return };
        self.cluster.observer.tell(|observer| {
            let (session, is_recovered) = (session.as_deref(), false);
            let change = SocketChange::Connected { rooms, session, is_recovered };
            observer.handle_change(&self.name, &socket.recipient, change);
        });
        if !accepts_at_commit(socket.recipient.phase()) {
            if let Some(session) = session {
                self.local.set_session(id, session);
            }
            if socket.recipient.advance(Phase::Connected) {
                socket.recipient.outbox.nudge();
            }
            return;
        }
        let answer = self.connect_answer(&socket, false);
        self.local.insert(socket.recipient, rooms, session, |recipient| {
            // No other packet may be queued before the CONNECT.
            answer.send(recipient, Phase::Connected);
        });
    }

    /// Whether `target` may match a provisional socket of another node. Such a socket is only in
    /// the room of its own id, and its session is empty.
    pub(in crate::adapter) fn may_match_uncommitted(&self, view: &State, target: &Target) -> bool {
        let is_unknown = |room: &ByteString| {
            room.parse::<SocketId>()
                .is_ok_and(|id| view.socket(id).is_none() && self.local.get(&id).is_none())
        };
        let is_for_all = target.rooms.is_empty()
            && target.filter.as_ref().is_none_or(|filter| filter.pairs().is_empty());
        self.accepts_early() && (is_for_all || target.rooms.iter().any(is_unknown))
    }

    pub(in crate::adapter) fn connect_packet(&self, socket: &Connecting) -> Arc<Encoded> {
        let id = socket.recipient.id;
        let json = match (socket.recipient.outbox.revision(), self.recovery_of(&socket.recipient)) {
            // The client knows its id already, and its protocol has no payload here.
            (Revision::V3, _) => String::new(),
            (Revision::V4, None) => format!(r#"{{"sid":"{id}"}}"#),
            (Revision::V4, Some(_)) => {
                format!(r#"{{"sid":"{id}","pid":"{}"}}"#, pid_text(id, socket.pid))
            }
        };
        let payload = Payload { json: json.into(), attachments: Vec::new() };
        self.encode(Kind::Connect, None, &payload)
    }
}

/// Every node stores the name of each room, and clients often choose it.
pub(crate) const MAX_ROOM_NAME_BYTES: usize = 4096;

static WARNINGS: WarningLimit = WarningLimit::new();

impl Adapter {
    /// Whether sockets may join rooms with these names. Reports a refusal.
    pub(crate) fn admits_room_names(&self, rooms: &[ByteString]) -> bool {
        let Some(room) = rooms.iter().find(|room| room.len() > MAX_ROOM_NAME_BYTES) else {
            return true;
        };
        metrics::CLIENT_LIMITS.long_room_names.add(1);
        if WARNINGS.admit("room name") {
            let (namespace, bytes, max_bytes) = (&self.name, room.len(), MAX_ROOM_NAME_BYTES);
            warn!(?namespace, bytes, max_bytes, "join rejected, because a room name is too long");
        }
        false
    }

    /// Whether a leave of this room has to be replicated. A name that is too long has members only
    /// if a node of a release has let them in.
    pub(crate) fn may_have_members(&self, room: &str) -> bool {
        room.len() <= MAX_ROOM_NAME_BYTES || !self.view().nodes_of_room(&self.name, room).is_empty()
    }

    /// Proposes a join. The receipt resolves once this node has applied it.
    pub fn join(self: &Arc<Self>, socket: SocketId, rooms: Rooms) -> Receipt {
        if !self.admits_room_names(&rooms) {
            return Receipt::resolved(Ok(Outcome::RoomNameTooLong));
        }
        self.propose_rooms(socket, rooms, RoomAction::Join, None)
    }

    pub fn leave(self: &Arc<Self>, socket: SocketId, mut rooms: Rooms) -> Receipt {
        rooms.retain(|room| self.may_have_members(room));
        self.propose_rooms(socket, rooms, RoomAction::Leave, None)
    }

    /// Proposes a join or a leave for a socket of this node. The caller has checked the names.
    pub(crate) fn propose_rooms(
        self: &Arc<Self>,
        socket: SocketId,
        rooms: Rooms,
        action: RoomAction,
        persistence: Option<Persistence>,
    ) -> Receipt {
        let claim = self.local.begin_room_call(&socket, &rooms, action);
        let (waiter, receipt) = Receipt::pending();
        let (adapter, called_rooms) = (self.clone(), rooms.clone());
        let waiter = waiter.before_result(move |_answer| {
            if let Some(claim) = claim {
                adapter.local.end_room_call(&socket, claim, &called_rooms);
            }
        });
        // `Join` and `Leave` fail if this node has lost the socket before their commit. The call of
        // a worker must also reach a socket that is detached, or recovered at another node.
        let follows_socket = persistence.is_some() && self.recovery.is_some();
        let by_id = || (self.name.clone(), Target::by_id([socket.as_str().into()].into()).into());
        let change = match (action, follows_socket.then(by_id)) {
            (RoomAction::Join, None) => Change::Join { socket, rooms },
            (RoomAction::Leave, None) => Change::Leave { socket, rooms },
            (RoomAction::Join, Some((namespace, target))) => {
                Change::JoinMatching { namespace, target, rooms }
            }
            (RoomAction::Leave, Some((namespace, target))) => {
                Change::LeaveMatching { namespace, target, rooms }
            }
        };
        self.cluster.raft.proposals().enqueue_as(change, (waiter, receipt), persistence)
    }

    pub(crate) fn join_matching(self: &Arc<Self>, target: Target, rooms: Rooms) -> Receipt {
        self.join_matching_as(target, rooms, None, None)
    }

    /// With a key for `slices`, later changes can overtake this one until the receipt resolves.
    pub(crate) fn join_matching_as(
        self: &Arc<Self>,
        target: Target,
        rooms: Rooms,
        slices: Option<CallKey>,
        persistence: Option<Persistence>,
    ) -> Receipt {
        if !self.admits_room_names(&rooms) {
            return Receipt::resolved(Ok(Outcome::RoomNameTooLong));
        }
        let pending = slices.is_none().then(|| self.matching_joins.begin(&target, &rooms));
        let namespace = self.name.clone();
        let joins = Change::JoinMatching { namespace, target: target.into(), rooms };
        match pending {
            Some(pending) => self.propose_join_matching(joins, pending, persistence),
            None => self.propose_matching(joins, Receipt::pending(), slices, persistence),
        }
    }

    fn propose_matching(
        &self,
        change: Change,
        answer: (Waiter, Receipt),
        slices: Option<CallKey>,
        persistence: Option<Persistence>,
    ) -> Receipt {
        let change = if slices.is_some() { change.in_slices(slices) } else { change };
        self.cluster.raft.proposals().enqueue_as(change, answer, persistence)
    }

    /// Proposes the rights of a new token for a connected socket.
    pub(crate) fn renew_login(self: &Arc<Self>, login: Login) -> Receipt {
        self.propose_join_matching(Change::Login(Box::new(login)), (), None)
    }

    /// The committed rooms of a socket of this node, with its pending joins and leaves applied. So
    /// they match the events of [`watch_rooms_and_drops`](Self::watch_rooms_and_drops).
    pub(crate) fn rooms_as_called(&self, socket: SocketId) -> Vec<ByteString> {
        self.local.with_pending_calls(&socket, || {
            let view = self.view();
            let rooms = view.socket(socket).map(|row| row.rooms().map(ByteString::from).collect());
            rooms.unwrap_or_default()
        })
    }

    /// Whether [`rooms_as_called`](Self::rooms_as_called) has this room.
    pub(crate) fn is_in_room_as_called(&self, socket: SocketId, room: &str) -> bool {
        // The call is read first, so that a call that ends meanwhile is not missed.
        self.local
            .pending_join(&socket, room)
            .unwrap_or_else(|| self.cluster.raft.read_state(|state| state.is_in_room(socket, room)))
    }

    /// The rooms of a socket of this node, also those that it is about to join or leave.
    pub(crate) fn local_rooms_of(&self, socket: SocketId) -> Vec<ByteString> {
        self.local.rooms_of(&socket)
    }

    /// The rooms that a socket of this node may be in, once the pending calls of this node are
    /// applied. A room can occur twice.
    pub(crate) fn possible_rooms(&self, socket: SocketId) -> Rooms {
        // The calls are read before the state, so that a call that ends meanwhile is not missed.
        let matching_joins = self.matching_joins.pending();
        let mut rooms = Rooms::from_iter(self.local.rooms_of(&socket));
        if let Some(row) = self.view().socket(socket) {
            rooms.extend(row.rooms().map(ByteString::from));
        }
        for join in matching_joins {
            join.apply_if_possible(socket, &mut rooms);
        }
        rooms
    }

    pub(crate) fn leave_matching(&self, target: Target, rooms: Rooms) -> Receipt {
        self.leave_matching_as(target, rooms, None, None)
    }

    /// See [`join_matching_as`](Self::join_matching_as).
    pub(crate) fn leave_matching_as(
        &self,
        target: Target,
        mut rooms: Rooms,
        slices: Option<CallKey>,
        persistence: Option<Persistence>,
    ) -> Receipt {
        rooms.retain(|room| self.may_have_members(room));
        let change = Change::leave_matching(self.name.clone(), target, rooms);
        self.propose_matching(change, Receipt::pending(), slices, persistence)
    }

    /// Calls `listener` for each change in this node's rooms from now on, in order, in a task of
    /// its own.
    pub(crate) fn watch_rooms(&self, listener: impl Fn(RoomEvent) + Send + Sync + 'static) {
        self.add_room_listener(None, listener, || {});
    }

    /// Like `watch_rooms`, but reports each join and leave of this node at its call, and only once.
    /// If the listener was so slow that events were dropped, calls `on_dropped` once it has caught up.
    pub(crate) fn watch_rooms_and_drops(
        &self,
        listener: impl Fn(RoomEvent) + Send + Sync + 'static,
        on_dropped: impl Fn() + Send + 'static,
    ) {
        self.add_room_listener(Some(Plane::Direct), listener, on_dropped);
    }

    fn add_room_listener(
        &self,
        plane: Option<Plane>,
        listener: impl Fn(RoomEvent) + Send + Sync + 'static,
        on_dropped: impl Fn() + Send + 'static,
    ) {
        let (watcher, run_listener) =
            RoomEventWatcher::new(self.name.clone(), plane, Box::new(listener), on_dropped);
        self.local.watch(watcher);
        self.cluster.spawn(run_listener);
    }
}

impl Adapter {
    /// Ends a socket of this node. Its client cannot recover it.
    pub fn leave_namespace(&self, recipient: &Recipient) {
        let socket = recipient.id;
        self.end(recipient, SocketEnd::Gone { socket, claim: recipient.claim });
    }

    /// Removes a socket from this node, and proposes `end`, the change that ends or detaches it.
    pub(in crate::adapter) fn end(&self, recipient: &Recipient, end: SocketEnd) {
        let mut connecting = self.connecting();
        let is_proposed = connecting.remove(&(recipient.id, recipient.claim)).is_some();
        let step = end_step(recipient.phase(), is_proposed);
        let is_ordinary = recipient.phase().has_connected() && recipient.is_recoverable();
        recipient.advance(Phase::Gone);
        let must_propose = match step {
            EndStep::Nothing => false,
            EndStep::Propose => true,
            EndStep::WithdrawOrPropose => !self.withdraw_socket(recipient.id),
        };
        if must_propose {
            // With recovery, the cluster must know soon that the socket has ended or is
            // detached.
            let urgency = match self.recovery {
                Some(_) if !is_ordinary => EndUrgency::Unpaced,
                Some(_) => EndUrgency::Urgent,
                None => EndUrgency::Deferrable,
            };
            self.cluster.ends.propose(end, urgency);
        }
        drop(connecting);
        self.local.remove_recipient(recipient);
        recipient.clear_held_packets();
        self.set_outgoing_listeners(recipient, false);
        for requester in recipient.take_pending_acks() {
            self.cluster.report_ack(requester, AckReport::Ended);
        }
    }

    /// Removes a deferred `SocketUp` from the proposal queue. Returns false if the queue does not
    /// find it among its newest changes.
    fn withdraw_socket(&self, id: SocketId) -> bool {
        self.accepts_early() && self.cluster.raft.proposals().withdraw(id)
    }

    /// Disconnects all sockets that match `target`, in order with the packets. If the change is
    /// refused or times out, this node still disconnects its own sockets.
    pub(crate) fn disconnect_matching(self: &Arc<Self>, target: Target, close: bool) -> Receipt {
        self.disconnect_matching_as(target, close, None, None)
    }

    /// See [`join_matching_as`](Self::join_matching_as).
    pub(crate) fn disconnect_matching_as(
        self: &Arc<Self>,
        target: Target,
        close: bool,
        slices: Option<CallKey>,
        persistence: Option<Persistence>,
    ) -> Receipt {
        let answer = self.disconnect_waiter(&target, close);
        let namespace = self.name.clone();
        let change = Change::DisconnectMatching { namespace, target: target.into(), close };
        self.propose_matching(change, answer, slices, persistence)
    }

    /// A waiter that disconnects local sockets itself. If the change fails, it disconnects all
    /// matching sockets. Otherwise it disconnects the matching sockets that the cluster has not
    /// committed yet.
    pub(super) fn disconnect_waiter(
        self: &Arc<Self>,
        target: &Target,
        close: bool,
    ) -> (Waiter, Receipt) {
        let (waiter, receipt) = Receipt::pending();
        let adapter = self.clone();
        // The answer may take seconds. Sockets that connect or join meanwhile stay connected.
        let matching = self.local.matching(target, Plane::Direct);
        let uncommitted = self.uncommitted_sockets(target);
        let waiter = waiter.before_result(move |answer| {
            // After a timeout the change may still be committed, but only once there is a quorum.
            if answer.is_err() {
                for id in matching {
                    adapter.disconnect_local(&id, close);
                }
                return;
            }
            for id in uncommitted {
                if adapter.connecting().contains_key(&(id, NO_CLAIM)) {
                    adapter.disconnect_local(&id, close);
                }
            }
        });
        (waiter, receipt)
    }

    /// Disconnects a socket of this node, whichever connection has it.
    pub(crate) fn disconnect_local(&self, id: &SocketId, close: bool) {
        if let Some(recipient) = self.local.remove(id) {
            self.send_disconnect(
                &recipient,
                if close { Phase::Closed } else { Phase::Disconnected },
            );
        }
    }

    /// Closes the connection of a socket of this node, in a way after which its client comes back.
    pub(in crate::adapter) fn close_connection(&self, id: &SocketId, motive: CloseMotive) {
        if let Some(recipient) = self.local.get(id) {
            recipient.outbox.close_because(match motive {
                CloseMotive::Revoked => ServerCause::TokenRevoked,
                CloseMotive::Reconnect => ServerCause::AskedToReconnect,
            });
        }
    }

    /// Disconnects a socket of one connection. Does nothing if another connection has recovered
    /// it.
    pub(crate) fn disconnect_recipient(&self, recipient: &Recipient) {
        if let Some(recipient) = self.local.take_recipient(recipient) {
            self.send_disconnect(&recipient, Phase::Disconnected);
        }
    }

    /// Queues the DISCONNECT. The connection's task does the rest when it wakes up.
    fn send_disconnect(&self, recipient: &Recipient, phase: Phase) {
        let mut held = recipient.held_packets();
        recipient.finish_connect_hold(true);
        // The phase first: the client may connect again as soon as it gets the packet.
        if recipient.advance(phase) {
            if let Some(held) = &mut held {
                held.send_connect(&recipient.outbox);
            }
            let packet = self.encode(Kind::Disconnect, None, &Payload::default());
            recipient.outbox.push_and_nudge(packet);
        }
    }
}
