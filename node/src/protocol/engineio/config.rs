//! The settings of Engine.IO, with their defaults and their valid values.

use std::time::Duration;

use serde::{Deserialize, Deserializer, Serialize};

use crate::protocol::engineio::http_config::{
    CompressionConfig, CookieConfig, CorsConfig, Origins, check_origins, switch,
};
use crate::protocol::engineio::{TransportKind, TrustProxy};

/// The section `[engine]`. The defaults are those of the official server.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct EngineConfig {
    /// The path of the endpoint. Engine.IO also handles all requests below it.
    pub path: String,
    /// Whether a slash must follow `path` in a request. Official clients send one.
    pub add_trailing_slash: bool,
    /// The time from a pong to the next ping.
    #[serde(with = "humantime_serde")]
    pub ping_interval: Duration,
    /// How long the server waits for the answer to a ping.
    #[serde(with = "humantime_serde")]
    pub ping_timeout: Duration,
    /// How long a client may take for an upgrade.
    #[serde(with = "humantime_serde")]
    pub upgrade_timeout: Duration,
    /// The maximum size of a POST body and of a WebSocket message.
    pub max_payload_bytes: usize,
    pub transports: Vec<TransportKind>,
    /// Whether the handshake offers polling clients an upgrade to WebSocket. The server does not
    /// refuse a client that upgrades without the offer.
    pub allow_upgrades: bool,
    /// Whether to accept clients of Engine.IO 3, which Socket.IO clients of version 2 use. The
    /// server refuses them otherwise, with code 5 like the official server.
    pub allow_eio3: bool,
    /// The origins whose web pages may read the responses to polling (CORS): `"*"`, or a list. If
    /// the list is empty, the server sends no CORS headers. CORS does not stop WebSockets.
    #[serde(deserialize_with = "one_or_many")]
    pub cors_origins: Vec<String>,
    /// All CORS options of npm's `cors`. They take precedence over `cors_origins`.
    #[serde(deserialize_with = "switch")]
    pub cors: Option<CorsConfig>,
    /// Whether to refuse all requests of web pages, WebSockets too, whose origin is neither
    /// allowed by CORS nor that of the server.
    pub check_origin: bool,
    #[serde(deserialize_with = "switch")]
    pub cookie: Option<CookieConfig>,
    #[serde(deserialize_with = "switch")]
    pub http_compression: Option<CompressionConfig>,
    /// The proxies whose statements about their clients the server trusts: the address, and
    /// whether the client uses TLS.
    pub trust_proxy: TrustProxy,
    /// Accepts `permessage-deflate` from clients that offer it.
    #[serde(deserialize_with = "switch")]
    pub websocket_compression: Option<CompressionConfig>,
}

impl Default for EngineConfig {
    fn default() -> Self {
        Self {
            path: "/socket.io".to_owned(),
            add_trailing_slash: true,
            ping_interval: Duration::from_secs(25),
            ping_timeout: Duration::from_secs(20),
            upgrade_timeout: Duration::from_secs(10),
            max_payload_bytes: 1_000_000,
            transports: vec![TransportKind::Polling, TransportKind::WebSocket],
            allow_upgrades: true,
            allow_eio3: false,
            cors_origins: Vec::new(),
            cors: None,
            check_origin: false,
            cookie: None,
            http_compression: Some(CompressionConfig::default()),
            trust_proxy: TrustProxy::default(),
            websocket_compression: None,
        }
    }
}

/// A setting with an invalid value.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{key}: {reason}")]
pub struct InvalidSetting {
    /// The key within the section, such as `ping_interval`.
    pub key: &'static str,
    pub reason: &'static str,
}

/// The upper limit for `max_payload_bytes`: 1 GiB. It leaves room for the overhead that is added
/// to the size of a message.
pub(crate) const MAX_PAYLOAD_BYTES: usize = 1 << 30;

