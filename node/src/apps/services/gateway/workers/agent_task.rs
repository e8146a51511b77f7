//! The task of an agent: waits for the worker, the routers, the cluster and the clock.

use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use futures_util::{FutureExt as _, StreamExt as _};
use serde_json::{Value, json};
use tokio::sync::{Notify, mpsc};
use tokio::time::{Instant, Interval};
use tracing::{debug, info, warn};

use super::WorkerAgent;
use super::agent_state::AgentState;
use super::cores::key_lease::Listing;
use super::cores::link_phase::LinkStep;
use super::cores::open_asks::TaskAnswer;
use super::pending_changes::PendingStep;
use super::worker_stream::{EndCause, StreamEnd, WorkerMessage, WorkerStream};
use crate::apps::services::gateway::clients::WorkerId;
use crate::apps::services::gateway::placement::Placement;
use crate::apps::services::gateway::protocol::{
    AgentCommand, FIRST_SLOT, Frames, Hello, Notice, TICK, VERSION, WorkerCommand, WorkerFrame,
    parse_message,
};
use crate::apps::services::gateway::{AgentEntry, Gateway, lock, ticks};
use crate::compatibility::Behaviour;
use crate::fairness::yield_to_ready;
use crate::metrics::worker_metrics::LINKS_REFUSED;
use crate::raft::Status;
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

/// A worker may give its node up after this much more silence than `cluster.lease`.
const SILENCE_MARGIN: Duration = Duration::from_secs(2);

/// The sources of work for an agent, other than its worker.
pub(super) struct AgentInputs {
    pub(super) router: Arc<Notify>,
    pub(super) notices: mpsc::Receiver<(NodeId, Notice)>,
    pub(super) answers: mpsc::Receiver<TaskAnswer>,
    pub(super) ticks: Interval,
}

/// Serves a worker until its stream has ended, and other workers or another agent can take over.
pub(super) async fn run(gateway: Arc<Gateway>, hello: Hello, mut stream: WorkerStream) {
    let replaced = hello.replaces.as_ref().and_then(|link| link.parse().ok());
    if let Some(agent) = replaced {
        gateway.replace_link(agent);
    }
    let mut state = None;
    let mut arrival = None;
    if let Some(ticket) = &hello.ticket {
        match gateway.receive_worker(ticket, &hello.namespaces, &mut stream).await {
            Ok((received, listed)) => {
                state = Some(received);
                arrival = Some(listed);
            }
            Err(end) => {
                debug!(worker = hello.name, reason = %end, "worker does not move to this node");
                return stream.close(end).await;
            }
        }
    }
    let (notice_sender, notices) = mpsc::channel(QUEUED_NOTICES);
    let (answer_sender, answers) = mpsc::channel(QUEUED_ANSWERS);
    let mut agent = WorkerAgent::new(gateway.clone(), hello, answer_sender);
    let mut inputs = AgentInputs { router: Arc::default(), notices, answers, ticks: ticks(TICK) };
    match agent.start(state).await {
        Ok(wake) => inputs.router = wake,
        Err(end) => {
            LINKS_REFUSED.add(1);
            warn!(worker = agent.hello.name, reason = %end, "worker cannot connect");
            tokio::join!(stream.close(end), agent.finish(inputs, EndCause::Other));
            return;
        }
    }
    let entry = AgentEntry {
        notices: notice_sender,
        report: None,
        awaited_acks: 0,
        #[cfg(feature = "planted-bugs")]
        leftovers: Vec::new(),
    };
    lock(&gateway.agents).insert(agent.id, entry);
    drop(arrival);
    agent.report_load(Duration::ZERO);
    agent.renew_lease();
    agent.check_channels();
    agent.follow_call_of(replaced);
    if let Some(previous) = replaced {
        agent.report_survivor(previous);
    }
    let served = agent.serve(&mut stream, &mut inputs).await;
    let has_left = agent.link.is(LinkStep::Releasing);
    let moving = match served {
        Ok(()) => agent.end_old_link(&mut stream, &mut inputs).await,
        Err(end) => Err(end),
    };
    agent.publish(None);
    match moving {
        Ok(state) => {
            let ((), moved) = tokio::join!(
                stream.close(StreamEnd::Closed),
                agent.complete_move(state, &mut inputs)
            );
            if let Err(end) = moved {
                warn!(worker = agent.hello.name, reason = %end, "worker is lost");
            }
            agent.finish(inputs, EndCause::Other).await;
        }
        Err(end) => {
            if has_left {
                info!(worker = agent.hello.name, "worker has left");
            } else {
                warn!(worker = agent.hello.name, reason = %end, "worker is lost");
            }
            let cause = end.cause();
            tokio::join!(stream.close(end), agent.finish(inputs, cause));
        }
    }
    lock(&gateway.agents).remove(&agent.id);
}

