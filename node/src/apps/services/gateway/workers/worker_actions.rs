//! Carries out the emits, joins, leaves and disconnects of a worker, for clients of any node.

use std::sync::{Arc, Once};
use std::time::Duration;

use bytes::Bytes;
use bytestring::ByteString;
use tokio::time::Instant;
use tracing::warn;

use super::WorkerAgent;
use super::cores::action_order::Mark;
use super::large_calls::call_key;
use super::pending_changes::{ActionTarget, OpenAsk, PendingStep, RoomChange};
use super::used_namespace::UsedNamespace;
use super::warnings::{Refused, code};
use crate::adapter::{Adapter, EmitFlags};
use crate::apps::services::gateway::protocol::{
    Selection, SocketAction, SocketNumber, name_for_worker,
};
use crate::compatibility::Behaviour;
use crate::metrics::DROPS_VOLATILE;
use crate::server::{Agreed, IntoRooms as _, Operator, without_duplicates};
use crate::state::{
    FeatureLevel, GUESTS_PREFIX, Namespace, SessionEdit, SessionFilter, SocketId, Target,
};

/// The time between two warnings about the type of a session filter.
const HINT_INTERVAL: Duration = Duration::from_secs(60);

impl WorkerAgent {
    pub(super) fn act_on_socket(&mut self, number: SocketNumber, mut action: SocketAction) {
        let socket = match self.sockets.get_mut(number) {
            Some(socket) if socket.phase().is_connected() => socket,
            Some(socket) if socket.may_defer() => return socket.defer(action),
            Some(_) => {
                let problem =
                    "too many emits with an ack, joins or leaves wait for their socket to connect";
                self.warn(Refused::Ask(action.ask()), code::TOO_MANY_ASKS, problem);
                return self.outgoing.answer(action.ask(), false);
            }
            None => return self.outgoing.answer(action.ask(), false),
        };
        let (id, namespace) = (socket.id, socket.namespace.clone());
        if let SocketAction::Rooms { rooms, joins, ask } = &mut action {
            // A socket always stays in the room of its own id.
            rooms.retain(|room| name_for_worker(room) != id.as_str());
            if rooms.is_empty() {
                return self.outgoing.answer(*ask, true);
            }
            rooms.iter().for_each(|room| socket.rooms.handle_own_change(room, *joins));
            if socket.listed_at > self.outgoing.handled() {
                self.sockets.correct_list(number, rooms, &mut self.outgoing);
            }
        }
        let adapter = &namespace.adapter;
        match action {
            // The direct emits of this node see such a change at once, so they need not wait.
            SocketAction::Rooms { rooms, joins, ask }
                if number.slot() == self.routers.own_slot() =>
            {
                let is_visible = is_visible_before_commit(adapter, &rooms);
                let mut change =
                    RoomChange::new(ask, namespace.clone(), ActionTarget::Socket(number));
                let receipt = if joins {
                    adapter.join(id, rooms.into())
                } else {
                    change.left = rooms[..].into();
                    adapter.leave(id, rooms.into())
                };
                if is_visible {
                    self.track_visible_rooms(receipt.into(), change);
                } else {
                    self.track_rooms(receipt.into(), change);
                }
            }
            SocketAction::SetSession(edit) => self.set_session(adapter.name(), number, id, *edit),
            action => self.act(
                Operator::for_socket(adapter.clone(), id),
                namespace,
                action,
                ActionTarget::Socket(number),
            ),
        }
    }

    pub(super) fn act_on_selection(&mut self, selection: Selection, action: SocketAction) {
        let (mut operator, namespace) = self.select(selection);
        if let SocketAction::Emit { own_sockets: true, ask, .. } = action {
            let Some(target) = self.own_target(&namespace.adapter, operator.target()) else {
                return self.outgoing.answer(ask, true);
            };
            operator = operator.with_target(target);
        }
        self.act(operator, namespace, action, ActionTarget::Selection);
    }

    pub(super) fn select(
        &mut self,
        Selection { namespace, rooms, except, filter }: Selection,
    ) -> (Operator, Arc<UsedNamespace>) {
        if let Some(filter) = &filter {
            self.warn_of_wrong_type(filter);
        }
        let namespace = self.gateway.use_namespace(&namespace);
        let operator = Operator::new(namespace.adapter.clone()).to(rooms).except(except);
        (operator.with_filter(filter), namespace)
    }

    fn warn_of_wrong_type(&mut self, filter: &SessionFilter) {
        let raft = self.gateway.io.cluster().raft();
        if self.last_hint.is_none_or(|last| last.elapsed() >= HINT_INTERVAL)
            && let Some(hint) = raft.read_state(|state| state.filter_hint(filter, None))
        {
            self.last_hint = Some(Instant::now());
            self.warn(Refused::Frame, code::FILTER_TYPE, &hint);
        }
    }

