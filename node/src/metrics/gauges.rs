//! The gauges of a node. Only a running node knows their values, so each scrape asks it.

use super::declare::{GaugeValue, Rows, declare_gauges};
use super::tables::TableUsage;

/// The roles that a node can have in raft.
pub(crate) const RAFT_ROLES: [&str; 4] = ["leader", "follower", "candidate", "learner"];

declare_gauges! {
    #[derive(Debug, Default)]
    pub(crate) struct NodeGauges {
        /// Engine.IO connections of this node.
        "flotilla_connections" { connections: u64 }
        /// Bytes in all outboxes. A broadcast counts for each recipient.
        "flotilla_outbox_bytes" { outbox_bytes: u64 }
        /// Packets in all outboxes.
        "flotilla_outbox_packets" { outbox_packets: u64 }
        /// Bytes in the fullest outbox.
        "flotilla_outbox_largest_bytes" { outbox_largest_bytes: u64 }
        /// Socket.IO sockets of this node. A connection has one in each of its namespaces.
        "flotilla_sockets" { sockets: u64 }
        /// CONNECTs that wait for their turn, because many clients connect at once.
        "flotilla_waiting_connects" { waiting_connects: u64 }
        /// Rooms with sockets. Cluster-wide.
        "flotilla_rooms" { rooms: u64 }
        /// Sessions that have been written. Cluster-wide.
        "flotilla_sessions" { sessions: u64 }
        /// Raft's term.
        "flotilla_raft_term" { raft_term: u64 }
        /// 1 on a leader that has a quorum, 0 elsewhere.
        "flotilla_raft_is_leader" { raft_is_leader: bool }
        /// 1 for the role of this node, 0 for the others: `leader`, `follower`, `candidate`,
        /// `learner`.
        "flotilla_raft_role" by role { raft_role: Option<&'static str> }
        /// Last log entry that this node knows as committed. A node that gets no entries does not
        /// know of new ones, so compare it with the other nodes.
        "flotilla_raft_commit_index" { raft_commit_index: u64 }
        /// Last log entry that this node has applied.
        "flotilla_raft_applied_index" { raft_applied_index: u64 }
        /// The agreed feature level. Cluster-wide.
        "flotilla_feature_level" { feature_level: u64 }
        /// The newest feature level that this node agrees to.
        "flotilla_known_feature_level" { known_feature_level: u64 }
        /// How far this machine's clock is from the cluster's time.
        "flotilla_clock_difference_seconds" { clock_difference_seconds: u64 }
        /// Other live nodes with the same `node.name`. After a node was replaced, this is 1 for the
        /// time of `cluster.lease`.
        "flotilla_namesakes" { namesakes: u64 }
        /// Other nodes that this node is connected to.
        "flotilla_peers_up" { peers_up: u64 }
        /// Bytes that wait to be sent to other nodes.
        "flotilla_peer_queue_bytes" { peer_queue_bytes: u64 }
        /// Client streams that this node passes on to their connections' owners.
        "flotilla_relays_to_owners" { relays_to_owners: u64 }
        /// Client streams of this node's connections that other nodes pass on.
        "flotilla_relays_from_nodes" { relays_from_nodes: u64 }
        /// Sockets whose clients are disconnected and may come back. Cluster-wide.
        "flotilla_detached_sockets" { detached_sockets: u64 }
        /// Packets kept for clients that come back. Cluster-wide.
        "flotilla_recovery_window_packets" { window_packets: u64 }
        /// Size of the kept packets, as `recovery.max_bytes` counts it. Cluster-wide.
        "flotilla_recovery_window_bytes" { window_bytes: u64 }
        /// Bytes of `socket.data` kept for clients that come back. Cluster-wide.
        "flotilla_detached_data_bytes" { detached_data_bytes: u64 }
        /// Workers with a link to this node.
        "flotilla_workers" { workers: u64 }
        /// 1 with `gateway.one_process`, else 0.
        "flotilla_gateway_one_process" { has_one_process: bool }
        /// Workers of other nodes that this node can use.
        "flotilla_remote_workers" { remote_workers: u64 }
        /// Sockets of this node that workers serve, including ended ones whose end no worker has
        /// handled yet.
        "flotilla_worker_sockets" { worker_sockets: u64 }
        /// Frames that workers have not handled yet.
        "flotilla_worker_pending_frames" { worker_pending_frames: u64 }
        /// Connections and handshakes that wait for a worker, also while many clients connect at once.
        "flotilla_worker_waiting_connections" { worker_waiting_connections: u64 }
        /// Connections that are not read, because too much waits for a worker.
        "flotilla_worker_paused_connections" { worker_paused_connections: u64 }
        /// Workers of this node whose events, emits or acks wait for 5 s or longer.
        "flotilla_workers_overloaded" { workers_overloaded: u64 }
        /// Emits and acks that wait inside the workers of this node, by their own reports.
        "flotilla_worker_backlog_bytes" { worker_backlog_bytes: u64 }
        /// How long the events of this node's clients wait, or 0 below 5 s: `workers`, `handlers`,
        /// `webhook`, `cpu`.
        "flotilla_event_wait_seconds" by cause { event_waits: Rows<f64> }
        /// The longest wait for `handlers` that is normal, while a name of `metrics.events` gets acks
        /// that usually take more than 10 s. Otherwise 0.
        "flotilla_event_expected_wait_seconds" { event_expected_wait_seconds: u64 }
        /// Members, whether they run or not: `voter`, `learner`. Cluster-wide.
        "flotilla_members" by role { members: Rows<f64> }
        /// Members that the cluster has declared dead, or that this node cannot reach.
        "flotilla_members_down" by role { members_down: Rows<f64> }
        /// On the leader, the age of the oldest entry that a live member has not stored. 0
        /// elsewhere.
        "flotilla_members_lag_seconds" { members_lag_seconds: f64 }
        /// On the leader, the largest distance of a live member's clock from the cluster's time. 0
        /// elsewhere.
        "flotilla_members_clock_offset_seconds" { members_clock_offset_seconds: f64 }
        /// How far this machine's clock is ahead of the cluster's time. Negative if it is behind.
        "flotilla_clock_offset_seconds" { clock_offset_seconds: f64 }
        /// Age of the write or sync of the log that has not ended. 0 if there is none.
        "flotilla_raft_open_sync_seconds" { open_sync_seconds: f64 }
        /// Free space on the disk of `data_dir`. Missing on Windows, and with the durability
        /// `memory`.
        "flotilla_disk_free_bytes" { disk_free_bytes: Option<u64> }
        /// Size of the disk of `data_dir`. Missing like the free space.
        "flotilla_disk_size_bytes" { disk_size_bytes: Option<u64> }
        /// 1 while the status warns of that disk, because less than 20 % and less than 5 GB are free,
        /// else 0.
        "flotilla_disk_low" { is_disk_low: bool }
        /// How long this node has known of a log entry that it has not applied.
        "flotilla_raft_lag_seconds" { lag_seconds: f64 }
        /// 1 while this node has let its clients and workers go because of a fault, else 0.
        "flotilla_out_of_service" { is_out_of_service: bool }
        /// 1 if this node passes its clients to workers, else 0.
        "flotilla_gateway_enabled" { has_gateway: bool }
        /// Share of `max_age` that the kept packets cover, in the worst namespace. It is 1 unless
        /// the window is nearly at `max_bytes`. Cluster-wide.
        "flotilla_recovery_window_coverage_ratio" { window_coverage: f64 }
        /// Size of the parcels that this node has sent or keeps.
        "flotilla_parcel_store_bytes" { parcel_store_bytes: f64 }
        /// Keys of `auth.jwks` that this node can use.
        "flotilla_jwks_keys" { jwks_keys: u64 }
        /// 1 if the last attempt to load `auth.jwks` has failed, else 0.
        "flotilla_jwks_failing" { is_jwks_failing: bool }
        /// How full a table is, from 0 to 1. The runbook lists the tables.
        "flotilla_table_usage_ratio" by table { tables: Vec<TableUsage> }
        /// Users whose older tokens are revoked. Cluster-wide.
        "flotilla_revocations" { revocations: u64 }
        /// Members of rooms with presence. A user counts once for each room. Cluster-wide.
        "flotilla_presence_members" { presence_members: u64 }
        /// Events of presence that the backend has not confirmed. Cluster-wide.
        "flotilla_presence_queue_events" { presence_queue_events: u64 }
        /// How long the oldest unconfirmed event of presence has waited. Cluster-wide.
        "flotilla_presence_queue_age_seconds" { presence_queue_age_seconds: u64 }
        /// How long the oldest event of a client has waited for its request to the webhook.
        "flotilla_webhook_queue_age_seconds" { webhook_queue_age_seconds: u64 }
    }
}

/// One of [`RAFT_ROLES`], or `None` if consensus has ended. Each role gets a row, so that a query
/// can count the nodes of a cluster in each role.
impl GaugeValue for Option<&'static str> {
    fn rows(&self) -> Rows<f64> {
        RAFT_ROLES.map(|role| (role, f64::from(*self == Some(role)))).into()
    }
}