impl Gateway {
    /// The content of `welcome` for the worker of this agent.
    pub(super) fn welcome(&self, agent: u64, namespaces: &[String]) -> Value {
        let Self { config, node, .. } = self;
        let mut features = vec![
            "sessions",
            "presence",
            "namespaces",
            "own_sockets",
            "except_sockets",
            "confirmed_rooms",
            "reports",
            "direct",
            "outbox",
        ];
        // The node of each client must act on this one.
        if self.level() >= FeatureLevel::SIXTH {
            features.push("kept_adapter");
        }
        let mut welcome = json!({
            "version": VERSION,
            "node": node.name,
            "link": agent.to_string(),
            "port": node.client_port,
            "tls": node.tls.is_some(),
            "path": node.client_path,
            "proxy_secret": node.proxy_secret,
            "heartbeat_ms": config.heartbeat().as_millis() as u64,
            "timeout_ms": config.worker_timeout.as_millis() as u64,
            "max_message_bytes": config.max_message_bytes,
            "max_data_bytes": config.max_data_bytes,
            "features": features,
            "compatibility": node.compatibility,
            "presence": node.notifies_workers,
            "placement": node.placement.as_ref().map(Placement::kind),
            "settings": node.settings_for(namespaces),
        });
        if self.io.cluster().has(Behaviour::SilentNodeIsLeft) {
            welcome["silence_ms"] = ((node.lease + SILENCE_MARGIN).as_millis() as u64).into();
        }
        welcome
    }
}

impl WorkerAgent {
    /// Lists the worker, and gives it to the router of this node. `state` is that of its previous
    /// agent, if it has moved here. Returns what that router wakes.
    async fn start(&mut self, state: Option<AgentState>) -> Result<Arc<Notify>, StreamEnd> {
        let has_moved = state.is_some();
        if let Some(state) = state {
            self.import_state(state);
            if self.hello.lease && self.gateway.node.placement.is_some() {
                // The worker may still have the longest lease, from its previous node.
                self.keys.renew(Duration::MAX, Instant::now());
            }
        }
        self.list().await?;
        let (id, wake) = if has_moved {
            let resumed = self.gateway.resume_own_worker(self.id, self.routers.own_slot());
            resumed.ok_or(StreamEnd::MoveFailed)?
        } else {
            let welcome = self.gateway.welcome(self.id, &self.hello.namespaces);
            self.outgoing.queue_frame("welcome", format_args!("{welcome}"));
            self.gateway.router().add_worker(self.id, FIRST_SLOT, self.hello.abilities())
        };
        self.worker = id;
        self.gateway.router().set_abilities(id, self.hello.abilities());
        self.gateway.router().set_namespaces(id, self.hello.namespaces.clone());
        info!(worker = self.hello.name, has_moved, "worker has connected");
        Ok(wake)
    }

