//! Collects what a node shows at its admin port: gauges, health and readiness.

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::disk_space::DiskWatch;
use super::health::Health;
use crate::adapter::backbone::Backbone;
use crate::gateway::Gateway;
use crate::metrics::waits::long_seconds;
use crate::metrics::{NodeGauges, TableUsage};
use crate::net::Certificates;
use crate::node::telemetry::{Exporter, unread_log_warning};
use crate::push::ClientEvents;
use crate::raft::{GroupMember, OutOfService, Role, Sickness, Status};
use crate::server::Io;
use crate::server::auth::{KeysStatus, Tokens};
use crate::state::NodeStatus;
use crate::transport::Transport;
use crate::util::limits;

/// A disk that hangs for this long fails `/healthz`, so that a supervisor replaces the node.
const DEAD_DISK: Duration = Duration::from_secs(20);

/// The parts of a node that the admin port looks at. Clones share them.
#[derive(Clone)]
pub(super) struct AdminView {
    pub(super) backbone: Backbone,
    pub(super) io: Io,
    pub(super) transport: Arc<Transport>,
    pub(super) gateway: Option<Arc<Gateway>>,
    pub(super) client_events: Option<Arc<ClientEvents>>,
    pub(super) tokens: Option<Arc<Tokens>>,
    pub(super) health: Health,
    pub(super) disk: DiskWatch,
    pub(super) certificates: Certificates,
    /// Cancelled once the node is to stop.
    pub(super) drain_requested: CancellationToken,
    /// Whether the node has its own port for clients. That port refuses clients while too many
    /// files are open.
    pub(super) has_client_port: bool,
    /// `session.max_total_bytes`.
    pub(super) max_session_bytes: u64,
    /// `push.max_keys`.
    pub(super) max_idempotency_keys: u32,
}

impl AdminView {
    pub(super) fn exporter(self) -> Exporter {
        let cluster = self.io.cluster().clone();
        let io = self.io.clone();
        Exporter::of_node(move || self.gauges())
            .with_events(move || cluster.events.render(Instant::now()))
            .with_application(io)
    }

    fn gauges(&self) -> NodeGauges {
        let Backbone { raft, peers, tunnels, .. } = &self.backbone;
        let (view, members, stats) = (raft.view(), raft.members(), raft.stats());
        let is_down = |member: &GroupMember| {
            view.node(member.node).is_none_or(|row| row.status == NodeStatus::Down)
                || (member.node != raft.node_id() && !peers.is_up(member.node))
        };
        let by_role = |counts: &dyn Fn(&GroupMember) -> bool| {
            let count = |votes| members.iter().filter(|m| m.votes == votes && counts(m)).count();
            vec![("voter", count(true) as f64), ("learner", count(false) as f64)]
        };
        let (outboxes, largest_bytes) = self.transport.outbox_sizes();
        let windows = view.window_stats();
        let health = raft.health_stats();
        let disk = self.disk.reading();
        let keys = self.keys_status();
        let queue = &view.presence().queue;
        let waited_ms =
            queue.iter().next().map(|(_, it)| raft.now_ms().saturating_sub(it.queued_ms));
        let webhook_wait = self.client_events.as_deref().map(ClientEvents::longest_wait);
        let expected_wait = self.io.cluster().events.expected_wait(Instant::now());
        NodeGauges {
            connections: self.transport.connection_count() as u64,
            outbox_bytes: outboxes.bytes as u64,
            outbox_packets: outboxes.packets as u64,
            outbox_largest_bytes: largest_bytes as u64,
            sockets: view.sockets_of(raft.node_id()) as u64,
            waiting_connects: self.io.waiting_connects() as u64,
            rooms: view.rooms_len() as u64,
            sessions: view.sessions_len() as u64,
            raft_term: stats.term,
            raft_is_leader: health.is_working_leader,
            raft_role: stats.role.map(Role::as_str),
            raft_commit_index: stats.commit_index,
            raft_applied_index: stats.applied_index,
            feature_level: stats.feature_level.into(),
            known_feature_level: stats.known_feature_level.into(),
            clock_difference_seconds: stats.clock_difference_ms.unsigned_abs() / 1000,
            namesakes: stats.namesakes as u64,
            peers_up: peers.up() as u64,
            peer_queue_bytes: peers.queue_bytes() as u64,
            relays_to_owners: tunnels.opened() as u64,
            relays_from_nodes: tunnels.accepted() as u64,
            detached_sockets: windows.detached as u64,
            window_packets: windows.packets as u64,
            window_bytes: windows.bytes,
            detached_data_bytes: windows.data_bytes,
            members: by_role(&|_| true),
            members_down: by_role(&is_down),
            members_lag_seconds: health.members_lag.as_secs_f64(),
            members_clock_offset_seconds: health.members_clock_offset.as_secs_f64(),
            clock_offset_seconds: stats.clock_difference_ms as f64 / 1000.0,
            open_sync_seconds: health.open_sync.as_secs_f64(),
            disk_free_bytes: disk.map(|it| it.space.free_bytes),
            disk_size_bytes: disk.map(|it| it.space.size_bytes),
            is_disk_low: disk.is_some_and(|it| it.is_low),
            lag_seconds: health.lag.as_secs_f64(),
            is_out_of_service: raft.is_out_of_service(),
            parcel_store_bytes: raft.parcel_stats().stored_bytes as f64,
            has_gateway: self.gateway.is_some(),
            window_coverage: view.window_coverage(raft.cluster_time_ms()),
            jwks_keys: keys.usable as u64,
            is_jwks_failing: keys.failure.is_some(),
            revocations: view.revocations_len() as u64,
            presence_members: view.presence().roster.len() as u64,
            presence_queue_events: queue.len() as u64,
            presence_queue_age_seconds: waited_ms.unwrap_or(0) / 1000,
            webhook_queue_age_seconds: webhook_wait.unwrap_or_default().as_secs(),
            event_waits: self.event_waits(webhook_wait.unwrap_or_default()),
            event_expected_wait_seconds: expected_wait.as_secs(),
            tables: self.table_usage(),
            ..self.gateway.as_deref().map(Gateway::gauges).unwrap_or_default()
        }
    }

