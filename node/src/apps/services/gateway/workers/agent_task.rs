//! The task of an agent: waits for the worker, the routers, the cluster and the clock.

use std::collections::BTreeSet;
use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use futures_util::{FutureExt as _, StreamExt as _};
use serde_json::json;
use tokio::sync::{Notify, mpsc};
use tokio::time::{Instant, Interval};
use tracing::{info, warn};

use super::worker_stream::{StreamEnd, WorkerMessage, WorkerStream};
use super::{AgentPhase, Listing, WorkerAgent};
use crate::apps::services::gateway::protocol::{
    Frames, Hello, Notice, OWN_SLOT, TICK, VERSION, parse_message,
};
use crate::apps::services::gateway::{Gateway, Placement, lock, ticks};
use crate::fairness::yield_to_ready;
use crate::metrics::worker_metrics::LINKS_REFUSED;
use crate::state::{FeatureLevel, NodeId};

/// How many notices may wait for an agent. Further ones are dropped, and their routers repeat
/// them.
const QUEUED_NOTICES: usize = 4096;

/// How many answers may wait for an agent. The tasks with further ones wait.
const QUEUED_ANSWERS: usize = 64;

/// The agent stops reading from a worker that has this many pending changes. Otherwise a fast
/// worker would fill the proposal queue and lose emits.
const MAX_PENDING_CHANGES: usize = 4096;
/// While the node's proposal queue has this size, the agent reads only if none of its own changes
/// is pending.
const MAX_PROPOSED_BYTES: usize = 4 << 20;

/// The sources of work for an agent, other than its worker.
struct AgentInputs {
    router: Arc<Notify>,
    notices: mpsc::Receiver<(NodeId, Notice)>,
    answers: mpsc::Receiver<Frames>,
    ticks: Interval,
}

/// Serves a worker until its stream has ended and other workers can take over.
pub(super) async fn run(gateway: Arc<Gateway>, hello: Hello, mut stream: WorkerStream) {
    let (notice_sender, notices) = mpsc::channel(QUEUED_NOTICES);
    let (answer_sender, answers) = mpsc::channel(QUEUED_ANSWERS);
    let mut agent = WorkerAgent::new(gateway.clone(), hello, answer_sender);
    let mut inputs = AgentInputs { router: Arc::default(), notices, answers, ticks: ticks(TICK) };
    if let Err(end) = agent.list().await {
        LINKS_REFUSED.add(1);
        warn!(worker = agent.hello.name, reason = %end, "worker cannot connect");
        tokio::join!(stream.close(end), agent.finish(inputs));
        return;
    }
    (agent.worker, inputs.router) = gateway.router().add_worker(
        agent.id,
        OWN_SLOT,
        agent.hello.allow_request,
        agent.hello.kept_adapter,
    );
    gateway.router().set_takes_presence(agent.worker, agent.hello.presence);
    gateway.router().set_namespaces(agent.worker, agent.hello.namespaces.clone());
    lock(&gateway.agents).insert(agent.id, notice_sender);
    info!(worker = agent.hello.name, "worker has connected");
    agent.welcome();
    agent.renew_lease();
    agent.check_channels();
    let Err(end) = agent.serve(&mut stream, &mut inputs).await;
    if matches!(agent.phase, AgentPhase::Releasing(_)) {
        info!(worker = agent.hello.name, "worker has left");
    } else {
        warn!(worker = agent.hello.name, reason = %end, "worker is lost");
    }
    tokio::join!(stream.close(end), agent.finish(inputs));
    lock(&gateway.agents).remove(&agent.id);
}

impl WorkerAgent {
    fn welcome(&mut self) {
        let Gateway { config, node, .. } = &*self.gateway;
        let mut features = vec![
            "sessions",
            "presence",
            "namespaces",
            "own_sockets",
            "except_sockets",
            "confirmed_rooms",
        ];
        // The node of each client must act on this one.
        if self.gateway.level() >= FeatureLevel::SIXTH {
            features.push("kept_adapter");
        }
        let welcome = json!({
            "version": VERSION,
            "node": node.name,
            "port": node.client_port,
            "tls": node.tls.is_some(),
            "path": node.client_path,
            "heartbeat_ms": config.heartbeat().as_millis() as u64,
            "timeout_ms": config.worker_timeout.as_millis() as u64,
            "max_message_bytes": config.max_message_bytes,
            "max_data_bytes": config.max_data_bytes,
            "features": features,
            "compatibility": node.compatibility,
            "presence": node.notifies_workers,
            "placement": node.placement.as_ref().map(Placement::kind),
            "settings": node.settings,
        });
        self.queue_frame("welcome", format_args!("{welcome}"));
    }

