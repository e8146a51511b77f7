//! The settings of the gateway: the section `[gateway]`.

use std::net::SocketAddr;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use serde::Deserialize;

use super::placement::Placement;
use super::protocol::Hello;
use crate::protocol::engineio::InvalidSetting;
use crate::server::Secret;
use crate::util::keys;

/// The settings of the built-in application `gateway`: the section `[gateway]`.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct GatewayConfig {
    /// The address for workers. With port 0, the system chooses a free port.
    pub address: SocketAddr,
    /// The keys of workers, each as it is or as `sha256:` and its hash. Without keys, the address
    /// must be a loopback address, and every worker without an `Origin` header is accepted.
    pub keys: Vec<Secret>,
    /// Whether the next worker gets the events that a lost worker has handled but not answered.
    pub redeliver: bool,
    /// A worker that sends nothing for this long is lost, unless it has asked for a longer time.
    #[serde(with = "humantime_serde")]
    pub worker_timeout: Duration,
    /// How long a new client waits while no worker is connected. Then it is turned away.
    #[serde(with = "humantime_serde")]
    pub no_worker_timeout: Duration,
    /// With the placement `single`: how long the next worker waits for the exit of one that has
    /// released its clients.
    #[serde(with = "humantime_serde")]
    pub save_timeout: Duration,
    /// How many workers may be connected to this node.
    pub max_workers: usize,
    /// The node stops reading from a worker's clients at this number of unhandled frames.
    pub max_pending_frames: usize,
    /// The same for the size of the events, handshakes and questions in these frames.
    pub max_pending_bytes: usize,
    /// The node stops reading from a client without a worker at this number of waiting events.
    pub max_waiting_events: usize,
    /// The same for the size of these events. It also limits the events that `redeliver` keeps
    /// for each socket.
    pub max_waiting_bytes: usize,
    /// The largest message of a worker, with its attachments.
    pub max_message_bytes: usize,
    /// The largest `socket.data`, as JSON text.
    pub max_data_bytes: usize,
    /// Which clients must have the same worker.
    pub placement: Option<Placement>,
    /// Whether the application runs as one process.
    pub one_process: bool,
    /// Whether new clients go to the workers of this node, if it has any. By default, that depends
    /// on the delivery mode and the load.
    pub prefer_own_workers: Option<bool>,
}

const LONGEST_WAIT: Duration = Duration::from_secs(24 * 60 * 60);

/// The replies in one message of a worker must fit into one message between nodes.
const LARGEST_MESSAGE_BYTES: usize = 16 << 20;

impl Default for GatewayConfig {
    fn default() -> Self {
        Self {
            address: SocketAddr::from(([127, 0, 0, 1], 6001)),
            keys: Vec::new(),
            redeliver: false,
            worker_timeout: Duration::from_secs(20),
            no_worker_timeout: Duration::from_secs(5),
            save_timeout: Duration::from_secs(15),
            max_workers: 256,
            max_pending_frames: 4096,
            max_pending_bytes: 4 << 20,
            max_waiting_events: 64,
            max_waiting_bytes: 1 << 20,
            max_message_bytes: LARGEST_MESSAGE_BYTES,
            max_data_bytes: 16 << 10,
            placement: None,
            one_process: false,
            prefer_own_workers: None,
        }
    }
}

impl GatewayConfig {
    /// Checks the settings. The error names the invalid key and the reason.
    pub fn check(&self) -> Result<(), InvalidSetting> {
        self.check_keys()?;
        for (key, wait) in [
            ("worker_timeout", self.worker_timeout),
            ("no_worker_timeout", self.no_worker_timeout),
            ("save_timeout", self.save_timeout),
        ] {
            require(!wait.is_zero(), key, "must be more than zero")?;
            require(wait <= LONGEST_WAIT, key, "must not exceed a day")?;
        }
        for (key, limit) in [
            ("max_workers", self.max_workers),
            ("max_pending_frames", self.max_pending_frames),
            ("max_pending_bytes", self.max_pending_bytes),
            ("max_waiting_events", self.max_waiting_events),
            ("max_waiting_bytes", self.max_waiting_bytes),
            ("max_message_bytes", self.max_message_bytes),
            ("max_data_bytes", self.max_data_bytes),
        ] {
            require(limit > 0, key, "must be more than zero")?;
        }
        let fits = |bytes| bytes <= LARGEST_MESSAGE_BYTES;
        require(fits(self.max_message_bytes), "max_message_bytes", "must be at most 16 MiB")
    }

