//! Finds the worker that checks a handshake or a namespace. With [`Placement::Single`], that is the
//! active worker, because a standby lacks the application's state.

use std::sync::atomic::Ordering;

use tokio::time::Instant;

use super::routing::WorkerId;
use crate::gateway::placement::SINGLE_KEY;
use crate::gateway::{Gateway, Placement};

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum CheckingWorker {
    Found(WorkerId),
    /// Workers are connected, but the key has no holder yet, or its holder stops, is lost or is out
    /// of reach.
    OnlyStandbys,
    Missing,
}

impl Gateway {
    pub(super) fn checking_worker(&self) -> CheckingWorker {
        let Some(any) = self.router().workers.available(Instant::now()) else {
            return CheckingWorker::Missing;
        };
        if self.config.placement != Some(Placement::Single) {
            return CheckingWorker::Found(any);
        }
        let place = self.io.cluster().raft().read_state(|state| state.place_of(SINGLE_KEY));
        let active = place.and_then(|place| self.router().workers.staying(place.agent));
        active.map_or(CheckingWorker::OnlyStandbys, CheckingWorker::Found)
    }

    /// Resolves when the result may no longer be [`CheckingWorker::OnlyStandbys`].
    pub(super) async fn wait_for_active_worker(&self) {
        let ended = self.signals.failover_ended.notified();
        self.signals.awaits_active_worker.store(true, Ordering::SeqCst);
        self.signals.placement_due.notify_one();
        ended.await;
    }

    /// Wakes the checks that need no longer wait for an active worker. Returns whether they still
    /// wait. The task in `placing.rs` calls this, so that one task polls for all checks.
    pub(super) fn poll_waiting_checks(&self) -> bool {
        let is_awaited = &self.signals.awaits_active_worker;
        if !is_awaited.load(Ordering::SeqCst) {
            return false;
        }
        if self.checking_worker() == CheckingWorker::OnlyStandbys {
            return true;
        }
        is_awaited.store(false, Ordering::SeqCst);
        self.signals.failover_ended.notify_waiters();
        false
    }
}
