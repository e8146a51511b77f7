//! Carries out the emits, joins, leaves and disconnects of a worker, for clients of any node.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use bytestring::ByteString;
use tokio::time::Instant;

use super::last_changes::{changeable, is_detached_here};
use super::used_namespace::UsedNamespace;
use crate::adapter::{Adapter, EmitFlags};
use crate::gateway::agent::calls::incoming::{
    has_logged_packet_for, has_logged_packet_in, may_log_volatile,
};
use crate::gateway::agent::calls::pending_changes::{
    AckRequest, ActionTarget, PendingStep, RoomChange,
};
use crate::gateway::agent::cores::action_order::Mark;
use crate::gateway::agent::cores::volatile_order::VolatileOrder;
use crate::gateway::agent::link::Link;
use crate::gateway::agent::routers::channels::Channels;
use crate::gateway::agent::warnings::{Refused, code};
use crate::gateway::protocol::{
    Selection, SocketAction, SocketNumber, WorkerCommand, WorkerFrame, name_for_worker,
};
use crate::gateway::room_limits::{exceeded_limit, log_disconnect};
use crate::metrics::DROPS_VOLATILE;
use crate::server::{Agreed, ErrorKind, IntoRooms as _, Operator, without_duplicates};
use crate::state::{
    CallKey, GUESTS_PREFIX, Namespace, SessionEdit, SessionFilter, SocketId, Target,
};

/// The time between two warnings about the type of a session filter.
const HINT_INTERVAL: Duration = Duration::from_secs(60);

#[derive(Default)]
pub(crate) struct Actions {
    volatile: VolatileOrder,
    /// When the worker was last told of a filter with the wrong type.
    last_hint: Option<Instant>,
    /// Whether the worker was told of repeated calls that had no effect.
    pub(crate) has_skipped_calls: bool,
}

