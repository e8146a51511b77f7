//! All settings of a node: their defaults and checks.
//!
//! The section of each part is defined in that part, with its checks. This file checks what must
//! fit between sections. `config/settings_file.rs` reads the file, and `config/sources.rs` merges
//! the sources and remembers where each key was set. `config/spelling.rs` accepts values as people
//! type them, and `config/words.rs` explains errors. A new key must be added to
//! `config/values_tests.rs` and to docs/settings.md, or a test fails.

mod args;
mod log_config;
mod options;
mod settings_file;
mod sources;
mod spelling;
mod words;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::num::NonZeroUsize;
use std::path::PathBuf;
use std::time::Duration;

use serde::{Deserialize, Deserializer};

pub use args::{Args, AskedNode, Command};
pub use log_config::{LogConfig, LogFormat};
pub use options::{AdminOptions, ListenOptions};
pub use sources::ConfigError;

use crate::adapter::{DeliveryMode, OutboxLimits, OutboxPolicy, RecoveryConfig};
use crate::admin::AdminToken;
use crate::apps::admin_ui::AdminUiConfig;
use crate::apps::gateway::GatewayConfig;
use crate::engineio::EngineConfig;
use crate::limits::RateLimits;
use crate::net::{ClientTls, FileError, NodeTls};
use crate::raft::config::{ClusterConfig, RaftConfig};
use crate::scheduling::Scheduling;
use crate::server::SessionConfig;
use crate::socketio::ParserChoice;
use crate::state::KEPT_PACKET_BYTES;

/// The settings of a node. They are fixed when it starts.
#[derive(Clone, Debug, PartialEq, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Config {
    /// Built-in applications to serve.
    pub apps: Vec<App>,
    /// The directory for the node's log, snapshots and identity.
    pub data_dir: PathBuf,
    /// How long a node that stops still takes clients, while `/readyz` is 503. In this time, load
    /// balancers notice that it stops.
    #[serde(with = "humantime_serde")]
    pub drain_delay: Duration,
    /// How long a node may take to stop after that. Half of this time is for its clients to leave.
    #[serde(with = "humantime_serde")]
    pub drain_timeout: Duration,
    /// How many clients leave in a second. By default, they leave evenly over half of
    /// `drain_timeout`.
    pub drain_rate: Option<NonZeroUsize>,
    pub node: NodeConfig,
    pub listen: ListenConfig,
    /// The other keys of the section `[listen]`.
    #[serde(skip)]
    pub listen_options: ListenOptions,
    pub admin: AdminConfig,
    /// The other keys of the section `[admin]`.
    #[serde(skip)]
    pub admin_options: AdminOptions,
    pub limits: RateLimits,
    pub cluster: ClusterConfig,
    pub raft: RaftConfig,
    pub engine: EngineConfig,
    pub socketio: SocketioConfig,
    pub session: SessionConfig,
    /// The settings of namespaces, by name. All other namespaces have the defaults.
    pub namespaces: BTreeMap<String, NamespaceConfig>,
    pub outbox: OutboxConfig,
    pub log: LogConfig,
    pub admin_ui: AdminUiConfig,
    pub gateway: GatewayConfig,
}

impl Default for Config {
    fn default() -> Self {
        Self {
            apps: Vec::new(),
            data_dir: "data".into(),
            drain_delay: Duration::ZERO,
            drain_timeout: Duration::from_secs(20),
            drain_rate: None,
            node: NodeConfig::default(),
            listen: ListenConfig::default(),
            listen_options: ListenOptions::default(),
            admin: AdminConfig::default(),
            admin_options: AdminOptions::default(),
            limits: RateLimits::default(),
            cluster: ClusterConfig::default(),
            raft: RaftConfig::default(),
            engine: EngineConfig::default(),
            socketio: SocketioConfig::default(),
            session: SessionConfig::default(),
            namespaces: BTreeMap::new(),
            outbox: OutboxConfig::default(),
            log: LogConfig::default(),
            admin_ui: AdminUiConfig::default(),
            gateway: GatewayConfig::default(),
        }
    }
}

/// A built-in application.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum App {
    /// Rooms, direct messages and sessions, to try out or measure a cluster.
    Relay,
    /// The server side of `@socket.io/admin-ui`, the official page to look into a server.
    Admin,
    /// The test server of Socket.IO's conformance suite.
    Conformance,
    /// The test server of Engine.IO's conformance suite. It replaces Socket.IO.
    EngineEcho,
    /// Passes clients on to workers: processes of an application in any language.
    Gateway,
}

