//! The router's end of a channel: lets a worker of another node serve clients of this one.

use std::sync::Arc;

use tokio::sync::Notify;
use tokio::time::Instant;
use tracing::warn;

use super::WorkerId;
use crate::apps::services::gateway::protocol::{
    ChannelId, ChannelLoss, FrameBatch, InOrder, Liveness, Notice, NoticeContent, SocketNumber,
    TICK, Unconfirmed, WorkerCommand, WorkerReply, parse_message,
};
use crate::apps::services::gateway::{FastMap, Gateway, lock, ticks};
use crate::fairness::yield_to_ready;
use crate::socketio::Payload;

pub(crate) type RemoteWorkers = FastMap<ChannelId, RemoteWorker>;

pub(crate) struct RemoteWorker {
    id: WorkerId,
    liveness: Liveness,
    /// The notices with frames, each with the number of its frames.
    frames: Unconfirmed<(usize, Payload)>,
    replies: InOrder<Notice>,
}

impl Gateway {
    /// Handles a notice from an agent. Its replies take effect before this returns, so that acks
    /// keep their place among the packets.
    pub(crate) fn handle_agent_notice(self: &Arc<Self>, notice: Notice) {
        let (mut workers, channel) = (lock(&self.remote_workers), notice.channel);
        let Some(worker) = workers.get_mut(&channel) else {
            let NoticeContent::Offer {
                incarnation,
                checks_requests,
                takes_presence,
                namespaces,
                kept_adapter,
            } = notice.content
            else {
                return self.refuse_notice(channel.node, &notice);
            };
            let (id, wake) = self.router().add_worker(
                channel.agent,
                channel.slot,
                checks_requests,
                kept_adapter,
            );
            self.router().set_takes_presence(id, takes_presence);
            self.router().set_namespaces(id, namespaces);
            let (frames, replies) = (Unconfirmed::new(), InOrder::new());
            workers.insert(
                channel,
                RemoteWorker { id, liveness: Liveness::of_agent(incarnation), frames, replies },
            );
            return self.io.cluster().spawn(self.clone().run_channel(channel, wake));
        };
        worker.liveness.handle_notice();
        worker.frames.confirm(notice.received);
        let mut has_ended = matches!(notice.content, NoticeContent::Closed);
        if has_ended && notice.received > 0 {
            let unreceived = worker.frames.since(0).map(|(_, (count, _))| count).sum();
            self.router().handle_given_up(worker.id, unreceived);
        }
        if let NoticeContent::Replies { number, .. } = notice.content {
            worker.replies.insert(number, notice);
        }
        while let Some(Notice { content, text, attachments, .. }) = worker.replies.pop() {
            let is_last = matches!(content, NoticeContent::Replies { is_last: true, .. });
            let frames = parse_message(&text, attachments).into_iter().flatten();
            let has_failed = matches!(content, NoticeContent::Replies { has_failed: true, .. });
            for command in frames.filter_map(|frame| frame.command) {
                match command {
                    WorkerCommand::Reply(socket, WorkerReply::Ack(_, ack)) if has_failed => {
                        self.router().withhold_ack(SocketNumber(socket).without_slot(), ack);
                    }
                    command => self.router().handle_command(worker.id, command, Instant::now),
                }
            }
            if has_failed {
                self.router().handle_failure(worker.id);
            }
            if is_last {
                self.router().drain_worker(worker.id);
                has_ended = true;
            }
            if matches!(content, NoticeContent::Replies { needs_confirmation: true, .. }) {
                self.notify(
                    channel.node,
                    channel,
                    worker.replies.received(),
                    NoticeContent::Heartbeat,
                );
            }
        }
        if has_ended {
            self.close_channel(&mut workers, channel);
        }
    }

    fn close_channel(&self, workers: &mut RemoteWorkers, channel: ChannelId) {
        if let Some(worker) = workers.remove(&channel) {
            self.router().remove_worker(worker.id, Instant::now());
            self.notify(channel.node, channel, 0, NoticeContent::Closed);
        }
    }

    /// Sends frames and heartbeats until the channel ends.
    async fn run_channel(self: Arc<Self>, channel: ChannelId, wake: Arc<Notify>) {
        let mut ticks = ticks(TICK);
        loop {
            let is_tick = tokio::select! {
                () = wake.notified() => false,
                _ = ticks.tick() => true,
            };
            yield_to_ready().await;
            let mut workers = lock(&self.remote_workers);
            let Some(worker) = workers.get_mut(&channel) else { return };
            if !is_tick {
                self.send_frames(channel, worker);
            } else if let Some(cause) = self.check_channel(channel, worker) {
                let peer_name = self.peer_name(channel.node);
                warn!(peer = channel.node, peer_name, %cause, "lost the node of a worker");
                return self.close_channel(&mut workers, channel);
            }
        }
    }

    fn send_frames(&self, channel: ChannelId, worker: &mut RemoteWorker) {
        let FrameBatch { frames, updates } = self.router().next_batch(worker.id);
        if frames.count == 0 && updates.is_empty() {
            return;
        }
        let content = NoticeContent::Frames {
            number: worker.frames.next_number(),
            count: frames.count,
            updates,
        };
        let notice = Notice::new(channel, worker.replies.received(), content);
        let payload = notice.with(frames.text, frames.attachments).encode(self.level());
        worker.frames.push((frames.count, payload.clone()));
        self.io.cluster().send_notice(channel.node, None, payload);
    }

    /// Sends a heartbeat, and repeats lost frames. Returns the cause if the worker is lost.
    ///
    /// A broken stream between the nodes does not make the worker lost at once: the log may still
    /// bring actions of the worker, with the `done` for their events.
    fn check_channel(&self, channel: ChannelId, worker: &mut RemoteWorker) -> Option<ChannelLoss> {
        let cluster = self.io.cluster();
        let is_reachable = cluster.is_connected_to(channel.node);
        self.router().set_reachable(worker.id, is_reachable);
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
        worker.liveness.handle_tick(alive)
    }
}
