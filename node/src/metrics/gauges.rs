//! The gauges: their names, units and help texts. Only a running node knows their values.

use ::metrics::Unit;

use super::Sample;

/// The roles that a node can have in raft.
pub const RAFT_ROLES: [&str; 4] = ["leader", "follower", "candidate", "learner"];

/// The values that only a running node knows. Each scrape asks the node for them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Gauges {
    pub connections: u64,
    pub outbox_bytes: u64,
    pub outbox_packets: u64,
    pub outbox_largest_bytes: u64,
    pub sockets: u64,
    pub rooms: u64,
    pub sessions: u64,
    pub raft_term: u64,
    pub raft_is_leader: bool,
    /// One of [`RAFT_ROLES`], or `None` if consensus has ended.
    pub raft_role: Option<&'static str>,
    pub raft_commit_index: u64,
    pub raft_applied_index: u64,
    pub feature_level: u64,
    pub known_feature_level: u64,
    pub clock_difference_seconds: u64,
    /// Duplicate node names: the number of other live nodes with this node's name.
    pub namesakes: u64,
    pub peers_up: u64,
    pub peer_queue_bytes: u64,
    pub relays_to_owners: u64,
    pub relays_from_nodes: u64,
    pub detached_sockets: u64,
    pub window_packets: u64,
    pub window_bytes: u64,
    pub detached_data_bytes: u64,
    pub workers: u64,
    pub remote_workers: u64,
    pub worker_sockets: u64,
    pub worker_pending_frames: u64,
    pub worker_waiting_connections: u64,
    pub worker_paused_connections: u64,
}

impl Gauges {
    pub fn samples(&self) -> impl Iterator<Item = Sample<u64>> {
        self.plain().into_iter().chain(self.roles())
    }

    /// One sample for each role: 1 for the role of this node, 0 for the others. So a query can
    /// count the nodes of a cluster in each role.
    fn roles(&self) -> impl Iterator<Item = Sample<u64>> {
        RAFT_ROLES.into_iter().map(|role| Sample {
            name: "flotilla_raft_role",
            unit: Unit::Count,
            help: "1 for the node's current raft role, 0 for the other roles.",
            label: Some(("role", role.to_owned())),
            value: u64::from(self.raft_role == Some(role)),
        })
    }

    fn plain(&self) -> [Sample<u64>; 29] {
        let gauge = |name, unit, help, value| Sample { name, unit, help, label: None, value };
        let count = |name, help, value| gauge(name, Unit::Count, help, value);
        [
            count("flotilla_connections", "Connections of this node.", self.connections),
            gauge(
                "flotilla_outbox_bytes",
                Unit::Bytes,
                "Bytes queued for clients. A broadcast counts once for each recipient.",
                self.outbox_bytes,
            ),
            count("flotilla_outbox_packets", "Packets that wait for clients.", self.outbox_packets),
            gauge(
                "flotilla_outbox_largest_bytes",
                Unit::Bytes,
                "Bytes in the fullest outbox.",
                self.outbox_largest_bytes,
            ),
            count("flotilla_sockets", "Sockets of this node, in all namespaces.", self.sockets),
            count("flotilla_rooms", "Rooms with members, on any node.", self.rooms),
            count("flotilla_sessions", "Sessions that were written, of all nodes.", self.sessions),
            count("flotilla_raft_term", "Raft's term.", self.raft_term),
            count(
                "flotilla_raft_is_leader",
                "1 on the leader, 0 elsewhere.",
                u64::from(self.raft_is_leader),
            ),
            count(
                "flotilla_raft_commit_index",
                "The last log index known to be committed.",
                self.raft_commit_index,
            ),
            count(
                "flotilla_raft_applied_index",
                "The last log index that was applied.",
                self.raft_applied_index,
            ),
            count(
                "flotilla_feature_level",
                "The feature level that the cluster has agreed on.",
                self.feature_level,
            ),
            count(
                "flotilla_known_feature_level",
                "The newest feature level that this node agrees to.",
                self.known_feature_level,
            ),
            gauge(
                "flotilla_clock_difference_seconds",
                Unit::Seconds,
                "How far this machine's clock is from the cluster's time.",
                self.clock_difference_seconds,
            ),
            count("flotilla_namesakes", "Other live nodes with this node's name.", self.namesakes),
            count("flotilla_peers_up", "Peers with an open stream.", self.peers_up),
            gauge(
                "flotilla_peer_queue_bytes",
                Unit::Bytes,
                "Bytes queued for peers.",
                self.peer_queue_bytes,
            ),
            count(
                "flotilla_relays_to_owners",
                "Client streams that this node passes on to their connections' owners.",
                self.relays_to_owners,
            ),
            count(
                "flotilla_relays_from_nodes",
                "Client streams of this node's connections that other nodes pass on.",
                self.relays_from_nodes,
            ),
            count(
                "flotilla_detached_sockets",
                "Sockets whose clients are away and may come back, of all nodes.",
                self.detached_sockets,
            ),
            count(
                "flotilla_recovery_window_packets",
                "Packets kept for clients that come back.",
                self.window_packets,
            ),
            gauge(
                "flotilla_recovery_window_bytes",
                Unit::Bytes,
                "Size of the packets kept for recovery, as counted against recovery.max_bytes.",
                self.window_bytes,
            ),
            gauge(
                "flotilla_detached_data_bytes",
                Unit::Bytes,
                "Bytes of socket.data kept for detached sockets, on all nodes.",
                self.detached_data_bytes,
            ),
            count("flotilla_workers", "Workers with a link to this node.", self.workers),
            count(
                "flotilla_remote_workers",
                "Workers of other nodes that this node can use.",
                self.remote_workers,
            ),
            count(
                "flotilla_worker_sockets",
                "Sockets of this node that workers serve.",
                self.worker_sockets,
            ),
            count(
                "flotilla_worker_pending_frames",
                "Frames that workers have not handled yet.",
                self.worker_pending_frames,
            ),
            count(
                "flotilla_worker_waiting_connections",
                "Connections without a worker.",
                self.worker_waiting_connections,
            ),
            count(
                "flotilla_worker_paused_connections",
                "Connections that are not read, because too much waits for a worker.",
                self.worker_paused_connections,
            ),
        ]
    }
}
