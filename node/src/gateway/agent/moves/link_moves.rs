//! Moves the link of a worker to another node. The worker keeps its sockets and its keys.
//!
//! 1. The agent sends `move` with a *ticket*. The worker opens a second link with it, and the new
//!    node lets that link wait as an *arrival* (`arrivals.rs`).
//! 2. The worker sends `moved`, and writes to the new link from then on.
//! 3. The agent completes the worker's changes, and tells all routers to *suspend* the worker.
//! 4. After their last frames, the agent sends `moved`, and the worker closes the old link.
//! 5. The agent sends its state to the new node (`agent_state.rs`). An agent there continues with
//!    the same id and slots, so all numbers stay valid. Its offers let the routers *resume*.
//!
//! A failure in any step has the effect of a lost link.

use std::future::poll_fn;
use std::task::Poll;

use bytes::Bytes;
use tokio::time::Instant;
use tracing::info;

use super::agent_state::AgentState;
use crate::gateway::agent::WorkerAgent;
use crate::gateway::agent::cores::link_phase::LinkStep;
use crate::gateway::agent::cores::open_requests::OpenRequests;
use crate::gateway::agent::cores::outgoing::Outgoing;
use crate::gateway::agent::cores::router_channel::{MovedRouter, RouterChannel};
use crate::gateway::agent::cores::routers::Routers;
use crate::gateway::agent::link::worker_stream::{StreamEnd, WorkerStream};
use crate::gateway::agent::requests::awaited_acks::AwaitedAcks;
use crate::gateway::agent::routers::agent_claims::settle_claims;
use crate::gateway::agent::routers::channels::flush;
use crate::gateway::agent::task::AgentInputs;
#[cfg(feature = "planted-bugs")]
use crate::gateway::planted::GatewayBug;
use crate::gateway::protocol::{ArrivalToken, Json, TICK};
use crate::gateway::router::{Item, WorkerId};
use crate::metrics::worker_metrics::LINK_MOVES;
use crate::util::ticks::every;

/// How long the routers may take to resume the worker. The new node must list it first.
const RESUME_TICKS: u32 = 24;

/// The state travels in notices of this size.
const STATE_PART_BYTES: usize = 1 << 20;

impl WorkerAgent {
    /// Handles the worker's `moved`. No change may be pending.
    pub(crate) fn handle_moved(&mut self, target: Option<ArrivalToken>) {
        let Self { link, channels, requests, incoming, moves, .. } = self;
        moves.plan.handle_answer(target);
        if target.is_none() {
            moves.spreading_permit = None;
            if link.gateway.stopping.is_cancelled() {
                moves.request_leave(link, channels);
            }
            return;
        }
        incoming.frames.clear();
        link.outgoing.end_isolation();
        let awaited = requests.sends.iter().chain(&requests.emits);
        let ack_keys: Vec<_> = awaited.filter_map(AwaitedAcks::key).collect();
        for channel in channels.routers.iter_mut() {
            channel.replies().push("hold", format_args!("{}", Json(&ack_keys)));
        }
        link.gateway.router().suspend_worker(link.worker, ack_keys);
        link.phase.begin(LinkStep::Moving, channels.routers.withdraw_offers());
        link.gateway.wait_for_workers_until(Instant::now() + TICK * RESUME_TICKS);
    }

    /// Writes the last frames, and returns the state for the next agent when the worker has read
    /// them and has closed the link.
    pub(crate) async fn end_old_link(
        &mut self,
        stream: &mut WorkerStream,
        inputs: &mut AgentInputs,
    ) -> Result<Bytes, StreamEnd> {
        let state = self.export_state();
        self.link.phase.begin(LinkStep::Releasing, []);
        let mut pings = every(self.link.gateway.config.heartbeat());
        loop {
            let message = poll_fn(|context| {
                // If the write fails, so does the read.
                let _: Poll<_> = stream.poll_write(context, self.link.outgoing.message());
                stream.poll_message(context)
            });
            tokio::select! {
                message = message => return match message {
                    Err(StreamEnd::Closed) => Ok(state),
                    Err(end) => Err(end),
                    Ok(_) => Err(StreamEnd::Malformed),
                },
                Some((from, notice)) = inputs.notices.recv() => self.handle_notice(from, notice),
                _ = inputs.ticks.tick() => {
                    self.handle_tick();
                    self.check_link()?;
                    if stream.is_heard() {
                        self.link.gateway.wait_for_busy_workers();
                    }
                }
                _ = pings.tick() => stream.ping(true, self.link.pings_until_lost())?,
            }
        }
    }

    /// Queues the last frames for the worker, and takes the state from this agent.
    fn export_state(&mut self) -> Bytes {
        let Self { link, channels, requests, .. } = self;
        let [sends, emits] = requests.export_acks(link);
        link.outgoing.queue_frame("moved", format_args!(""));

        let connections =
            link.gateway.router().workers.get(link.worker).map(|it| it.queue.export_connections());
        let own_router = MovedRouter {
            slot: channels.routers.own_slot(),
            node: link.cluster.raft().node_id(),
            incarnation: link.outage.incarnation(),
            connections: connections.unwrap_or_default(),
        };
        let ended = link.sockets.export_ended(link.outgoing.handled());
        let (sockets, claims, stale_rooms) = link.sockets.export();
        let routers = channels.routers.iter_mut().map(RouterChannel::export);
        let state = AgentState {
            id: link.id,
            last_call: link.session.last_run,
            routers: routers.chain([own_router]).collect(),
            last_slot: channels.routers.last_slot(),
            sockets,
            ended,
            claims,
            stale_rooms,
            origins: link.outgoing.export(),
            sends,
            emits,
            forwarded_requests: requests.open.export(channels.routers.own_slot()),
        };
        serde_json::to_vec(&state).expect("the state has only plain values").into()
    }