    fn event_waits(&self, webhook: Duration) -> Vec<(&'static str, f64)> {
        let own = &self.io.cluster().handler_waits;
        let workers = self.gateway.as_deref().map(Gateway::long_waits).unwrap_or_default();
        let waits = [
            ("workers", workers.iter().map(|it| it.queued).max().unwrap_or_default()),
            ("handlers", workers.iter().map(|it| it.answered).fold(own.for_handlers(), Ord::max)),
            ("webhook", webhook),
            ("cpu", own.for_cpu()),
        ];
        waits.map(|(cause, wait)| (cause, long_seconds(wait).unwrap_or(0) as f64)).into()
    }

    pub(super) fn table_usage(&self) -> Vec<TableUsage> {
        super::tables::usage(self)
    }

    /// The warnings about the disk, the log and the certificates of this node, whose name is `node`.
    pub(super) fn machine_warnings(&self, node: &str) -> Vec<String> {
        let certificates = self.certificates.warnings(SystemTime::now()).into_iter();
        let certificates =
            certificates.map(|it| format!("{} of {node}: {}", it.setting, it.problem));
        self.disk
            .warning(node)
            .into_iter()
            .chain(unread_log_warning(node))
            .chain(certificates)
            .collect()
    }

    pub(super) fn keys_status(&self) -> KeysStatus {
        self.tokens.as_deref().map(Tokens::keys_status).unwrap_or_default()
    }

    /// The answer of `/healthz`.
    pub(super) fn health(&self) -> Result<(), String> {
        if let Some(time) = self.backbone.raft.disk_hung_for().filter(|time| *time >= DEAD_DISK) {
            return Err(format!(
                "the disk hangs: a write or sync has been pending for {} s",
                time.as_secs()
            ));
        }
        self.health.failure().map_or(Ok(()), |reason| Err(format!("failed: {reason}")))
    }

    /// Says why a rebalance must wait. Too many open files are no reason: it relieves such a node.
    pub(super) fn rebalance_readiness(&self) -> Result<(), String> {
        self.membership()?;
        if self.gateway.as_deref().is_some_and(Gateway::lacks_workers) {
            return Err("its clients wait for a worker".to_owned());
        }
        let keys = self.keys_status();
        if keys.usable == 0 && keys.failure.is_some() {
            return Err("it has not loaded any keys from auth.jwks".to_owned());
        }
        Ok(())
    }

    /// The answer of `/readyz`.
    pub(super) fn readiness(&self) -> Result<(), String> {
        self.membership()?;
        if self.io.is_closed() {
            return Err("the application has closed the server".to_owned());
        }
        if self.has_client_port && !limits::have_room_for_clients() {
            return Err("too many open files: cannot accept more clients".to_owned());
        }
        Ok(())
    }

    /// Says why this node is no working member of its cluster.
    fn membership(&self) -> Result<(), String> {
        self.health()?;
        if self.drain_requested.is_cancelled() {
            return Err("draining".to_owned());
        }
        let status = self.backbone.raft.current_status();
        let out = *self.backbone.raft.out_of_service().borrow();
        if (status != Status::Ready || out.is_some())
            && let Some(obstacle) = self.backbone.raft.obstacle()
        {
            // The loss of the quorum may have other causes, too.
            let has_lost_quorum = status == Status::Fenced
                && out.is_none_or(|it| it == OutOfService::Sick(Sickness::Isolated));
            return Err(if has_lost_quorum { format!("no quorum; {obstacle}") } else { obstacle });
        }
        if status != Status::Ready
            && status != Status::Draining
            && let Some(catch_up) = self.backbone.raft.own_catch_up()
        {
            return Err(catch_up.to_string());
        }
        if out == Some(OutOfService::LogStuck) {
            return Err("no log entries arrive: check that the other nodes can connect to \
                cluster.advertise or cluster.address of this node"
                .to_owned());
        }
        status_reason(status)?;
        out.map_or(Ok(()), |_| Err("out of service".to_owned()))
    }
}

fn status_reason(status: Status) -> Result<(), String> {
    match status {
        Status::Ready => Ok(()),
        Status::Starting => {
            Err("not yet a member of a cluster with a leader, or another node is missing"
                .to_owned())
        }
        Status::Fenced => Err("no quorum".to_owned()),
        Status::Down => Err("declared dead by the cluster; registering again".to_owned()),
        Status::Draining => Err("draining".to_owned()),
    }
}
