//! Tracks how far a worker is behind, warns of it, and counts what the worker says it has dropped.

use std::time::Duration;

use tracing::{info, warn};

use crate::gateway::WorkerReport;
use crate::gateway::agent::calls::incoming::Incoming;
use crate::gateway::agent::cores::link_phase::LinkStep;
use crate::gateway::agent::cores::overload::WorkerLoad;
use crate::gateway::agent::link::Link;
use crate::gateway::protocol::{Backlog, DropCause};
use crate::metrics::worker_metrics::EMITS_DROPPED;
use crate::metrics::{DROPS_EVENT_UNHANDLED, DROPS_EVENT_WORKER};
use crate::util::limits::shorten;

#[derive(Default)]
pub(crate) struct LoadReporter(WorkerLoad);

impl LoadReporter {
    pub(crate) fn note_backlog(&mut self, backlog: Backlog) {
        EMITS_DROPPED.add(backlog.dropped);
        self.0.backlog = backlog;
    }

    /// Called with each tick. Returns what `flotilla status` shows of the worker.
    pub(crate) fn report_load(
        &mut self,
        link: &Link,
        incoming: &Incoming,
        pong_delay: Duration,
    ) -> WorkerReport {
        // The agent reads no pongs while it holds the frames.
        let has_changed = !incoming.is_held(link) && self.0.update(pong_delay);
        let report = WorkerReport {
            name: shorten(&link.hello.name).to_owned(),
            package: link.hello.package.as_deref().map(|package| shorten(package).to_owned()),
            sockets: link.sockets.iter().len() as u64,
            unhandled_frames: link.outgoing.unhandled_of_clients() as u64,
            backlog_bytes: self.0.backlog.bytes,
            delay_ms: self.0.delay.as_millis() as u64,
            agent: link.id,
            wait: link.outgoing.wait(),
            is_overloaded: self.0.is_overloaded,
            is_stopping: link.phase.is(LinkStep::Draining) || link.phase.is(LinkStep::Releasing),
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
        report
    }
}

/// Middleware that rejects an event and a handler that fails have got it, so these are no drops.
/// The client's node counts the failure.
pub(crate) fn count_dropped(cause: DropCause) {
    match cause {
        DropCause::NoListener => DROPS_EVENT_UNHANDLED.add(1),
        DropCause::SocketEnded | DropCause::Cut | DropCause::Other => DROPS_EVENT_WORKER.add(1),
        DropCause::Rejected | DropCause::HandlerFailed => {}
        DropCause::ConnectionFailed | DropCause::LoginFailed => {}
    }
}
