//! Tracks how far a worker is behind, warns of it, and counts what the worker says it has dropped.

use std::time::Duration;

use tracing::{info, warn};

use super::WorkerAgent;
use super::cores::link_phase::LinkStep;
use crate::apps::services::gateway::protocol::{Backlog, DropCause};
use crate::apps::services::gateway::{WorkerReport, lock};
use crate::limits::shorten;
use crate::metrics::worker_metrics::EMITS_DROPPED;
use crate::metrics::{DROPS_EVENT_UNHANDLED, DROPS_EVENT_WORKER};

impl WorkerAgent {
    pub(super) fn handle_backlog(&mut self, backlog: Backlog) {
        EMITS_DROPPED.add(backlog.dropped);
        self.load.backlog = backlog;
    }

    /// Called with each tick. Updates what `flotilla status` shows of the worker.
    pub(super) fn report_load(&mut self, pong_delay: Duration) {
        // The agent reads no pongs during such a call.
        let has_changed = !self.awaits_sliced_call() && self.load.update(pong_delay);
        let report = WorkerReport {
            name: shorten(&self.hello.name).to_owned(),
            package: self.hello.package.as_deref().map(|package| shorten(package).to_owned()),
            sockets: self.sockets.iter().len() as u64,
            unhandled_frames: self.outgoing.unhandled() as u64,
            backlog_bytes: self.load.backlog.bytes,
            delay_ms: self.load.delay.as_millis() as u64,
            agent: self.id,
            wait: self.outgoing.wait(),
            is_overloaded: self.load.is_overloaded,
            is_stopping: self.link.is(LinkStep::Draining) || self.link.is(LinkStep::Releasing),
        };
        if has_changed && report.is_overloaded {
            warn!(
                worker = report.name,
                delay_ms = report.delay_ms,
                backlog_bytes = report.backlog_bytes,
                unhandled_frames = report.unhandled_frames,
                "worker is overloaded or blocked; its emits and acks are late"
            );
        } else if has_changed {
            info!(worker = report.name, "worker has caught up");
        }
        self.publish(Some(report));
    }

    /// `None` when the link has ended.
    pub(super) fn publish(&self, report: Option<WorkerReport>) {
        if let Some(entry) = lock(&self.gateway.agents).get_mut(&self.id) {
            entry.report = report;
            entry.awaited_acks = self.awaited_acks();
            #[cfg(feature = "planted-bugs")]
            {
                entry.leftovers = vec![
                    ("entries for an agent's sockets", self.sockets.leftovers()),
                    ("connections in channels", self.routers.connections()),
                    ("asks", self.asks.leftovers() + self.awaited_acks()),
                ];
            }
        }
    }
}

/// Middleware that rejects an event and a handler that fails have got it, so these are no drops.
pub(super) fn count_dropped(cause: DropCause) {
    match cause {
        DropCause::NoListener => DROPS_EVENT_UNHANDLED.add(1),
        DropCause::SocketEnded | DropCause::Cut | DropCause::Other => DROPS_EVENT_WORKER.add(1),
        DropCause::Rejected | DropCause::HandlerFailed => {}
    }
}
