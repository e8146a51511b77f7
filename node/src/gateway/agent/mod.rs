//! The agent of one worker. It passes frames between the worker and the routers, and carries out
//! the actions of the worker. One task owns it: start at `task.rs`.
//!
//! This file takes the routers' batches, and `worker_commands.rs` the worker's frames. The agent's
//! parts share a `Link`, and keep their decisions in `cores/`, without I/O.
//!
//! | Folder | Job |
//! | --- | --- |
//! | `link/` | accepts the worker, and reads and writes its WebSocket |
//! | `listing/` | lists it in the replicated state, and tracks its load |
//! | `calls/` | carries out its emits, joins, leaves and disconnects |
//! | `requests/` | responds to its emits with acks, and to its reads |
//! | `routers/` | exchanges frames and replies with the routers of its clients |
//! | `moves/` | moves it to another node, or ends its link |

mod barrier;
mod calls;
mod cores;
mod link;
mod listing;
mod moves;
mod requests;
mod routers;
mod task;
mod warnings;
mod worker_commands;

use std::sync::Arc;
use std::task::{Context, Waker};

use tokio::sync::mpsc;
use tokio::time::{Instant, sleep_until};

#[cfg(feature = "planted-bugs")]
use super::planted::GatewayBug;
use super::protocol::{
    AgentUpdate, FrameBatch, Hello, Notice, NoticeContent, RouterSlot, SocketNumber,
};
use super::{Gateway, WorkerReport};
use crate::state::NodeId;
use crate::util::lock::Lock as _;
use barrier::BarrierProgress;
use calls::data_with_rooms::DataWithRooms;
use calls::execute::{CallHistory, Execution};
use calls::held_replies::HeldReplies;
use calls::incoming::Incoming;
use cores::link_phase::LinkStep;
use cores::open_requests::TaskResponse;
use link::Link;
use link::worker_stream::StreamEnd;
use listing::WorkerListing;
use listing::worker_load::LoadReporter;
use moves::move_requests::MoveRequests;
use moves::quiet_timer::QuietTimer;
use requests::Requests;
use requests::server_events::ServerEvents;
use routers::agent_claims::settle_claims;
use routers::channels::{Channels, notify};

/// A worker that returns has not crashed, so its unhandled frames count fewer losses. Otherwise two
/// broken links would make its whole backlog pass one event at a time.
const BROKEN_LINKS_PER_LOSS: u32 = 4;

struct WorkerAgent {
    link: Link,
    channels: Channels,
    requests: Requests,
    incoming: Incoming,
    held: HeldReplies,
    listing: WorkerListing,
    history: CallHistory,
    data: DataWithRooms,
    server_events: ServerEvents,
    moves: MoveRequests,
    load: LoadReporter,
    quiet_timer: QuietTimer,
    /// Set while barriers wait for this link.
    barriers: Option<BarrierProgress>,
}

impl WorkerAgent {
    fn new(gateway: Arc<Gateway>, hello: Hello, responses: mpsc::Sender<TaskResponse>) -> Self {
        Self {
            link: Link::new(gateway, hello),
            requests: Requests::new(responses),
            channels: Channels::default(),
            incoming: Incoming::default(),
            held: HeldReplies::default(),
            listing: WorkerListing::default(),
            history: CallHistory::default(),
            data: DataWithRooms::default(),
            server_events: ServerEvents::default(),
            moves: MoveRequests::default(),
            load: LoadReporter::default(),
            quiet_timer: QuietTimer(Box::pin(sleep_until(Instant::now()))),
            barriers: None,
        }
    }

    fn take_from_own_router(&mut self) {
        let mut router = self.link.gateway.router();
        let batch = router.next_batch(self.link.worker);
        let count = router.workers.active().count();
        drop(router);
        self.link.outgoing.report_workers(count);
        self.handle_batch(self.channels.routers.own_slot(), batch);
    }

    fn handle_notice(&mut self, from: NodeId, notice: Notice) {
        if notice.content == NoticeContent::Replaced {
            self.link.end = Some(StreamEnd::Replaced);
            return;
        }
        if let NoticeContent::EndsQuery(query) = notice.content {
            let Self { link, channels, requests, moves, .. } = self;
            // After a move, only the next agent knows the worker's sockets.
            let has_moved = link.phase.is(LinkStep::Releasing) && moves.plan.target().is_some();
            #[cfg(feature = "planted-bugs")]
            let has_moved = has_moved && !GatewayBug::AgentDeniesAfterMove.is_planted();
            if !has_moved
                && let Some(ends) =
                    routers::end_queries::handled_ends(link, channels, requests, query)
            {
                link.gateway.send_about_ends(from, notice.channel, NoticeContent::EndsReply(ends));
            }
            return;
        }
        let slot = notice.channel.slot;
        let is_closed = notice.content == NoticeContent::Closed;
        let Some(channel) = self.channels.routers.get(slot).filter(|it| it.node() == from) else {
            if !is_closed {
                let received = self.channels.routers.last_received(slot, from);
                self.link.gateway.notify(from, notice.channel, received, NoticeContent::Closed);
            }
            return;
        };
        let was_open = channel.is_open();
        // Replies such as `namespaces` have waited until the router knows the channel.
        let must_flush = !was_open && channel.replies().count > 0;
        channel.handle_notice(notice);
        if is_closed {
            self.channels.close_channel(&mut self.link, &mut self.requests, slot, None);
        }
        if must_flush {
            self.link.queue().together(|| self.channels.flush_replies(&mut self.link));
        }
        while let Some(channel) = self.channels.routers.get(slot)
            && let Some(batch) =
                channel.next_batch(|it| notify(it, &self.link.gateway, NoticeContent::Heartbeat))
        {
            self.handle_batch(slot, batch);
        }
        if !was_open {
            // A `moved` may have waited for this channel.
            self.run_incoming();
        }
    }

