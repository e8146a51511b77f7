//! The settings of consensus and of the cluster, with their defaults and checks.

use std::fmt;
use std::time::Duration;

use serde::de::{self, IntoDeserializer as _, Visitor};
use serde::{Deserialize, Deserializer};

use crate::net::{ClusterSecret, ClusterTls, FileError, NodeTls, read_secrets};
use crate::state::FeatureLevel;

/// The section `[cluster]`: how this node finds its cluster.
#[derive(Clone, Debug, PartialEq, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct ClusterConfig {
    /// Where the gRPC services listen.
    pub address: String,
    /// The address that other nodes connect to. If absent, it is the bound address.
    pub advertise: Option<String>,
    /// gRPC addresses of nodes to ask for the cluster. The list may include this node.
    pub seeds: Vec<String>,
    /// How many nodes with empty disks must see each other to form a new cluster. Zero means
    /// that it is not set: the node then forms a cluster alone, unless a seed is a DNS name.
    #[serde(deserialize_with = "node_count")]
    pub bootstrap_expect: usize,
    /// How long the leader may hear nothing from a node before it declares the node dead.
    #[serde(with = "humantime_serde")]
    pub lease: Duration,
    /// The highest feature level that this node agrees to. As long as the cluster has no higher
    /// level, an older version can still run.
    pub max_feature_level: Option<u32>,
    /// A secret that all nodes know. They use it to recognise each other, and to encrypt what they
    /// send. There may be two, so that one can be replaced while the cluster runs.
    #[serde(deserialize_with = "read_secrets")]
    pub secret: Vec<ClusterSecret>,
    /// Certificates, which nodes may use in place of a secret.
    pub tls: Option<ClusterTls>,
    /// Whether streams without encryption are allowed. This is for a trusted network, and for the
    /// time in which encryption is switched on node by node.
    pub allow_plain: bool,
    /// How much later than its lease ends the leader declares a silent node dead.
    #[serde(with = "humantime_serde")]
    pub stall_grace: Duration,
    /// A node that reaches no majority of the voters for this long closes its connections.
    #[serde(deserialize_with = "duration_or_never")]
    pub isolation_timeout: Option<Duration>,
    /// The cluster moves clients when its nodes have had uneven numbers of connections for this
    /// long.
    #[serde(deserialize_with = "duration_or_never")]
    pub rebalance_after: Option<Duration>,
}

impl Default for ClusterConfig {
    fn default() -> Self {
        Self {
            address: "127.0.0.1:0".to_owned(),
            advertise: None,
            seeds: Vec::new(),
            bootstrap_expect: 0,
            lease: Duration::from_secs(3),
            max_feature_level: None,
            secret: Vec::new(),
            tls: None,
            allow_plain: false,
            stall_grace: Duration::from_secs(2),
            isolation_timeout: Some(Duration::from_secs(30)),
            rebalance_after: None,
        }
    }
}

fn node_count<'de, D: Deserializer<'de>>(given: D) -> Result<usize, D::Error> {
    let count = usize::deserialize(given)?;
    if count == 0 { Err(de::Error::custom(BOOTSTRAP_BOUNDS)) } else { Ok(count) }
}

fn duration_or_never<'de, D: Deserializer<'de>>(given: D) -> Result<Option<Duration>, D::Error> {
    struct DurationOrNever;

    impl Visitor<'_> for DurationOrNever {
        type Value = Option<Duration>;

        fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
            f.write_str("a duration")
        }

        fn visit_str<E: de::Error>(self, text: &str) -> Result<Self::Value, E> {
            match text {
                "never" | "off" => Ok(None),
                _ => humantime_serde::deserialize(text.into_deserializer()).map(Some),
            }
        }

        fn visit_unit<E: de::Error>(self) -> Result<Self::Value, E> {
            Ok(None)
        }
    }

    given.deserialize_any(DurationOrNever)
}

