//! Describes the workers of this node, for `flotilla status` and the gauges.

use std::collections::BTreeMap;
use std::collections::BTreeSet;
use std::sync::atomic::Ordering;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::router::Item;
use super::worker_report::WaitReport;
use super::{Gateway, MAX_AWAITED_ACKS, WorkerReport};
use crate::metrics::waits::{LONG_WAIT, long_seconds};
use crate::metrics::worker_metrics::WORKERS_LOST;
use crate::metrics::{NodeGauges, Table, TableUsage};
use crate::util::lock::Lock as _;

/// A client that was turned away counts as waiting for this long. Official clients retry sooner.
const RETRY_TIME: Duration = Duration::from_secs(15);

/// A lost worker causes a warning for this long. The alert `FlotillaWorkersCrash` has the same window.
const LOSS_WINDOW: Duration = Duration::from_secs(600);
const MAX_KEPT_LOSSES: usize = 1000;
const MAX_NAMED_LOSSES: usize = 3;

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
    pub(crate) waits: Vec<WaitReport>,
    /// The agents whose workers owe a verdict, and for how long.
    pub(crate) login_waits: Vec<(u64, Duration)>,
    /// The workers that this node has lost within `LOSS_WINDOW`.
    pub(crate) recent_losses: u64,
    /// The age and the name of the latest ones. Nodes of release 0.2.0 send none.
    pub(crate) lost_workers: Vec<(Duration, String)>,
    /// When this node has lost a worker, and its name, unless another worker has linked since.
    pub(crate) last_loss: Option<(Duration, String)>,
    /// The setting `gateway.one_process`.
    pub(crate) has_one_process: bool,
}

impl GatewayReport {
    /// Whether there is no worker, although a client needs one.
    pub(crate) fn client_waits(&self) -> bool {
        self.cluster_workers == 0 && (self.waiting_clients > 0 || self.has_turned_away)
    }

    pub(crate) fn second_process_warning(nodes: &[(String, Self)]) -> Option<String> {
        let workers = nodes.iter().flat_map(|(_, report)| &report.workers);
        // A worker that moves its link can be in the reports of two nodes.
        let names: BTreeSet<_> = workers.filter(|it| !it.is_stopping).map(|it| &*it.name).collect();
        let is_expected = names.len() < 2 || !nodes.iter().any(|(_, it)| it.has_one_process);
        (!is_expected).then(|| {
            format!(
                "the application is for one process, but {} workers run, each with its own data; \
                 stop all but one",
                names.len()
            )
        })
    }

    pub(crate) fn count_losses(nodes: &[(String, Self)]) -> u64 {
        nodes.iter().map(|(_, report)| report.recent_losses).sum()
    }

    /// Names the workers that were lost recently, even if others have replaced them.
    pub(crate) fn loss_warning(nodes: &[(String, Self)]) -> Option<String> {
        let mut lost = Vec::from_iter(nodes.iter().flat_map(|(_, report)| &report.lost_workers));
        lost.sort();
        let count = Self::count_losses(nodes);
        let event = match (count, &lost[..]) {
            (0, _) => return None,
            (1, [(age, name)]) => {
                format!("the worker {name:?} crashed or lost its link {}", time_ago(*age))
            }
            (1, _) => "a worker has crashed or lost its link".to_owned(),
            _ => {
                let latest = lost.iter().take(MAX_NAMED_LOSSES);
                let latest = latest.map(|(age, name)| format!(", {name:?} {}", time_ago(*age)));
                format!(
                    "workers have crashed or lost their link {count} times in {} minutes{}",
                    LOSS_WINDOW.as_secs() / 60,
                    latest.collect::<String>().replacen(", ", ": ", 1)
                )
            }
        };
        Some(format!(
            "{event}; look for the error in the worker's log, and check that it runs again"
        ))
    }

