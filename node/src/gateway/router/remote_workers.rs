//! The router's end of a channel: lets a worker of another node serve clients of this one.

use std::collections::BTreeSet;
use std::sync::Arc;

use tokio::sync::Notify;
use tracing::warn;

use super::WorkerId;
use crate::adapter::EarlyRooms;
use crate::gateway::gaps::Checkpoint;
#[cfg(feature = "planted-bugs")]
use crate::gateway::planted::GatewayBug;
use crate::gateway::protocol::{
    Abilities, AgentCommand, ChannelId, ChannelLoss, FrameBatch, InOrder, Liveness, Notice,
    NoticeContent, SocketNumber, TICK, Unconfirmed, UnsentParts, WorkerCommand, WorkerReply,
    parse_message,
};
use crate::gateway::{FastMap, Gateway};
use crate::protocol::engineio::ServerCause;
use crate::protocol::socketio::Payload;
use crate::raft::{OutOfService, Receipt};
use crate::state::{Incarnation, NodeId, Owner};
use crate::util::fairness::yield_to_ready;
use crate::util::lock::Lock as _;
use crate::util::ticks::every;

/// A further part of a large notice is sent only while fewer notices than this are unconfirmed.
const PARTS_UNDER_WAY: usize = 8;

pub(crate) type RemoteWorkers = FastMap<ChannelId, RemoteWorker>;

pub(crate) struct RemoteWorker {
    id: WorkerId,
    liveness: Liveness,
    /// That of this node when the channel opened.
    own_incarnation: Option<Incarnation>,
    /// The notices with frames, each with the number of its frames.
    frames: Unconfirmed<(usize, Payload)>,
    /// Further frames wait behind these.
    parts: UnsentParts,
    replies: InOrder<Notice>,
    /// The numbers of the waiting notices in `replies` whose acks have passed the earlier notices.
    sent_acks: BTreeSet<u64>,
    wake: Arc<Notify>,
    /// Set when the router closes the worker's clients before the channel ends. It is the receipt
    /// of the notice that tells the agent.
    early_close: Option<Receipt>,
    /// The worker's uncommitted joins and leaves, by their numbers. They end with the channel.
    early_rooms: FastMap<u64, EarlyRooms>,
    /// The highest number of an `EarlyRoomsEnd`. The log can overtake a direct notice.
    last_early_end: u64,
}

impl RemoteWorker {
    /// Whether the worker may have sockets that the router has closed and forgotten.
    pub(super) fn is_unaware_of_close(&self) -> bool {
        #[cfg(feature = "planted-bugs")]
        if GatewayBug::RouterDeniesUntoldClose.is_planted() {
            return false;
        }
        self.early_close.as_ref().is_some_and(|notice| notice.is_pending() || notice.has_failed())
    }
}