    fn handle_batch(&mut self, slot: RouterSlot, mut batch: FrameBatch) {
        // Answers that came before these frames go first. No waker is needed, because the task
        // polls again before it sleeps.
        self.finish_steps(&mut Context::from_waker(Waker::noop()));
        // A socket that is connected when it arrives may have had another worker.
        self.history.must_log_next_emit |= slot == self.channels.routers.own_slot() && batch.updates.windows(2).any(|pair| {
            matches!(pair, [AgentUpdate::Socket { socket, .. }, AgentUpdate::Connected(connected)]
                if socket == connected)
        });
        self.link.sockets.report_last_rooms(&batch.updates, &mut self.link.outgoing);
        self.link.sockets.admit(&mut batch, |name| {
            let namespace = self.link.gateway.use_namespace(name);
            let adapter = &namespace.adapter;
            // While an operator turns recovery on or off, only the client's node may have it.
            let has_recovery = adapter.recovery().is_some()
                || adapter.cluster().raft().read_state(|it| it.keeps_packets_of(adapter.name()));
            (namespace, has_recovery)
        });
        if !self.link.outage.waits_for_quorum() {
            self.link.waiting.note_frames(&batch.frames, self.link.outgoing.queued());
        }
        // A worker that moves sends its `done` to the next agent.
        if batch.losses > 0 && !self.link.phase.is(LinkStep::Moving) {
            let workers = self.link.gateway.router().workers.active().count();
            let share = if self.link.hello.replaces.is_some() { BROKEN_LINKS_PER_LOSS } else { 1 };
            let losses = batch.losses.div_ceil(share);
            self.link.outgoing.queue_isolated(slot, batch.frames, losses, workers);
        } else {
            self.link.outgoing.queue(Some(slot), batch.frames);
        }
        if !batch.updates.is_empty() {
            batch.updates.into_iter().for_each(|update| self.handle_update(slot, update));
            self.channels.report_changed_connections(&self.link);
        }
        settle_claims(&mut self.link, &mut self.channels);
    }

    fn handle_update(&mut self, slot: RouterSlot, update: AgentUpdate) {
        let Self { link, channels, .. } = self;
        channels.routers.handle_update(slot, &update);
        match update {
            AgentUpdate::Socket { .. } => {}
            AgentUpdate::Connected(number) if link.phase.may_act() => self.run_deferred(number),
            // During a move, the next agent runs the deferred actions when it has arrived.
            AgentUpdate::Connected(_) => {}
            #[cfg(feature = "planted-bugs")]
            AgentUpdate::Disconnected(number)
                if GatewayBug::RefusedSocketStays.is_planted()
                    && link.sockets.get(number).is_some_and(|it| !it.phase().is_accepted()) => {}
            AgentUpdate::Disconnected(number) => {
                if link.sockets.get(number).is_some_and(|it| it.copy_claim.is_some()) {
                    link.sockets.note_end(number, link.outgoing.queued());
                }
                link.sockets.remove(number, &mut link.outgoing)
            }
            AgentUpdate::Closed(_) => link.phase.handle_closed(Instant::now),
            AgentUpdate::Room { socket, room, is_member } => {
                let queued = link.outgoing.message().count;
                link.sockets.handle_room(socket, &room, is_member, &mut link.outgoing);
                // The reports of a sliced call precede the worker's later joins and leaves.
                if link.outgoing.message().count > queued {
                    link.sockets.note_report(socket, &link.outgoing);
                }
            }
            AgentUpdate::Rooms { socket, rooms } => {
                link.sockets.reset_rooms(socket, |known| known.replace(rooms))
            }
            // A late confirmation of `drain` must not count as one of `release`.
            AgentUpdate::Drained if link.phase.is(LinkStep::Releasing) => {}
            AgentUpdate::Drained | AgentUpdate::Released => {
                link.phase.confirm(slot, &mut link.outgoing)
            }
        }
    }

    /// Carries out the actions that have waited for a socket to connect.
    fn run_deferred(&mut self, number: SocketNumber) {
        let Some(socket) = self.link.sockets.get_mut(number) else { return };
        for action in socket.take_deferred() {
            self.link.queue().together(|| {
                self.execution(0).run_for_socket(number, action);
                self.flush_message();
            });
        }
    }

    /// Prepares the call with this sequence number.
    fn execution(&mut self, call: u64) -> Execution<'_> {
        let Self { link, channels, history, .. } = self;
        Execution { persistence: link.as_call(call), link, channels, history }
    }

    fn open_steps(&self) -> usize {
        self.link.pending.len() + self.server_events.waiting.len()
    }

    /// `None` when the link has ended.
    fn publish(&self, report: Option<WorkerReport>) {
        if let Some(entry) = self.link.gateway.agents.locked().get_mut(&self.link.id) {
            entry.report = report;
            entry.awaited_acks = self.requests.awaited_acks();
            #[cfg(feature = "planted-bugs")]
            {
                entry.leftovers = vec![
                    ("entries for an agent's sockets", self.link.sockets.leftovers()),
                    ("connections in channels", self.channels.routers.connections()),
                    ("requests", self.requests.open.leftovers() + self.requests.awaited_acks()),
                ];
            }
        }
    }
}
