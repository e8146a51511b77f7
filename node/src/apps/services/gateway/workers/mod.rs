//! The agent of one worker. It passes frames between the worker and the routers, and carries out
//! the actions of the worker. One task owns it: start at `agent_task.rs`.
//!
//! `cores/` has its state and its decisions. The other files add streams, receipts and the clock.

mod agent_claims;
mod agent_state;
mod agent_task;
mod arrivals;
mod asks;
mod awaited_acks;
mod channels;
mod cores;
mod fetch;
mod ignored_acks;
mod large_calls;
mod link_moves;
mod listing;
mod metered_stream;
mod pending_changes;
mod room_asks;
mod used_namespace;
mod warnings;
mod worker_actions;
mod worker_commands;
mod worker_load;
mod worker_port;
mod worker_stream;

use std::collections::VecDeque;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Waker};

use futures_util::future::BoxFuture;
use futures_util::stream::{FuturesOrdered, FuturesUnordered};
use tokio::sync::{Mutex, OwnedSemaphorePermit, mpsc};
use tokio::time::{Instant, Sleep, sleep_until};

use super::Gateway;
use super::clients::WorkerId;
#[cfg(feature = "planted-bugs")]
use super::planted::GatewayBug;
use super::protocol::{
    AgentUpdate, ChannelId, FrameBatch, Hello, RouterSlot, SocketNumber, WorkerFrame,
};
use crate::adapter::Adapter;
use crate::compatibility::Behaviour;
use crate::raft::Persistence;
use awaited_acks::AwaitedAcks;
use cores::key_lease::KeyLease;
use cores::link_phase::{LinkPhase, LinkStep};
use cores::move_plan::MovePlan;
use cores::open_asks::{OpenAsks, TaskAnswer};
use cores::outage::Outage;
use cores::outgoing::Outgoing;
use cores::overload::WorkerLoad;
use cores::routers::Routers;
use cores::sockets::Sockets;
use cores::volatile_order::VolatileOrder;
use pending_changes::PendingChanges;
use used_namespace::UsedNamespace;

/// A worker that returns has not crashed, so its suspects count fewer losses. Otherwise two broken
/// links would make its whole backlog pass one event at a time.
const BROKEN_LINKS_PER_LOSS: u32 = 4;

struct WorkerAgent {
    gateway: Arc<Gateway>,
    /// Random, so that a restarted node does not use it again. A move keeps it.
    id: u64,
    hello: Hello,
    /// The id of the worker in the router of this node.
    worker: WorkerId,
    asks: OpenAsks,
    routers: Routers,
    keys: KeyLease,
    link: LinkPhase,
    moves: MovePlan,
    sockets: Sockets<UsedNamespace>,
    outgoing: Outgoing,
    /// The worker has given this link up, and has another one.
    is_replaced: bool,
    /// The worker's previous agent, while a sliced call of that agent still runs.
    calling_agent: Option<u64>,
    load: WorkerLoad,
    outage: Outage,
    /// When the worker was last told of a filter with the wrong type.
    last_hint: Option<Instant>,
    /// The frames of the worker's last message that are not carried out yet.
    incoming: VecDeque<WorkerFrame>,
    pending: PendingChanges,
    volatile: VolatileOrder,
    /// The tasks in `asks.rs` send their frames for the worker through clones of this.
    answers: mpsc::Sender<TaskAnswer>,
    /// Held during a fetch of many sockets, so that only one of them takes memory.
    large_fetch: Arc<Mutex<()>>,
    /// The awaited answers to `send` frames. The agent polls them before it queues a batch, so
    /// that a client's later events cannot overtake its answer.
    sends: FuturesUnordered<AwaitedAcks>,
    /// The same for `emit` frames. The agent polls them while `outgoing` has capacity.
    emits: FuturesUnordered<AwaitedAcks>,
    /// The server-side events that wait until other nodes have applied the earlier joins.
    server_events: FuturesOrdered<BoxFuture<'static, WorkerFrame>>,
    /// A namespace with direct delivery whose rooms have changed since the last such event.
    changed_direct_rooms: Option<Arc<Adapter>>,
    /// Held during a move for spreading, so that the node does not give away too many workers.
    spreading_turn: Option<OwnedSemaphorePermit>,
    close_timer: Pin<Box<Sleep>>,
}

impl WorkerAgent {
    fn new(gateway: Arc<Gateway>, hello: Hello, answers: mpsc::Sender<TaskAnswer>) -> Self {
        // No incarnation has the number 0, so the agent then ends at once.
        let incarnation = gateway.io.cluster().raft().incarnation().unwrap_or(0);
        Self {
            outage: Outage::new(incarnation, gateway.node.lease),
            gateway,
            id: crate::random::number(),
            hello,
            worker: WorkerId::NONE,
            asks: OpenAsks::default(),
            routers: Routers::default(),
            keys: KeyLease::default(),
            link: LinkPhase::default(),
            moves: MovePlan::default(),
            spreading_turn: None,
            close_timer: Box::pin(sleep_until(Instant::now())),
            sockets: Sockets::new(),
            outgoing: Outgoing::default(),
            last_hint: None,
            server_events: FuturesOrdered::new(),
            changed_direct_rooms: None,
            is_replaced: false,
            calling_agent: None,
            load: WorkerLoad::default(),
            emits: FuturesUnordered::new(),
            incoming: VecDeque::new(),
            pending: PendingChanges::default(),
            volatile: VolatileOrder::default(),
            answers,
            large_fetch: Arc::default(),
            sends: FuturesUnordered::new(),
        }
    }

