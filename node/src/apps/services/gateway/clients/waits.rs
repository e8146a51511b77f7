//! Measures how long the events of this node's clients wait for each worker.

use std::collections::BTreeMap;
use std::mem::take;
use std::time::Duration;

use tokio::time::Instant;

use super::Router;
use super::routing::{Item, Logins, WorkerWaits};
use crate::apps::services::gateway::protocol::SocketNumber;
use crate::apps::services::gateway::worker_report::WaitReport;
use crate::metrics::waits::{LONG_WAIT, LateAnswers};

impl Router {
    /// Called once a second.
    pub(super) fn check_waits(&mut self, now: Instant) {
        self.checked_at = now;
        for worker in self.workers.values_mut() {
            let waits = &mut worker.waits;
            let was_full = take(&mut waits.was_full) || worker.queue.is_full(&self.config);
            waits.full_seconds = if was_full { waits.full_seconds + 1 } else { 0 };
            waits.sent.handle_tick(worker.queue.sent().len());
            waits.answers.handle_second();
            if waits.is_done_late() {
                // The answers are late anyway, so they say nothing about the handlers.
                waits.answers = LateAnswers::default();
            }
        }
    }

    /// Records an ack or a verdict. A timely one costs no lookup, and no read of the clock.
    pub(super) fn note_answer(&mut self, socket: SocketNumber, asked_at: Option<Instant>) {
        if let Some(asked_at) = asked_at.filter(|at| *at < self.checked_at)
            && self.checked_at - asked_at >= LONG_WAIT
            && let Some(worker) = self.worker_of(socket).and_then(|id| self.workers.get_mut(&id))
        {
            worker.waits.answers.note(self.checked_at - asked_at);
        }
    }

    /// For each agent, how long the oldest login has waited for the verdict of its worker.
    pub(crate) fn login_waits(&self) -> Vec<(u64, Duration)> {
        // If `done` is late too, `long_waits` tells whether the worker or the way is the cause.
        let waits =
            self.workers.values().filter(|it| !it.waits.is_done_late()).filter_map(|worker| {
                Some((worker.agent, worker.logins.iter().map(Logins::longest_wait).max()?))
            });
        waits.filter(|(_, wait)| *wait >= LONG_WAIT).collect()
    }

    /// The waits that are long enough for a warning.
    pub(crate) fn long_waits(&self, now: Instant) -> Vec<WaitReport> {
        let age = |item: &Item| match item {
            Item::Event { read_at, .. } => Some(now - *read_at),
            _ => None,
        };
        let mut reports = BTreeMap::new();
        for (id, worker) in &self.workers {
            let WorkerWaits { sent, full_seconds, answers, .. } = &worker.waits;
            let items = worker.queue.sent().iter().map(|(_, item)| item);
            let oldest = items.chain(worker.queue.unsent()).filter_map(age).max();
            let blocked = Duration::from_secs(u64::from(sent.ticks()).max(*full_seconds));
            let report = WaitReport {
                agent: worker.agent,
                queued: oldest.unwrap_or_default().max(blocked),
                answered: answers.wait(),
                is_done_late: worker.waits.is_done_late(),
            };
            reports.insert(Some(*id), report);
        }
        for connection in self.connections.values() {
            if let Some(held) = connection.queue.held().find_map(age) {
                let report = reports.entry(connection.queue.worker()).or_default();
                report.queued = report.queued.max(held);
            }
        }
        reports.into_values().filter(|it| it.queued.max(it.answered) >= LONG_WAIT).collect()
    }
}