/// The handshake contains the intervals in milliseconds. No proxy keeps an idle connection for a day.
pub(crate) const LONGEST_TIMEOUT: Duration = Duration::from_hours(24);

/// Whether a request can have this path (RFC 3986, section 3.3). Clients resolve `.` and `..`
/// before they send a request.
fn is_path(path: &str) -> bool {
    let is_of_path = |c: char| c.is_ascii_alphanumeric() || "-._~!$&'()*+,;=:@/%".contains(c);
    let is_encoded = |rest: &str| {
        let mut digits = rest.chars();
        (0..2).all(|_| digits.next().is_some_and(|c| c.is_ascii_hexdigit()))
    };
    path.chars().all(is_of_path)
        && path.split('%').skip(1).all(is_encoded)
        && path.split('/').all(|segment| segment != "." && segment != "..")
}

impl EngineConfig {
    pub fn check(&self) -> Result<(), InvalidSetting> {
        let require = |holds: bool, key, reason| {
            if holds { Ok(()) } else { Err(InvalidSetting { key, reason }) }
        };
        require(self.path.starts_with('/'), "path", "must start with a slash")?;
        require(self.path.len() > 1, "path", "must not be the root, where pages are served")?;
        require(
            is_path(&self.path),
            "path",
            "must be a path as it appears in a URL, without a query; write a space as %20",
        )?;
        require(!self.ping_interval.is_zero(), "ping_interval", "must be more than zero")?;
        require(!self.ping_timeout.is_zero(), "ping_timeout", "must be more than zero")?;
        require(!self.upgrade_timeout.is_zero(), "upgrade_timeout", "must be more than zero")?;
        let day = LONGEST_TIMEOUT;
        require(self.ping_interval <= day, "ping_interval", "must not exceed a day")?;
        require(self.ping_timeout <= day, "ping_timeout", "must not exceed a day")?;
        require(self.upgrade_timeout <= day, "upgrade_timeout", "must not exceed a day")?;
        let is_size = (1024..=MAX_PAYLOAD_BYTES).contains(&self.max_payload_bytes);
        require(is_size, "max_payload_bytes", "must be from 1024 to 1073741824")?;
        require(!self.transports.is_empty(), "transports", "must name at least one transport")?;
        check_origins(&self.cors_origins, "cors_origins")?;
        self.cors.as_ref().map_or(Ok(()), CorsConfig::check)?;
        self.cookie.as_ref().map_or(Ok(()), CookieConfig::check)?;
        self.http_compression.as_ref().map_or(Ok(()), CompressionConfig::check)
    }

    /// The start of the path of every request to the endpoint.
    pub fn prefix(&self) -> String {
        let path = self.path.strip_suffix('/').unwrap_or(&self.path);
        if self.add_trailing_slash { format!("{path}/") } else { path.to_owned() }
    }

    /// The CORS options from `cors`, or else from `cors_origins`.
    pub(crate) fn cross_origin(&self) -> Option<CorsConfig> {
        let origin = match self.cors_origins.as_slice() {
            [] => return self.cors.clone(),
            origins if origins.iter().any(|origin| origin == "*") => Origins::Any,
            origins => Origins::Listed(origins.to_owned()),
        };
        let short = || CorsConfig { origin, ..CorsConfig::default() };
        Some(self.cors.clone().unwrap_or_else(short))
    }

    pub(crate) fn allows(&self, transport: TransportKind) -> bool {
        self.transports.contains(&transport)
    }

    /// The upgrades that the handshake offers to a client on `transport`.
    pub fn upgrades(&self, transport: TransportKind) -> &'static [TransportKind] {
        let can_upgrade = self.allow_upgrades && self.allows(TransportKind::WebSocket);
        match transport {
            TransportKind::Polling if can_upgrade => &[TransportKind::WebSocket],
            TransportKind::Polling | TransportKind::WebSocket => &[],
        }
    }
}