#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct NodeConfig {
    /// The name of the node, in logs and for its peers.
    #[serde(deserialize_with = "text")]
    pub name: String,
    /// The number of threads that serve clients, in addition to those of raft. By default it is one
    /// less than the number of cores, and at least one.
    pub threads: Option<NonZeroUsize>,
    /// The scheduling policy of the node's threads.
    pub scheduling: Scheduling,
}

impl NodeConfig {
    /// The number of threads that serve clients. By default one core stays free: if there are more
    /// threads than cores, an additional one causes as many wake-ups as it saves.
    pub fn threads(&self) -> usize {
        let spare = || std::thread::available_parallelism().map_or(1, |cores| cores.get() - 1);
        self.threads.map_or_else(spare, NonZeroUsize::get).max(1)
    }
}

impl Default for NodeConfig {
    fn default() -> Self {
        Self { name: "n1".to_owned(), threads: None, scheduling: Scheduling::default() }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct ListenConfig {
    /// The address for clients. With port 0, the system chooses a free port.
    pub address: SocketAddr,
}

impl Default for ListenConfig {
    fn default() -> Self {
        Self { address: SocketAddr::from(([127, 0, 0, 1], 3001)) }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct AdminConfig {
    /// The address for metrics, health and drain. It must not be public.
    pub address: SocketAddr,
}

impl Default for AdminConfig {
    fn default() -> Self {
        Self { address: SocketAddr::from(([127, 0, 0, 1], 4001)) }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct SocketioConfig {
    /// A connection that has joined no namespace after this time is closed.
    #[serde(with = "humantime_serde")]
    pub connect_timeout: Duration,
    /// Whether a dynamic namespace is removed when its last socket on the node leaves.
    pub cleanup_empty_child_namespaces: bool,
    /// The format of packets: text with attachments, or MessagePack. Clients must use the same
    /// format.
    pub parser: ParserChoice,
    /// Whether the node serves the client's script at `/socket.io/socket.io.js`.
    pub serve_client: bool,
    /// The `dist` directory of the npm package `socket.io-client`. Without it, no script is served.
    pub client_dir: Option<PathBuf>,
}

impl Default for SocketioConfig {
    fn default() -> Self {
        Self {
            connect_timeout: Duration::from_secs(45),
            cleanup_empty_child_namespaces: false,
            parser: ParserChoice::Default,
            serve_client: true,
            client_dir: None,
        }
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct NamespaceConfig {
    pub delivery: DeliveryMode,
    /// Connection state recovery. It is off by default.
    pub recovery: Option<RecoveryConfig>,
}

/// How much may wait for one client before it counts as too slow, and what happens then.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct OutboxConfig {
    pub max_bytes: usize,
    pub max_packets: usize,
    pub policy: OutboxPolicy,
    /// The limit for the packets to all clients together. By default it is 16 times `max_bytes`.
    pub max_total_bytes: Option<usize>,
}

/// How many outboxes may be full at the same time, if `outbox.max_total_bytes` is not set.
const FULL_OUTBOXES: usize = 16;

impl OutboxConfig {
    /// How much memory the packets to all clients may take.
    pub fn total_bytes(&self) -> usize {
        self.max_total_bytes.unwrap_or_else(|| self.max_bytes.saturating_mul(FULL_OUTBOXES))
    }
}

impl Default for OutboxConfig {
    fn default() -> Self {
        let OutboxLimits { max_bytes, max_packets, policy } = OutboxLimits::default();
        Self { max_bytes, max_packets, policy, max_total_bytes: None }
    }
}

/// A setting that can be parsed, but cannot work.
struct InvalidSetting {
    key: String,
    problem: String,
}

impl From<FileError> for InvalidSetting {
    fn from(FileError { setting, problem }: FileError) -> Self {
        Self { key: setting.to_owned(), problem }
    }
}

impl InvalidSetting {
    fn of_application(self) -> ConfigError {
        let place = "the application".to_owned();
        ConfigError::Setting { place, key: self.key, problem: self.problem }
    }
}

/// The longest time that a setting may make the node wait. Nobody needs more, and the clock does
/// not overflow.
const LONGEST_WAIT: Duration = Duration::from_secs(24 * 60 * 60);

/// The longest time for which packets and sockets may be kept. Timestamps in milliseconds do not
/// overflow.
const LONGEST_RECOVERY: Duration = Duration::from_secs(366 * 24 * 60 * 60);

/// More clients and events than a node can handle in a second.
const MAX_RATE: usize = 1_000_000;

/// More threads than any machine has cores.
const MAX_THREADS: usize = 1024;

fn require(holds: bool, key: &str, problem: &str) -> Result<(), InvalidSetting> {
    if holds {
        Ok(())
    } else {
        Err(InvalidSetting { key: key.to_owned(), problem: problem.to_owned() })
    }
}

fn require_wait(wait: Duration, key: &str) -> Result<(), InvalidSetting> {
    require(!wait.is_zero(), key, "must be more than zero")?;
    require(wait <= LONGEST_WAIT, key, "must not exceed a day")
}

impl Config {
    /// Loads the settings of this process. The sources are the defaults, the file, the environment,
    /// and flags. A later one overrides an earlier one.
    pub fn load(args: &Args) -> Result<Self, ConfigError> {
        Self::from_sources(args, sources::environment()?)
    }

    /// Refuses settings that cannot work. [`load`](Self::load) has already checked what it returns.
    /// For settings that an application creates, the node calls this function when it starts.
    pub fn check(&self) -> Result<(), ConfigError> {
        self.find_invalid_setting().map_err(InvalidSetting::of_application)
    }

    /// Returns how streams are encrypted: those between nodes, and those of clients. `None` if they
    /// are not. This reads the certificates.
    pub(crate) fn encryption(&self) -> Result<(Option<NodeTls>, Option<ClientTls>), ConfigError> {
        self.read_encryption().map_err(InvalidSetting::of_application)
    }

    fn read_encryption(&self) -> Result<(Option<NodeTls>, Option<ClientTls>), InvalidSetting> {
        let clients = self.listen_options.tls.as_ref().map(ClientTls::new).transpose()?;
        Ok((self.cluster.encryption()?, clients))
    }

    fn find_invalid_setting(&self) -> Result<(), InvalidSetting> {
        let invalid = |key: String, problem: String| InvalidSetting { key, problem };
        self.cluster.check().map_err(|e| invalid(e.key.to_owned(), e.problem))?;
        self.raft.check().map_err(|e| invalid(e.key.to_owned(), e.problem))?;
        self.read_encryption()?;
        self.check_lease()?;
        let engine = self.engine.check();
        engine.map_err(|e| invalid(format!("engine.{}", e.key), e.reason.to_owned()))?;
        let session = self.session.check();
        session.map_err(|e| invalid(format!("session.{}", e.key), e.reason.to_owned()))?;
        let admin_ui = self.admin_ui.check(self.apps.contains(&App::Admin));
        admin_ui.map_err(|e| invalid(format!("admin_ui.{}", e.key), e.reason.to_owned()))?;
        let gateway = self.gateway.check();
        gateway.map_err(|e| invalid(format!("gateway.{}", e.key), e.reason.to_owned()))?;
        let fits_gateway = |app: &App| matches!(app, App::Gateway | App::Admin);
        require(
            !self.apps.contains(&App::Gateway) || self.apps.iter().all(fits_gateway),
            "apps",
            "gateway can be combined only with admin, because its workers serve the namespace /",
        )?;
        self.log.check_filter().map_err(|problem| invalid("log.filter".to_owned(), problem))?;
        for (name, namespace) in &self.namespaces {
            let key = format!("namespaces.{name}");
            let problem = "a namespace's name starts with a slash, such as \"/chat\"";
            require(name.starts_with('/'), &key, problem)?;
            // A comma ends the name in a packet (Socket.IO v5, "Packet encoding").
            require(!name.contains(','), &key, "a namespace's name has no comma")?;
            self.check_recovery(&key, namespace)?;
        }
        self.check_own()
    }

    /// Checks the settings of raft that depend on `cluster.lease`.
    fn check_lease(&self) -> Result<(), InvalidSetting> {
        let Self { cluster, raft, .. } = self;
        require(
            raft.election_timeout_max <= cluster.lease / 2,
            "raft.election_timeout_max",
            "must be at most half of cluster.lease: nodes hold their leases while a leader is elected",
        )?;
        require(
            raft.replace_voter_after >= cluster.lease,
            "raft.replace_voter_after",
            "must be at least cluster.lease: who may still be alive is not replaced",
        )
    }

    fn check_recovery(&self, key: &str, namespace: &NamespaceConfig) -> Result<(), InvalidSetting> {
        let Some(recovery) = &namespace.recovery else { return Ok(()) };
        let is_replicated = namespace.delivery == DeliveryMode::Replicated;
        let key = format!("{key}.recovery");
        require(is_replicated, &key, "needs delivery = \"replicated\"")?;
        require(!recovery.max_age.is_zero(), &key, "max_age must be more than zero")?;
        let is_age = recovery.max_age <= LONGEST_RECOVERY;
        require(is_age, &key, "max_age must be at most a year")?;
        let has_room = recovery.max_bytes > KEPT_PACKET_BYTES;
        require(has_room, &key, "max_bytes must be more than 320, for one packet to fit")?;
        // All packets that are kept may be for the same client. They then wait in its outbox when
        // it returns.
        let max_packets = recovery.max_bytes / KEPT_PACKET_BYTES;
        require(
            recovery.max_bytes <= self.outbox.max_bytes as u64
                && max_packets < self.outbox.max_packets as u64,
            &key,
            "max_bytes must be at most outbox.max_bytes, and less than 320 for each of \
             outbox.max_packets",
        )
    }

    fn check_rates(&self) -> Result<(), InvalidSetting> {
        let RateLimits { connection_rate, address_rate, event_rate } = self.limits;
        let rates = [
            ("drain_rate", self.drain_rate),
            ("limits.connection_rate", connection_rate),
            ("limits.address_rate", address_rate),
            ("limits.event_rate", event_rate),
        ];
        for (key, rate) in rates {
            let is_rate = rate.is_none_or(|rate| rate.get() <= MAX_RATE);
            require(is_rate, key, "must be at most 1000000")?;
        }
        Ok(())
    }

    fn check_own(&self) -> Result<(), InvalidSetting> {
        let name = &self.node.name;
        let printable = |c: char| c.is_ascii_graphic();
        require(
            (1..=64).contains(&name.len()) && name.chars().all(printable),
            "node.name",
            "must be 1 to 64 printable characters without spaces",
        )?;
        let threads = self.node.threads.map_or(1, NonZeroUsize::get);
        require(threads <= MAX_THREADS, "node.threads", "must be at most 1024")?;
        require(self.drain_delay <= LONGEST_WAIT, "drain_delay", "must not exceed a day")?;
        require_wait(self.drain_timeout, "drain_timeout")?;
        self.check_rates()?;
        require_wait(self.listen_options.keep_alive, "listen.keep_alive")?;
        let is_token = self.admin_options.token.as_ref().is_none_or(AdminToken::is_usable);
        let problem = "must be 16 to 256 letters, digits or other characters of ASCII, no spaces";
        require(is_token, "admin.token", problem)?;
        // With port 0, the system chooses a different port for each address.
        let is_distinct =
            self.listen.address.port() == 0 || self.listen.address != self.admin.address;
        require(is_distinct, "admin.address", "must differ from listen.address")?;
        require(!self.data_dir.as_os_str().is_empty(), "data_dir", "must not be empty")?;
        require_wait(self.socketio.connect_timeout, "socketio.connect_timeout")?;
        if let Some(dir) = &self.socketio.client_dir {
            let problem = "is not a directory; set `dist` of the npm package `socket.io-client`";
            require(dir.is_dir(), "socketio.client_dir", problem)?;
        }
        // The outbox must have room for one packet of the largest size.
        let max_payload_bytes = self.engine.max_payload_bytes;
        require(
            self.outbox.max_bytes >= max_payload_bytes,
            "outbox.max_bytes",
            "must be at least engine.max_payload_bytes",
        )?;
        let is_enough = self.outbox.total_bytes() >= self.outbox.max_bytes;
        require(is_enough, "outbox.max_total_bytes", "must be at least outbox.max_bytes")?;
        require(self.outbox.max_packets >= 16, "outbox.max_packets", "must be at least 16")
    }
}

/// Reads a text, or a number that is meant as text: `FLOTILLA_NODE__NAME=1` looks like a number.
fn text<'de, D: Deserializer<'de>>(deserializer: D) -> Result<String, D::Error> {
    #[derive(Deserialize)]
    #[serde(untagged, expecting = "must be a text")]
    enum Text {
        Text(String),
        Number(i64),
    }
    Ok(match Text::deserialize(deserializer)? {
        Text::Text(text) => text,
        Text::Number(number) => number.to_string(),
    })
}

#[cfg(test)]
mod values_tests;
