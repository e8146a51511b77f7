//! Carries out the calls of a worker on the route that `order.rs` chooses, for clients of any node.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use bytestring::ByteString;
use tokio::time::Instant;
use tracing::warn;

use super::data_with_rooms::write_named_data;
use super::entry::Admission;
use super::incoming::{call_of, has_logged_packet_for, has_logged_packet_in};
use super::order::{self, Fact, Route};
use super::pending_changes::{AckRequest, ActionTarget, PendingStep, RoomChange};
use super::used_namespace::UsedNamespace;
use crate::gateway::agent::cores::action_order::Mark;
use crate::gateway::agent::cores::volatile_order::VolatileOrder;
use crate::gateway::agent::link::Link;
use crate::gateway::agent::link::worker_stream::StreamEnd;
use crate::gateway::agent::routers::channels::Channels;
use crate::gateway::agent::warnings::{Refused, code};
use crate::gateway::gaps::gap_changes;
#[cfg(feature = "planted-bugs")]
use crate::gateway::planted::GatewayBug;
use crate::gateway::protocol::{
    Selection, SocketAction, SocketNumber, WorkerCommand, WorkerFrame, name_for_worker,
};
use crate::gateway::room_limits::{exceeded_limit, log_disconnect};
use crate::metrics::DROPS_VOLATILE;
use crate::raft::Persistence;
use crate::server::{Agreed, ErrorKind, IntoRooms as _, without_duplicates};
use crate::state::{CallKey, GUESTS_PREFIX, RoomAction, SessionFilter, SocketId, Target};

/// The time between two warnings about the type of a session filter.
const HINT_INTERVAL: Duration = Duration::from_secs(60);

/// No socket of a link has this number.
const NO_SOCKET: SocketNumber = SocketNumber(0);

/// What an agent remembers from one call to the next.
#[derive(Default)]
pub(crate) struct CallHistory {
    volatile: VolatileOrder,
    /// When the worker was last told of a filter with the wrong type.
    last_hint: Option<Instant>,
    /// Whether the worker was told of resent calls that had no effect.
    has_skipped_calls: bool,
    /// Set while the agent carries out a message whose replies skip the log.
    pub(crate) is_replying: bool,
    /// A socket of the worker may have earlier packets that are no calls of this link, such as those
    /// of its previous worker. The next emit in the log follows them, and local replies follow it.
    pub(crate) must_log_next_emit: bool,
}

/// Carries out one call. Each method returns the queue's answer to the call's change.
pub(crate) struct Execution<'a> {
    pub(crate) link: &'a mut Link,
    pub(crate) channels: &'a mut Channels,
    pub(crate) history: &'a mut CallHistory,
    pub(crate) persistence: Persistence,
}

enum Recipients {
    Socket(SocketNumber, SocketId),
    Selection(Target),
}

impl Recipients {
    fn kind(&self) -> ActionTarget {
        match self {
            Self::Socket(number, _) => ActionTarget::Socket(*number),
            Self::Selection(_) => ActionTarget::Selection,
        }
    }

    fn into_target(self) -> Target {
        match self {
            Self::Socket(_, id) => Target::by_id(id.into_rooms()),
            Self::Selection(target) => target,
        }
    }
}

impl CallHistory {
    /// Also warns of a filter with the wrong type.
    pub(crate) fn select(
        &mut self,
        link: &mut Link,
        selection: Selection,
    ) -> (Target, Arc<UsedNamespace>) {
        let Selection { namespace, rooms, except, filter, is_by_id } = selection;
        let rooms = rooms.into();
        let mut target =
            if is_by_id { Target::by_id(rooms) } else { Target { rooms, ..Target::default() } };
        target.exclude(except);
        if let Some(filter) = filter {
            self.warn_of_wrong_type(link, &filter);
            target.filter = Some(link.cluster.prepare_filter(filter));
        }
        (target, link.gateway.use_namespace(&namespace))
    }

    fn warn_of_wrong_type(&mut self, link: &mut Link, filter: &SessionFilter) {
        let raft = link.cluster.raft();
        if self.last_hint.is_none_or(|last| last.elapsed() >= HINT_INTERVAL)
            && let Some(hint) = raft.read_state(|state| state.filter_hint(filter, None))
        {
            self.last_hint = Some(Instant::now());
            link.warn(Refused::Frame, code::FILTER_TYPE, &hint);
        }
    }
}

