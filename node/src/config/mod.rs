//! All settings of a node: their defaults and checks.
//!
//! `config/table.rs` declares each key. Most sections are structs in the part that uses them, with
//! their checks. `config/setting_checks.rs` checks the other sections, and the rules that span
//! sections. `config/sources.rs` merges the sources, and calls the other steps of reading in their
//! order. `config/spelling.rs` accepts values as people type them, `config/error_texts.rs` explains
//! errors, and `config/report.rs` warns.

mod addresses;
mod admin_token;
mod args;
mod asked_command;
mod config_error;
mod dev_member;
mod development;
mod error_texts;
mod full_config;
mod guessable_secrets;
pub(crate) mod installed;
mod listing;
mod log_config;
mod places;
mod presence_checks;
mod publish_checks;
mod report;
mod secrets;
mod sections;
mod setting;
mod setting_checks;
mod settings_file;
mod sources;
mod spelling;
mod table;
mod values;
mod variables;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::num::NonZeroUsize;
use std::path::PathBuf;
use std::time::Duration;

use serde::{Deserialize, Deserializer};

use crate::adapter::OutboxLimits;
use crate::protocol::socketio::{PacketLimits, ParserLimits};
use crate::transport::KEEP_ALIVE;

pub use crate::adapter::{DeliveryMode, OutboxPolicy, RecoveryConfig};
pub(crate) use crate::gateway::TrialOptions;
pub use crate::gateway::{GatewayConfig, Placement};
pub use crate::net::{ClusterSecret, ClusterTls, ListenTls};
pub use crate::operations::admin_ui::{AdminUiConfig, AdminUiMode};
pub use crate::protocol::engineio::{
    CompressionConfig, CookieConfig, CookiePriority, CorsConfig, EngineConfig, Origins, SameSite,
    TransportKind, TrustProxy,
};
pub use crate::protocol::socketio::ParserChoice;
pub use crate::push::presence::PresenceNotify;
pub use crate::push::{PushConfig, PushKey, Scope};
pub use crate::raft::config::{ClusterConfig, Durability, RaftConfig};
pub use crate::server::SessionConfig;
pub use crate::server::auth::{AuthConfig, ClaimNames};
pub use crate::util::limits::RateLimits;
pub use crate::util::scheduling::Scheduling;

pub use admin_token::AdminToken;
pub use args::{Args, AskedNode, Command};
pub(crate) use asked_command::refuse_if_asked_for_command;
pub use config_error::ConfigError;
pub(crate) use dev_member::{DevMember, NODES_DIR};
pub(crate) use development::{DEV_DIR, DevFlags, MEMBER_FLAG, NODES_ID, SETTINGS_OF_INIT};
pub use full_config::FullConfig;
pub(crate) use full_config::Reread;
pub use log_config::{LogConfig, LogFormat};
pub(crate) use report::SettingsReport;
pub(crate) use report::log_warnings;
pub use sections::{MetricsConfig, PresenceConfig, PublishConfig, WebhookConfig};
pub(crate) use sources::Reader;

/// The field `base` of a [`FullConfig`]. It has most sections of the settings.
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
    pub admin: AdminConfig,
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
            admin: AdminConfig::default(),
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

impl Config {
    /// Turns `admin_ui.enabled` into an item of `apps`, which is all that the node looks at.
    pub(crate) fn list_admin_ui(&mut self) {
        if std::mem::take(&mut self.admin_ui.enabled) && !self.apps.contains(&App::Admin) {
            self.apps.push(App::Admin);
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
    /// Serves the clients of `auth.namespaces` for a backend that uses the HTTP API.
    Push,
}

#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct NodeConfig {
    /// The name of the node, in logs and for its peers.
    #[serde(deserialize_with = "text")]
    pub name: String,
    /// The number of threads that serve clients, in addition to those of raft. By default it is
    /// one less than the number of cores, and at least one.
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
    /// How long an HTTP connection may be idle between two requests.
    #[serde(with = "humantime_serde")]
    pub keep_alive: Duration,
    /// The proxies that must send a header of the PROXY protocol.
    pub proxy_protocol: TrustProxy,
    /// The certificate for clients. Without it, clients connect by `http` and `ws`.
    pub tls: Option<ListenTls>,
}

impl Default for ListenConfig {
    fn default() -> Self {
        Self {
            address: SocketAddr::from(([127, 0, 0, 1], 3001)),
            keep_alive: KEEP_ALIVE,
            proxy_protocol: TrustProxy::Nobody,
            tls: None,
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct AdminConfig {
    /// The address for metrics, health and drain. It must not be public.
    pub address: SocketAddr,
    /// Requests that change something must carry this token.
    pub token: Option<AdminToken>,
}

impl Default for AdminConfig {
    fn default() -> Self {
        Self { address: SocketAddr::from(([127, 0, 0, 1], 4001)), token: None }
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
    /// The `dist` directory of the npm package `socket.io-client`. By default, the node serves the
    /// client that the build has put into the program.
    pub client_dir: Option<PathBuf>,
    /// The most binary values in a packet of the default parser, from or to a client.
    pub max_attachments: u32,
    /// The most elements in an event or ack: its arguments, an event's name, and the offset of
    /// recovery.
    pub max_elements: u32,
    /// The most levels of nesting in a packet with binary values.
    pub max_depth: u32,
}

impl SocketioConfig {
    /// Other parsers have no separate attachments, so their clients do not limit them.
    pub(crate) fn packet_limits(&self) -> PacketLimits {
        let is_default = self.parser == ParserChoice::Default;
        let unlimited = PacketLimits { max_attachments: u16::MAX, ..PacketLimits::OFFICIAL };
        unlimited.replaced_by(ParserLimits {
            max_attachments: is_default.then_some(self.max_attachments),
            max_elements: Some(self.max_elements),
            max_depth: Some(self.max_depth),
        })
    }
}

impl Default for SocketioConfig {
    fn default() -> Self {
        Self {
            connect_timeout: Duration::from_secs(45),
            cleanup_empty_child_namespaces: false,
            parser: ParserChoice::Default,
            serve_client: true,
            client_dir: None,
            max_attachments: PacketLimits::OFFICIAL.max_attachments.into(),
            max_elements: PacketLimits::OFFICIAL.max_elements.into(),
            max_depth: PacketLimits::OFFICIAL.max_depth.into(),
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

/// The limits of the outbox of each client, and the policy for a full outbox.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct OutboxConfig {
    pub max_bytes: usize,
    /// While this has its default value, the limit follows `max_bytes`.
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

/// Reads a text, or a number that is meant as text: `name = 1` in a file.
fn text<'de, D: Deserializer<'de>>(deserializer: D) -> Result<String, D::Error> {
    #[derive(Deserialize)]
    #[serde(untagged, expecting = "must be a string")]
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
mod manual_tests;
#[cfg(test)]
mod report_tests;
#[cfg(test)]
mod values_tests;
