//! Tells workers how much waits for the clients that they watch, so that they can follow their pace.
//!
//! A watch belongs to a worker, and a report does not pass through the queue of its connection. So
//! a handler that awaits a report gets it also while its worker adopts the socket or stops.

use std::mem::take;
use std::sync::Arc;

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use tokio::task::coop::{consume_budget, unconstrained};

use super::shell::DrainSignal;
use super::socket_handle::outbox_size;
use crate::gateway::Gateway;
use crate::gateway::protocol::TICK;
use crate::util::ticks::every;

impl Gateway {
    /// Reports each drain at once, and other changes with each tick.
    pub(crate) async fn report_outboxes(self: Arc<Self>) {
        let mut signals = FuturesUnordered::new();
        let mut checks = every(TICK);
        loop {
            tokio::select! {
                () = self.signals.outbox_watched.notified() => {
                    let new = take(&mut self.router().new_drain_signals);
                    signals.extend(new.into_iter().map(DrainSignal::next));
                }
                Some(next) = signals.next() => {
                    consume_budget().await;
                    let Some(signal) = next else { continue };
                    self.route(|router, _| router.report_outbox(signal.worker, signal.socket));
                    signals.push(signal.next());
                }
                _ = checks.tick(), if !signals.is_empty() => self.report_changed_outboxes(),
            }
        }
    }

    fn report_changed_outboxes(&self) {
        let mut shell = self.router();
        let size_of = |socket| outbox_size(&shell.sockets, &shell.table, socket);
        let outdated = shell.workers.iter().map(|it| (it.id, it.outbox_watches.outdated(size_of)));
        for (id, sockets) in outdated.collect::<Vec<_>>() {
            shell.run(|router, _| sockets.into_iter().for_each(|it| router.report_outbox(id, it)));
        }
    }
}

impl DrainSignal {
    /// Waits for the next drain. Returns `None` if the watch or the outbox has ended.
    async fn next(mut self) -> Option<Self> {
        let changed = async {
            tokio::select! {
                biased;
                _ = &mut self.end_of_watch => None,
                changed = self.drains.changed() => changed.ok(),
            }
        };
        // Once tokio's budget is spent, a set of signals would poll all ready ones in vain.
        unconstrained(changed).await?;
        Some(self)
    }
}