    /// Names the worker or the node at which events wait. `nodes` has the name of each node.
    pub(crate) fn wait_warnings(nodes: &[(String, Self)]) -> Vec<String> {
        let workers =
            || nodes.iter().flat_map(|(node, it)| it.workers.iter().map(move |it| (node, it)));
        // If a worker handles its frames at once, a late `done` is not its fault.
        let is_cause = |worker: &WorkerReport, wait: &WaitReport| {
            wait.agent != 0
                && worker.agent == wait.agent
                && !(wait.is_done_late && worker.wait.is_zero())
        };
        let mut warnings = Vec::new();
        for (node, worker @ WorkerReport { name, .. }) in workers() {
            let waits =
                nodes.iter().flat_map(|(_, it)| &it.waits).filter(|it| is_cause(worker, it));
            let longest = waits.map(|it| it.queued.max(it.answered)).fold(worker.wait, Ord::max);
            let logins = nodes.iter().flat_map(|(_, it)| &it.login_waits);
            let oldest_login = logins.filter(|(agent, _)| *agent == worker.agent).max();
            let (kind, wait) = match oldest_login {
                Some((_, wait)) if longest < LONG_WAIT => ("logins", *wait),
                _ => ("events", longest),
            };
            warnings.extend(long_seconds(wait).map(|seconds| {
                format!("{kind} wait for {seconds} s for the worker {name} at {node}")
            }));
        }
        for (node, report) in nodes.iter().filter(|(_, report)| !report.client_waits()) {
            let rest =
                report.waits.iter().filter(|wait| !workers().any(|(_, it)| is_cause(it, wait)));
            let longest = rest.map(|it| it.queued.max(it.answered)).max();
            warnings.extend(longest.and_then(long_seconds).map(|seconds| {
                format!("events of the clients of {node} wait for {seconds} s in the cluster")
            }));
        }
        warnings
    }
}

impl Gateway {
    pub(crate) fn report(&self) -> GatewayReport {
        let mut workers = self.worker_reports();
        workers.sort_by(|one, other| one.name.cmp(&other.name));
        let is_recent = self.waited_in_vain_at.locked().is_some_and(|at| at.elapsed() < RETRY_TIME);
        let last_loss = self.last_loss.locked().clone().map(|(at, name)| (at.elapsed(), name));
        // Under `flotilla try`, a reloader such as nodemon kills the worker at each save. So a loss
        // counts there only until the next worker arrives.
        let mut lost_workers = match self.node.trial {
            Some(_) => Vec::from_iter(last_loss.clone()),
            None => self
                .worker_losses
                .locked()
                .iter()
                .map(|(at, name)| (at.elapsed(), name.clone()))
                .collect(),
        };
        lost_workers.retain(|(age, _)| *age < LOSS_WINDOW);
        let recent_losses = lost_workers.len() as u64;
        lost_workers.truncate(MAX_NAMED_LOSSES);
        let expected = self.io.cluster().events.expected_wait(Instant::now());
        let mut waits = self.long_waits();
        waits.retain(|it| it.queued >= LONG_WAIT || it.answered > expected);
        let router = self.router();
        let cluster_workers = router.workers.unreleased().count() as u64;
        // If `done` is late too, `waits` tells whether the worker or the network is the cause.
        let timely = router.workers.iter().filter(|worker| !worker.waits.is_done_late());
        let login_waits = timely.filter_map(|worker| {
            Some((worker.agent, worker.admissions.iter().map(|it| it.longest_wait()).max()?))
        });
        GatewayReport {
            workers,
            cluster_workers,
            waiting_clients: (router.waiting_clients(Instant::now()).len()
                + self.waiting_question_count()) as u64,
            waits,
            login_waits: login_waits.filter(|(_, wait)| *wait >= LONG_WAIT).collect(),
            has_turned_away: is_recent && cluster_workers == 0,
            recent_losses,
            lost_workers,
            last_loss,
            has_one_process: self.config.one_process,
        }
    }

    /// The gauges of the gateway. All others are zero.
    pub(crate) fn gauges(&self) -> NodeGauges {
        let workers = self.worker_reports();
        let overloaded = workers.iter().filter(|it| it.is_overloaded || it.wait >= LONG_WAIT);
        let backlogs = workers.iter().map(|worker| worker.backlog_bytes);
        let router = self.router();
        let own = router.workers.unreleased().filter(|worker| !worker.queue.is_remote).count();
        let paused = router.table.queues().filter(|queue| queue.is_paused());
        NodeGauges {
            workers: own as u64,
            has_one_process: self.config.one_process,
            remote_workers: (router.workers.unreleased().count() - own) as u64,
            worker_sockets: router.table.socket_count() as u64,
            worker_pending_frames: router.workers.pending_items(),
            worker_waiting_connections: (router.waiting.len() + self.waiting_question_count())
                as u64,
            worker_paused_connections: paused.count() as u64,
            workers_overloaded: overloaded.count() as u64,
            worker_backlog_bytes: backlogs.fold(0, u64::saturating_add),
            ..NodeGauges::default()
        }
    }