/// The section `[raft]`: how consensus runs.
#[derive(Clone, Debug, PartialEq, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct RaftConfig {
    pub durability: Durability,
    /// Threads that only consensus uses. Zero: consensus shares the threads that serve clients.
    /// The default is zero for a single-node cluster, else one.
    pub threads: Option<usize>,
    #[serde(with = "humantime_serde")]
    pub heartbeat_interval: Duration,
    /// A follower that hears nothing from a leader starts an election after a random time between
    /// `election_timeout_min` and `election_timeout_max`.
    #[serde(with = "humantime_serde")]
    pub election_timeout_min: Duration,
    #[serde(with = "humantime_serde")]
    pub election_timeout_max: Duration,
    /// Under load, the leader starts a replication round at the earliest this long after the last
    /// one, so that several proposals share a round. Zero: it never waits. It does not wait either
    /// after a round with many changes.
    #[serde(with = "humantime_serde")]
    pub gather_interval: Duration,
    /// After this time, a change that was not sent is refused, and the result of one that was sent
    /// is reported as unknown.
    #[serde(with = "humantime_serde")]
    pub propose_timeout: Duration,
    /// How many changes may wait to be proposed. Further ones are refused.
    pub max_queued_changes: usize,
    pub max_queued_bytes: usize,
    /// Log entries between two snapshots of a small state.
    pub snapshot_interval: u64,
    /// How long a voter may be silent before another node replaces it, if there is one.
    #[serde(with = "humantime_serde")]
    pub replace_voter_after: Duration,
    /// From five nodes on, batches of emits of about this size bypass the leader. Zero: never.
    pub parcel_bytes: usize,
}

/// When a log entry counts as stored.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Durability {
    /// When it is synced to disk. Entries that wait at the same time share a sync.
    #[default]
    Fsync,
    /// When the operating system has it. It survives a crash of the process, but not of the
    /// machine.
    Os,
    /// When it is in memory. A node that restarts is a new member.
    Memory,
}

/// It is valid beside any heartbeat interval.
const DEFAULT_GATHER_INTERVAL: Duration = Duration::from_micros(1500);

impl Default for RaftConfig {
    fn default() -> Self {
        Self {
            durability: Durability::default(),
            threads: None,
            heartbeat_interval: Duration::from_millis(80),
            election_timeout_min: Duration::from_millis(250),
            election_timeout_max: Duration::from_millis(500),
            gather_interval: DEFAULT_GATHER_INTERVAL,
            propose_timeout: Duration::from_secs(5),
            max_queued_changes: 200_000,
            max_queued_bytes: 64 << 20,
            snapshot_interval: 10_000,
            replace_voter_after: Duration::from_secs(30),
            parcel_bytes: 64 << 10,
        }
    }
}

/// A setting with a value that cannot work.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{key}: {problem}")]
pub struct InvalidRaftSetting {
    pub key: &'static str,
    pub problem: String,
}

fn require(
    holds: bool,
    key: &'static str,
    problem: impl Into<String>,
) -> Result<(), InvalidRaftSetting> {
    if holds { Ok(()) } else { Err(InvalidRaftSetting { key, problem: problem.into() }) }
}

const HOUR: Duration = Duration::from_secs(60 * 60);

/// The limit of `replace_voter_after`. `VoterPlanner` multiplies that setting, and the product
/// must not overflow.
const LONGEST_SILENCE: Duration = Duration::from_secs(30 * 24 * 60 * 60);

/// No cluster needs more nodes than this to form.
const MAX_BOOTSTRAP: usize = 64;
const BOOTSTRAP_BOUNDS: &str = "must be from 1 to 64";

const MAX_THREADS: usize = 1024;

/// More entries than fit on a disk.
const MAX_SNAPSHOT_INTERVAL: u64 = 1_000_000_000;

impl ClusterConfig {
    /// Whether the node at `address` knows no other node, and forms a cluster by itself.
    pub(crate) fn is_single_node(&self, address: &str) -> bool {
        self.founders() == 1 && self.seeds.iter().all(|seed| seed == address)
    }

    /// How many nodes form a new cluster.
    pub(crate) fn founders(&self) -> usize {
        self.bootstrap_expect.max(1)
    }

    /// Whether a seed is a DNS name, other than the `address` of this node. Such a name may not
    /// list all nodes yet.
    pub(crate) fn has_dns_seed(&self, address: &str) -> bool {
        self.seeds.iter().any(|seed| {
            seed != address
                && !seed.starts_with("localhost:")
                && seed.parse::<std::net::SocketAddr>().is_err()
        })
    }