impl Execution<'_> {
    /// Checks a call for one socket. Before the socket is connected, its router carries it out.
    pub(crate) fn check_for_socket(
        &mut self,
        number: SocketNumber,
        mut action: SocketAction,
        text: ByteString,
    ) -> Admission {
        let link = &mut *self.link;
        let Some(socket) = link.sockets.get(number) else {
            return self.run_for_ended(number, action);
        };
        match &mut action {
            // The agent keeps the names of a socket's rooms, too.
            SocketAction::Rooms { rooms, joins, request } => {
                let adapter = &socket.namespace.adapter;
                let error = if *joins && !adapter.admits_room_names(rooms) {
                    Some(ErrorKind::RoomNameTooLong)
                } else {
                    // Otherwise, this node would index all these rooms until the cluster refuses.
                    (*joins && socket.rooms.is_too_many(rooms)).then_some(ErrorKind::TooManyRooms)
                };
                if let Some(error) = error
                    && let Some(limit) = exceeded_limit(adapter, error)
                {
                    let (id, is_connected) = (socket.id, socket.phase().is_connected());
                    link.warn_of_join_limit(*request, error, &limit);
                    link.pending.order.fail_rooms(error, *request != 0);
                    link.outgoing.end_request(*request, false);
                    if !is_connected {
                        // The join fails at the router too, which then rejects the client.
                        return self.pass_to_router(number, action, text);
                    }
                    log_disconnect(id, &limit);
                    return self.run_for_socket(number, SocketAction::Disconnect { close: false });
                }
                rooms.retain(|room| adapter.may_have_members(room));
            }
            SocketAction::SetSession(edit)
                if edit.set_text().len() > link.gateway.io.max_session_bytes() =>
            {
                link.warn_of_session(number, ErrorKind::SessionTooLarge);
                return None;
            }
            _ => {}
        }
        if !link.sockets.record_if_early(number, &action) {
            return self.run_for_socket(number, action);
        }
        if let SocketAction::Rooms { ref rooms, joins, request: request @ 1.. } = action {
            if link.sockets.get(number).is_some_and(|socket| socket.phase().is_accepted()) {
                let deferred = SocketAction::Rooms { rooms: rooms.clone(), joins, request };
                self.run_for_socket(number, deferred);
            } else {
                // Middleware may await the response, and the socket connects only afterwards.
                link.outgoing.end_request(request, true);
            }
        }
        self.pass_to_router(number, action, text)
    }

    fn pass_to_router(
        &mut self,
        number: SocketNumber,
        action: SocketAction,
        text: ByteString,
    ) -> Admission {
        // The router proposes the change itself if the socket has connected meanwhile.
        self.history.must_log_next_emit |= number.slot() == self.channels.routers.own_slot()
            && self.link.sockets.get(number).is_some_and(|socket| socket.phase().is_accepted());
        let frame = WorkerFrame::new(text, WorkerCommand::Socket(number, action));
        self.channels.pass_on(self.link, number.0, frame);
        None
    }

    /// Defers the call if the socket is not connected yet.
    pub(crate) fn run_for_socket(
        &mut self,
        number: SocketNumber,
        mut action: SocketAction,
    ) -> Admission {
        let link = &mut *self.link;
        let socket = match link.sockets.get_mut(number) {
            Some(socket) if socket.phase().is_connected() => socket,
            Some(socket) if socket.may_defer() => {
                socket.defer(action);
                return None;
            }
            Some(_) => {
                let problem = "too many emits with an ack, joins or leaves are waiting for their socket to \
                     connect";
                link.warn(Refused::Request(action.request()), code::TOO_MANY_REQUESTS, problem);
                return self.skip(action.request(), false);
            }
            None => return self.run_for_ended(number, action),
        };
        let (id, namespace) = (socket.id, socket.namespace.clone());
        if let SocketAction::Rooms { rooms, joins, request } = &mut action {
            // A socket always stays in the room of its own id.
            rooms.retain(|room| name_for_worker(room) != id.as_str());
            if rooms.is_empty() {
                return self.skip(*request, true);
            }
            rooms.iter().for_each(|room| socket.rooms.handle_own_change(room, *joins));
            if socket.listed_at > link.outgoing.handled() {
                link.sockets.correct_list(number, rooms, &mut link.outgoing);
            }
        }
        self.run(namespace, Recipients::Socket(number, id), action)
    }

    /// The worker may not know yet that the socket's number is invalid. If so, the call goes by id.
    fn run_for_ended(&mut self, number: SocketNumber, action: SocketAction) -> Admission {
        let wants_ack = matches!(action, SocketAction::Emit { request: 1.., .. });
        let ended = self.link.sockets.ended(number, &self.link.outgoing).filter(|_| !wants_ack);
        match ended.map(|it| Selection::of_socket(it.namespace.clone(), it.id())) {
            Some(selection) => self.run_for_selection(selection, action),
            None => self.skip(action.request(), false),
        }
    }

    pub(crate) fn run_for_selection(
        &mut self,
        selection: Selection,
        mut action: SocketAction,
    ) -> Admission {
        let (mut target, namespace) = self.history.select(self.link, selection);
        match &mut action {
            SocketAction::Emit { own_sockets: true, .. } => target.restrict_to_worker(self.link.id),
            SocketAction::Rooms { rooms, request, .. } if target.is_by_id() => {
                rooms.retain(|room| name_for_worker(room) != &*target.rooms[0]);
                if rooms.is_empty() {
                    return self.skip(*request, true);
                }
            }
            SocketAction::Rooms { rooms, joins: false, .. } => target = target.leaving(rooms),
            _ => {}
        }
        self.run(namespace, Recipients::Selection(target), action)
    }

    /// Any client may have missed the calls that the worker has dropped, so each gets a new socket.
    pub(crate) fn run_gap(&mut self) -> Admission {
        let link = &mut *self.link;
        warn!(
            worker = link.hello.name,
            "a worker has dropped calls, so all clients must reconnect"
        );
        let mut changes = gap_changes(&link.cluster);
        let mut admission = None;
        while let Some(change) = changes.pop().filter(|_| !matches!(admission, Some(Err(_)))) {
            // The call counts as applied only with its last change.
            let call = if changes.is_empty() { self.persistence.call } else { 0 };
            let receipt = link.cluster.raft().proposals().persist(change, link.as_call(call));
            admission = receipt.admission();
            self.channels.track_action(link, receipt.into(), PendingStep::Action, None);
        }
        admission
    }

    /// Carries out or skips a call that the worker has sent on an earlier link, too.
    pub(crate) fn run_resent(&mut self, command: WorkerCommand) -> Admission {
        let is_outdated =
            self.persistence.call <= self.link.session.outdated && !command.is_removal();
        match command {
            WorkerCommand::Selected(selection, mut action) => {
                if self.prepare_resent(&selection.namespace, &mut action, is_outdated) {
                    return self.run_for_selection(selection, action);
                }
            }
            WorkerCommand::NamedData(_, _, Some(_)) if is_outdated => {}
            WorkerCommand::NamedData(id, claim, text) => {
                write_named_data(self.link, id, claim, text)
            }
            _ => {
                let problem = "a resent call must have a target, or [ns, id, claim] for a socket";
                self.link.warn(Refused::Frame, code::INVALID_FRAME, problem);
            }
        }
        None
    }

    /// Returns whether to carry the call out. The old link may have done so if the call has no
    /// change in the log. Its request has ended with the old link.
    fn prepare_resent(
        &mut self,
        namespace: &str,
        action: &mut SocketAction,
        is_outdated: bool,
    ) -> bool {
        let link = &mut *self.link;
        let is_repeated = match action {
            &mut SocketAction::Emit { flags, own_sockets, request, .. } => {
                let adapter = &link.gateway.use_namespace(namespace).adapter;
                // No client has stayed connected, and the emit may have skipped the log.
                let is_in_doubt = link.session.follows_restart && adapter.recovery().is_none();
                !(adapter.is_direct(flags) || own_sockets || request != 0 || is_in_doubt)
            }
            SocketAction::Rooms { rooms, request, .. } => {
                *request = 0;
                !rooms.is_empty()
            }
            SocketAction::Disconnect { .. } | SocketAction::SetSession(_) => true,
        };
        if is_repeated
            && is_outdated
            && !std::mem::replace(&mut self.history.has_skipped_calls, true)
        {
            let problem = "the last emits, joins and session writes of the previous link are lost: \
                           the worker has lost its placement keys, or had no link for five minutes";
            warn!(worker = link.hello.name, "{problem}");
            link.warn(Refused::Frame, code::CALLS_LOST, problem);
        }
        is_repeated && !is_outdated
    }

    /// Ends the request of a call that changes nothing.
    fn skip(&mut self, request: u64, is_complete: bool) -> Admission {
        self.link.outgoing.end_request(request, is_complete);
        None
    }

    /// Reads the facts that `order.rs` asks for.
    fn route(
        &mut self,
        namespace: &UsedNamespace,
        to: &Recipients,
        action: &SocketAction,
    ) -> Route {
        let (link, adapter) = (&*self.link, &namespace.adapter);
        order::route(call_of(action), |fact| match (fact, to) {
            (Fact::DirectNamespace, _) => namespace.is_direct(),
            (Fact::RepliesReleased, _) => self.history.is_replying,
            (Fact::NoQuorum, _) => !link.outage.waits_for_quorum(),
            (Fact::ChangePending, _) => link.pending.order.awaits(Mark::BeforeDirect),
            (Fact::PacketPending, Recipients::Socket(number, _)) => {
                has_logged_packet_for(link, *number)
            }
            (Fact::PacketPending, Recipients::Selection(target)) => {
                has_logged_packet_in(link, adapter.name(), &target.rooms)
            }
            (Fact::VolatileBacklog, _) => {
                !self.history.volatile.admits(&link.pending.order, Instant::now())
            }
            (Fact::RemovalWaits, Recipients::Selection(target)) => {
                link.waiting.has_removal_for(adapter.name(), &target.rooms)
            }
            (Fact::ManySockets, Recipients::Selection(target)) => {
                link.cluster.needs_slices(adapter.name(), target)
            }
            (Fact::OwnSocket, Recipients::Socket(number, _)) => {
                number.slot() == self.channels.routers.own_slot()
            }
            // A packet for a socket's id goes only to the node of that socket.
            (Fact::RoomsAreDirect, _) => {
                namespace.is_direct()
                    && adapter.sends_rooms_to_all()
                    && matches!(action, SocketAction::Rooms { rooms, .. }
                        if !rooms.iter().any(|room| room.starts_with(GUESTS_PREFIX)))
            }
            _ => false,
        })
    }

    fn run(
        &mut self,
        namespace: Arc<UsedNamespace>,
        to: Recipients,
        action: SocketAction,
    ) -> Admission {
        if let SocketAction::Emit { flags, .. } = action
            && (flags.direct || (flags.volatile && !namespace.is_direct()))
        {
            self.link.pending.order.start_recording();
        }
        let route = self.route(&namespace, &to, &action);
        let (link, channels) = (&mut *self.link, &mut *self.channels);
        let (adapter, kind) = (&namespace.adapter, to.kind());
        let persistence = Some(self.persistence);
        let slices = (route == Route::LogInSlices).then(|| CallKey::of_process(link.process));
        let mut called_rooms = None;
        let (receipt, step) = match action {
            SocketAction::Emit { request, .. } if route == Route::Drop => {
                DROPS_VOLATILE.add(1);
                return self.skip(request, false);
            }
            SocketAction::Emit { request, .. } if route == Route::Fail => {
                link.warn_of_action(Refused::Frame, ErrorKind::NoQuorum);
                return self.skip(request, false);
            }
            SocketAction::Emit { event, flags, request: 0, .. } if route == Route::LocalReply => {
                let (target, call) = (to.into_target(), self.persistence.call);
                if !adapter.deliver_worker_reply(target, event, flags, link.session.link?, call) {
                    link.end = Some(StreamEnd::Replaced);
                }
                return None;
            }
            SocketAction::Emit { event, flags, request, timeout, .. }
                if route == Route::LocalReply =>
            {
                let answers = adapter.deliver_worker_reply_with_ack(to.into_target(), event, flags);
                let open = AckRequest { request, answers, timeout, namespace, target: kind };
                link.pending.push(None, PendingStep::AckRequest(Box::new(open)));
                return None;
            }
            SocketAction::Emit { event, mut flags, request, timeout, .. } => {
                let (mut target, is_volatile) = (to.into_target(), route == Route::LogVolatile);
                if route == Route::Direct {
                    let keeps_order = flags.volatile && !flags.direct && !namespace.is_direct();
                    if keeps_order && request == 0 && link.cluster.raft().proposals().is_idle() {
                        // Other nodes can then tell whether a later packet has overtaken this one.
                        target.mark_volatile();
                    }
                    channels.flush_replies(link);
                } else {
                    channels.flush_replies_to_log(link);
                    let step = link.pending.order.last() + 1;
                    link.pending.order.note_packet(&target.rooms, step);
                }
                if may_repeat_reply(link, &namespace, &target, self.persistence.call) {
                    target.mark_resent(link.process, self.persistence.call);
                }
                let volatile_bytes = is_volatile.then(|| {
                    flags.volatile = false;
                    target.mark_volatile();
                    event.json.len() + event.attachments.iter().map(Bytes::len).sum::<usize>()
                });
                let (receipt, step) = if request == 0 {
                    let step =
                        if is_volatile { PendingStep::Volatile } else { PendingStep::Action };
                    (adapter.emit_as(target, event, flags, persistence), step)
                } else {
                    let (receipt, answers) =
                        adapter.emit_with_ack_as(target, event, flags, persistence);
                    // The worker's own timer runs already.
                    answers.skip_lapsed_peers_within(timeout);
                    let namespace = namespace.clone();
                    let open = AckRequest { request, answers, timeout, namespace, target: kind };
                    (receipt, PendingStep::AckRequest(Box::new(open)))
                };
                let admission = receipt.admission();
                self.history.must_log_next_emit &= admission != Some(Ok(()));
                channels.track_action(link, receipt.into(), step, Some(adapter.name()));
                if let Some(bytes) = volatile_bytes {
                    self.history.volatile.note_logged(&link.pending.order, bytes, Instant::now());
                }
                return admission;
            }
            SocketAction::Rooms { rooms, joins, request } => {
                let mut change = RoomChange::new(request, namespace, kind);
                let adapter = &change.namespace.adapter;
                if let ActionTarget::Socket(number) = kind {
                    called_rooms = Some((number, rooms[..].into(), joins));
                }
                if !joins {
                    change.left = rooms[..].into();
                } else if let Recipients::Selection(target) = &to {
                    change.joined = rooms[..].into();
                    change.selected = Some(Box::new(target.clone()));
                }
                let receipt = match (route, to) {
                    (Route::LogOwnRooms { .. }, Recipients::Socket(_, id)) => {
                        // Replies may not wait for this change. So the state may skip it only if
                        // the worker resends it.
                        let own = persistence
                            .map(|it| Persistence { link: it.link.filter(|_| it.call != 0), ..it });
                        let action = if joins { RoomAction::Join } else { RoomAction::Leave };
                        adapter.propose_rooms(id, rooms.into(), action, own)
                    }
                    (_, to) if joins => {
                        let rooms = without_duplicates(rooms.into());
                        adapter.join_matching_as(to.into_target(), rooms, slices, persistence)
                    }
                    (_, to) => adapter.leave_matching_as(
                        to.into_target(),
                        rooms.into(),
                        slices,
                        persistence,
                    ),
                };
                (receipt, PendingStep::Rooms(change))
            }
            SocketAction::Disconnect { close } => {
                channels.flush_replies_to_log(link);
                let step = match kind {
                    ActionTarget::Socket(number) => PendingStep::Disconnect(number, close),
                    ActionTarget::Selection => PendingStep::DisconnectAll(adapter.name().clone()),
                };
                (adapter.disconnect_matching_as(to.into_target(), close, slices, persistence), step)
            }
            SocketAction::SetSession(edit) => {
                let number =
                    if let ActionTarget::Socket(number) = kind { number } else { NO_SOCKET };
                let change =
                    link.gateway.io.session_merge(adapter.name().clone(), to.into_target(), *edit);
                let change = change.map_err(|limit| link.warn_of_session(number, limit)).ok()?;
                let receipt = link.cluster.raft().proposals().persist(change, self.persistence);
                (receipt, PendingStep::Session(number))
            }
        };
        let (admission, mut change) = (receipt.admission(), Agreed::from(receipt));
        let changes_rooms = matches!(step, PendingStep::Rooms(_));
        if let Some((number, rooms, joins)) = called_rooms {
            change = channels.count_early(link, number, rooms, joins, change);
        }
        if slices.is_some() {
            change = link.pending.begin_sliced_call(change);
        }
        if route == (Route::LogOwnRooms { holds_replies: false }) && !change.has_failed() {
            // A request still waits for the commit.
            link.pending.push(Some(change), step);
        } else {
            channels.track_action(link, change, step, None);
        }
        if changes_rooms {
            link.pending.order.mark(Mark::RoomChange);
        }
        if !matches!(route, Route::LogOwnRooms { .. }) {
            link.pending.order.mark(Mark::BeforeDirect);
        }
        admission
    }
}

/// Whether an emit is resent, and an earlier link may have delivered it as a local reply.
fn may_repeat_reply(link: &Link, namespace: &UsedNamespace, target: &Target, call: u64) -> bool {
    #[cfg(feature = "planted-bugs")]
    if GatewayBug::RepliesRepeatTwice.is_planted() {
        return false;
    }
    (1..=link.hello.calls.sent).contains(&call)
        && namespace.adapter.recovery().is_none()
        && target.is_by_id()
}
