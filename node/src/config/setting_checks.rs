//! Refuses settings that can be parsed but cannot work, alone or in combination.

use std::num::NonZeroUsize;
use std::time::Duration;

use super::ConfigError;
use super::{AdminToken, App, Config, NamespaceConfig, RecoveryConfig, SocketioConfig};
use crate::adapter::DeliveryMode;
use crate::net::{ClientTls, FileError, NodeTls};
use crate::protocol::socketio::PacketLimits;
use crate::state::{FeatureLevel, KEPT_PACKET_BYTES};
use crate::util::limits::RateLimits;

/// A setting that can be parsed, but cannot work.
pub(super) struct SettingProblem {
    pub(super) key: String,
    pub(super) problem: String,
}

impl From<FileError> for SettingProblem {
    fn from(FileError { setting, problem }: FileError) -> Self {
        Self { key: setting.to_owned(), problem }
    }
}

impl SettingProblem {
    pub(super) fn set_by_application(self) -> ConfigError {
        let place = "the application".to_owned();
        ConfigError::Setting { place, key: self.key, problem: self.problem }
    }
}

/// The longest time that a setting may make the node wait. The limit prevents an overflow of the
/// clock.
const LONGEST_WAIT: Duration = Duration::from_secs(24 * 60 * 60);

/// The longest time for which packets and sockets may be kept. The limit prevents an overflow of
/// timestamps in milliseconds.
const LONGEST_RECOVERY: Duration = Duration::from_secs(366 * 24 * 60 * 60);

/// More clients and events than a node can handle in a second.
const MAX_RATE: usize = 1_000_000;

/// More threads than any machine has cores.
const MAX_THREADS: usize = 1024;

pub(super) fn require(holds: bool, key: &str, problem: &str) -> Result<(), SettingProblem> {
    if holds {
        Ok(())
    } else {
        Err(SettingProblem { key: key.to_owned(), problem: problem.to_owned() })
    }
}

fn require_wait(wait: Duration, key: &str) -> Result<(), SettingProblem> {
    require(!wait.is_zero(), key, "must be more than zero")?;
    require(wait <= LONGEST_WAIT, key, "must not exceed a day")
}

fn check_packet_limits(config: &SocketioConfig) -> Result<(), SettingProblem> {
    let check = |key: &str, value: u32, limit: fn(PacketLimits) -> u16| {
        let [least, most] = [PacketLimits::OFFICIAL, PacketLimits::HIGHEST].map(limit);
        let is_within = (u32::from(least)..=u32::from(most)).contains(&value);
        require(is_within, key, &format!("must be from {least} to {most}"))
    };
    check("socketio.max_attachments", config.max_attachments, |limits| limits.max_attachments)?;
    check("socketio.max_elements", config.max_elements, |limits| limits.max_elements)?;
    check("socketio.max_depth", config.max_depth, |limits| limits.max_depth)
}

pub(super) fn check_recovery_limits(
    key: &str,
    recovery: &RecoveryConfig,
) -> Result<(), SettingProblem> {
    require(!recovery.max_age.is_zero(), key, "max_age must be more than zero")?;
    let is_age = recovery.max_age <= LONGEST_RECOVERY;
    require(is_age, key, "max_age must be at most a year")?;
    let has_room = recovery.max_bytes > KEPT_PACKET_BYTES;
    require(has_room, key, "max_bytes must be more than 320, for one packet to fit")
}

impl Config {
    /// Returns how streams are encrypted: those between nodes, and those of clients. `None` if
    /// they are not. This reads the certificates.
    pub(crate) fn encryption(&self) -> Result<(Option<NodeTls>, Option<ClientTls>), ConfigError> {
        self.read_encryption().map_err(SettingProblem::set_by_application)
    }

    fn read_encryption(&self) -> Result<(Option<NodeTls>, Option<ClientTls>), SettingProblem> {
        let clients = self.listen.tls.as_ref().map(ClientTls::new).transpose()?;
        Ok((self.cluster.encryption()?, clients))
    }