impl Gateway {
    /// Handles a notice from an agent. Its replies take effect before this returns, so that acks
    /// keep their place among the packets.
    pub(crate) fn handle_agent_notice(self: &Arc<Self>, notice: Notice) {
        let (mut workers, channel) = (self.remote_workers.locked(), notice.channel);
        let Some(worker) = workers.get_mut(&channel) else {
            return self.handle_offer(&mut workers, notice);
        };
        let id = worker.id;
        match notice.content {
            NoticeContent::EarlyRooms { number, socket, rooms, change } => {
                let handle = self.router().sockets.get(&socket).map(|it| it.socket.clone());
                if let Some(socket) = handle.filter(|_| number > worker.last_early_end) {
                    let early = socket.adapter().count_early(socket.id(), rooms, change);
                    worker.early_rooms.extend(early.map(|early| (number, early)));
                }
                return;
            }
            NoticeContent::EarlyRoomsEnd(number) => {
                worker.last_early_end = worker.last_early_end.max(number);
                return drop(worker.early_rooms.remove(&number));
            }
            _ => {}
        }
        worker.liveness.handle_notice();
        worker.frames.confirm(notice.received);
        if !worker.parts.is_empty() {
            worker.wake.notify_one();
        }
        let mut has_ended = matches!(notice.content, NoticeContent::Closed);
        let mut has_link_ended = false;
        if has_ended && notice.received > 0 {
            let unconfirmed: usize = worker.frames.since(0).map(|(_, (count, _))| count).sum();
            let unreceived = unconfirmed + worker.parts.frames();
            self.route(|router, facts| router.handle_given_up(id, unreceived, facts));
        } else if has_ended {
            self.drop_events_in_doubt(worker);
        }
        if let NoticeContent::OtherConnections(count) = notice.content {
            self.route(|router, _| router.workers.set_other_connections(id, count));
        }
        if let NoticeContent::Replies { number, acks_may_pass, .. } = notice.content {
            let is_early = number > worker.replies.received();
            if acks_may_pass && is_early && worker.sent_acks.insert(number) {
                self.send_acks(&notice);
            }
            worker.replies.insert(number, notice);
        }
        while let Some(Notice { content, text, attachments, .. }) = worker.replies.pop() {
            let is_last = matches!(content, NoticeContent::Replies { is_last: true, .. });
            let frames = parse_message(&text, attachments).into_iter().flatten();
            let has_sent_acks = worker.sent_acks.remove(&(worker.replies.received() - 1));
            let has_failed = matches!(content, NoticeContent::Replies { has_failed: true, .. });
            if has_failed {
                self.route(|router, _| router.fail_connects(id, ServerCause::SocketNotCommitted));
            }
            for command in frames.filter_map(|frame| frame.command) {
                match command {
                    WorkerCommand::Reply(_, WorkerReply::Ack(..)) if has_sent_acks => {}
                    WorkerCommand::Reply(socket, WorkerReply::Ack(_, ack)) if has_failed => {
                        let socket = SocketNumber(socket).without_slot();
                        self.route(|router, _| router.withhold_ack(socket, ack));
                    }
                    WorkerCommand::OfAgent(AgentCommand::Suspend(keys)) => {
                        self.router().suspend_worker(id, keys)
                    }
                    WorkerCommand::OfAgent(AgentCommand::State { arrival, part, is_last }) => {
                        has_ended |= !self.add_state(arrival, &part, is_last);
                    }
                    WorkerCommand::OfAgent(AgentCommand::Checkpoint(id, link)) => {
                        let incarnation = worker.liveness.incarnation();
                        let owner = Owner { node: channel.node, incarnation };
                        let cluster = self.io.cluster();
                        cluster.spawn(Checkpoint { id, owner, link }.watch(cluster.clone()));
                    }
                    other => self.route(|router, facts| router.handle_command(id, other, facts)),
                }
            }
            if has_failed {
                self.route(|router, _| router.handle_failure(id));
            }
            if is_last {
                self.route(|router, _| router.drain_worker(id));
                if self.router().workers.has_ended_link_itself(id) {
                    self.note_end_of_link(channel.agent);
                }
                has_link_ended = true;
            }
            if matches!(content, NoticeContent::Replies { needs_confirmation: true, .. }) {
                let received = worker.replies.received();
                self.notify(channel.node, channel, received, NoticeContent::Heartbeat);
            }
        }
        if has_ended || has_link_ended {
            self.close_channel(&mut workers, channel, has_link_ended);
        }
    }

    fn send_acks(&self, notice: &Notice) {
        for frame in parse_message(&notice.text, notice.attachments.clone()).into_iter().flatten() {
            if let Some(WorkerCommand::Reply(socket, WorkerReply::Ack(answer, ack))) = frame.command
            {
                let socket = SocketNumber(socket).without_slot();
                self.route(|router, _| router.send_ack(socket, ack, answer));
            }
        }
    }

    /// Handles the first notice of a channel.
    fn handle_offer(self: &Arc<Self>, workers: &mut RemoteWorkers, notice: Notice) {
        let channel = notice.channel;
        let NoticeContent::Offer { incarnation, abilities, namespaces, resumes } = notice.content
        else {
            return self.refuse_notice(channel.node, &notice);
        };
        // The worker would get clients, but none of their frames. The agent repeats its offer.
        if !self.io.cluster().is_connected_to(channel.node) {
            return;
        }
        let linked = self.link_worker(workers, channel, abilities, namespaces, resumes);
        let Some((id, wake)) = linked else {
            return self.notify(channel.node, channel, 0, NoticeContent::Closed);
        };
        let worker = RemoteWorker {
            id,
            liveness: Liveness::of_agent(incarnation),
            own_incarnation: self.io.cluster().raft().incarnation(),
            frames: Unconfirmed::new(),
            parts: UnsentParts::default(),
            replies: InOrder::new(),
            sent_acks: BTreeSet::new(),
            wake: wake.clone(),
            early_close: None,
            early_rooms: FastMap::default(),
            last_early_end: 0,
        };
        workers.insert(channel, worker);
        self.io.cluster().spawn(self.clone().run_channel(channel, wake));
    }