/// Reads a list, or a string with commas between the entries. Environment variables use the
/// string.
fn one_or_many<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<String>, D::Error> {
    #[derive(Deserialize)]
    #[serde(untagged, expecting = "must be \"*\" or a list of origins")]
    enum OneOrMany {
        One(String),
        Many(Vec<String>),
    }
    Ok(match OneOrMany::deserialize(deserializer)? {
        OneOrMany::Many(origins) => origins,
        OneOrMany::One(origins) => {
            let origins = origins.split(',').map(str::trim).filter(|origin| !origin.is_empty());
            origins.map(str::to_owned).collect()
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(json: &str) -> Result<EngineConfig, serde_json::Error> {
        serde_json::from_str(json)
    }

    #[test]
    fn defaults_are_valid_and_the_official_ones() {
        let config = parse("{}").unwrap();
        assert_eq!(config, EngineConfig::default());
        assert_eq!(config.check(), Ok(()));
        let timers = [config.ping_interval, config.ping_timeout, config.upgrade_timeout];
        assert_eq!(timers.map(|timer| timer.as_secs()), [25, 20, 10]);
        assert_eq!((config.max_payload_bytes, config.path.as_str()), (1_000_000, "/socket.io"));
        assert!(config.allow_upgrades && config.add_trailing_slash && !config.allow_eio3);
        assert_eq!(config.upgrades(TransportKind::Polling), [TransportKind::WebSocket]);
        assert_eq!(config.upgrades(TransportKind::WebSocket), []);
    }

    #[test]
    fn unknown_keys_and_transports_are_refused_by_name() {
        let error = parse(r#"{"ping_intervall":"1s"}"#).unwrap_err().to_string();
        assert!(error.contains("ping_intervall"), "{error}");
        let error = parse(r#"{"transports":["carrier pigeon"]}"#).unwrap_err().to_string();
        assert!(error.contains("carrier pigeon"), "{error}");
    }

    #[test]
    fn values_that_cannot_work_are_refused_by_name() {
        let refused = |json: &str| parse(json).unwrap().check().unwrap_err().key;
        assert_eq!(refused(r#"{"path":"socket.io"}"#), "path");
        assert_eq!(refused(r#"{"path":"/"}"#), "path");
        for path in ["/a b", "/ä", "/a?b", "/a\\\\b", "/a%2", "/a%zz", "/..", "/a/./b"] {
            assert_eq!(refused(&format!(r#"{{"path":"{path}"}}"#)), "path", "{path}");
        }
        for path in ["/ws", "/a%20b", "/v1.2/ws/", "/a:b@c;d=e,f"] {
            let config = parse(&format!(r#"{{"path":"{path}"}}"#)).unwrap();
            assert_eq!(config.check(), Ok(()), "{path}");
        }
        assert_eq!(refused(r#"{"ping_interval":"0s"}"#), "ping_interval");
        assert_eq!(refused(r#"{"ping_timeout":"2days"}"#), "ping_timeout");
        assert_eq!(refused(r#"{"max_payload_bytes":10}"#), "max_payload_bytes");
        assert_eq!(refused(r#"{"transports":[]}"#), "transports");
    }

    #[test]
    fn origins_are_a_star_or_a_list() {
        assert_eq!(parse(r#"{"cors_origins":"*"}"#).unwrap().cors_origins, ["*"]);
        assert_eq!(parse(r#"{"cors_origins":"a, b"}"#).unwrap().cors_origins, ["a", "b"]);
        assert_eq!(parse(r#"{"cors_origins":["a","b"]}"#).unwrap().cors_origins, ["a", "b"]);
        assert!(parse(r#"{"cors_origins":7}"#).is_err());
    }

    #[test]
    fn upgrades_are_not_offered_when_switched_off() {
        let off = parse(r#"{"allow_upgrades":false}"#).unwrap();
        assert_eq!(off.upgrades(TransportKind::Polling), []);
        let polling_only = parse(r#"{"transports":["polling"]}"#).unwrap();
        assert_eq!(polling_only.upgrades(TransportKind::Polling), []);
    }
}
