//! Spreads the closes of a worker that hands over, and bounds its wait for their last events.

use std::pin::Pin;
use std::task::Context;
use std::time::Duration;

use futures_util::FutureExt as _;
use tokio::time::{Instant, Sleep, sleep_until};

use super::{AgentPhase, WorkerAgent};
use crate::apps::services::gateway::protocol::{
    LONGEST_CLOSE_DELAY, WorkerCommand, WorkerFrame, WorkerReply,
};
use crate::compatibility::Behaviour;

/// Replaces [`LONGEST_CLOSE_DELAY`] for a worker that drops a client's events during the delay.
const LONGEST_UNSERVED_DELAY: Duration = Duration::from_millis(500);

/// After its last close, a worker gets this long to see the connection end, and to hand over.
const TIME_AFTER_CLOSE: Duration = Duration::from_secs(5);

/// Without [`Behaviour::HandoverAwaitsClients`], `drain` waits only until no connection has ended
/// for this long. A sleeping client must not use up the 1.6 s that pm2 gives a process.
const QUIET: Duration = Duration::from_millis(500);

#[derive(Default)]
pub(super) struct ClosePace {
    /// From `stopping` on: when the next connection may close, and the time between two.
    slots: Option<(Instant, Duration)>,
    /// Ends the wait of `drain` for the planned closes.
    quiet: Option<Pin<Box<Sleep>>>,
}

impl ClosePace {
    /// A connection of the worker has ended, or its close is due, at this time.
    pub(super) fn note_progress(&mut self, at: impl FnOnce() -> Instant) {
        if let Some(quiet) = &mut self.quiet {
            let deadline = quiet.deadline().max(at() + QUIET);
            quiet.as_mut().reset(deadline);
        }
    }
}

impl WorkerAgent {
    /// Spreads the closes that follow over time, as a drain does.
    pub(super) fn pace_closes(&mut self) {
        let clients = self.sockets.iter().len();
        let longest = if self.hello.reads_after_close() {
            LONGEST_CLOSE_DELAY
        } else {
            LONGEST_UNSERVED_DELAY
        };
        let window = self.gateway.node.drain_pace.window(clients).min(longest);
        self.close_pace.slots = Some((Instant::now(), window.div_f64(clients.max(1) as f64)));
    }

    /// Passes `close` on, with its delay.
    pub(super) fn pass_close(&mut self, number: u64, is_marked: bool, frame: WorkerFrame) {
        // Packages before 0.1.5 mark no close as planned.
        let is_planned =
            is_marked || (self.close_pace.slots.is_some() && self.hello.package.is_none());
        if !is_planned {
            return self.pass_on(number, frame);
        }
        let now = Instant::now();
        let mut delay = Duration::ZERO;
        if let Some((next, interval)) = &mut self.close_pace.slots {
            delay = next.saturating_duration_since(now).min(LONGEST_CLOSE_DELAY);
            *next += *interval;
            self.gateway.wait_for_workers_until(now + delay + TIME_AFTER_CLOSE);
        }
        if !self.gateway.io.cluster().has(Behaviour::HandoverAwaitsClients) {
            self.close_pace.quiet.get_or_insert_with(|| Box::pin(sleep_until(now)));
            self.close_pace.note_progress(|| now + delay);
        }
        let text = format!(r#"["close",{number},true,{}]"#, delay.as_millis());
        let command = WorkerCommand::Reply(number, WorkerReply::Close { planned_in: Some(delay) });
        self.pass_on(number, WorkerFrame { text: text.into(), command: Some(command) });
    }

    /// Repeats `drain` when the closes have stopped making progress. The routers then wait no more.
    pub(super) fn poll_closes(&mut self, context: &mut Context<'_>) {
        let Some(quiet) = &mut self.close_pace.quiet else { return };
        let is_waiting =
            matches!(&self.phase, AgentPhase::Draining(awaited) if !awaited.is_empty());
        if is_waiting && quiet.poll_unpin(context).is_ready() {
            self.close_pace.quiet = None;
            let drain =
                WorkerFrame { text: r#"["drain"]"#.into(), command: Some(WorkerCommand::Drain) };
            self.persistently(|agent| {
                agent.pass_to_all(drain);
                agent.flush_replies();
            });
        }
    }
}
