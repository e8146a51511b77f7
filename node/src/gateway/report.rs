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
const MAX_REPORTED_LOSSES: usize = 100;
const MAX_NAMED_LOSSES: usize = 3;

/// Workers that reconnect after losing their link cause a warning only from this many losses on.
const REPEATED_LOSSES: u64 = 3;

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
    /// The age, name and agent of the latest ones. Nodes of release 0.2.0 send none.
    pub(crate) lost_workers: Vec<(Duration, String, u64)>,
    /// The previous agents of the latest workers that have reconnected to this node. These workers
    /// have only lost their link, possibly at another node, and have not crashed.
    pub(crate) replaced_agents: Vec<u64>,
    /// The age and the name of the last event that was dropped because it kept crashing workers.
    pub(crate) poison_event: Option<(Duration, String)>,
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

    /// Names the workers that were lost recently, even if others have replaced them, but not those
    /// that have reconnected. `quote` makes an event name, which a client has chosen, safe to show.
    pub(crate) fn loss_warning(
        nodes: &[(String, Self)],
        quote: fn(&str) -> String,
    ) -> Option<String> {
        let reports = || nodes.iter().map(|(_, report)| report);
        let mut lost = Vec::from_iter(reports().flat_map(|report| &report.lost_workers));
        let listed = lost.len();
        lost.retain(|(_, _, agent)| !reports().any(|it| it.replaced_agents.contains(agent)));
        lost.sort();
        let survivors = (listed - lost.len()) as u64;
        let count = Self::count_losses(nodes).saturating_sub(survivors);
        let minutes = LOSS_WINDOW.as_secs() / 60;
        let summary = match (count, &lost[..]) {
            (0, _) if survivors >= REPEATED_LOSSES => {
                return Some(format!(
                    "workers have lost their connection and reconnected {survivors} times in \
                     {minutes} minutes; the nodes log the reason with \"worker is lost\""
                ));
            }
            (0, _) => return None,
            (1, [(age, name, _)]) => {
                format!("the worker {name:?} crashed or lost its connection {}", time_ago(*age))
            }
            (1, _) => "a worker has crashed or lost its connection".to_owned(),
            _ => {
                let latest = lost.iter().take(MAX_NAMED_LOSSES);
                let latest = latest.map(|(age, name, _)| format!(", {name:?} {}", time_ago(*age)));
                format!(
                    "workers have crashed or lost their connection {count} times in {minutes} \
                     minutes{}",
                    latest.collect::<String>().replacen(", ", ": ", 1)
                )
            }
        };
        let poison = reports().filter_map(|report| report.poison_event.as_ref()).min();
        let cause = poison.map_or_else(String::new, |(_, event)| {
            format!("; the event {} kept crashing workers, and was dropped", quote(event))
        });
        Some(format!(
            "{summary}{cause}; look for the error in the worker's log, and check that it runs again"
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
                format!("client events from {node} have been waiting {seconds} s in the cluster")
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
        let mut lost_workers = Vec::from_iter(
            (self.worker_losses.locked().iter())
                .map(|(at, name, agent)| (at.elapsed(), name.clone(), *agent)),
        );
        lost_workers.retain(|(age, ..)| *age < LOSS_WINDOW);
        // In development, a reloader such as nodemon kills the worker at each save. So only the
        // last loss counts there, and only until the next worker arrives.
        if self.node.is_for_development {
            lost_workers.truncate(usize::from(last_loss.is_some()));
        }
        let recent_losses = lost_workers.len() as u64;
        lost_workers.truncate(MAX_REPORTED_LOSSES);
        let replaced_agents = self.replaced_agents.locked().clone();
        let expected = self.io.cluster().events.expected_wait(Instant::now());
        let mut waits = self.long_waits();
        waits.retain(|it| it.queued >= LONG_WAIT || it.answered > expected);
        let router = self.router();
        let poison_event = router.poison_event.clone().map(|(at, name)| (at.elapsed(), name));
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
            replaced_agents,
            poison_event: poison_event.filter(|(age, _)| *age < LOSS_WINDOW),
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

    pub(super) fn count_lost_worker(&self, name: &str, agent: u64) {
        WORKERS_LOST.add(1);
        let name: String = name.chars().take(64).collect();
        *self.last_loss.locked() = Some((Instant::now(), name.clone()));
        let mut losses = self.worker_losses.locked();
        losses.insert(0, (Instant::now(), name, agent));
        losses.truncate(MAX_KEPT_LOSSES);
    }

    /// Records that the worker of `agent` has reconnected to this node.
    pub(super) fn note_surviving_worker(&self, agent: u64) {
        let mut agents = self.replaced_agents.locked();
        agents.insert(0, agent);
        agents.truncate(MAX_KEPT_LOSSES);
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
                lost.iter().map(|(age, name)| (Duration::from_secs(*age), (*name).to_owned(), 1));
            let report =
                GatewayReport { recent_losses, lost_workers: lost.collect(), ..Default::default() };
            (String::new(), report)
        };
        let warning = |nodes: &[(String, GatewayReport)]| {
            Some(GatewayReport::loss_warning(nodes, str::to_owned)?.split(';').next()?.to_owned())
        };
        assert_eq!(warning(&[node(0, &[])]), None);
        assert_eq!(
            warning(&[node(0, &[]), node(1, &[(7, "a")])]).unwrap(),
            r#"the worker "a" crashed or lost its connection 7 s ago"#
        );
        assert_eq!(
            warning(&[node(1, &[(200, "a")]), node(1, &[(7, "b")]), node(2, &[])]).unwrap(),
            r#"workers have crashed or lost their connection 4 times in 10 minutes: "b" 7 s ago, "a" 3 minutes ago"#
        );
    }

    #[test]
    fn workers_that_have_reconnected_are_not_named_and_a_poison_event_is() {
        let lost_workers =
            Vec::from_iter((1..=3).map(|agent| (Duration::ZERO, format!("w{agent}"), agent)));
        let warning = |losses: usize, replaced_agents: Vec<u64>| {
            let first = GatewayReport {
                recent_losses: losses as u64,
                lost_workers: lost_workers[..losses].to_vec(),
                ..Default::default()
            };
            let poison_event = Some((Duration::ZERO, "save".to_owned()));
            let second = GatewayReport { replaced_agents, poison_event, ..Default::default() };
            let nodes = [(String::new(), first), (String::new(), second)];
            GatewayReport::loss_warning(&nodes, str::to_owned).unwrap_or_default()
        };
        assert_eq!(warning(1, vec![1]), "");
        assert!(
            warning(3, vec![1, 2, 3]).contains("lost their connection and reconnected 3 times")
        );
        let crash = warning(2, vec![1]);
        assert!(crash.starts_with("the worker \"w2\" crashed"), "{crash}");
        assert!(crash.contains("the event save kept crashing workers"), "{crash}");
    }

    #[test]
    fn worker_is_named_unless_the_time_is_lost_on_the_way() {
        let of_worker = "events wait for 5 s for the worker w at n1";
        let of_node = "client events from n2 have been waiting 5 s in the cluster";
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