    /// Gives a worker to the router. After a move, also closes the channel to its old agent.
    pub(crate) fn link_worker(
        &self,
        workers: &mut RemoteWorkers,
        channel: ChannelId,
        abilities: Abilities,
        namespaces: Vec<String>,
        has_moved: bool,
    ) -> Option<(WorkerId, Arc<Notify>)> {
        let (id, wake) = self.router().link_worker(channel, abilities, has_moved)?;
        *self.last_loss.locked() = None;
        self.route(|router, _| router.workers.set_details(id, abilities, namespaces));
        for (old, _) in workers.extract_if(|_, worker| worker.id == id) {
            self.notify(old.node, old, 0, NoticeContent::Closed);
        }
        Some((id, wake))
    }

    /// The channel to this agent of another node.
    pub(crate) fn channel_of(&self, agent: u64) -> Option<ChannelId> {
        self.remote_workers.locked().keys().find(|channel| channel.agent == agent).copied()
    }

    /// The number of workers at this node that take clients.
    pub(crate) fn own_worker_count(&self) -> usize {
        self.router().workers.active().filter(|worker| !worker.queue.is_remote).count()
    }

    pub(crate) fn worker_count_at(&self, node: NodeId) -> usize {
        self.remote_workers.locked().keys().filter(|channel| channel.node == node).count()
    }

    pub(crate) fn workers_of_lapsed_peers(&self) -> Vec<WorkerId> {
        let lapsed = self.io.cluster().lapsed_peers();
        let workers = self.remote_workers.locked();
        let of_lapsed = workers.iter().filter(|(channel, _)| lapsed.contains(&channel.node));
        of_lapsed.map(|(_, worker)| worker.id).collect()
    }

    pub(super) fn has_staying_worker_at(&self, node: NodeId) -> bool {
        let workers = self.remote_workers.locked();
        let router = self.router();
        let stays = |id| router.workers.get(id).is_some_and(|it| it.queue.stays());
        workers.iter().any(|(channel, worker)| channel.node == node && stays(worker.id))
    }

    /// A channel ends without a count of the frames that its worker has got. The last `done` may
    /// then be in a part of the log that this node has missed, for example with a hung disk.
    fn drop_events_in_doubt(&self, worker: &RemoteWorker) {
        let raft = self.io.cluster().raft();
        let has_ended = worker.own_incarnation.is_some_and(|it| Some(it) != raft.incarnation());
        // With a broken link to a follower, the log still arrives.
        let is_stalled =
            !matches!(*raft.out_of_service().borrow(), None | Some(OutOfService::BrokenLink));
        if has_ended || is_stalled {
            self.route(|router, facts| router.drop_unconfirmed_events(worker.id, facts));
        }
    }

    /// `has_link_ended` says that the agent has lost its worker, and not this node the agent.
    fn close_channel(&self, workers: &mut RemoteWorkers, channel: ChannelId, has_link_ended: bool) {
        if let Some(worker) = workers.remove(&channel) {
            self.route(|router, facts| router.remove_worker(worker.id, has_link_ended, facts));
            self.notify(channel.node, channel, 0, NoticeContent::Closed);
        }
    }

    /// Checks the channels at once when a node refuses connections, or a worker has a new link.
    pub(crate) async fn watch_broken_channels(self: Arc<Self>) {
        loop {
            tokio::select! {
                () = self.io.cluster().next_refusal() => {}
                () = self.signals.channel_check_due.notified() => {}
            }
            for (channel, worker) in &mut *self.remote_workers.locked() {
                self.check_stream(*channel, worker);
            }
        }
    }

    /// Returns whether this node can send to the agent.
    fn check_stream(&self, channel: ChannelId, worker: &mut RemoteWorker) -> bool {
        let id = worker.id;
        let cluster = self.io.cluster();
        let is_up = cluster.is_connected_to(channel.node);
        let is_refused = cluster.is_refused_by(channel.node);
        if !is_up && self.route(|it, facts| it.handle_broken_channel(id, is_refused, facts)) {
            let peer_name = self.peer_name(channel.node);
            warn!(peer = channel.node, peer_name, "closing the clients of an unreachable worker");
            // The agent may still live. Without this notice, `check_channel` tells it later.
            worker.early_close = Some(self.propose_closed(channel.node, channel, 0, None));
        }
        is_up
    }