    fn set_session(
        &mut self,
        namespace: &Namespace,
        number: SocketNumber,
        id: SocketId,
        edit: SessionEdit,
    ) {
        let io = &self.gateway.io;
        if self.gateway.level() < FeatureLevel::THIRD {
            let problem = "a session cannot be set before all nodes of the cluster are upgraded";
            return self.warn(Refused::Session(number), code::UPGRADING, problem);
        }
        let change = match io.session_merge(namespace.clone(), Target::by_id(id.into_rooms()), edit)
        {
            Ok(change) => change,
            Err(limit) => return self.warn_of_session(number, limit),
        };
        let receipt = io.cluster().raft().proposals().enqueue(change);
        self.track_action(receipt.into(), PendingStep::Session(number), None);
        self.pending.order.mark(Mark::BeforeDirect);
    }

    fn act(
        &mut self,
        mut operator: Operator,
        namespace: Arc<UsedNamespace>,
        action: SocketAction,
        target: ActionTarget,
    ) {
        match action {
            SocketAction::Emit { event, mut flags, ask, timeout, .. } => {
                let may_log_volatile = self.may_log_volatile(&namespace.adapter, flags);
                if flags.direct || may_log_volatile {
                    self.pending.order.start_recording();
                }
                let logs_volatile =
                    may_log_volatile && self.would_overtake(&namespace.adapter, &operator, target);
                if logs_volatile {
                    if !self.volatile.admits(&self.pending.order, Instant::now()) {
                        DROPS_VOLATILE.add(1);
                        return self.outgoing.answer(ask, false);
                    }
                    flags.volatile = false;
                    operator = operator.mark_volatile();
                } else if may_log_volatile
                    && ask == 0
                    && namespace.adapter.cluster().raft().proposals().is_idle()
                {
                    // Other nodes can then tell whether a later packet has overtaken this one.
                    operator = operator.mark_volatile();
                }
                let volatile_bytes = logs_volatile.then(|| {
                    event.json.len() + event.attachments.iter().map(Bytes::len).sum::<usize>()
                });
                if namespace.adapter.is_direct(flags) {
                    self.flush_replies();
                } else {
                    self.flush_replies_to_log();
                    let ticket = self.pending.order.last() + 1;
                    self.pending.order.note_packet(&operator.target().rooms, ticket);
                }
                let operator = with_flags(operator, flags);
                let name = namespace.adapter.name().clone();
                if ask == 0 && logs_volatile {
                    let emit = operator.emit_payload(event);
                    self.pending.push_action(emit, PendingStep::Volatile, Some(&name));
                } else if ask == 0 {
                    self.track_action(
                        operator.emit_payload(event),
                        PendingStep::Action,
                        Some(&name),
                    );
                } else {
                    let (emit, answers) = operator.emit_payload_with_ack(event).into_parts();
                    let open = Box::new(OpenAsk { ask, answers, timeout, namespace, target });
                    self.track_action(emit, PendingStep::Ask(open), Some(&name));
                }
                if let Some(bytes) = volatile_bytes {
                    self.volatile.note_logged(&self.pending.order, bytes, Instant::now());
                }
            }
            SocketAction::Rooms { rooms, joins, ask } => {
                let mut change = RoomChange::new(ask, namespace, target);
                change.selected = (target == ActionTarget::Selection)
                    .then(|| Box::new(operator.target().clone()));
                if joins {
                    change.excess_room = self.unrecorded_room(target, &rooms);
                } else {
                    change.left = rooms[..].into();
                }
                let adapter = &change.namespace.adapter;
                let large = change.selected.as_deref().cloned();
                let large = large.map(|it| if joins { it } else { it.leaving(&rooms) });
                let result = match large.filter(|it| needs_slices(adapter, it)) {
                    Some(large) => {
                        let rooms = without_duplicates(rooms.into_rooms());
                        let call =
                            adapter.change_rooms_in_slices(large, rooms, joins, call_key(self.id));
                        self.pending.begin_sliced_call(call.into())
                    }
                    None if joins => operator.sockets_join(rooms),
                    None => operator.sockets_leave(rooms),
                };
                self.track_rooms(result, change);
                self.pending.order.mark(Mark::BeforeDirect);
            }
            SocketAction::Disconnect { close } => {
                self.flush_replies_to_log();
                let step = match target {
                    ActionTarget::Socket(number) => PendingStep::Disconnect(number, close),
                    ActionTarget::Selection => PendingStep::Action,
                };
                let adapter = &namespace.adapter;
                let is_large =
                    target == ActionTarget::Selection && needs_slices(adapter, operator.target());
                let result = if is_large {
                    let call = adapter.disconnect_in_slices(
                        operator.target().clone(),
                        close,
                        call_key(self.id),
                    );
                    self.pending.begin_sliced_call(call.into())
                } else {
                    operator.disconnect_sockets(close)
                };
                self.track_action(result, step, None);
                self.pending.order.mark(Mark::BeforeDirect);
            }
            // No frame sets the sessions of a selection.
            SocketAction::SetSession(_) => {}
        }
    }

