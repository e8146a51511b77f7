//! Disconnects the clients that wait for a worker which only other nodes can reach.
//!
//! While the cluster has no worker, clients wait, because no node could serve them. Usually the
//! leader takes one end of a broken link out of service before that.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep};
use tracing::warn;

use crate::gateway::Gateway;
#[cfg(feature = "planted-bugs")]
use crate::gateway::planted::GatewayBug;
use crate::gateway::protocol::ConnectionNumber;
use crate::metrics::worker_metrics::SOCKETS_UNSERVED;
use crate::protocol::engineio::ServerCause;
use crate::util::limits::WarningLimit;
use crate::util::ticks::every;

const CHECK: Duration = Duration::from_secs(1);

/// The state lists a lost worker until its lease has ended. This many checks take twice as long.
/// The count starts again for each worker, because several workers can be lost in a row.
const CHECKS_UNTIL_CLOSE: u32 = 8;

impl Gateway {
    pub(crate) async fn watch_unreached_workers(self: Arc<Self>) {
        let mut checks = every(CHECK);
        let mut waited = BTreeMap::new();
        let limit = self.checks_until_close();
        loop {
            checks.tick().await;
            let unserved = self.clients_of_unreached_workers().into_iter();
            #[cfg(feature = "planted-bugs")]
            let unserved = unserved.map(|(connection, agent)| {
                (connection, if GatewayBug::WaitsForWorkersAddUp.is_planted() { 0 } else { agent })
            });
            waited =
                unserved.map(|it| (it, waited.get(&it).map_or(1, |checks| checks + 1))).collect();
            let late = waited.iter().filter(|(_, checks)| **checks == limit);
            let router = self.router();
            let late: Vec<_> = late.filter_map(|((it, _), _)| router.connections.get(it)).collect();
            for connection in &late {
                connection.close_because(ServerCause::NoWorker);
            }
            if let connections @ 1.. = late.len() {
                SOCKETS_UNSERVED.add(connections as u64);
                warn!(connections, "disconnecting clients whose worker this node cannot reach");
            }
        }
    }

    fn checks_until_close(&self) -> u32 {
        CHECKS_UNTIL_CLOSE + self.stall_grace().div_duration_f64(CHECK).ceil() as u32
    }

    /// The same rule for a handshake, which has no connection yet. Resolves when it must fail.
    pub(super) async fn until_holder_is_unreached(&self, key: u64) {
        let raft = self.io.cluster().raft();
        let (mut unreached, mut checks) = (None, 0);
        while checks < self.checks_until_close() {
            sleep(CHECK).await;
            let holder = raft.read_state(|state| state.place_of(key)).map(|place| place.agent);
            let agent = holder.filter(|agent| {
                !raft.lease_left().is_zero()
                    && self.router().workers.iter().all(|worker| worker.agent != *agent)
            });
            checks = if agent.is_some() && agent == unreached { checks + 1 } else { 0 };
            unreached = agent;
        }
        SOCKETS_UNSERVED.add(1);
        static WARNINGS: WarningLimit = WarningLimit::new();
        if WARNINGS.admit("") {
            warn!("rejecting clients whose worker this node cannot reach");
        }
    }

    /// Returns each connection with the agent of the worker that it waits for.
    fn clients_of_unreached_workers(&self) -> Vec<(ConnectionNumber, u64)> {
        let raft = self.io.cluster().raft();
        // Without a lease, the state may list workers that have ended.
        if raft.lease_left().is_zero() {
            return Vec::new();
        }
        let router = self.router();
        let waiting = router.waiting_clients(Instant::now());
        let agents: Vec<_> = router.workers.iter().map(|worker| worker.agent).collect();
        drop(router);
        raft.read_state(|state| {
            let oldest_unreached = state.oldest_serving_agent().filter(|_| agents.is_empty());
            let unreached_agent = |key: Option<u64>| match key.and_then(|key| state.place_of(key)) {
                Some(place) => (!agents.contains(&place.agent)).then_some(place.agent),
                None => oldest_unreached,
            };
            waiting.into_iter().filter_map(|(key, it)| Some((it, unreached_agent(key)?))).collect()
        })
    }
}
