//! Moves the link of a worker to another node. The worker keeps its sockets and its keys.
//!
//! 1. The agent sends `move` with a *ticket*. The worker opens a second link with it, and the new
//!    node lets that link wait as an *arrival* (`arrivals.rs`).
//! 2. The worker sends `moved`, and writes to the new link from then on.
//! 3. The agent completes the worker's changes, and tells all routers to *hold* the worker.
//! 4. After their last frames, the agent sends `moved`, and the worker closes the old link.
//! 5. The agent sends its state to the new node (`agent_state.rs`). An agent there continues with
//!    the same id and slots, so all numbers stay valid. Its offers let the routers *resume*.
//!
//! A failure in any step has the effect of a lost link.

use std::future::poll_fn;
use std::task::Poll;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::Instant;
use tracing::info;

use super::WorkerAgent;
use super::agent_task::AgentInputs;
use super::awaited_acks::AwaitedAcks;
use super::channels::flush;
use super::cores::link_phase::LinkStep;
use super::cores::move_plan::{ANSWER_TICKS, StopStep, WorkerCounts};
use super::worker_stream::{StreamEnd, WorkerStream};
use crate::apps::services::gateway::clients::WorkerId;
use crate::apps::services::gateway::protocol::{
    ArrivalToken, Json, LONGEST_CLOSE_DELAY, MoveTicket, TICK,
};
use crate::apps::services::gateway::ticks;
use crate::metrics::worker_metrics::LINK_MOVES;
use crate::state::FeatureLevel;

/// How long the routers may take to resume the worker. The new node must list it first.
const RESUME_TICKS: u32 = 24;

/// The state travels in notices of this size.
const STATE_PART_BYTES: usize = 1 << 20;

impl WorkerAgent {
    /// Called with each tick.
    pub(super) fn check_move(&mut self, stream: &WorkerStream) {
        // The answer to `move` or `stopping` may wait behind the worker's events.
        if stream.is_heard() && !self.outgoing.wait().is_zero() {
            self.gateway.wait_for_busy_workers();
        } else {
            self.moves.handle_tick();
        }
        if self.gateway.stopping.is_cancelled() {
            return self.ask_to_leave();
        }
        if !self.can_move() {
            return;
        }
        let limit = self.counts_for_spreading().and_then(|counts| counts.spreading_limit());
        if !self.moves.is_asked() {
            self.spreading_turn = None;
        }
        if self.moves.is_spreading_due(limit.is_some())
            && let Some(limit) = limit
            && let Ok(permit) = self.gateway.spreading_turn.clone().try_acquire_owned()
        {
            self.spreading_turn = Some(permit);
            self.moves.start_spreading();
            self.ask_to_move(limit);
        }
    }

    /// Takes the next step that gets the worker away from a node that stops.
    pub(super) fn ask_to_leave(&mut self) {
        if self.link.is(LinkStep::Moving) {
            return;
        }
        let others = self.routers.iter().map(|it| self.gateway.worker_count_at(it.node()));
        let counts =
            WorkerCounts { own: self.gateway.own_worker_count(), others: others.collect() };
        let counts = Some(&counts).filter(|it| self.can_move() && !it.others.is_empty());
        match self.moves.next_at_stop(counts) {
            StopStep::Wait => {}
            StopStep::Move(limit) => {
                self.gateway.wait_for_workers_until(Instant::now() + TICK * ANSWER_TICKS);
                self.ask_to_move(limit);
            }
            StopStep::HandOver => {
                let clients = self.sockets.iter().len();
                // Some workers would drop a client's events during its delay.
                let longest = if self.hello.reads_after_close() {
                    LONGEST_CLOSE_DELAY
                } else {
                    Duration::ZERO
                };
                let window = self.gateway.node.drain_pace.window(clients).min(longest);
                self.link.pace_closes(clients, window, Instant::now());
                self.outgoing.queue_frame("stopping", format_args!(""));
            }
        }
    }

    fn can_move(&self) -> bool {
        self.hello.moves && self.link.stays() && self.gateway.level() >= FeatureLevel::SIXTH
    }

    /// `None` while a node is out of reach, because a move would make all clients wait for it.
    fn counts_for_spreading(&self) -> Option<WorkerCounts> {
        let cluster = self.gateway.io.cluster();
        let open = self.routers.iter().filter(|channel| channel.is_open());
        let count_at =
            |node| cluster.is_connected_to(node).then(|| self.gateway.worker_count_at(node));
        let others = open.map(|channel| count_at(channel.node())).collect::<Option<_>>()?;
        Some(WorkerCounts { own: self.gateway.own_worker_count(), others })
    }

    fn ask_to_move(&mut self, limit: usize) {
        let ticket = MoveTicket { agent: self.id, limit };
        self.outgoing.queue_frame("move", format_args!("\"{ticket}\""));
    }