    /// Whether a direct packet could overtake pending changes that concern its recipients. Once the
    /// agent has stopped waiting for a quorum, these have failed.
    fn would_overtake(&self, adapter: &Adapter, operator: &Operator, target: ActionTarget) -> bool {
        let has_logged_packet = || match target {
            ActionTarget::Socket(number) => self.has_logged_packet_for(number),
            ActionTarget::Selection => {
                self.has_logged_packet_in(adapter.name(), &operator.target().rooms)
            }
        };
        self.outage.waits_for_quorum()
            && (self.pending.order.awaits(Mark::BeforeDirect) || has_logged_packet())
    }

    pub(super) fn track_action(
        &mut self,
        action: Agreed,
        step: PendingStep,
        packet_of: Option<&Namespace>,
    ) {
        if action.has_failed() {
            self.fail_message();
        }
        self.pending.push_action(action, step, packet_of)
    }

    /// The part of `target` that the worker serves. `None` if that is known to be empty.
    ///
    /// Usually the target names the worker, and each node checks its own sockets. Older nodes and
    /// recovery windows do not know the worker of a socket. So they need a list of ids, unless the
    /// packet is never replayed.
    fn own_target(&mut self, adapter: &Adapter, target: &Target) -> Option<Target> {
        let mut own = target.clone();
        if !self.must_list_sockets(adapter) {
            own.restrict_to_worker(self.id);
            return Some(own);
        }
        let members = self.sockets.own_members(&adapter.view(), adapter.name(), own.rooms);
        if members.is_empty() {
            return None;
        }
        // The clients of a kept adapter do not recover.
        if members.len() > 1 && !self.hello.kept_adapter {
            warn_of_listed_sockets(adapter);
        }
        let mut listed = Target::by_id(members.iter().map(|id| id.as_str().into()).collect());
        listed.exclude(own.except);
        listed.filter = own.filter;
        Some(listed)
    }

    /// The list comes from this node's state. So the emit must wait for earlier joins and leaves.
    pub(super) fn must_list_sockets(&self, adapter: &Adapter) -> bool {
        let level = self.gateway.level();
        if level >= FeatureLevel::EIGHTH && adapter.cluster().has(Behaviour::LocalEmitsNotReplayed)
        {
            return false;
        }
        level < FeatureLevel::SIXTH
            || adapter.recovery().is_some()
            || adapter.cluster().raft().read_state(|state| state.keeps_packets_of(adapter.name()))
    }

    /// The queue has refused an action. The acks from here to the end of the message are withheld.
    pub(super) fn fail_message(&mut self) {
        self.outage.set_message_failed(true);
        self.routers.set_failed(true);
    }
}

/// Whether replies need not wait for a join or a leave of a socket of this node. Each packet for
/// the room must then come to this node, which counts its pending changes. A packet for a socket's
/// id does not.
fn is_visible_before_commit(adapter: &Adapter, rooms: &[ByteString]) -> bool {
    adapter.is_direct(EmitFlags::default())
        && adapter.cluster().has(Behaviour::DirectJoinsAckAtOnce)
        && adapter.sends_rooms_to_all()
        && !rooms.iter().any(|room| room.starts_with(GUESTS_PREFIX))
}

fn needs_slices(adapter: &Adapter, target: &Target) -> bool {
    adapter.cluster().needs_slices(adapter.name(), target)
}

fn warn_of_listed_sockets(adapter: &Adapter) {
    static WARNING: Once = Once::new();
    if adapter.recovery().is_some() && !adapter.cluster().has(Behaviour::LocalEmitsNotReplayed) {
        WARNING.call_once(|| {
            warn!(
                namespace = ?adapter.name(),
                "a worker's local emit (io.local, ignore_queue) stores the id of each recipient in \
                 the recovery window, so other clients may fail to recover; set compatibility to 0.1.7"
            );
        });
    }
}

fn with_flags(operator: Operator, flags: EmitFlags) -> Operator {
    let operator = operator.compress(!flags.uncompressed);
    let operator = if flags.direct { operator.direct() } else { operator };
    if flags.volatile { operator.volatile() } else { operator }
}
