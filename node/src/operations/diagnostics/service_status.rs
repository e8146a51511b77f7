//! Collects the workers, the webhook's queue and the full tables of all nodes, for `/status`.

use std::collections::BTreeMap;
use std::future::ready;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::event_warnings::{MAX_FINDINGS, event_warnings, quote};
use super::silent_nodes::SilentNodes;
use crate::adapter::{CallFailure, Cluster, NodeCall};
use crate::gateway::{Gateway, GatewayReport, WorkerReport};
use crate::metrics::TableUsage;
use crate::metrics::events::{Finding, Tally};
use crate::metrics::waits::long_seconds;
use crate::push::ClientEvents;
use crate::raft::GroupMember;
use crate::state::NodeId;
use crate::util::ticks::sleep_about;

const REPORT: NodeCall<(), NodeServices> = NodeCall::new(",status", "services");

/// Operators ask for the status just when a node hangs, so it must not wait long.
const RESPONSE_TIMEOUT: Duration = Duration::from_millis(500);

const START_WORKERS: &str =
    "start your application with FLOTILLA_URL, and read its log if it is running already";

/// A worker, as `/status` lists it.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct WorkerStatus {
    pub(crate) name: String,
    /// The name of the node to which the worker is connected.
    pub(crate) node: String,
    /// `alive`, `overloaded` or `stopping`.
    pub(crate) state: String,
    /// The language and the version of its package, if the worker tells them.
    pub(crate) version: Option<String>,
    pub(crate) sockets: u64,
    /// The events, connects and disconnects that the worker has received, but not handled yet.
    pub(crate) unhandled: u64,
    /// The emits that wait inside the worker.
    pub(crate) backlog_bytes: u64,
    pub(crate) delay_ms: u64,
}

/// The part of `/status` that comes from all nodes.
#[derive(Debug, Default)]
pub(crate) struct ServiceStatus {
    /// Whether any node accepts workers.
    pub(crate) has_gateway: bool,
    /// Those of the nodes that have responded.
    pub(crate) admin_ports: BTreeMap<NodeId, u16>,
    pub(crate) workers: Vec<WorkerStatus>,
    /// For each node whose workers are not listed, the reason.
    pub(crate) workers_unknown: Vec<String>,
    pub(crate) problems: Vec<String>,
    pub(crate) warnings: Vec<String>,
    /// The warnings that do not make the cluster `degraded`: about tables, waits and handlers.
    pub(crate) table_warnings: Vec<String>,
}

#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
struct NodeServices {
    gateway: Option<GatewayReport>,
    wait_warnings: Vec<String>,
    findings: Vec<Finding>,
    tallies: Vec<Tally>,
    admin_port: Option<u16>,
    /// How long the oldest event has waited for the webhook, if that is too long.
    webhook_backlog_seconds: Option<u64>,
    /// About the machine, dropped copies of data, the tables that are not replicated, and slow peers.
    table_warnings: Vec<String>,
}

/// Takes the name of this node.
type MachineWarnings = dyn Fn(&str) -> Vec<String> + Send + Sync;

pub(crate) struct ServiceMonitor {
    cluster: Arc<Cluster>,
    node_name: String,
    admin_port: u16,
    gateway: Option<Arc<Gateway>>,
    client_events: Option<Arc<ClientEvents>>,
    tables: Box<dyn Fn() -> Vec<TableUsage> + Send + Sync>,
    machine_warnings: Box<MachineWarnings>,
    silent_nodes: Arc<SilentNodes>,
}

impl ServiceMonitor {
    pub(crate) fn start(
        cluster: &Arc<Cluster>,
        node_name: String,
        admin_port: u16,
        gateway: Option<Arc<Gateway>>,
        client_events: Option<Arc<ClientEvents>>,
        tables: impl Fn() -> Vec<TableUsage> + Send + Sync + 'static,
        machine_warnings: impl Fn(&str) -> Vec<String> + Send + Sync + 'static,
    ) -> Arc<Self> {
        let monitor = Arc::new(Self {
            cluster: cluster.clone(),
            node_name,
            admin_port,
            gateway,
            client_events,
            tables: Box::new(tables),
            machine_warnings: Box::new(machine_warnings),
            silent_nodes: SilentNodes::start(cluster),
        });
        cluster.spawn(cluster.handler_waits.clone().watch());
        cluster.spawn(collect_events(cluster.clone()));
        cluster.register(&REPORT, &monitor, |monitor, ()| ready(monitor.own_services()));
        monitor
    }