    /// Sends frames and heartbeats until the channel ends.
    async fn run_channel(self: Arc<Self>, channel: ChannelId, wake: Arc<Notify>) {
        let mut ticks = every(TICK);
        loop {
            let is_tick = tokio::select! {
                () = wake.notified() => false,
                _ = ticks.tick() => true,
            };
            yield_to_ready().await;
            let mut workers = self.remote_workers.locked();
            // A worker that has moved away and back has a new task for the same channel.
            let worker = workers.get_mut(&channel).filter(|it| Arc::ptr_eq(&it.wake, &wake));
            let Some(worker) = worker else { return };
            if !is_tick {
                self.send_frames(channel, worker);
            } else if let Some(cause) = self.check_channel(channel, worker) {
                let peer_name = self.peer_name(channel.node);
                warn!(peer = channel.node, peer_name, %cause, "lost the node of a worker");
                self.drop_events_in_doubt(worker);
                return self.close_channel(&mut workers, channel, false);
            }
        }
    }

    fn send_frames(&self, channel: ChannelId, worker: &mut RemoteWorker) {
        if !worker.parts.is_empty() {
            return self.send_parts(channel, worker);
        }
        let FrameBatch { frames, updates, losses } = self.router().next_batch(worker.id);
        if frames.count == 0 && updates.is_empty() {
            return;
        }
        let number = worker.frames.next_number();
        let content = NoticeContent::Frames { number, count: frames.count, updates, losses };
        let notice = Notice::new(channel, worker.replies.received(), content);
        let payload = notice.with(frames.text, frames.attachments).encode();
        if let Some(parts) = UnsentParts::of(&payload, frames.count) {
            worker.parts = parts;
            return self.send_parts(channel, worker);
        }
        worker.frames.push((frames.count, payload.clone()));
        self.io.cluster().send_notice(channel.node, None, payload);
    }

    fn send_parts(&self, channel: ChannelId, worker: &mut RemoteWorker) {
        while !worker.parts.is_empty() && worker.frames.len() < PARTS_UNDER_WAY {
            let (part, frames) = worker.parts.take();
            let is_last = worker.parts.is_empty();
            let content = NoticeContent::Part { number: worker.frames.next_number(), is_last };
            let notice = Notice::new(channel, worker.replies.received(), content);
            let payload = notice.with("", vec![part]).encode();
            worker.frames.push((frames, payload.clone()));
            self.io.cluster().send_notice(channel.node, None, payload);
            if is_last {
                worker.wake.notify_one();
            }
        }
    }

    /// Sends a heartbeat, and repeats lost frames. Returns the cause if the worker is lost.
    ///
    /// A broken stream between the nodes does not make the worker lost at once: the log may still
    /// bring actions of the worker, with the `done` for their events.
    fn check_channel(&self, channel: ChannelId, worker: &mut RemoteWorker) -> Option<ChannelLoss> {
        let cluster = self.io.cluster();
        let is_reachable = self.check_stream(channel, worker);
        if is_reachable && worker.early_close.is_some() {
            return Some(ChannelLoss::Refused);
        }
        let is_taken_out = cluster.raft().is_peer_taken_out(channel.node);
        let takes_clients = is_reachable && !is_taken_out;
        self.route(|router, facts| router.set_reachable(worker.id, takes_clients, facts));
        self.notify(channel.node, channel, worker.replies.received(), NoticeContent::Heartbeat);
        let is_late =
            cluster.may_have_backlog_from(channel.node) && worker.liveness.excuse_silence();
        if is_late || cluster.has_backlog_to(channel.node) {
            worker.frames.postpone_resend();
        }
        if worker.frames.handle_tick(is_reachable) {
            for (_, (_, payload)) in worker.frames.since(0) {
                cluster.send_notice(channel.node, None, payload.clone());
            }
        }
        let alive = cluster.raft().read_state(|state| state.alive(channel.node));
        let stuck = worker.frames.is_stuck().then_some(ChannelLoss::Stuck);
        let cut = worker.liveness.handle_link(is_reachable, is_taken_out);
        worker.liveness.handle_tick(alive).or(cut).or(stuck)
    }
}