    async fn serve(
        &mut self,
        stream: &mut WorkerStream,
        inputs: &mut AgentInputs,
    ) -> Result<std::convert::Infallible, StreamEnd> {
        let mut pings = ticks(self.gateway.config.heartbeat());
        let mut stopping = pin!(self.gateway.stopping.clone().cancelled_owned().fuse());
        loop {
            if self.outage.has_node_ended {
                return Err(StreamEnd::NodeEnded);
            }
            let has_capacity = self.has_capacity();
            tokio::select! {
                progress = poll_fn(|context| self.poll_worker(context, stream, has_capacity)) => {
                    progress?;
                }
                () = inputs.router.notified(), if has_capacity => {
                    // The other connections that are ready add their events to the same message.
                    yield_to_ready().await;
                    self.take_from_own_router();
                }
                Some((from, notice)) = inputs.notices.recv() => self.handle_notice(from, notice),
                Some(frames) = inputs.answers.recv(), if has_capacity => self.queue(None, frames),
                _ = inputs.ticks.tick() => {
                    self.handle_tick();
                    self.renew_lease();
                    self.check_claims();
                    self.list().await?;
                }
                _ = pings.tick() => stream.ping(self.may_read())?,
                () = &mut stopping => self.queue_frame("stopping", format_args!("")),
            }
        }
    }

    fn handle_tick(&mut self) {
        self.has_node_ended();
        self.check_quorum();
        self.retry_unlisting();
        self.check_channels();
    }

    /// Writes to the worker, and carries out its next message. Ready after a message. Also ready
    /// when `has_capacity` has changed, because the caller must then evaluate its `select!` again.
    fn poll_worker(
        &mut self,
        context: &mut Context<'_>,
        stream: &mut WorkerStream,
        has_capacity: bool,
    ) -> Poll<Result<(), StreamEnd>> {
        self.finish_steps(context);
        // After a failed write, the last messages of the worker are still read. Then the read
        // fails.
        let _ = if self.may_write() {
            stream.poll_write(context, &mut self.outgoing)
        } else {
            stream.poll_write(context, &mut Frames::default())
        };
        if self.outage.has_node_ended {
            return Poll::Ready(Err(StreamEnd::NodeEnded));
        }
        if self.may_read()
            && let Poll::Ready(message) = stream.poll_message(context)
        {
            let WorkerMessage { text, attachments, .. } = message?;
            self.incoming.extend(parse_message(&text, attachments).ok_or(StreamEnd::Malformed)?);
            self.run_incoming();
            return Poll::Ready(Ok(()));
        }
        let is_idle = !self.queue_stale_rooms() && has_capacity == self.has_capacity();
        if is_idle { Poll::Pending } else { Poll::Ready(Ok(())) }
    }

    /// Runs the pending steps that are ready, and the frames that waited for them. Then queues the
    /// answers to `send` that have arrived.
    pub(super) fn finish_steps(&mut self, context: &mut Context<'_>) {
        while let Poll::Ready((step, outcome)) = self.pending.poll_next(context) {
            self.finish_step(step, outcome);
            self.run_incoming();
        }
        while !self.sends.is_empty()
            && let Poll::Ready(Some(frames)) = self.sends.poll_next_unpin(context)
        {
            self.queue(None, frames);
        }
    }

    fn may_read(&self) -> bool {
        let proposed_bytes = || {
            let (_changes, bytes) = self.gateway.io.cluster().raft().proposals().queued();
            bytes
        };
        self.incoming.is_empty()
            && self.pending.len() < MAX_PENDING_CHANGES
            && (self.pending.is_empty() || proposed_bytes() < MAX_PROPOSED_BYTES)
    }

    /// Completes the worker's actions, so that those of the next worker follow them. Then tells
    /// all routers that the worker is gone, until they confirm it or are lost.
    async fn finish(&mut self, mut inputs: AgentInputs) {
        inputs.answers.close();
        self.gateway.router().drain_worker(self.worker);
        while !self.pending.is_empty() {
            let finished = poll_fn(|context| {
                self.finish_steps(context);
                if self.pending.is_empty() { Poll::Ready(()) } else { Poll::Pending }
            });
            tokio::select! {
                () = finished => {}
                _ = inputs.ticks.tick() => self.check_quorum(),
            }
        }
        self.gateway.router().remove_worker(self.worker, Instant::now());
        self.phase = AgentPhase::Releasing(BTreeSet::new());
        self.given_up.clear();
        self.unlist(self.keys_free_at());
        self.retry_unlisting();
        // Otherwise each router sees the end of this node in its log, behind the last replies.
        if !self.has_node_ended() {
            self.channels
                .values_mut()
                .for_each(|channel| channel.finish(self.gateway.io.cluster()));
        }
        self.channels.retain(|_, channel| channel.is_open);
        while !self.channels.is_empty() || self.must_retry_unlisting() {
            tokio::select! {
                Some((from, notice)) = inputs.notices.recv() => self.handle_notice(from, notice),
                _ = inputs.ticks.tick() => self.handle_tick(),
            }
        }
    }

    /// The end of a node that stops frees the keys of its workers, too.
    fn must_retry_unlisting(&self) -> bool {
        matches!(self.listing, Listing::Leaving { .. }) && !self.gateway.stopping.is_cancelled()
    }
}
