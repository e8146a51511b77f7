//! The task of an agent: waits for the worker, the routers, the cluster and the clock.

use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use futures_util::{FutureExt as _, StreamExt as _};
use serde_json::{Value, json};
use tokio::sync::{Notify, mpsc};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tracing::{debug, info, warn};

use super::WorkerAgent;
use super::barrier::BarrierProgress;
use super::cores::link_phase::LinkStep;
use super::cores::open_requests::TaskResponse;
use super::cores::waiting_calls::WaitingCalls;
use super::link::Link;
use super::link::worker_stream::{EndCause, StreamEnd, WorkerMessage, WorkerStream};
use super::link::{cleared_presence, option_check};
use super::listing;
use super::moves::agent_state::AgentState;
use super::moves::death_checks::{incarnation_token, report_fence};
use super::requests::server_events::send_server_event;
use super::routers::agent_claims::check_claims;
use crate::gateway::placement::Placement;
#[cfg(feature = "planted-bugs")]
use crate::gateway::planted::GatewayBug;
use crate::gateway::protocol::{AgentCommand, Frames, Hello, Notice, TICK, VERSION, parse_message};
use crate::gateway::router::WorkerId;
use crate::gateway::{AgentEntry, Gateway};
use crate::metrics::worker_metrics::LINKS_REFUSED;
use crate::state::NodeId;
use crate::util::fairness::yield_to_ready;
use crate::util::lock::Lock as _;
use crate::util::ticks::{Ticks, every};

/// How many notices may wait for an agent. Further ones are dropped, and their routers repeat
/// them.
const QUEUED_NOTICES: usize = 4096;

/// How many responses may wait for an agent. The tasks with further ones wait.
const QUEUED_RESPONSES: usize = 64;

/// The agent stops reading from a worker that has this many pending changes. Otherwise a fast
/// worker would fill the proposal queue and lose emits.
const MAX_PENDING_CHANGES: usize = 4096;
/// While the node's proposal queue has this size, the agent reads only if none of its own changes
/// is pending.
const MAX_PROPOSED_BYTES: usize = 4 << 20;

/// The same limit for the steps that wait for a lost quorum. By default, the queue is full earlier.
const MAX_PARKED_STEPS: usize = 1 << 18;

/// A worker may give its node up after this much more silence than the cluster tolerates.
const SILENCE_MARGIN: Duration = Duration::from_secs(2);

/// How often an agent reads the state while it waits for a sliced call of an earlier link.
const SLICED_CALL_POLL: Duration = Duration::from_millis(5);

/// The sources of work for an agent, other than its worker.
pub(super) struct AgentInputs {
    pub(super) router: Arc<Notify>,
    pub(super) notices: mpsc::Receiver<(NodeId, Notice)>,
    pub(super) responses: mpsc::Receiver<TaskResponse>,
    pub(super) ticks: Ticks,
}