    /// Whether the node at `address` may only join a cluster. If each node saw only itself behind a
    /// DNS name, each would form its own cluster.
    pub(crate) fn may_only_join(&self, address: &str) -> bool {
        self.bootstrap_expect == 0 && self.has_dns_seed(address)
    }

    /// The highest feature level that this node agrees to.
    pub(crate) fn highest_feature_level(&self) -> FeatureLevel {
        let highest =
            self.max_feature_level.map_or(FeatureLevel::LATEST, FeatureLevel::from_number);
        highest.min(FeatureLevel::LATEST)
    }

    pub fn check(&self) -> Result<(), InvalidRaftSetting> {
        let host_port = "must be host:port, such as 10.0.0.1:5001";
        require(is_host_port(&self.address), "cluster.address", host_port)?;
        if let Some(advertise) = &self.advertise {
            require(is_host_port(advertise), "cluster.advertise", host_port)?;
            let problem = "is not an address that other nodes can connect to";
            let is_reachable = !is_unspecified(advertise) && !advertise.ends_with(":0");
            require(is_reachable, "cluster.advertise", problem)?;
        } else {
            let problem =
                "is not an address that other nodes can connect to: set cluster.advertise";
            require(!is_unspecified(&self.address), "cluster.address", problem)?;
        }
        for seed in &self.seeds {
            let problem = format!("{seed:?} is not host:port, such as 10.0.0.1:5001");
            require(is_host_port(seed), "cluster.seeds", problem)?;
        }
        require(self.founders() <= MAX_BOOTSTRAP, "cluster.bootstrap_expect", BOOTSTRAP_BOUNDS)?;
        require(
            self.founders() == 1 || !self.seeds.is_empty(),
            "cluster.seeds",
            "must name the nodes to form a cluster with",
        )?;
        let is_lease = (Duration::from_secs(1)..=HOUR).contains(&self.lease);
        require(is_lease, "cluster.lease", "must be from 1s to 1h")?;
        self.check_encryption()
    }

    fn check_encryption(&self) -> Result<(), InvalidRaftSetting> {
        let is_long = |secret: &ClusterSecret| secret.text().len() >= ClusterSecret::MIN_LEN;
        let problem = "must have at least 32 characters; `flotilla secret` prints a new one";
        require(self.secret.iter().all(is_long), "cluster.secret", problem)?;
        let problem = "must be a string, or a list of two while it is replaced";
        require(self.secret.len() <= 2, "cluster.secret", problem)?;
        let is_single = self.secret.is_empty() || self.tls.is_none();
        require(is_single, "cluster.tls", "replaces cluster.secret; remove one of them")
    }

    pub(crate) fn has_encryption(&self) -> bool {
        !self.secret.is_empty() || self.tls.is_some()
    }

    /// Whether only programs of this machine can reach the port for other nodes.
    pub(crate) fn is_on_loopback(&self) -> bool {
        let is_loopback = |it: std::net::SocketAddr| it.ip().to_canonical().is_loopback();
        self.address.parse().is_ok_and(is_loopback) || self.address.starts_with("localhost:")
    }

    /// Returns how streams to other nodes are encrypted, or `None` if they are not. The settings
    /// must have passed [`check`](Self::check).
    pub(crate) fn encryption(&self) -> Result<Option<NodeTls>, FileError> {
        if let Some(files) = &self.tls {
            return NodeTls::with_files(files, self.allow_plain).map(Some);
        }
        let has_secret = !self.secret.is_empty();
        Ok(has_secret.then(|| NodeTls::with_secrets(&self.secret, self.allow_plain)))
    }
}

impl RaftConfig {
    /// The number of threads that only consensus uses; zero if it shares the caller's threads.
    /// `address` is the one by which other nodes know this node.
    pub(crate) fn own_threads(&self, cluster: &ClusterConfig, address: &str) -> usize {
        // A single node has no heartbeats that a busy thread could delay, and it would cost as
        // much to switch between threads as to commit a change.
        self.threads.unwrap_or_else(|| usize::from(!cluster.is_single_node(address)))
    }