impl Actions {
    /// Carries out an action for one socket. Before the socket is connected, its router does so.
    pub(crate) fn handle_action(
        &mut self,
        link: &mut Link,
        channels: &mut Channels,
        number: SocketNumber,
        mut action: SocketAction,
        text: ByteString,
    ) {
        let namespace = link.sockets.get(number).map(|socket| &socket.namespace);
        let namespace = namespace.or_else(|| Some(&changeable(link, number)?.namespace));
        match (&mut action, namespace) {
            // The agent keeps the names of a socket's rooms, too.
            (SocketAction::Rooms { rooms, joins, request }, Some(namespace)) => {
                let adapter = &namespace.adapter;
                let socket = link.sockets.get(number);
                let error = if *joins && !adapter.admits_room_names(rooms) {
                    Some(ErrorKind::RoomNameTooLong)
                } else {
                    // Otherwise, this node would index all these rooms until the cluster refuses.
                    let is_full = *joins && socket.is_some_and(|it| it.rooms.is_too_many(rooms));
                    is_full.then_some(ErrorKind::TooManyRooms)
                };
                if let Some(error) = error
                    && let Some(limit) = exceeded_limit(adapter, error)
                {
                    let socket = socket.map(|it| (it.id, it.phase().is_connected()));
                    link.warn_of_join_limit(*request, error, &limit);
                    link.pending.order.fail_rooms(error, *request != 0);
                    link.outgoing.end_request(*request, false);
                    let Some((id, is_connected)) = socket else { return };
                    if !is_connected {
                        // The join fails at the router too, which then rejects the client.
                        let frame = WorkerFrame::new(text, WorkerCommand::Socket(number, action));
                        return channels.pass_on(link, number.0, frame);
                    }
                    log_disconnect(id, &limit);
                    let text = format!(r#"["disconnect",{number},false]"#).into();
                    let disconnect = SocketAction::Disconnect { close: false };
                    return self.handle_action(link, channels, number, disconnect, text);
                }
                rooms.retain(|room| namespace.adapter.may_have_members(room));
            }
            (SocketAction::SetSession(edit), _)
                if edit.set_text().len() > link.gateway.io.max_session_bytes() =>
            {
                return link.warn_of_session(number, ErrorKind::SessionTooLarge);
            }
            _ => {}
        }
        if !link.sockets.record_if_early(number, &action) {
            return self.act_on_socket(link, channels, number, action);
        }
        if let SocketAction::Rooms { ref rooms, joins, request: request @ 1.. } = action {
            if link.sockets.get(number).is_some_and(|socket| socket.phase().is_accepted()) {
                let deferred = SocketAction::Rooms { rooms: rooms.clone(), joins, request };
                self.act_on_socket(link, channels, number, deferred);
            } else {
                // Middleware may await the response, and the socket connects only afterwards.
                link.outgoing.end_request(request, true);
            }
        }
        channels.pass_on(
            link,
            number.0,
            WorkerFrame::new(text, WorkerCommand::Socket(number, action)),
        )
    }

    pub(crate) fn act_on_socket(
        &mut self,
        link: &mut Link,
        channels: &mut Channels,
        number: SocketNumber,
        mut action: SocketAction,
    ) {
        let socket = match link.sockets.get_mut(number) {
            Some(socket) if socket.phase().is_connected() => socket,
            Some(socket) if socket.may_defer() => return socket.defer(action),
            Some(_) => {
                let problem =
                    "too many emits with an ack, joins or leaves wait for their socket to connect";
                link.warn(Refused::Request(action.request()), code::TOO_MANY_REQUESTS, problem);
                return link.outgoing.end_request(action.request(), false);
            }
            None => return self.act_on_ended(link, channels, number, action),
        };
        let (id, namespace) = (socket.id, socket.namespace.clone());
        if let SocketAction::Rooms { rooms, joins, request } = &mut action {
            // A socket always stays in the room of its own id.
            rooms.retain(|room| name_for_worker(room) != id.as_str());
            if rooms.is_empty() {
                return link.outgoing.end_request(*request, true);
            }
            rooms.iter().for_each(|room| socket.rooms.handle_own_change(room, *joins));
            if socket.listed_at > link.outgoing.handled() {
                link.sockets.correct_list(number, rooms, &mut link.outgoing);
            }
        }
        let adapter = &namespace.adapter;
        match action {
            // The direct emits of this node see such a change at once, so they need not wait.
            SocketAction::Rooms { rooms, joins, request }
                if number.slot() == channels.routers.own_slot()
                    && !is_detached_here(link, number) =>
            {
                let is_visible = is_visible_before_commit(adapter, &rooms);
                let mut change =
                    RoomChange::new(request, namespace.clone(), ActionTarget::Socket(number));
                let receipt = if joins {
                    adapter.join(id, rooms.into())
                } else {
                    change.left = rooms[..].into();
                    adapter.leave(id, rooms.into())
                };
                let result = Agreed::from(receipt);
                if is_visible && !result.has_failed() {
                    // Later replies do not wait for the commit. A request still does.
                    link.pending.push(Some(result), PendingStep::Rooms(change));
                } else {
                    channels.track_action(link, result, PendingStep::Rooms(change), None);
                }
                link.pending.order.mark(Mark::RoomChange);
            }
            SocketAction::SetSession(edit) => {
                set_session(link, channels, adapter.name(), number, id, *edit)
            }
            action => {
                let operator = Operator::for_socket(adapter.clone(), id);
                self.act(link, channels, operator, namespace, action, ActionTarget::Socket(number))
            }
        }
    }

    /// Only joins and leaves take effect: see `last_changes.rs`.
    fn act_on_ended(
        &mut self,
        link: &mut Link,
        channels: &mut Channels,
        number: SocketNumber,
        mut action: SocketAction,
    ) {
        let (Some(socket), SocketAction::Rooms { rooms, request, .. }) =
            (changeable(link, number), &mut action)
        else {
            return link.outgoing.end_request(action.request(), false);
        };
        let (id, namespace) = (socket.id, socket.namespace.clone());
        rooms.retain(|room| name_for_worker(room) != id.as_str());
        if rooms.is_empty() {
            return link.outgoing.end_request(*request, true);
        }
        let operator = Operator::for_socket(namespace.adapter.clone(), id);
        self.act(link, channels, operator, namespace, action, ActionTarget::Socket(number))
    }

    pub(crate) fn act_on_selection(
        &mut self,
        link: &mut Link,
        channels: &mut Channels,
        selection: Selection,
        action: SocketAction,
    ) {
        let (mut operator, namespace) = self.select(link, selection);
        if let SocketAction::Emit { own_sockets: true, .. } = action {
            let mut target = operator.target().clone();
            target.restrict_to_worker(link.id);
            operator = operator.with_target(target);
        }
        self.act(link, channels, operator, namespace, action, ActionTarget::Selection);
    }

    pub(crate) fn select(
        &mut self,
        link: &mut Link,
        Selection { namespace, rooms, except, filter }: Selection,
    ) -> (Operator, Arc<UsedNamespace>) {
        if let Some(filter) = &filter {
            self.warn_of_wrong_type(link, filter);
        }
        let namespace = link.gateway.use_namespace(&namespace);
        let target = Target { rooms: rooms.into(), ..Target::default() };
        let operator = Operator::new(namespace.adapter.clone()).with_target(target).except(except);
        (operator.with_filter(filter), namespace)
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

    pub(crate) fn act(
        &mut self,
        link: &mut Link,
        channels: &mut Channels,
        mut operator: Operator,
        namespace: Arc<UsedNamespace>,
        action: SocketAction,
        target: ActionTarget,
    ) {
        let key = CallKey::of_process(link.process);
        match action {
            SocketAction::Emit { event, mut flags, request, timeout, .. } => {
                let may_log_volatile = may_log_volatile(&namespace.adapter, flags);
                if flags.direct || may_log_volatile {
                    link.pending.order.start_recording();
                }
                let logs_volatile =
                    may_log_volatile && would_overtake(link, &namespace.adapter, &operator, target);
                if logs_volatile {
                    if !self.volatile.admits(&link.pending.order, Instant::now()) {
                        DROPS_VOLATILE.add(1);
                        return link.outgoing.end_request(request, false);
                    }
                    flags.volatile = false;
                    operator = operator.mark_volatile();
                } else if may_log_volatile
                    && request == 0
                    && namespace.adapter.cluster().raft().proposals().is_idle()
                {
                    // Other nodes can then tell whether a later packet has overtaken this one.
                    operator = operator.mark_volatile();
                }
                let volatile_bytes = logs_volatile.then(|| {
                    event.json.len() + event.attachments.iter().map(Bytes::len).sum::<usize>()
                });
                if namespace.adapter.is_direct(flags) {
                    let rooms = &operator.target().rooms;
                    if target == ActionTarget::Selection
                        && link.pending.removals.affect(namespace.adapter.name(), rooms)
                    {
                        let refused = Agreed::refused(ErrorKind::NoQuorum);
                        if flags.volatile {
                            link.pending.push_action(refused, PendingStep::Volatile, None);
                        } else {
                            channels.track_action(link, refused, PendingStep::Action, None);
                        }
                        return link.outgoing.end_request(request, false);
                    }
                    channels.flush_replies(link);
                } else {
                    channels.flush_replies_to_log(link);
                    let step = link.pending.order.last() + 1;
                    link.pending.order.note_packet(&operator.target().rooms, step);
                }
                let operator = with_flags(operator, flags).with_checked_limits();
                let name = namespace.adapter.name().clone();
                if request == 0 && logs_volatile {
                    let emit = operator.emit_payload(event);
                    link.pending.push_action(emit, PendingStep::Volatile, Some(&name));
                } else if request == 0 {
                    let emit = operator.emit_payload(event);
                    channels.track_action(link, emit, PendingStep::Action, Some(&name));
                } else {
                    let (emit, answers) = operator.emit_payload_with_ack(event).into_parts();
                    // The worker's own timer runs already.
                    answers.iter().for_each(|it| it.skip_lapsed_peers_within(timeout));
                    let open =
                        Box::new(AckRequest { request, answers, timeout, namespace, target });
                    channels.track_action(link, emit, PendingStep::AckRequest(open), Some(&name));
                }
                if let Some(bytes) = volatile_bytes {
                    self.volatile.note_logged(&link.pending.order, bytes, Instant::now());
                }
            }
            SocketAction::Rooms { rooms, joins, request } => {
                let mut change = RoomChange::new(request, namespace, target);
                change.selected = (target == ActionTarget::Selection)
                    .then(|| Box::new(operator.target().clone()));
                if !joins {
                    change.left = rooms[..].into();
                } else if target == ActionTarget::Selection {
                    change.joined = rooms[..].into();
                }
                let adapter = &change.namespace.adapter;
                let large = change.selected.as_deref().cloned();
                let large = large.map(|it| if joins { it } else { it.leaving(&rooms) });
                let result = match large.filter(|it| needs_slices(adapter, it)) {
                    Some(large) => {
                        let rooms = without_duplicates(rooms.into_rooms());
                        let call = adapter.change_rooms_in_slices(large, rooms, joins, key);
                        link.pending.begin_sliced_call(call.into())
                    }
                    None if joins => operator.sockets_join(rooms),
                    None => operator.sockets_leave(rooms),
                };
                channels.track_action(link, result, PendingStep::Rooms(change), None);
                link.pending.order.mark(Mark::RoomChange);
                link.pending.order.mark(Mark::BeforeDirect);
            }
            SocketAction::Disconnect { close } => {
                channels.flush_replies_to_log(link);
                let step = match target {
                    ActionTarget::Socket(number) => PendingStep::Disconnect(number, close),
                    ActionTarget::Selection => {
                        PendingStep::DisconnectAll(namespace.adapter.name().clone())
                    }
                };
                let adapter = &namespace.adapter;
                let is_large =
                    target == ActionTarget::Selection && needs_slices(adapter, operator.target());
                let result = if is_large {
                    let call = adapter.disconnect_in_slices(operator.target().clone(), close, key);
                    link.pending.begin_sliced_call(call.into())
                } else {
                    operator.disconnect_sockets(close)
                };
                channels.track_action(link, result, step, None);
                link.pending.order.mark(Mark::BeforeDirect);
            }
            // No frame sets the sessions of a selection.
            SocketAction::SetSession(_) => {}
        }
    }
}

pub(crate) fn set_session(
    link: &mut Link,
    channels: &mut Channels,
    namespace: &Namespace,
    number: SocketNumber,
    id: SocketId,
    edit: SessionEdit,
) {
    let io = &link.gateway.io;
    let change = match io.session_merge(namespace.clone(), Target::by_id(id.into_rooms()), edit) {
        Ok(change) => change,
        Err(limit) => return link.warn_of_session(number, limit),
    };
    let receipt = io.cluster().raft().proposals().enqueue(change);
    channels.track_action(link, receipt.into(), PendingStep::Session(number), None);
    link.pending.order.mark(Mark::BeforeDirect);
}

/// Whether a direct packet could overtake pending changes that concern its recipients. Once the
/// agent has stopped waiting for a quorum, these have failed.
fn would_overtake(
    link: &Link,
    adapter: &Adapter,
    operator: &Operator,
    target: ActionTarget,
) -> bool {
    let has_logged_packet = || match target {
        ActionTarget::Socket(number) => has_logged_packet_for(link, number),
        ActionTarget::Selection => {
            has_logged_packet_in(link, adapter.name(), &operator.target().rooms)
        }
    };
    link.outage.waits_for_quorum()
        && (link.pending.order.awaits(Mark::BeforeDirect) || has_logged_packet())
}

/// Whether replies need not wait for a join or a leave of a socket of this node. Each packet for
/// the room must then come to this node, which counts its pending changes. A packet for a socket's
/// id does not.
fn is_visible_before_commit(adapter: &Adapter, rooms: &[ByteString]) -> bool {
    adapter.is_direct(EmitFlags::default())
        && adapter.sends_rooms_to_all()
        && !rooms.iter().any(|room| room.starts_with(GUESTS_PREFIX))
}

fn needs_slices(adapter: &Adapter, target: &Target) -> bool {
    adapter.cluster().needs_slices(adapter.name(), target)
}

fn with_flags(operator: Operator, flags: EmitFlags) -> Operator {
    let operator = operator.compress(!flags.uncompressed);
    let operator = if flags.direct { operator.direct() } else { operator };
    if flags.volatile { operator.volatile() } else { operator }
}
