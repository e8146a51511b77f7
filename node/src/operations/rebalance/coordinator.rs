//! Keeps the leader's one rebalance, for all commands and for `cluster.rebalance_after`. No I/O.

use std::time::Duration;

use serde::{Deserialize, Serialize};
use tracing::{info, warn};

use super::run::{CloseOrder, Run, Step, Survey};
use super::shares::Loads;
use super::trigger::Trigger;
use crate::metrics;
use crate::state::NodeId;

/// The run of a command pauses if no command has asked for this long, as after Ctrl-C.
const PAUSE_AFTER: Duration = Duration::from_secs(2);

/// It is cancelled after this time.
const CANCEL_AFTER: Duration = Duration::from_secs(10);

/// The state of a rebalance, as the command prints it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Progress {
    /// Identifies the run. `None` in a dry run, and while no leader responds.
    pub(crate) run: Option<u32>,
    pub(crate) state: Stage,
    pub(crate) reason: Option<String>,
    pub(crate) closed: usize,
    /// Empty if not all nodes have reported.
    pub(crate) nodes: Vec<NodeShare>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Stage {
    #[default]
    Uneven,
    Waiting,
    Even,
    Stopped,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct NodeShare {
    pub(crate) name: String,
    pub(crate) connections: usize,
    pub(crate) surplus: usize,
}

impl Progress {
    pub(super) fn new(step: &Step, loads: Option<&Loads>) -> Self {
        let (state, reason) = match step {
            Step::Close(_) => (Stage::Uneven, None),
            Step::Wait(reason) => (Stage::Waiting, Some(reason.clone())),
            Step::Even => (Stage::Even, None),
            Step::Stop(reason) => (Stage::Stopped, Some(reason.clone())),
        };
        let nodes = loads.into_iter().flat_map(|loads| loads.0.iter().zip(loads.surpluses()));
        let nodes = nodes.map(|(node, surplus)| NodeShare {
            name: node.name.clone(),
            connections: node.connections,
            surplus,
        });
        Self { state, reason, nodes: nodes.collect(), ..Self::default() }
    }
}

#[derive(Default)]
pub(super) struct Coordinator {
    /// `cluster.rebalance_after`.
    after: Option<Duration>,
    trigger: Trigger,
    run: Option<Run>,
    /// When a command last asked. `None` for an automatic run.
    asked_at: Option<Duration>,
    last_id: u32,
    progress: Progress,
    /// The end of the last run, for the commands that have not seen it yet.
    result: Progress,
}

impl Coordinator {
    /// The ids of runs follow `last_id`, which must differ from node to node.
    pub(super) fn new(after: Option<Duration>, last_id: u32) -> Self {
        Self { after, last_id, ..Self::default() }
    }

    /// Serves a command that has followed the run `followed` so far. Unless that has ended here,
    /// the command joins the present run, or starts one.
    pub(super) fn follow(&mut self, followed: Option<u32>, now: Duration) -> Progress {
        if followed.is_some() && followed == self.result.run {
            return self.result.clone();
        }
        if self.run.is_none() {
            self.start(Some(now));
        }
        self.asked_at = self.asked_at.map(|_| now);
        self.progress.clone()
    }

    pub(super) fn needs_survey(&self) -> bool {
        self.run.is_some() || self.after.is_some()
    }

    /// Returns the connections to close. Call this about once a second, on the leader.
    pub(super) fn step(&mut self, survey: &Survey, now: Duration) -> Vec<(NodeId, CloseOrder)> {
        let is_due = self.after.is_some_and(|after| self.trigger.is_due(survey, after, now));
        if is_due && self.run.is_none() {
            self.start(None);
        }
        let silence = self.asked_at.map_or(Duration::ZERO, |at| now.saturating_sub(at));
        if silence >= CANCEL_AFTER {
            self.cancel("the rebalance command has exited");
        }
        let Some(run) = self.run.as_mut().filter(|_| silence < PAUSE_AFTER) else {
            return Vec::new();
        };
        let (step, closed) = (run.step(survey, now), run.closed());
        let progress = Progress::new(&step, survey.as_ref().ok());
        let is_new_reason = progress.reason != self.progress.reason;
        self.progress = Progress { run: self.progress.run, closed, ..progress };
        match step {
            Step::Close(orders) => return orders,
            Step::Wait(reason) if is_new_reason => info!(%reason, "rebalance waits"),
            Step::Wait(_) => {}
            Step::Even => {
                info!(closed, "rebalance finished");
                metrics::REBALANCES.even.add(1);
                self.finish(now);
            }
            Step::Stop(reason) => {
                warn!(closed, %reason, "rebalance stopped");
                metrics::REBALANCES.stopped.add(1);
                self.finish(now);
            }
        }
        Vec::new()
    }

    /// Notes the response of a node to its order, or `None` if there was none.
    pub(super) fn note_closed(&mut self, count: Option<usize>, now: Duration) {
        let Some(run) = &mut self.run else { return };
        match count {
            Some(count) => run.note_closed(count, now),
            None => drop(run.interrupt("a node does not respond".to_owned(), now)),
        }
    }

    /// This node is not the leader. A command starts its run again at the next leader.
    pub(super) fn resign(&mut self) {
        self.cancel("this node is no longer the leader");
        self.trigger = Trigger::default();
    }

    fn start(&mut self, asked_at: Option<Duration>) {
        info!(automatic = asked_at.is_none(), "rebalance started");
        self.last_id = self.last_id.wrapping_add(1);
        self.progress = Progress { run: Some(self.last_id), ..Progress::default() };
        (self.run, self.asked_at) = (Some(Run::default()), asked_at);
    }

    fn finish(&mut self, now: Duration) {
        self.trigger.note_end(self.progress.state == Stage::Even, now);
        (self.run, self.result) = (None, self.progress.clone());
    }

    fn cancel(&mut self, reason: &str) {
        if let Some(run) = self.run.take() {
            info!(closed = run.closed(), %reason, "rebalance cancelled");
            metrics::REBALANCES.cancelled.add(1);
        }
    }
}