    /// Passes the worker to its next agent. After an error, the routers that have not resumed
    /// the worker must be told that it is lost.
    pub(crate) async fn complete_move(
        &mut self,
        state: Bytes,
        inputs: &mut AgentInputs,
    ) -> Result<(), StreamEnd> {
        self.send_state(state)?;
        let resumed = self.await_resume(inputs).await;
        self.leave_barriers(self.moves.plan.target().map(|target| target.node));
        self.moves.spreading_permit = None;
        let worker = self.link.worker;
        // Under one lock, so that the router does not resume a worker that this agent then removes.
        self.link.gateway.route(|router, _| {
            if router.workers.is_own(worker) {
                router.drain_worker(worker);
            } else {
                self.link.worker = WorkerId::NONE;
            }
        });
        resumed?;
        LINK_MOVES.add(1);
        info!(worker = self.link.hello.name, "worker has moved to another node");
        self.listing.keys.handle_left();
        self.forward_responses(worker, inputs).await;
        Ok(())
    }

    fn send_state(&mut self, mut state: Bytes) -> Result<(), StreamEnd> {
        let Self { link, channels, moves, .. } = self;
        let ArrivalToken { node, id } = moves.plan.target().ok_or(StreamEnd::MoveFailed)?;
        let channel = channels.routers.iter_mut().find(|channel| channel.node() == node);
        let channel = channel.ok_or(StreamEnd::MoveFailed)?;
        while !state.is_empty() {
            let part = state.split_to(state.len().min(STATE_PART_BYTES));
            channel.replies().push("state", format_args!("{id},{}", state.is_empty()));
            channel.replies().attach(&[part]);
            flush(channel, link);
        }
        Ok(())
    }

    /// A router that resumes the worker closes its channel to this agent.
    async fn await_resume(&mut self, inputs: &mut AgentInputs) -> Result<(), StreamEnd> {
        let mut ticks_left = RESUME_TICKS;
        self.link.gateway.wait_for_workers_until(Instant::now() + TICK * RESUME_TICKS);
        while self.channels.routers.iter().len() > 0
            || self.link.gateway.router().workers.is_own(self.link.worker)
        {
            tokio::select! {
                () = inputs.router.notified() => {}
                Some((from, notice)) = inputs.notices.recv() => self.handle_notice(from, notice),
                _ = inputs.ticks.tick() => {
                    self.handle_tick();
                    self.check_link()?;
                    ticks_left = ticks_left.checked_sub(1).ok_or(StreamEnd::MoveFailed)?;
                }
            }
        }
        Ok(())
    }

    /// Stays for the tasks of `requests/mod.rs`. Each of them has a timeout.
    async fn forward_responses(&mut self, worker: WorkerId, inputs: &mut AgentInputs) {
        while self.requests.responses.strong_count() > 1 || !inputs.responses.is_empty() {
            tokio::select! {
                Some((frames, _)) = inputs.responses.recv() => {
                    let items = frames.split().into_iter().map(Item::frame);
                    self.link.gateway.route(|router, _| items.for_each(|it| router.push_to(worker, it)));
                }
                Some((from, notice)) = inputs.notices.recv() => self.handle_notice(from, notice),
                _ = inputs.ticks.tick() => {}
            }
        }
    }

    /// Continues where the worker's old agent has stopped. The channels are not open yet.
    pub(crate) fn import_state(&mut self, state: AgentState) {
        let Self { link, channels, requests, .. } = self;
        let own_node = link.cluster.raft().node_id();
        link.id = state.id;
        link.session.last_run = state.last_call;
        let sockets = (state.sockets, state.claims, state.stale_rooms);
        link.sockets.import(sockets, |name| link.gateway.use_namespace(name));
        link.sockets.import_ended(state.ended);
        link.outgoing = Outgoing::import(state.origins);
        requests.open = OpenRequests::import(state.forwarded_requests);
        let import = |moved| AwaitedAcks::import(&link.gateway, moved);
        requests.sends = state.sends.iter().map(import).collect();
        #[cfg(feature = "planted-bugs")]
        if GatewayBug::MoveForgetsAsks.is_planted() {
            requests.sends.clear();
        }
        requests.emits = state.emits.iter().map(import).collect();
        if let Some(own) = state.routers.iter().find(|router| router.node == own_node) {
            link.outgoing.queue_frame("resumed", format_args!("{}", Json(&own.connections)));
        }
        channels.routers =
            Routers::import(channels.channel_id(link), state.routers, state.last_slot);
        link.phase.begin(LinkStep::Arriving, []);
    }

    /// Ends the arrival once each router has resumed the worker or is lost.
    pub(crate) fn check_arrival(&mut self) {
        if !self.link.phase.is(LinkStep::Arriving)
            || self.channels.routers.iter().any(RouterChannel::awaits_resume)
        {
            return;
        }
        self.link.phase.begin(LinkStep::Serving, []);
        let waiting = self.link.sockets.iter().filter(|(_, it)| it.phase().is_connected());
        for number in waiting.map(|(number, _)| *number).collect::<Vec<_>>() {
            self.run_deferred(number);
        }
        settle_claims(&mut self.link, &mut self.channels);
    }
}