    pub fn check(&self) -> Result<(), InvalidRaftSetting> {
        require(
            self.heartbeat_interval * 2 <= self.election_timeout_min,
            "raft.heartbeat_interval",
            "must be at most half of election_timeout_min",
        )?;
        // openraft counts in whole milliseconds.
        require(
            self.heartbeat_interval.as_millis() >= 1,
            "raft.heartbeat_interval",
            "must be at least 1ms",
        )?;
        require(
            self.election_timeout_min.as_millis() < self.election_timeout_max.as_millis(),
            "raft.election_timeout_max",
            "must be more than election_timeout_min",
        )?;
        require(
            self.gather_interval <= self.heartbeat_interval.max(DEFAULT_GATHER_INTERVAL),
            "raft.gather_interval",
            "must be at most heartbeat_interval",
        )?;
        require(self.max_queued_changes >= 1, "raft.max_queued_changes", "must be at least 1")?;
        require(
            self.max_queued_bytes >= 1 << 20,
            "raft.max_queued_bytes",
            "must be at least 1048576",
        )?;
        let is_interval = (100..=MAX_SNAPSHOT_INTERVAL).contains(&self.snapshot_interval);
        require(is_interval, "raft.snapshot_interval", "must be from 100 to 1000000000")?;
        let is_timeout = (Duration::from_millis(100)..=HOUR).contains(&self.propose_timeout);
        require(is_timeout, "raft.propose_timeout", "must be from 100ms to 1h")?;
        let is_silence = self.replace_voter_after <= LONGEST_SILENCE;
        require(is_silence, "raft.replace_voter_after", "must be at most 30 days")?;
        require(self.threads <= Some(MAX_THREADS), "raft.threads", "must be at most 1024")
    }
}

fn is_host_port(address: &str) -> bool {
    address
        .rsplit_once(':')
        .is_some_and(|(host, port)| is_host(host) && port.parse::<u16>().is_ok())
}

/// Whether this is a name, an IPv4 address, or an IPv6 address in brackets.
fn is_host(host: &str) -> bool {
    if let Some(v6) = host.strip_prefix('[').and_then(|host| host.strip_suffix(']')) {
        // Only this machine knows the zone of a link-local address.
        let address = v6.split_once('%').map_or(v6, |(address, _zone)| address);
        return address.parse::<std::net::Ipv6Addr>().is_ok();
    }
    let is_of_name = |c: char| c.is_ascii_alphanumeric() || "-._".contains(c);
    !host.is_empty() && host.chars().all(is_of_name)
}