    /// The waits of events that are long enough for a warning.
    pub(crate) fn long_waits(&self) -> Vec<WaitReport> {
        let router = self.router();
        let now = Instant::now();
        let age = |item: &Item| Some(now - item.read_at()?);
        let mut reports = BTreeMap::new();
        for worker in router.workers.iter() {
            let sent = worker.queue.sent().iter().map(|(_, item)| item);
            let oldest =
                sent.chain(worker.queue.unsent()).filter_map(age).max().unwrap_or_default();
            reports.insert(Some(worker.id), worker.waits.report(worker.agent, oldest));
        }
        for queue in router.table.queues() {
            if let Some(buffered) = queue.buffered().find_map(age) {
                let report = reports.entry(queue.worker()).or_default();
                report.queued = report.queued.max(buffered);
            }
        }
        reports.into_values().filter(|it| it.queued.max(it.answered) >= LONG_WAIT).collect()
    }

    /// The emits that wait for acks, of the worker that has the most.
    pub(crate) fn awaited_acks_usage(&self) -> TableUsage {
        let most = self.agents.locked().values().map(|agent| agent.awaited_acks).max();
        Table::WORKER_ACKS.usage(most.unwrap_or(0) as u64, MAX_AWAITED_ACKS as u64)
    }

    pub(super) fn count_lost_worker(&self, name: &str) {
        WORKERS_LOST.add(1);
        let loss = (Instant::now(), name.chars().take(64).collect::<String>());
        *self.last_loss.locked() = Some(loss.clone());
        let mut losses = self.worker_losses.locked();
        losses.insert(0, loss);
        losses.truncate(MAX_KEPT_LOSSES);
    }

    /// Records that a client has found no worker in time.
    pub(super) fn note_wait_in_vain(&self) {
        self.has_waited_in_vain.store(true, Ordering::Relaxed);
        *self.waited_in_vain_at.locked() = Some(Instant::now());
    }

    fn worker_reports(&self) -> Vec<WorkerReport> {
        self.agents.locked().values().filter_map(|agent| agent.report.clone()).collect()
    }
}

fn time_ago(age: Duration) -> String {
    match age.as_secs() {
        seconds @ ..120 => format!("{seconds} s ago"),
        seconds => format!("{} minutes ago", seconds / 60),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_lost_worker_causes_a_warning_that_names_the_latest_ones() {
        let node = |recent_losses, lost: &[(u64, &str)]| {
            let lost =
                lost.iter().map(|(age, name)| (Duration::from_secs(*age), (*name).to_owned()));
            let report =
                GatewayReport { recent_losses, lost_workers: lost.collect(), ..Default::default() };
            (String::new(), report)
        };
        let warning = |nodes: &[(String, GatewayReport)]| {
            Some(GatewayReport::loss_warning(nodes)?.split(';').next()?.to_owned())
        };
        assert_eq!(warning(&[node(0, &[])]), None);
        assert_eq!(
            warning(&[node(0, &[]), node(1, &[(7, "a")])]).unwrap(),
            r#"the worker "a" crashed or lost its link 7 s ago"#
        );
        assert_eq!(
            warning(&[node(1, &[(200, "a")]), node(1, &[(7, "b")]), node(2, &[])]).unwrap(),
            r#"workers have crashed or lost their link 4 times in 10 minutes: "b" 7 s ago, "a" 3 minutes ago"#
        );
    }

    #[test]
    fn worker_is_named_unless_the_time_is_lost_on_the_way() {
        let of_worker = "events wait for 5 s for the worker w at n1";
        let of_node = "events of the clients of n2 wait for 5 s in the cluster";
        for (wait, is_done_late, expected) in
            [(4, true, of_worker), (0, false, of_worker), (0, true, of_node)]
        {
            let mut nodes = ["n1", "n2"].map(|name| (name.to_owned(), GatewayReport::default()));
            for (name, agent, wait) in
                [("w", 7, Duration::from_secs(wait)), ("idle", 8, Duration::ZERO)]
            {
                nodes[0].1.workers.push(WorkerReport {
                    name: name.to_owned(),
                    agent,
                    wait,
                    ..WorkerReport::default()
                });
            }
            nodes[1].1.waits.push(WaitReport {
                agent: 7,
                queued: LONG_WAIT,
                answered: Duration::ZERO,
                is_done_late,
            });
            assert_eq!(GatewayReport::wait_warnings(&nodes), [expected]);
        }
    }
}