    /// Whether `moved` must wait: until the node of this arrival has answered the offer, and until
    /// the delivery tasks have told each emit which nodes will answer it.
    pub(super) fn must_delay_move(&self, target: ArrivalToken) -> bool {
        let mut awaited = self.sends.iter().chain(&self.emits);
        self.routers.iter().any(|channel| channel.node() == target.node && !channel.is_open())
            || (self.moves.is_asked() && !awaited.all(AwaitedAcks::is_sent))
    }

    /// Handles the worker's `moved`. No change may be pending.
    pub(super) fn handle_moved(&mut self, target: Option<ArrivalToken>) {
        self.moves.handle_answer(target);
        if target.is_none() {
            self.spreading_turn = None;
            if self.gateway.stopping.is_cancelled() {
                self.ask_to_leave();
            }
            return;
        }
        self.incoming.clear();
        self.outgoing.end_isolation();
        let awaited = self.sends.iter().chain(&self.emits);
        let ack_keys: Vec<_> = awaited.filter_map(AwaitedAcks::key).collect();
        for channel in self.routers.iter_mut() {
            channel.replies().push("hold", format_args!("{}", Json(&ack_keys)));
        }
        self.gateway.hold_worker(self.worker, ack_keys);
        self.link.begin(LinkStep::Moving, self.routers.withdraw_offers());
        self.gateway.wait_for_workers_until(Instant::now() + TICK * RESUME_TICKS);
    }

    /// Passes the worker to its next agent. After an error, the routers that still hold the worker
    /// must be told that it is lost.
    pub(super) async fn complete_move(
        &mut self,
        state: Bytes,
        inputs: &mut AgentInputs,
    ) -> Result<(), StreamEnd> {
        self.publish(None);
        self.send_state(state)?;
        let resumed = self.await_resume(inputs).await;
        self.spreading_turn = None;
        let worker = self.worker;
        // Under one lock, so that the router does not resume a worker that this agent then removes.
        {
            let mut router = self.gateway.router();
            if router.is_own_worker(worker) {
                router.drain_worker(worker);
            } else {
                self.worker = WorkerId::NONE;
            }
        }
        resumed?;
        LINK_MOVES.add(1);
        info!(worker = self.hello.name, "worker has moved to another node");
        self.keys.handle_left();
        self.forward_answers(worker, inputs).await;
        Ok(())
    }

    /// Writes the last frames, and returns the state for the next agent when the worker has read
    /// them and has closed the link.
    pub(super) async fn end_old_link(
        &mut self,
        stream: &mut WorkerStream,
        inputs: &mut AgentInputs,
    ) -> Result<Bytes, StreamEnd> {
        let state = self.export_state();
        self.link.begin(LinkStep::Releasing, []);
        let mut pings = ticks(self.gateway.config.heartbeat());
        loop {
            let message = poll_fn(|context| {
                // If the write fails, so does the read.
                let _: Poll<_> = stream.poll_write(context, self.outgoing.message());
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
                        self.gateway.wait_for_busy_workers();
                    }
                }
                _ = pings.tick() => stream.ping(true, self.gateway.config.pings_until_lost())?,
            }
        }
    }

    fn send_state(&mut self, mut state: Bytes) -> Result<(), StreamEnd> {
        let ArrivalToken { node, id } = self.moves.target().ok_or(StreamEnd::MoveFailed)?;
        let channel = self.routers.iter_mut().find(|channel| channel.node() == node);
        let channel = channel.ok_or(StreamEnd::MoveFailed)?;
        while !state.is_empty() {
            let part = state.split_to(state.len().min(STATE_PART_BYTES));
            channel.replies().push("state", format_args!("{id},{}", state.is_empty()));
            channel.replies().attach(&[part]);
            flush(channel, self.gateway.io.cluster(), &mut self.pending);
        }
        Ok(())
    }

    /// A router that resumes the worker closes its channel to this agent.
    async fn await_resume(&mut self, inputs: &mut AgentInputs) -> Result<(), StreamEnd> {
        let mut ticks_left = RESUME_TICKS;
        self.gateway.wait_for_workers_until(Instant::now() + TICK * RESUME_TICKS);
        while self.routers.iter().len() > 0 || self.gateway.router().is_own_worker(self.worker) {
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

    /// Stays for the tasks of `asks.rs`. Each of them has a timeout.
    async fn forward_answers(&mut self, worker: WorkerId, inputs: &mut AgentInputs) {
        while self.answers.strong_count() > 1 || !inputs.answers.is_empty() {
            tokio::select! {
                Some((frames, _)) = inputs.answers.recv() => {
                    self.gateway.router().forward_answers(worker, &frames);
                }
                Some((from, notice)) = inputs.notices.recv() => self.handle_notice(from, notice),
                _ = inputs.ticks.tick() => {}
            }
        }
    }
}