/// Whether the address means all addresses of this machine. Other nodes cannot connect to it.
fn is_unspecified(address: &str) -> bool {
    let host = address.rsplit_once(':').map_or(address, |(host, _port)| host);
    let host = host.trim_matches(['[', ']']);
    host.parse::<std::net::IpAddr>().is_ok_and(|host| host.is_unspecified())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn defaults_are_valid() {
        assert_eq!(ClusterConfig::default().check(), Ok(()));
        assert_eq!(RaftConfig::default().check(), Ok(()));
    }

    #[test]
    fn single_node_shares_the_threads_of_its_clients() {
        let cluster = |seeds: &[&str], bootstrap_expect| ClusterConfig {
            seeds: seeds.iter().map(|seed| (*seed).to_owned()).collect(),
            bootstrap_expect,
            ..ClusterConfig::default()
        };
        let clusters =
            [cluster(&[], 1), cluster(&["n1:1"], 1), cluster(&["n2:1"], 1), cluster(&["n1:1"], 3)];
        let threads =
            |config: RaftConfig| clusters.each_ref().map(|c| config.own_threads(c, "n1:1"));
        assert_eq!(threads(RaftConfig::default()), [0, 0, 1, 1]);
        assert_eq!(threads(RaftConfig { threads: Some(2), ..RaftConfig::default() }), [2; 4]);
    }

    #[test]
    fn only_a_dns_seed_needs_the_number_of_founders() {
        let may_only_join = |seed: &str, bootstrap_expect| {
            let seeds = vec!["10.0.0.2:1".to_owned(), seed.to_owned()];
            ClusterConfig { seeds, bootstrap_expect, ..ClusterConfig::default() }
                .may_only_join("n1:1")
        };
        assert_eq!([0, 1, 3].map(|count| may_only_join("nodes:1", count)), [true, false, false]);
        for seed in ["10.0.0.1:1", "[fd00::1]:1", "localhost:1", "n1:1"] {
            assert!(!may_only_join(seed, 0), "{seed}");
        }
    }

    #[test]
    fn unspecified_address_cannot_be_advertised() {
        let refused = |address: &str, advertise: Option<&str>| {
            let (address, advertise) = (address.to_owned(), advertise.map(str::to_owned));
            let config = ClusterConfig { address, advertise, ..ClusterConfig::default() };
            config.check().err().map(|error| error.key)
        };
        assert_eq!(refused("0.0.0.0:5001", None), Some("cluster.address"));
        assert_eq!(refused("[::]:5001", None), Some("cluster.address"));
        assert_eq!(refused("0.0.0.0:5001", Some("0.0.0.0:5001")), Some("cluster.advertise"));
        assert_eq!(refused("0.0.0.0:5001", Some("n1:5001")), None);
        assert_eq!(refused("10.0.0.1:5001", None), None);
    }

    #[test]
    fn secret_is_one_text_or_two_and_never_shown() {
        let read = |json: &str| serde_json::from_str::<ClusterConfig>(json).map(|c| c.secret);
        let (old, new) = ("o".repeat(32), "n".repeat(32));
        let one = read(&format!(r#"{{"secret": "{old}"}}"#)).unwrap();
        assert_eq!(one, [ClusterSecret::from(old.as_str())]);
        let secret = read(&format!(r#"{{"secret": ["{new}", "{old}"]}}"#)).unwrap();
        assert_eq!(secret, [new, old.clone()].map(ClusterSecret::from));
        let config = ClusterConfig { secret, ..ClusterConfig::default() };
        assert_eq!(config.check(), Ok(()));
        assert!(!format!("{config:?}").contains(&old), "{config:?}");
        assert!(read(r#"{"secret": 7}"#).is_err());
    }

    #[test]
    fn encryption_needs_one_secret_of_enough_length_or_certificates() {
        let refused = |secret: &[&str], tls, allow_plain| {
            let secret = secret.iter().map(|secret| (*secret).into()).collect();
            let config = ClusterConfig { secret, tls, allow_plain, ..ClusterConfig::default() };
            config.check().err().map(|error| error.key)
        };
        let secret = "0123456789abcdef0123456789abcdef";
        let tls = Some(ClusterTls::default());
        assert_eq!(refused(&[secret], None, true), None);
        assert_eq!(refused(&[secret, &secret[1..]], None, false), Some("cluster.secret"));
        assert_eq!(refused(&[secret; 3], None, false), Some("cluster.secret"));
        assert_eq!(refused(&[secret], tls, false), Some("cluster.tls"));
        assert_eq!(refused(&[], None, true), None);
    }

    #[test]
    fn durations_are_read_with_units() {
        let json = r#"{"durability": "os", "heartbeat_interval": "50ms"}"#;
        let config: RaftConfig = serde_json::from_str(json).unwrap();
        assert_eq!(config.durability, Durability::Os);
        assert_eq!(config.heartbeat_interval, Duration::from_millis(50));
    }

    #[test]
    fn error_for_an_unknown_key_names_it() {
        let error = serde_json::from_str::<RaftConfig>(r#"{"durabilty": "os"}"#).unwrap_err();
        assert!(error.to_string().contains("durabilty"), "{error}");
    }

    #[test]
    fn error_for_a_bad_value_names_its_key() {
        let seeds = ClusterConfig { seeds: vec!["n1".to_owned()], ..ClusterConfig::default() };
        assert_eq!(seeds.check().unwrap_err().key, "cluster.seeds");
        let without_seeds = ClusterConfig { bootstrap_expect: 3, ..ClusterConfig::default() };
        assert_eq!(without_seeds.check().unwrap_err().key, "cluster.seeds");
        let slow =
            RaftConfig { heartbeat_interval: Duration::from_secs(1), ..RaftConfig::default() };
        assert_eq!(slow.check().unwrap_err().key, "raft.heartbeat_interval");
    }
}
