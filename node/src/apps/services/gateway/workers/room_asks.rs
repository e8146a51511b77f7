//! Tracks the joins and leaves of a worker, and tells it when they have taken effect on all nodes.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytestring::ByteString;
use tracing::warn;

use super::WorkerAgent;
use super::cores::action_order::{Mark, Ticket};
use super::cores::known_rooms::KnownRooms;
use super::cores::open_asks::TaskAsk;
use super::cores::outgoing::answered;
use super::pending_changes::{ActionTarget, PendingStep, RoomChange};
use super::used_namespace::UsedNamespace;
use super::warnings::Refused;
use crate::adapter::EmitFlags;
use crate::apps::services::gateway::protocol::{
    Frames, Json, SocketAction, SocketNumber, WorkerCommand, WorkerFrame, name_for_worker,
};
use crate::compatibility::Behaviour;
use crate::server::{Agreed, ErrorKind};

/// An answer waits this many times `cluster.lease` for other nodes. The cluster declares a silent
/// node dead before that, even if it must elect a leader first.
const LEASES: u32 = 3;

/// The packages ask whether a worker is alive with these events, so they never wait.
const PROBES: [&str; 2] = [r#"["$flotilla:probe""#, r#"["$flotilla:active""#];

/// The warning for one failed call names this many of its leaves.
const MAX_NAMED_LEAVES: usize = 100;

impl WorkerAgent {
    pub(super) fn track_rooms(&mut self, result: Agreed, change: RoomChange) {
        self.track_action(result, PendingStep::Rooms(change), None);
        self.pending.order.mark(Mark::RoomChange);
    }

    /// Like `track_rooms`, but later replies do not wait for the commit. An ask still does.
    pub(super) fn track_visible_rooms(&mut self, result: Agreed, change: RoomChange) {
        if result.has_failed() {
            self.fail_message();
        }
        self.pending.push(Some(result), PendingStep::Rooms(change));
        self.pending.order.mark(Mark::RoomChange);
    }

    /// The first of these rooms that the agent has not recorded, if `target` is one socket.
    pub(super) fn unrecorded_room(
        &self,
        target: ActionTarget,
        rooms: &[ByteString],
    ) -> Option<ByteString> {
        let ActionTarget::Socket(number) = target else { return None };
        let known = &self.sockets.get(number)?.rooms;
        rooms.iter().find(|room| !known.contains(room)).cloned()
    }

    /// Handles the ask of an action that the router carries out, because the socket is not
    /// connected yet.
    pub(super) fn confirm_early_rooms(&mut self, number: SocketNumber, action: &SocketAction) {
        let &SocketAction::Rooms { ref rooms, joins, ask: ask @ 1.. } = action else { return };
        if self.sockets.get(number).is_some_and(|socket| socket.phase().is_accepted()) {
            self.act_on_socket(number, SocketAction::Rooms { rooms: rooms.clone(), joins, ask });
        } else {
            // Middleware may await the answer, and the socket connects only after its middleware.
            self.outgoing.answer(ask, true);
        }
    }

    /// Handles a `sockets_join` or `sockets_leave` without rooms, which only has an ask.
    pub(super) fn confirm_earlier_changes(&mut self, namespace: &str, ask: u64) {
        let namespace = self.gateway.use_namespace(namespace);
        let after = self.pending.order.finished();
        self.pending.push(None, PendingStep::Barrier { ask, namespace, after });
        self.pending.order.mark(Mark::Barrier);
    }

    pub(super) fn finish_barrier(
        &mut self,
        ask: u64,
        namespace: Arc<UsedNamespace>,
        after: Ticket,
    ) {
        match self.pending.order.take_rooms_failure(after) {
            Some(error) => self.fail_ask(ask, error, ""),
            None => self.answer_after_peers(ask, namespace),
        }
    }

    /// This node has applied the change, or the change has failed.
    pub(super) fn finish_rooms(&mut self, change: RoomChange, result: Result<(), ErrorKind>) {
        let RoomChange { ask, target, ref excess_room, .. } = change;
        if result.is_ok() && change.namespace.adapter.is_direct(EmitFlags::default()) {
            self.changed_direct_rooms.get_or_insert_with(|| change.namespace.adapter.clone());
        }
        if result.is_ok() && ask == 0 && excess_room.is_none() {
            return;
        }
        match result.and_then(|()| self.check_socket(target, excess_room.clone())) {
            Ok(()) if ask == 0 => {}
            Ok(()) => self.answer_after_peers(ask, change.namespace),
            Err(ErrorKind::Gone) => self.outgoing.answer(ask, false),
            Err(error) => {
                self.pending.order.fail_rooms(error, ask != 0);
                // A removed user must not count as a member while the leave is on its way.
                let will_leave = change.is_delayed && !change.left.is_empty();
                let undone = if will_leave { String::new() } else { self.restore_rooms(&change) };
                self.fail_ask(ask, error, &undone);
            }
        }
    }

    /// Whether a server-side event or an answer with these arguments could overtake a change of
    /// rooms, or an event that waits for one.
    pub(super) fn must_hold_server_event(&self, args: &str) -> bool {
        let is_behind = self.pending.order.awaits(Mark::RoomChange)
            || self.pending.order.awaits(Mark::ServerEvent)
            || self.changed_direct_rooms.is_some()
            || !self.server_events.is_empty();
        is_behind
            && self.gateway.io.cluster().has(Behaviour::ServerEventsFollowRooms)
            && !PROBES.iter().any(|probe| args.starts_with(probe))
    }

    /// The earlier changes have ended. A direct emit sees them only once its own node has them.
    pub(super) fn release_server_event(&mut self, frame: WorkerFrame) {
        let changed = self.changed_direct_rooms.take();
        if changed.is_none() && self.server_events.is_empty() {
            return self.send_server_event(frame);
        }
        let limit = self.gateway.node.lease * LEASES;
        self.server_events.push_back(Box::pin(async move {
            if let Some(adapter) = changed {
                // The event leaves in any case.
                let _ = tokio::time::timeout(limit, adapter.wait_for_peers()).await;
            }
            frame
        }));
    }

    pub(super) fn send_server_event(&mut self, frame: WorkerFrame) {
        match frame.command {
            Some(WorkerCommand::ServerEmit { namespace, args, ask }) => {
                self.server_emit(&namespace, &args, ask)
            }
            Some(WorkerCommand::Reply(number, _)) => self.reply_for_worker(number, frame),
            _ => {}
        }
    }

    fn fail_ask(&mut self, ask: u64, error: ErrorKind, details: &str) {
        self.warn_of_action(Refused::Ask(ask), error, details);
        self.outgoing.answer(ask, false);
    }

    fn answer_after_peers(&mut self, ask: u64, namespace: Arc<UsedNamespace>) {
        let problem = Json("a join or leave is committed, but a node has not confirmed it in time");
        let code = Json(ErrorKind::Timeout.as_str());
        let mut failed = Frames::one("warning", format_args!("{problem},{code},{ask},0"));
        failed.append(answered(ask, false));
        self.spawn_ask(TaskAsk::Other(ask), self.gateway.node.lease * LEASES, failed, async move {
            namespace.adapter.wait_for_peers().await;
            Some(answered(ask, true))
        });
    }

    /// A change for the socket of another node succeeds even if that socket has ended, or has too
    /// many rooms.
    fn check_socket(
        &self,
        target: ActionTarget,
        excess_room: Option<ByteString>,
    ) -> Result<(), ErrorKind> {
        let ActionTarget::Socket(number) = target else { return Ok(()) };
        let id = self.sockets.get(number).ok_or(ErrorKind::Gone)?.id;
        self.gateway.io.cluster().raft().read_state(|state| {
            let socket = state.socket(id).ok_or(ErrorKind::Gone)?;
            let has_room =
                excess_room.is_none_or(|room| socket.rooms().any(|joined| *joined == *room));
            if has_room { Ok(()) } else { Err(ErrorKind::TooManyRooms) }
        })
    }

    /// Tells the worker which rooms its sockets really have, after a change has failed. Returns
    /// the leaves that this undoes, as the end of a warning.
    fn restore_rooms(&mut self, change: &RoomChange) -> String {
        let adapter = &change.namespace.adapter;
        let state = adapter.view();
        let selected = change.selected.iter().flat_map(|it| state.selected(adapter.name(), it));
        let mut ids: BTreeSet<_> = selected.map(|socket| socket.id()).collect();
        let numbers: Vec<_> = if let ActionTarget::Socket(number) = change.target {
            vec![number]
        } else {
            let own = self.sockets.iter().filter(|(_, socket)| ids.contains(&socket.id));
            own.map(|(number, _)| *number).collect()
        };
        for number in numbers {
            let Some(row) = self.sockets.get(number).and_then(|it| state.socket(it.id)) else {
                continue;
            };
            ids.insert(row.id());
            // This node's router has reported the pending calls already, and is silent at their
            // commit. Other routers report the commit.
            let rooms = KnownRooms::new(adapter.rooms_as_called(row.id()));
            self.sockets.reset_rooms(number, |known| *known = rooms);
        }
        let leaves = ids.iter().flat_map(|id| change.left.iter().map(move |room| (*id, room)));
        let mut undone = leaves.filter(|(id, room)| adapter.is_in_room_as_called(*id, room));
        let mut details = String::new();
        for (socket, room) in undone.by_ref().take(MAX_NAMED_LEAVES) {
            let room = name_for_worker(room);
            warn!(worker = self.hello.name, %socket, room, "a leave has failed; the socket stays in the room");
            details += &format!("; socket {socket} stays in room {room:?}");
        }
        if let more @ 1.. = undone.count() {
            details += &format!("; {more} more leaves are undone");
        }
        details
    }
}