    /// Returns `Ok` when the worker moves, and all routers hold it.
    async fn serve(
        &mut self,
        stream: &mut WorkerStream,
        inputs: &mut AgentInputs,
    ) -> Result<(), StreamEnd> {
        let mut pings = ticks(self.gateway.config.heartbeat());
        let mut stopping = pin!(self.gateway.stopping.clone().cancelled_owned().fuse());
        while !self.link.is_held() {
            if self.outage.has_node_ended() {
                return Err(StreamEnd::NodeEnded);
            }
            if self.is_replaced {
                return Err(StreamEnd::Replaced);
            }
            self.check_arrival();
            let has_capacity = self.outgoing.has_capacity();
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
                Some(answer) = inputs.answers.recv(), if has_capacity => {
                    self.asks.handle_answer(answer, &mut self.outgoing);
                }
                _ = inputs.ticks.tick() => {
                    self.handle_tick();
                    self.check_link()?;
                    self.renew_lease();
                    self.check_claims();
                    self.outgoing.handle_tick(self.may_read() && self.may_write());
                    self.run_incoming();
                    self.check_move(stream);
                    self.report_load(self.gateway.config.heartbeat() * stream.late_pongs());
                    self.list().await?;
                }
                _ = pings.tick() => {
                    stream.ping(self.may_read(), self.gateway.config.pings_until_lost())?;
                }
                () = &mut stopping => {
                    // A node that has just started must get its offer, so that it can take the worker.
                    self.check_channels();
                    self.ask_to_leave();
                }
            }
        }
        Ok(())
    }

    /// Fails if this node must not keep the link.
    pub(super) fn check_link(&self) -> Result<(), StreamEnd> {
        if self.outage.has_node_ended() {
            Err(StreamEnd::NodeEnded)
        } else if self.is_replaced {
            Err(StreamEnd::Replaced)
        } else if self.gateway.io.cluster().raft().is_out_of_service() {
            Err(StreamEnd::OutOfService)
        } else {
            Ok(())
        }
    }

    pub(super) fn handle_tick(&mut self) {
        self.has_node_ended();
        self.check_quorum();
        self.follow_call_of(self.calling_agent);
        self.pending.order.handle_tick();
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
        self.poll_closes(context);
        while !self.emits.is_empty()
            && self.outgoing.has_capacity()
            && let Poll::Ready(Some((frames, rest))) = self.emits.poll_next_unpin(context)
        {
            self.outgoing.queue(None, frames);
            self.emits.extend(rest);
        }
        let was_full = !self.outgoing.has_capacity();
        // After a failed write, the last messages of the worker are still read. Then the read
        // fails.
        let _ = if self.may_write() {
            stream.poll_write(context, self.outgoing.message())
        } else {
            stream.poll_write(context, &mut Frames::default())
        };
        if self.outage.has_node_ended() {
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
        // The write may have made room for answers that were not polled above.
        let has_stalled = was_full && self.outgoing.has_capacity();
        let is_idle = !self.sockets.queue_stale_rooms(&mut self.outgoing)
            && has_capacity == self.outgoing.has_capacity()
            && !has_stalled
            && !self.link.is_held();
        if is_idle { Poll::Pending } else { Poll::Ready(Ok(())) }
    }

    /// Runs the pending steps that are ready, and the frames that waited for them. Then queues the
    /// answers to `send` that have arrived.
    pub(super) fn finish_steps(&mut self, context: &mut Context<'_>) {
        loop {
            if let Poll::Ready((step, outcome)) = self.pending.poll_next(context) {
                self.finish_step(step, outcome);
            } else if !self.server_events.is_empty()
                && let Poll::Ready(Some(frame)) = self.server_events.poll_next_unpin(context)
            {
                self.send_server_event(frame);
            } else {
                break;
            }
            self.run_incoming();
        }
        while !self.sends.is_empty()
            && let Poll::Ready(Some((frames, rest))) = self.sends.poll_next_unpin(context)
        {
            self.outgoing.queue(None, frames);
            self.sends.extend(rest);
        }
    }

    /// Repeats `drain` when the closes have stopped making progress. The routers then wait no more.
    fn poll_closes(&mut self, context: &mut Context<'_>) {
        let has_passed = |deadline| {
            self.close_timer.as_mut().reset(deadline);
            self.close_timer.poll_unpin(context).is_ready()
        };
        if self.link.take_quiet(has_passed) {
            let drain =
                WorkerFrame { text: r#"["drain"]"#.into(), command: Some(WorkerCommand::Drain) };
            self.persistently(|agent| {
                agent.pass_to_all(drain);
                agent.flush_replies();
            });
        }
    }

    /// Counts a tick. Gives the pending changes up if the quorum is gone.
    fn check_quorum(&mut self) {
        self.outage.handle_tick(self.gateway.io.cluster().raft().proposals().is_fenced());
        if self.outage.waits_for_quorum() || self.pending.is_empty() {
            return;
        }
        // Without the incarnation, the routers give the events to the next worker.
        if self.has_node_ended() {
            self.outage.handle_loss(Some(true));
        }
        self.pending.give_up();
        self.routers.iter_mut().for_each(|channel| channel.fail_unsent());
        self.pending.push(None, PendingStep::Failure);
    }

    /// With placement, a node without a lease gives its workers no events. Their keys may belong
    /// to other workers already.
    fn may_write(&self) -> bool {
        let status = || self.gateway.io.cluster().raft().current_status();
        self.gateway.node.placement.is_none() || !matches!(status(), Status::Fenced | Status::Down)
    }

    fn may_read(&self) -> bool {
        let proposed_bytes = || {
            let (_changes, bytes) = self.gateway.io.cluster().raft().proposals().queued();
            bytes
        };
        self.incoming.is_empty()
            && self.link.may_act()
            && self.open_steps() < MAX_PENDING_CHANGES
            && (self.pending.is_empty() || proposed_bytes() < MAX_PROPOSED_BYTES)
    }

    /// Completes the worker's actions, so that those of the next worker follow them. Then tells
    /// all routers that the worker is gone, until they confirm it or are lost.
    async fn finish(&mut self, mut inputs: AgentInputs, cause: EndCause) {
        inputs.answers.close();
        self.outgoing.discard_waiting();
        self.gateway.router().drain_worker(self.worker);
        while self.open_steps() > 0 {
            let finished = poll_fn(|context| {
                self.finish_steps(context);
                if self.open_steps() == 0 { Poll::Ready(()) } else { Poll::Pending }
            });
            tokio::select! {
                () = finished => {}
                _ = inputs.ticks.tick() => self.check_quorum(),
            }
        }
        let may_have_crashed = cause != EndCause::Other;
        if let Some(slot) = self.outgoing.isolated().filter(|_| may_have_crashed) {
            self.pass_on(slot, evidence(r#"["blame"]"#, AgentCommand::Blame));
        }
        if cause != EndCause::Worker {
            self.pass_to_all(evidence(r#"["broken"]"#, AgentCommand::Broken));
        }
        // After a move, the next agent has the same id, and its link has not ended.
        if !may_have_crashed && self.worker != WorkerId::NONE {
            self.report_survivor(self.id);
        }
        // After `moved`, the worker sends its `done` to the next agent.
        let has_doubts = self.moves.target().is_some() && self.has_node_ended();
        {
            let mut router = self.gateway.router();
            if has_doubts {
                router.drop_doubtful_events(self.worker);
            }
            router.remove_worker(self.worker, Instant::now(), may_have_crashed);
        }
        self.link.begin(LinkStep::Releasing, []);
        self.routers.forget_lost();
        self.unlist(false);
        self.retry_unlisting();
        // Otherwise each router sees the end of this node in its log, behind the last replies.
        if !self.has_node_ended() {
            self.persistently(Self::finish_channels);
        }
        self.routers.withdraw_offers();
        while self.routers.iter().len() > 0 || self.must_retry_unlisting() {
            tokio::select! {
                Some((from, notice)) = inputs.notices.recv() => self.handle_notice(from, notice),
                _ = inputs.ticks.tick() => self.handle_tick(),
            }
        }
    }

    fn report_survivor(&mut self, agent: u64) {
        self.pass_to_all(evidence(
            &format!(r#"["survived",{agent}]"#),
            AgentCommand::Survived(agent),
        ));
    }

    /// The end of a node that stops frees the keys of its workers, too.
    fn must_retry_unlisting(&self) -> bool {
        matches!(self.keys.listing(), Listing::Leaving { .. })
            && !self.gateway.stopping.is_cancelled()
    }
}

/// Tells a router why a link has ended: see `clients/suspects.rs`.
fn evidence(text: &str, command: AgentCommand) -> WorkerFrame {
    WorkerFrame { text: text.into(), command: Some(WorkerCommand::OfAgent(command)) }
}