    pub(super) fn find_invalid_setting(&self) -> Result<(), SettingProblem> {
        let invalid = |key: String, problem: String| SettingProblem { key, problem };
        self.cluster.check().map_err(|e| invalid(e.key.to_owned(), e.problem))?;
        require(
            self.cluster.has_encryption()
                || self.cluster.allow_plain
                || self.cluster.is_on_loopback(),
            "cluster.address",
            "is not a loopback address, so everyone who reaches it could read and change all \
             data; set the same cluster.secret on all nodes (`flotilla secret` prints one). On a \
             trusted network, or to upgrade a running cluster without a secret, set \
             cluster.allow_plain = true",
        )?;
        require(
            self.cluster.highest_feature_level() >= FeatureLevel::FLOOR,
            "cluster.max_feature_level",
            "must be at least 11, because no node serves below that level; remove it. In a running \
             cluster, restart the nodes without it before you upgrade them",
        )?;
        self.raft.check().map_err(|e| invalid(e.key.to_owned(), e.problem))?;
        self.read_encryption()?;
        self.check_lease()?;
        let engine = self.engine.check();
        engine.map_err(|e| invalid(format!("engine.{}", e.key), e.reason.to_owned()))?;
        let session = self.session.check();
        session.map_err(|e| invalid(format!("session.{}", e.key), e.reason.to_owned()))?;
        let admin_ui =
            self.admin_ui.check(self.admin_ui.enabled || self.apps.contains(&App::Admin));
        admin_ui.map_err(|e| invalid(format!("admin_ui.{}", e.key), e.reason.to_owned()))?;
        let gateway = self.gateway.check();
        gateway.map_err(|e| invalid(format!("gateway.{}", e.key), e.reason.to_owned()))?;
        // `push` has a message of its own.
        let fits_gateway = |app: &App| matches!(app, App::Gateway | App::Admin | App::Push);
        require(
            !self.apps.contains(&App::Gateway) || self.apps.iter().all(fits_gateway),
            "apps",
            "gateway can be combined only with admin, because its workers serve the namespace /",
        )?;
        self.log.check_filter().map_err(|problem| invalid("log.filter".to_owned(), problem))?;
        for (name, namespace) in &self.namespaces {
            let key = format!("namespaces.{name}");
            let problem = "a namespace name must start with a slash, such as \"/chat\"";
            require(name.starts_with('/'), &key, problem)?;
            // A comma ends the name in a packet (Socket.IO v5, "Packet encoding").
            require(!name.contains(','), &key, "a namespace name must not contain a comma")?;
            Self::check_recovery(&key, namespace)?;
        }
        self.check_node_settings()
    }

    /// Checks the settings of raft that depend on `cluster.lease`.
    fn check_lease(&self) -> Result<(), SettingProblem> {
        let Self { cluster, raft, .. } = self;
        require(
            raft.election_timeout_max <= cluster.lease / 2,
            "raft.election_timeout_max",
            "must be at most half of cluster.lease: nodes hold their leases while a leader is elected",
        )?;
        require(
            raft.replace_voter_after >= cluster.lease,
            "raft.replace_voter_after",
            "must be at least cluster.lease: a voter must not be replaced while it holds a lease",
        )
    }

    fn check_recovery(key: &str, namespace: &NamespaceConfig) -> Result<(), SettingProblem> {
        let Some(recovery) = &namespace.recovery else { return Ok(()) };
        let is_replicated = namespace.delivery == DeliveryMode::Replicated;
        let key = format!("{key}.recovery");
        require(is_replicated, &key, "needs delivery = \"replicated\"")?;
        check_recovery_limits(&key, recovery)
    }

    fn check_rates(&self) -> Result<(), SettingProblem> {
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

    fn check_node_settings(&self) -> Result<(), SettingProblem> {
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
        require_wait(self.listen.keep_alive, "listen.keep_alive")?;
        let is_empty = self.admin.token.as_ref().is_some_and(AdminToken::is_empty);
        require(!is_empty, "admin.token", "is empty; give it a value, or remove it")?;
        let is_token = self.admin.token.as_ref().is_none_or(AdminToken::is_usable);
        let problem = "must be 16 to 256 ASCII characters without spaces";
        require(is_token, "admin.token", problem)?;
        // With port 0, the system chooses a different port for each address.
        let is_distinct =
            self.listen.address.port() == 0 || self.listen.address != self.admin.address;
        require(is_distinct, "admin.address", "must differ from listen.address")?;
        require(!self.data_dir.as_os_str().is_empty(), "data_dir", "must not be empty")?;
        let problem = "contains quotes, which are treated as part of the path; remove them. If a \
                       node has run with this value, first move its data to the new path";
        require(!self.data_dir.to_string_lossy().starts_with('\''), "data_dir", problem)?;
        require_wait(self.socketio.connect_timeout, "socketio.connect_timeout")?;
        check_packet_limits(&self.socketio)?;
        if let Some(dir) = &self.socketio.client_dir {
            let problem = "is not a directory; set it to the `dist` directory of the npm package \
                 `socket.io-client`";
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