    /// Creates the secret with which the proxies of workers pass clients to this node. Nodes with
    /// the same keys get the same one, because `FLOTILLA_CLIENT_URL` may lead to any node.
    pub(crate) fn proxy_secret(&self) -> String {
        let hashes = self.keys.iter().filter_map(|key| keys::read(key.as_bytes()).ok());
        let seed = hashes.min().unwrap_or_else(|| {
            let mut bytes = [0; 32];
            crate::util::random::fill(&mut bytes);
            bytes
        });
        URL_SAFE_NO_PAD.encode(keys::hash(&[&b"proxy of a worker"[..], &seed].concat()))
    }

    fn check_keys(&self) -> Result<(), InvalidSetting> {
        let is_local = self.address.ip().to_canonical().is_loopback();
        let problem =
            "needs gateway.keys unless it is a loopback address; `flotilla secret` prints a key";
        require(is_local || !self.keys.is_empty(), "address", problem)?;
        for key in &self.keys {
            keys::read(key.as_bytes()).map_err(|reason| InvalidSetting { key: "keys", reason })?;
        }
        Ok(())
    }

    pub(super) fn has_key(&self, offered: &[u8]) -> bool {
        let offered = Ok(keys::hash(offered));
        self.keys.iter().any(|key| keys::read(key.as_bytes()) == offered)
    }

    /// The time between two pings to a worker.
    pub(super) fn heartbeat(&self) -> Duration {
        (self.worker_timeout / FEWEST_PINGS).clamp(Duration::from_millis(1), LONGEST_HEARTBEAT)
    }

    /// How long the link with this hello may be silent.
    pub(super) fn link_timeout(&self, hello: &Hello) -> Duration {
        Duration::from_millis(hello.timeout_ms).min(LONGEST_WAIT).max(self.worker_timeout)
    }

    /// The number of pings within [`link_timeout`](Self::link_timeout).
    pub(super) fn pings_until_lost(&self, hello: &Hello) -> u32 {
        let pings = self.link_timeout(hello).div_duration_f64(self.heartbeat());
        (pings.round() as u32).max(FEWEST_PINGS)
    }
}

const FEWEST_PINGS: u32 = 4;

/// Workers notice a silent node by the pings, and the node measures their backlog by the pongs.
const LONGEST_HEARTBEAT: Duration = Duration::from_secs(1);

fn require(holds: bool, key: &'static str, reason: &'static str) -> Result<(), InvalidSetting> {
    if holds { Ok(()) } else { Err(InvalidSetting { key, reason }) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn key_is_known_by_its_text_or_its_hash_and_the_hash_is_no_key() {
        let of_abc = "sha256:ba7816bf8f01cfea414140de5dae2223b00361a396177a9cb410ff61f20015ad";
        let keys = vec![of_abc.into(), "a-key-of-some-length".into()];
        let config = GatewayConfig { keys, ..GatewayConfig::default() };
        assert_eq!(config.check(), Ok(()));
        assert!(config.has_key(b"abc") && config.has_key(b"a-key-of-some-length"));
        assert!(!config.has_key(b"") && !config.has_key(of_abc.as_bytes()));
    }

    #[test]
    fn hello_can_raise_the_timeout_of_its_link_up_to_a_day_but_not_lower_it() {
        let pings = [0, 5000, 145_000, u64::MAX].map(|timeout_ms| {
            let calls = serde_json::json!({"process": "a", "link": 1, "sent": 0});
            let hello = serde_json::json!({"version": 1, "calls": calls, "timeout_ms": timeout_ms});
            GatewayConfig::default().pings_until_lost(&serde_json::from_value(hello).unwrap())
        });
        assert_eq!(pings, [20, 20, 145, 86_400]);
    }

    #[test]
    fn address_that_others_reach_needs_keys() {
        let config =
            GatewayConfig { address: ([0, 0, 0, 0], 1).into(), ..GatewayConfig::default() };
        assert_eq!(config.check().unwrap_err().key, "address");
    }
}