    pub(crate) async fn status(&self) -> ServiceStatus {
        let raft = self.cluster.raft();
        let members = raft.members();
        let reports = members.iter().cloned().map(|GroupMember { node, name, .. }| async move {
            let is_down = raft.read_state(|state| state.alive(node).is_none());
            if is_down && node != raft.node_id() {
                return (name, Err(CallFailure::Unreachable));
            }
            (name, self.cluster.call(&REPORT, node, &(), RESPONSE_TIMEOUT).await)
        });
        let mut reports = join_all(reports).await;
        let silent_warnings: Vec<String> = (members.iter().zip(&reports))
            .filter(|(_, (_, report))| matches!(report, Err(CallFailure::NoResponse)))
            .filter_map(|(member, _)| self.silent_nodes.warning(member.node, &member.name))
            .collect();
        let admin_ports = (members.iter().zip(&reports))
            .filter_map(|(member, (_, report))| {
                Some((member.node, report.as_ref().ok()?.admin_port?))
            })
            .collect();
        reports.sort_by(|(a, _), (b, _)| (a.len(), a).cmp(&(b.len(), b)));
        let mut status = ServiceStatus { admin_ports, ..ServiceStatus::of(reports) };
        status.table_warnings.extend(silent_warnings);
        if members.iter().all(|member| member.node != raft.node_id()) {
            // These warnings may explain why this node cannot join.
            status.table_warnings.extend((self.machine_warnings)(&self.node_name));
        }
        status.table_warnings.extend(self.table_warnings(TableUsage::is_replicated));
        status.table_warnings.extend(self.cluster.direct_namespace_warning());
        status
    }

    fn table_warnings(&self, is_wanted: impl Fn(&TableUsage) -> bool) -> Vec<String> {
        let tables = (self.tables)().into_iter().filter(is_wanted);
        tables.filter_map(|usage| usage.warning(&self.node_name)).collect()
    }

    fn wait_warnings(&self, has_webhook_warning: bool) -> Vec<String> {
        let node = &self.node_name;
        let waits = &self.cluster.handler_waits;
        let cause =
            if self.client_events.is_some() { "the webhook's backend" } else { "their handlers" };
        let expected = self.cluster.events.expected_wait(Instant::now());
        let handlers = long_seconds(waits.for_handlers())
            .filter(|seconds| !has_webhook_warning && *seconds > expected.as_secs())
            .map(|seconds| format!("events wait for {seconds} s at {node} for {cause}"));
        let cpu = long_seconds(waits.for_cpu()).map(|seconds| {
            format!("events wait at {node}, because a thread has been busy for {seconds} s")
        });
        handlers.into_iter().chain(cpu).collect()
    }

    fn own_services(&self) -> NodeServices {
        let backlog = self.client_events.as_deref().and_then(ClientEvents::overdue_wait);
        let mut findings = self.cluster.events.findings(Instant::now());
        findings.truncate(MAX_FINDINGS);
        let mut tallies = self.cluster.events.tallies(Instant::now());
        tallies.truncate(MAX_FINDINGS);
        NodeServices {
            findings,
            tallies,
            admin_port: Some(self.admin_port),
            wait_warnings: self.wait_warnings(backlog.is_some()),
            gateway: self.gateway.as_deref().map(Gateway::report),
            webhook_backlog_seconds: backlog.map(|wait| wait.as_secs()),
            table_warnings: [
                (self.machine_warnings)(&self.node_name),
                self.table_warnings(|usage| !usage.is_replicated()),
                self.cluster.lag_warnings(&self.node_name),
            ]
            .concat(),
        }
    }
}

async fn collect_events(cluster: Arc<Cluster>) {
    loop {
        sleep_about(Duration::from_secs(1)).await;
        let raft = cluster.raft();
        let sockets = raft.read_state(|state| state.sockets_of(raft.node_id()));
        cluster.events.note_sockets(sockets as u64, Instant::now());
        cluster.events.collect(Instant::now());
    }
}

