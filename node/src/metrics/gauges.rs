//! The gauges of a node. Only a running node knows their values, so each scrape asks it.

use super::declare::{GaugeValue, Rows, declare_gauges};
use super::tables::TableUsage;

/// The roles that a node can have in raft.
pub(crate) const RAFT_ROLES: [&str; 4] = ["leader", "follower", "candidate", "learner"];

declare_gauges! {
    #[derive(Debug, Default)]
    pub(crate) struct NodeGauges {
        /// Open Engine.IO connections on this node.
        "flotilla_connections" { connections: u64 }
        /// Bytes in all outboxes. A broadcast counts once per recipient.
        "flotilla_outbox_bytes" { outbox_bytes: u64 }
        /// Packets in all outboxes.
        "flotilla_outbox_packets" { outbox_packets: u64 }
        /// Bytes in the fullest outbox.
        "flotilla_outbox_largest_bytes" { outbox_largest_bytes: u64 }
        /// Socket.IO sockets on this node. A connection has one socket per namespace that it has
        /// joined.
        "flotilla_sockets" { sockets: u64 }
        /// Socket.IO CONNECT packets that are queued because many clients are connecting at the
        /// same time.
        "flotilla_waiting_connects" { waiting_connects: u64 }
        /// Rooms with sockets. Cluster-wide.
        "flotilla_rooms" { rooms: u64 }
        /// Sessions to which data has been written. Cluster-wide.
        "flotilla_sessions" { sessions: u64 }
        /// The current Raft term.
        "flotilla_raft_term" { raft_term: u64 }
        /// 1 if this node is the leader and has a quorum, otherwise 0.
        "flotilla_raft_is_leader" { raft_is_leader: bool }
        /// 1 for this node's current role, and 0 for the other roles: `leader`, `follower`,
        /// `candidate`, `learner`.
        "flotilla_raft_role" by role { raft_role: Option<&'static str> }
        /// Index of the last log entry that this node knows to be committed. A node that receives
        /// no entries cannot tell that it is behind, so compare this value across nodes.
        "flotilla_raft_commit_index" { raft_commit_index: u64 }
        /// Index of the last log entry that this node has applied.
        "flotilla_raft_applied_index" { raft_applied_index: u64 }
        /// The feature level that the cluster is using. Cluster-wide.
        "flotilla_feature_level" { feature_level: u64 }
        /// The highest feature level that this node allows the cluster to use.
        "flotilla_known_feature_level" { known_feature_level: u64 }
        /// The absolute difference between this machine's clock and the cluster's time.
        "flotilla_clock_difference_seconds" { clock_difference_seconds: u64 }
        /// Other live nodes that have the same `node.name` as this node. After you replace a node,
        /// the value is 1 for the duration of `cluster.lease`.
        "flotilla_namesakes" { namesakes: u64 }
        /// Other nodes that this node is connected to.
        "flotilla_peers_up" { peers_up: u64 }
        /// Bytes waiting to be sent to other nodes.
        "flotilla_peer_queue_bytes" { peer_queue_bytes: u64 }
        /// Open client requests and WebSockets that this node is relaying to other nodes.
        "flotilla_relays_to_owners" { relays_to_owners: u64 }
        /// Open client requests and WebSockets that other nodes are relaying to this node.
        "flotilla_relays_from_nodes" { relays_from_nodes: u64 }
        /// Sockets whose clients are offline and can still recover. Cluster-wide.
        "flotilla_detached_sockets" { detached_sockets: u64 }
        /// Packets stored for recovery. Cluster-wide.
        "flotilla_recovery_window_packets" { window_packets: u64 }
        /// Size of the packets stored for recovery, as counted against `recovery.max_bytes`.
        /// Cluster-wide.
        "flotilla_recovery_window_bytes" { window_bytes: u64 }
        /// Size of the `socket.data` stored for offline clients that can still recover.
        /// Cluster-wide.
        "flotilla_detached_data_bytes" { detached_data_bytes: u64 }
        /// Workers connected to this node.
        "flotilla_workers" { workers: u64 }
        /// 1 if `gateway.one_process` is set, otherwise 0.
        "flotilla_gateway_one_process" { has_one_process: bool }
        /// Workers that are connected to other nodes and that this node can use.
        "flotilla_remote_workers" { remote_workers: u64 }
        /// Sockets on this node that are served by workers. A disconnected socket counts until a
        /// worker has handled its disconnect.
        "flotilla_worker_sockets" { worker_sockets: u64 }
        /// Frames (messages from the node) that workers have not handled yet.
        "flotilla_worker_pending_frames" { worker_pending_frames: u64 }
        /// Connections and handshakes that are waiting for a worker, including those queued during
        /// a reconnect storm.
        "flotilla_worker_waiting_connections" { worker_waiting_connections: u64 }
        /// Connections that the node has stopped reading from because too many events are waiting
        /// for a worker.
        "flotilla_worker_paused_connections" { worker_paused_connections: u64 }
        /// Workers on this node whose events, emits or acks are delayed by 5 s or more.
        "flotilla_workers_overloaded" { workers_overloaded: u64 }
        /// Size of the emits and acks that are queued inside this node's workers, as reported by
        /// the workers.
        "flotilla_worker_backlog_bytes" { worker_backlog_bytes: u64 }
        /// How long events from this node's clients are waiting, by what they are waiting for:
        /// `workers`, `handlers`, `webhook`, `cpu`. A wait of less than 5 s is reported as 0.
        "flotilla_event_wait_seconds" by cause { event_waits: Rows<f64> }
        /// The longest wait for handlers that counts as normal. It is 0 unless an event listed in
        /// `metrics.events` usually takes more than 10 s to be acknowledged.
        "flotilla_event_expected_wait_seconds" { event_expected_wait_seconds: u64 }
        /// Nodes that belong to the cluster, whether or not they are running: `voter`, `learner`.
        /// Cluster-wide.
        "flotilla_members" by role { members: Rows<f64> }
        /// Members that the cluster has declared dead, or that this node cannot reach.
        "flotilla_members_down" by role { members_down: Rows<f64> }
        /// Age of the oldest log entry that some live member has not stored yet. Only the leader
        /// measures it, and other nodes report 0.
        "flotilla_members_lag_seconds" { members_lag_seconds: f64 }
        /// The largest difference between a live member's clock and the cluster's time. Only the
        /// leader measures it, and other nodes report 0.
        "flotilla_members_clock_offset_seconds" { members_clock_offset_seconds: f64 }
        /// How far this machine's clock is ahead of the cluster's time. The value is negative if
        /// the clock is behind.
        "flotilla_clock_offset_seconds" { clock_offset_seconds: f64 }
        /// How long the current write or sync of the Raft log has been running, or 0 if none is
        /// running.
        "flotilla_raft_open_sync_seconds" { open_sync_seconds: f64 }
        /// Free space on the disk that holds `data_dir`. Not reported on Windows, or if
        /// `raft.durability` is `memory`.
        "flotilla_disk_free_bytes" { disk_free_bytes: Option<u64> }
        /// Size of the disk that holds `data_dir`. Not reported on Windows, or if `raft.durability`
        /// is `memory`.
        "flotilla_disk_size_bytes" { disk_size_bytes: Option<u64> }
        /// 1 if the free space on the disk that holds `data_dir` is below both 20% and 5 GB,
        /// otherwise 0.
        "flotilla_disk_low" { is_disk_low: bool }
        /// How long the oldest log entry that this node knows about has been waiting to be applied.
        "flotilla_raft_lag_seconds" { lag_seconds: f64 }
        /// 1 while a fault has made this node disconnect its clients and workers, otherwise 0.
        "flotilla_out_of_service" { is_out_of_service: bool }
        /// 1 if this node uses workers to serve its clients, otherwise 0.
        "flotilla_gateway_enabled" { has_gateway: bool }
        /// The fraction of `max_age` that the stored packets cover, in the namespace with the
        /// lowest coverage. The value is 1 unless the stored packets are close to `max_bytes`.
        /// Cluster-wide.
        "flotilla_recovery_window_coverage_ratio" { window_coverage: f64 }
        /// Size of the parcels that this node stores, including those that it sent itself.
        "flotilla_parcel_store_bytes" { parcel_store_bytes: f64 }
        /// Usable keys that this node has loaded from `auth.jwks`.
        "flotilla_jwks_keys" { jwks_keys: u64 }
        /// 1 if the last attempt to load `auth.jwks` failed, otherwise 0.
        "flotilla_jwks_failing" { is_jwks_failing: bool }
        /// How full each of the node's size-limited tables is, from 0 to 1. The runbook lists these
        /// tables.
        "flotilla_table_usage_ratio" by table { tables: Vec<TableUsage> }
        /// Users whose older tokens are revoked. Cluster-wide.
        "flotilla_revocations" { revocations: u64 }
        /// Members of the rooms in which presence is tracked. A user counts once per room.
        /// Cluster-wide.
        "flotilla_presence_members" { presence_members: u64 }
        /// Presence events that the backend has not confirmed yet. Cluster-wide.
        "flotilla_presence_queue_events" { presence_queue_events: u64 }
        /// How long the oldest unconfirmed presence event has been waiting. Cluster-wide.
        "flotilla_presence_queue_age_seconds" { presence_queue_age_seconds: u64 }
        /// How long the oldest queued client event has been waiting to be sent to the webhook.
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