/// Serves a worker until its stream has ended, and other workers or another agent can take over.
pub(super) async fn run(gateway: Arc<Gateway>, hello: Hello, mut stream: WorkerStream) {
    if hello.checks_settings
        && let Err(end) = option_check::check(&gateway, &hello, &mut stream).await
    {
        // A short test can close its server before the link is ready.
        let is_ended_test = end == StreamEnd::Closed && gateway.node.is_for_tests();
        if end != StreamEnd::NewOptions && !is_ended_test {
            LINKS_REFUSED.add(1);
            warn!(worker = hello.name, reason = %end, "worker has not accepted the settings");
        }
        return stream.close(end).await;
    }
    cleared_presence::wait(&gateway).await;
    let replaced = hello.replaces.as_ref().and_then(|link| link.parse().ok());
    if let Some(agent) = replaced {
        gateway.note_surviving_worker(agent);
        gateway.replace_link(agent).await;
    }
    let mut state = None;
    let mut arrival = None;
    if let Some(ticket) = &hello.ticket {
        match gateway.receive_worker(ticket, &hello, &mut stream).await {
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
    let (response_sender, responses) = mpsc::channel(QUEUED_RESPONSES);
    let mut agent = WorkerAgent::new(gateway.clone(), hello, response_sender);
    let mut inputs = AgentInputs { router: Arc::default(), notices, responses, ticks: every(TICK) };
    match agent.start(state).await {
        Ok(wake) => inputs.router = wake,
        Err(end) => {
            LINKS_REFUSED.add(1);
            warn!(worker = agent.link.hello.name, reason = %end, "worker cannot connect");
            tokio::join!(stream.close(end), agent.finish(inputs, EndCause::Other));
            return;
        }
    }
    agent.barriers = Some(BarrierProgress::register(&agent.link));
    agent.link.warn_of_hidden_namespace(&[]);
    let has_stopped = CancellationToken::new();
    let stop_guard = has_stopped.clone().drop_guard();
    let entry = AgentEntry {
        notices: notice_sender,
        has_stopped,
        report: None,
        awaited_acks: 0,
        #[cfg(feature = "planted-bugs")]
        leftovers: Vec::new(),
    };
    gateway.agents.locked().insert(agent.link.id, entry);
    drop(arrival);
    let report = agent.load.report_load(&agent.link, &agent.incoming, Duration::ZERO);
    agent.publish(Some(report));
    agent.listing.renew_lease(&mut agent.link);
    agent.channels.check_channels(&mut agent.link, &mut agent.requests);
    if let Some(previous) = replaced {
        agent.channels.report_survivor(&mut agent.link, previous);
    }
    agent.incoming.check_sliced_call(&agent.link);
    let served = agent.serve(&mut stream, &mut inputs).await;
    agent.log_held_replies();
    let has_left = agent.link.phase.is(LinkStep::Releasing);
    let moving = match served {
        Ok(()) => agent.end_old_link(&mut stream, &mut inputs).await,
        Err(end) => Err(end),
    };
    agent.incoming.frames.clear();
    agent.link.log_last_call();
    drop(stop_guard);
    agent.publish(None);
    match moving {
        Ok(state) => {
            let ((), moved) = tokio::join!(
                stream.close(StreamEnd::Closed),
                agent.complete_move(state, &mut inputs)
            );
            if let Err(end) = moved {
                warn!(worker = agent.link.hello.name, reason = %end, "worker is lost");
            }
            agent.finish(inputs, EndCause::Other).await;
        }
        Err(end) => {
            let cause = end.cause();
            if cause != EndCause::Other && agent.moves.plan.target().is_none() {
                gateway.note_end_of_link(agent.link.id);
            }
            if end == StreamEnd::Displaced {
                let frame = AgentCommand::Displaced.frame(r#"["displaced"]"#);
                agent.channels.pass_to_all(&mut agent.link, frame);
            }
            if matches!(end, StreamEnd::Displaced | StreamEnd::StandingChanged) {
                info!(worker = agent.link.hello.name, reason = %end, "worker must link again");
                // A worker without handlers has nothing to save.
                agent.listing.unlist(&agent.link, true);
            } else if has_left {
                info!(worker = agent.link.hello.name, "worker has left");
            } else if end == StreamEnd::OldData {
                info!(worker = agent.link.hello.name, "standby restarts to load the current data");
                // A standby has no lease to wait for, and its name must not keep the key.
                agent.listing.unlist(&agent.link, true);
            } else {
                warn!(worker = agent.link.hello.name, reason = %end, "worker is lost");
            }
            if cause != EndCause::Other && !agent.link.phase.is_stopping() {
                gateway.count_lost_worker(&agent.link.hello.name, agent.link.id);
            }
            // This worker dials another node after the close, and does not resend unnumbered calls.
            if has_left && gateway.stopping.is_cancelled() {
                agent.complete_actions(&mut inputs).await;
            }
            tokio::join!(stream.close(end), agent.finish(inputs, cause));
        }
    }
    gateway.agents.locked().remove(&agent.link.id);
}

impl Gateway {
    /// The content of `welcome` for the worker of this agent.
    pub(super) fn welcome(&self, agent: u64, hello: &Hello) -> Value {
        let Self { config, node, .. } = self;
        json!({
            "version": VERSION,
            "node": node.name,
            "link": agent.to_string(),
            "port": node.client_port,
            "tls": node.tls.is_some(),
            "path": node.client_path,
            "proxy_secret": node.proxy_secret,
            "heartbeat_ms": config.heartbeat().as_millis() as u64,
            "timeout_ms": config.link_timeout(hello).as_millis() as u64,
            "max_message_bytes": config.max_message_bytes,
            "max_data_bytes": config.max_data_bytes,
            // Only workers of 0.2.0 read these two. See proto/FORMATS.md.
            "features": ["fetch_timeout"],
            "compatibility": "0.1.9",
            "socket_names": true,
            "recovery_window_ms": self.io.longest_recovery().as_millis() as u64,
            "presence": node.notifies_workers,
            "placement": self.config.placement.as_ref().map(Placement::kind),
            "takeover": self.takeover(),
            "takes_clients": true,
            "confirms_leases": true,
            "settings": node.settings,
            "silence_ms": (node.lease + self.stall_grace() + SILENCE_MARGIN).as_millis() as u64,
            "incarnation": incarnation_token(self.io.cluster().raft()),
        })
    }
}

impl WorkerAgent {
    /// Lists the worker, and gives it to the router of this node. `state` is that of its previous
    /// agent, if it has moved here. Returns what that router wakes.
    async fn start(&mut self, state: Option<AgentState>) -> Result<Arc<Notify>, StreamEnd> {
        let has_moved = state.is_some();
        if let Some(state) = state {
            self.import_state(state);
            if self.link.gateway.config.placement.is_some() {
                // The worker may still have the longest lease, from its previous node.
                self.listing.keys.renew(Duration::MAX, Instant::now());
            }
        }
        listing::predict_standing(&mut self.link);
        if !self.link.register_calls() {
            return Err(StreamEnd::Unlisted);
        }
        self.listing.list(&mut self.link).await?;
        let settled = self.link.resume_calls()?;
        let is_previous_node_alive = self.link.is_previous_node_alive();
        let channel = self.channels.channel_id(&self.link);
        let Link { gateway, hello, worker, outgoing, .. } = &mut self.link;
        let names = hello.namespaces.clone();
        if !has_moved {
            let mut welcome = gateway.welcome(channel.agent, hello);
            welcome["settled"] = settled.into();
            welcome["previous_node_alive"] = is_previous_node_alive.into();
            if hello.only_emits {
                welcome["takes_clients"] = false.into();
                welcome["placement"] = Value::Null;
                welcome["takeover"] = Value::Null;
            }
            outgoing.queue_frame("welcome", format_args!("{welcome}"));
        }
        let mut remote = gateway.remote_workers.locked();
        let linked = gateway.link_worker(&mut remote, channel, hello.abilities(), names, has_moved);
        drop(remote);
        let (id, wake) = linked.ok_or(StreamEnd::MoveFailed)?;
        *worker = id;
        info!(worker = hello.name, has_moved, "worker has connected");
        Ok(wake)
    }

    /// Returns `Ok` when the worker moves, and all routers have suspended it.
    async fn serve(
        &mut self,
        stream: &mut WorkerStream,
        inputs: &mut AgentInputs,
    ) -> Result<(), StreamEnd> {
        let mut pings = every(self.link.gateway.config.heartbeat());
        let mut polls = every(SLICED_CALL_POLL);
        let mut stopping = pin!(self.link.gateway.stopping.clone().cancelled_owned().fuse());
        while !self.link.phase.is_suspended() {
            if self.link.outage.has_node_ended() {
                return Err(StreamEnd::NodeEnded);
            }
            self.check_arrival();
            let has_capacity = self.link.outgoing.has_capacity();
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
                Some(response) = inputs.responses.recv(), if has_capacity => {
                    self.requests.open.handle_response(response, &mut self.link.outgoing);
                }
                _ = polls.tick(), if self.incoming.follows_sliced_call => {
                    self.incoming.check_sliced_call(&self.link);
                    self.run_incoming();
                }
                _ = inputs.ticks.tick() => {
                    self.handle_tick();
                    self.listing.handle_tick(&mut self.link);
                    self.check_link()?;
                    self.link.settle_calls();
                    self.listing.renew_lease(&mut self.link);
                    report_fence(&mut self.link);
                    check_claims(&mut self.link, &mut self.channels);
                    self.link.outgoing.handle_tick(self.may_read() && self.link.may_write());
                    self.run_incoming();
                    self.moves.check_move(&mut self.link, &self.channels, stream);
                    let delay = self.link.gateway.config.heartbeat() * stream.late_pongs();
                    let report = self.load.report_load(&self.link, &self.incoming, delay);
                    self.publish(Some(report));
                    self.listing.list(&mut self.link).await?;
                }
                _ = pings.tick() => {
                    let expects_pong = self.may_read() && !self.listing.awaits_last_save();
                    stream.ping(expects_pong, self.link.pings_until_lost())?;
                }
                () = &mut stopping => {
                    // A node that has just started must get its offer, so that it can take the worker.
                    self.channels.check_channels(&mut self.link, &mut self.requests);
                    self.moves.request_leave(&mut self.link, &self.channels);
                }
            }
        }
        Ok(())
    }

    /// Fails if this node must not keep the link.
    pub(super) fn check_link(&self) -> Result<(), StreamEnd> {
        if self.link.outage.has_node_ended() {
            Err(StreamEnd::NodeEnded)
        } else if let Some(end) = &self.link.end {
            Err(end.clone())
        } else if self.link.is_replaced() {
            Err(StreamEnd::Replaced)
        } else if self.link.cluster.raft().is_out_of_service() {
            Err(StreamEnd::OutOfService)
        } else {
            Ok(())
        }
    }

    pub(super) fn handle_tick(&mut self) {
        // The lease is read first, because a new one may belong to the next incarnation.
        let has_lease = !self.link.cluster.raft().lease_left().is_zero();
        self.link.has_node_ended();
        self.link.outage.note_awake(Instant::now(), has_lease);
        self.check_quorum();
        self.link.pending.order.handle_tick();
        self.data.handle_tick(Instant::now());
        self.link.sockets.forget_ended(&self.link.outgoing);
        self.listing.retry_unlisting(&mut self.link);
        self.channels.check_channels(&mut self.link, &mut self.requests);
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
        if self.release_replies(context) {
            // The replies may have added steps, which must be polled.
            return Poll::Ready(Ok(()));
        }
        if self.link.session.is_due() {
            self.link.settle_calls();
        }
        self.quiet_timer.poll_closes(&mut self.link, &mut self.channels, context);
        self.requests.poll_emits(&mut self.link, context);
        let was_full = !self.link.outgoing.has_capacity();
        // After a failed write, the last messages of the worker are still read. Then the read
        // fails.
        let _ = if self.link.may_write() && !self.link.holds_old_events() {
            stream.poll_write(context, self.link.outgoing.message())
        } else {
            stream.poll_write(context, &mut Frames::default())
        };
        if self.link.outage.has_node_ended() {
            return Poll::Ready(Err(StreamEnd::NodeEnded));
        }
        if let Some(end) = &self.link.end {
            return Poll::Ready(Err(end.clone()));
        }
        self.advance_barriers(context, stream);
        if self.may_read()
            && let Poll::Ready(message) = stream.poll_message(context)
        {
            let WorkerMessage { text, attachments, .. } = message?;
            let frames = parse_message(&text, attachments).ok_or(StreamEnd::Malformed)?;
            self.handle_message(frames.collect(), context);
            return Poll::Ready(Ok(()));
        }
        if self.advance_barriers(context, stream) {
            return Poll::Ready(Ok(()));
        }
        // The write may have made room for answers that were not polled above.
        let has_stalled = was_full && self.link.outgoing.has_capacity();
        let is_idle = !self.link.sockets.queue_stale_rooms(&mut self.link.outgoing)
            && has_capacity == self.link.outgoing.has_capacity()
            && !has_stalled
            && !self.link.phase.is_suspended();
        if is_idle { Poll::Pending } else { Poll::Ready(Ok(())) }
    }

    fn advance_barriers(&mut self, context: &Context<'_>, stream: &mut WorkerStream) -> bool {
        let Some(barriers) = &mut self.barriers else { return false };
        barriers.advance(&self.link, &self.incoming, stream, context)
    }

    pub(super) fn leave_barriers(&mut self, next_node: Option<NodeId>) {
        if let Some(barriers) = self.barriers.take() {
            barriers.finish(&self.link, next_node);
        }
    }

    /// Runs the pending steps that are ready, and the frames that waited for them. Then queues the
    /// answers to `send` that have arrived.
    pub(super) fn finish_steps(&mut self, context: &mut Context<'_>) {
        loop {
            if let Poll::Ready((step, outcome)) = self.link.pending.poll_next(context) {
                self.finish_step(step, outcome);
            } else if !self.server_events.waiting.is_empty()
                && let Poll::Ready(Some(frame)) =
                    self.server_events.waiting.poll_next_unpin(context)
            {
                send_server_event(&mut self.link, &mut self.channels, &mut self.requests, frame);
            } else {
                break;
            }
            self.run_incoming();
        }
        self.requests.poll_sends(&mut self.link, context);
    }

    /// Counts a tick. Parks the pending calls when the quorum is gone, and resumes when it is back.
    fn check_quorum(&mut self) {
        let link = &mut self.link;
        let has_waited = link.outage.waits_for_quorum();
        link.outage.handle_tick(link.cluster.raft().proposals().is_fenced());
        match (has_waited, link.outage.waits_for_quorum()) {
            (true, false) => {
                // Without the incarnation, the routers give the events to the next worker.
                if link.has_node_ended() && !link.pending.is_empty() {
                    link.outage.handle_loss(Some(true));
                }
                link.fail_connects();
                link.park_calls();
                for (socket, ack) in
                    self.channels.routers.iter_mut().flat_map(|it| it.take_unsent_acks())
                {
                    link.pending.park_ack(&mut link.waiting, socket, ack);
                }
                link.waiting.finish_message(link.outgoing.handled());
                self.channels.announce_checkpoint(link);
                self.channels.flush_replies(link);
            }
            (false, true) => {
                link.pending.unpark();
                link.waiting = WaitingCalls::default();
            }
            _ => {}
        }
        if link.outage.waits_for_quorum() {
            link.queue_checkpoint();
        }
    }

    fn may_read(&self) -> bool {
        let proposed_bytes = || {
            let (_changes, bytes) = self.link.cluster.raft().proposals().queued();
            bytes
        };
        self.incoming.frames.is_empty()
            && !self.held.is_full()
            && self.link.phase.may_act()
            && self.open_steps() < MAX_PENDING_CHANGES
            && self.link.pending.parked_steps() < MAX_PARKED_STEPS
            && (self.link.pending.is_empty() || proposed_bytes() < MAX_PROPOSED_BYTES)
    }

    /// Completes the worker's actions, so that those of the next worker follow them.
    async fn complete_actions(&mut self, inputs: &mut AgentInputs) {
        inputs.responses.close();
        self.link.outgoing.discard_waiting();
        self.link.gateway.route(|router, _| router.drain_worker(self.link.worker));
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
    }

    /// Tells all routers that the worker is gone, until they confirm it or are lost.
    async fn finish(&mut self, mut inputs: AgentInputs, cause: EndCause) {
        self.complete_actions(&mut inputs).await;
        self.link.queue_checkpoint();
        self.leave_barriers(None);
        self.report_link_end(cause);
        while self.channels.routers.iter().len() > 0
            || self.listing.must_retry_unlisting(&self.link)
        {
            tokio::select! {
                Some((from, notice)) = inputs.notices.recv() => self.handle_notice(from, notice),
                _ = inputs.ticks.tick() => self.handle_tick(),
            }
        }
    }

    fn report_link_end(&mut self, cause: EndCause) {
        let Self { link, channels, listing, moves, .. } = self;
        let may_have_crashed = cause != EndCause::Other;
        if let Some(slot) = link.outgoing.isolated().filter(|_| may_have_crashed) {
            channels.pass_on(link, slot, AgentCommand::Poison.frame(r#"["blame"]"#));
        }
        if cause != EndCause::Worker {
            channels.pass_to_all(link, AgentCommand::Broken.frame(r#"["broken"]"#));
        }
        // After a move, the next agent has the same id, and its link has not ended.
        if !may_have_crashed && link.worker != WorkerId::NONE {
            channels.report_survivor(link, link.id);
        }
        // After `moved`, the worker sends its `done` to the next agent.
        let may_miss_done = moves.plan.target().is_some() && link.has_node_ended();
        #[cfg(feature = "planted-bugs")]
        let may_miss_done = may_miss_done && !GatewayBug::MoveRepeatsEvents.is_planted();
        link.gateway.route(|router, facts| {
            if may_miss_done {
                router.drop_unconfirmed_events(link.worker, facts);
            }
            router.remove_worker(link.worker, may_have_crashed, facts);
        });
        link.phase.begin(LinkStep::Releasing, []);
        channels.routers.forget_lost();
        listing.unlist(link, false);
        listing.retry_unlisting(link);
        // Otherwise each router sees the end of this node in its log, behind the last replies.
        if !link.has_node_ended() {
            link.queue().together(|| channels.finish_channels(link));
        }
        channels.routers.withdraw_offers();
    }
}