    fn channel_id(&self) -> ChannelId {
        let slot = self.routers.own_slot();
        ChannelId { node: self.gateway.io.cluster().raft().node_id(), agent: self.id, slot }
    }

    fn take_from_own_router(&mut self) {
        let mut router = self.gateway.router();
        let batch = router.next_batch(self.worker, usize::MAX);
        let count = router.active_workers().count();
        drop(router);
        self.outgoing.report_workers(count);
        self.handle_batch(self.routers.own_slot(), batch);
    }

    fn handle_batch(&mut self, slot: RouterSlot, mut batch: FrameBatch) {
        // Answers that came before these frames go first. No waker is needed, because the task
        // polls again before it sleeps.
        self.finish_steps(&mut Context::from_waker(Waker::noop()));
        self.sockets.report_last_rooms(&batch.updates, &mut self.outgoing);
        self.sockets.admit(&mut batch, |name| {
            let namespace = self.gateway.use_namespace(name);
            let has_recovery = namespace.adapter.recovery().is_some();
            (namespace, has_recovery)
        });
        // A worker that moves sends its `done` to the next agent.
        if batch.losses > 0 && !self.link.is(LinkStep::Moving) {
            let workers = self.gateway.router().active_workers().count();
            let share = if self.hello.replaces.is_some() { BROKEN_LINKS_PER_LOSS } else { 1 };
            self.outgoing.queue_suspect(slot, batch.frames, batch.losses.div_ceil(share), workers);
        } else {
            self.outgoing.queue(Some(slot), batch.frames);
        }
        if !batch.updates.is_empty() {
            batch.updates.into_iter().for_each(|update| self.handle_update(slot, update));
            self.report_changed_connections();
        }
        self.settle_claims();
    }

    fn handle_update(&mut self, slot: RouterSlot, update: AgentUpdate) {
        self.routers.handle_update(slot, &update);
        match update {
            AgentUpdate::Socket { .. } => {}
            AgentUpdate::Connected(number) if self.link.may_act() => self.run_deferred(number),
            // During a move, the next agent runs the deferred actions when it has arrived.
            AgentUpdate::Connected(_) => {}
            #[cfg(feature = "planted-bugs")]
            AgentUpdate::Disconnected(number)
                if GatewayBug::RefusedSocketStays.is_planted()
                    && self.sockets.get(number).is_some_and(|it| !it.phase().is_accepted()) => {}
            AgentUpdate::Disconnected(number) => self.sockets.remove(number, &mut self.outgoing),
            AgentUpdate::Closed(_) => self.link.handle_closed(Instant::now),
            AgentUpdate::Room { socket, room, is_member } => {
                let queued = self.outgoing.message().count;
                self.sockets.handle_room(socket, &room, is_member, &mut self.outgoing);
                // The reports of a sliced call precede the worker's later joins and leaves.
                if self.outgoing.message().count > queued
                    && self.gateway.io.cluster().has(Behaviour::LargeCallsHaveSlices)
                {
                    self.sockets.note_report(socket, &self.outgoing);
                }
            }
            AgentUpdate::Rooms { socket, rooms } => {
                self.sockets.reset_rooms(socket, |known| known.replace(rooms))
            }
            // A late confirmation of `drain` must not count as one of `release`.
            AgentUpdate::Drained if self.link.is(LinkStep::Releasing) => {}
            AgentUpdate::Drained | AgentUpdate::Released => {
                self.link.confirm(slot, &mut self.outgoing)
            }
        }
    }

    /// Carries out the actions that have waited for a socket to connect.
    fn run_deferred(&mut self, number: SocketNumber) {
        let Some(socket) = self.sockets.get_mut(number) else { return };
        for action in socket.take_deferred() {
            self.persistently(|agent| {
                agent.act_on_socket(number, action);
                agent.flush_message();
            });
        }
    }

    /// Runs `propose` so that its changes are persistent and share a log entry.
    fn persistently<R>(&mut self, propose: impl FnOnce(&mut Self) -> R) -> R {
        let proposals = self.gateway.io.cluster().raft().proposals().clone();
        let passes_fence = self.outage.waits_for_quorum();
        let persistence = Persistence { incarnation: self.outage.incarnation(), passes_fence };
        proposals.in_one_entry(persistence, || propose(self))
    }

    fn has_node_ended(&mut self) -> bool {
        self.outage.handle_incarnation(self.gateway.io.cluster().raft().incarnation());
        self.outage.has_node_ended()
    }

    fn open_steps(&self) -> usize {
        self.pending.len() + self.server_events.len()
    }
}