impl ServiceStatus {
    fn of(reports: Vec<(String, Result<NodeServices, CallFailure>)>) -> Self {
        let mut status = Self::default();
        let mut gateways = Vec::new();
        let mut all_findings = Vec::new();
        let mut all_tallies = Vec::new();
        for (node, report) in reports {
            match report {
                Ok(NodeServices {
                    gateway,
                    webhook_backlog_seconds,
                    table_warnings,
                    wait_warnings,
                    findings,
                    tallies,
                    admin_port: _,
                }) => {
                    all_tallies.extend(tallies);
                    all_findings.extend(findings);
                    status.table_warnings.extend(wait_warnings);
                    status.table_warnings.extend(table_warnings);
                    status.warnings.extend(webhook_backlog_seconds.map(|seconds| {
                        format!(
                            "client events have waited for {seconds} s at {node}, because the \
                             webhook's backend cannot keep up"
                        )
                    }));
                    gateways.extend(gateway.map(|gateway| (node, gateway)));
                }
                Err(failure) => status.workers_unknown.push(format!("{node} {failure}")),
            }
        }
        Tally::add_to_findings(&all_tallies, &mut all_findings);
        status.table_warnings.extend(event_warnings(&all_findings));
        status.table_warnings.extend(GatewayReport::second_process_warning(&gateways));
        if gateways.is_empty() {
            status.workers_unknown.clear();
            return status;
        }
        status.has_gateway = true;
        status.table_warnings.extend(GatewayReport::wait_warnings(&gateways));
        let has_workers = gateways.iter().any(|(_, gateway)| gateway.cluster_workers > 0);
        let lacks_workers = !has_workers && gateways.iter().all(|(_, it)| it.workers.is_empty());
        let last_loss = gateways.iter().filter_map(|(_, it)| it.last_loss.clone()).min();
        let last_loss = last_loss.filter(|_| lacks_workers);
        // Otherwise the warning below already names the only lost worker.
        if last_loss.is_none() || GatewayReport::count_losses(&gateways) > 1 {
            status.table_warnings.extend(GatewayReport::loss_warning(&gateways, quote));
        }
        let check_network = "check the network between it and the nodes that have workers";
        for (node, gateway) in gateways {
            if gateway.client_waits() {
                let advice = if lacks_workers { START_WORKERS } else { check_network };
                status
                    .problems
                    .push(format!("{node} has no worker, and clients wait for one; {advice}"));
            } else if gateway.waiting_clients > 0 {
                let count = gateway.waiting_clients;
                status.warnings.push(format!("{count} clients of {node} wait for their worker"));
            } else if has_workers && gateway.cluster_workers == 0 {
                status.warnings.push(format!(
                    "{node} cannot pass its clients' events to any worker; {check_network}"
                ));
            }
            gateway.workers.into_iter().for_each(|worker| status.add_worker(&node, worker));
        }
        if let Some((since, name)) = last_loss {
            status.warnings.push(format!(
                "no worker is connected, because {name:?} crashed or lost its connection {} s \
                 ago; look for the error in the worker's log, and start it again",
                since.as_secs()
            ));
        } else if lacks_workers && status.problems.is_empty() {
            status.warnings.push(format!("no worker is connected to any node; {START_WORKERS}"));
        }
        status.workers.sort_by(|a, b| a.name.cmp(&b.name));
        status
    }

    fn add_worker(&mut self, node: &str, worker: WorkerReport) {
        let WorkerReport { name, backlog_bytes, delay_ms, .. } = &worker;
        if worker.is_overloaded {
            let kilobytes = backlog_bytes.div_ceil(1000);
            self.warnings.push(format!(
                "the worker {name} at {node} is overloaded: its messages wait for {delay_ms} ms, \
                 and it has {kilobytes} kB of unsent emits"
            ));
        }
        let state = match (worker.is_stopping, worker.is_overloaded) {
            (true, _) => "stopping",
            (false, true) => "overloaded",
            (false, false) => "alive",
        };
        self.workers.push(WorkerStatus {
            name: worker.name,
            node: node.to_owned(),
            state: state.to_owned(),
            version: worker.package,
            sockets: worker.sockets,
            unhandled: worker.unhandled_frames,
            backlog_bytes: worker.backlog_bytes,
            delay_ms: worker.delay_ms,
        });
    }
}
