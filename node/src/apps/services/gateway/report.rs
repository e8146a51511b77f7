//! Describes the workers of this node, for `flotilla status` and the gauges.

use std::sync::atomic::Ordering;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::{Gateway, MAX_AWAITED_ACKS, WorkerReport, lock};
use crate::metrics::{NodeGauges, Table, TableUsage};

/// A client that was turned away counts as waiting for this long. Official clients retry sooner.
const RETRY_TIME: Duration = Duration::from_secs(15);

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct GatewayReport {
    /// The workers with a link to this node, sorted by name.
    pub(crate) workers: Vec<WorkerReport>,
    /// All workers that this node can use, also those that stop.
    pub(crate) cluster_workers: u64,
    /// The open connections of this node that have no worker now.
    pub(crate) waiting_clients: u64,
    /// Whether a client has just found no worker in time, and there is still none.
    pub(crate) has_turned_away: bool,
    /// Whether the worker that has gone last had not announced its stop.
    pub(crate) has_lost_worker: bool,
}

impl GatewayReport {
    /// Whether there is no worker, although a client needs one.
    pub(crate) fn client_waits(&self) -> bool {
        self.cluster_workers == 0 && (self.waiting_clients > 0 || self.has_turned_away)
    }
}

impl Gateway {
    pub(crate) fn report(&self) -> GatewayReport {
        let mut workers = self.worker_reports();
        workers.sort_by(|one, other| one.name.cmp(&other.name));
        let is_recent = lock(&self.waited_in_vain_at).is_some_and(|at| at.elapsed() < RETRY_TIME);
        let router = self.router();
        let cluster_workers = router.worker_count() as u64;
        GatewayReport {
            workers,
            cluster_workers,
            waiting_clients: router.waiting_clients().count() as u64,
            has_turned_away: is_recent && cluster_workers == 0,
            has_lost_worker: router.has_lost_worker,
        }
    }

    /// The gauges of the gateway. All others are zero.
    pub(crate) fn gauges(&self) -> NodeGauges {
        let workers = self.worker_reports();
        NodeGauges {
            workers_overloaded: workers.iter().filter(|it| it.is_overloaded).count() as u64,
            worker_backlog_bytes: workers
                .iter()
                .fold(0, |sum, it| it.backlog_bytes.saturating_add(sum)),
            ..self.router().gauges()
        }
    }

    /// The emits that wait for acks, of the worker that has the most.
    pub(crate) fn awaited_acks_usage(&self) -> TableUsage {
        let most = lock(&self.agents).values().map(|agent| agent.awaited_acks).max();
        Table::WORKER_ACKS.usage(most.unwrap_or(0) as u64, MAX_AWAITED_ACKS as u64)
    }

    /// Records that a client has found no worker in time.
    pub(super) fn note_wait_in_vain(&self) {
        self.has_waited_in_vain.store(true, Ordering::Relaxed);
        *lock(&self.waited_in_vain_at) = Some(Instant::now());
    }

    fn worker_reports(&self) -> Vec<WorkerReport> {
        lock(&self.agents).values().filter_map(|agent| agent.report.clone()).collect()
    }
}
