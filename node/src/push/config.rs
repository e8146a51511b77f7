//! The settings of push: the section `[push]`.

use std::fmt;
use std::net::SocketAddr;

use serde::de::value::MapAccessDeserializer;
use serde::de::{Error, MapAccess, Visitor};
use serde::{Deserialize, Deserializer};

use crate::protocol::engineio::InvalidSetting;
use crate::server::Secret;
use crate::util::keys;

/// A call is one entry of the log, whose size is limited to 16 MiB. Base64 adds a third.
const LARGEST_BODY_BYTES: usize = 24 << 20;

/// The settings of the HTTP API for backends: the section `[push]`.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields, default)]
#[non_exhaustive]
pub struct PushConfig {
    /// Without an address, push is off. With port 0, the system chooses a free port.
    pub address: Option<SocketAddr>,
    /// Without keys, the address must be a loopback address, and every request may do everything,
    /// unless a web page or a proxy has sent it.
    pub keys: Vec<PushKey>,
    pub max_body_bytes: usize,
    /// How many connections of callers may be open.
    pub max_connections: usize,
    /// How many idempotency keys the cluster may have when this node adds one.
    pub max_keys: u32,
}

/// A key, and what its callers may do.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct PushKey {
    /// The key itself, or `sha256:` and its hash.
    pub key: Secret,
    /// `None` is all scopes.
    pub scopes: Option<Vec<Scope>>,
    /// `None` is all namespaces. With a list, calls that would reach into other namespaces through
    /// a shared session or connection are refused.
    pub namespaces: Option<Vec<String>>,
}

/// A group of calls that a key may make.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum Scope {
    /// `emit` and `ask`.
    Emit,
    /// `join`, `leave`, `disconnect`, `reconnect`, `set_session`, `revoke` and `reset_presence`.
    Manage,
    /// `sockets` and `members`.
    Read,
    /// `token`.
    Token,
}

impl Default for PushConfig {
    fn default() -> Self {
        Self {
            address: None,
            keys: Vec::new(),
            max_body_bytes: LARGEST_BODY_BYTES,
            max_connections: 1024,
            max_keys: 4_000_000,
        }
    }
}

impl PushKey {
    /// A key that may do everything.
    pub fn new(key: impl Into<Secret>) -> Self {
        Self { key: key.into(), scopes: None, namespaces: None }
    }
}

impl<'de> Deserialize<'de> for PushKey {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        #[derive(Deserialize)]
        #[serde(deny_unknown_fields)]
        struct Table {
            key: Secret,
            scopes: Option<Vec<Scope>>,
            namespaces: Option<Vec<String>>,
        }

        struct TextOrTable;

        impl<'de> Visitor<'de> for TextOrTable {
            type Value = PushKey;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("a key, or a table with key, scopes and namespaces")
            }

            fn visit_str<E: Error>(self, key: &str) -> Result<PushKey, E> {
                Ok(PushKey::new(key))
            }

            fn visit_map<A: MapAccess<'de>>(self, map: A) -> Result<PushKey, A::Error> {
                let Table { key, scopes, namespaces } =
                    Table::deserialize(MapAccessDeserializer::new(map))?;
                Ok(PushKey { key, scopes, namespaces })
            }
        }

        deserializer.deserialize_any(TextOrTable)
    }
}

impl PushConfig {
    pub(crate) fn check(&self) -> Result<(), InvalidSetting> {
        let require = |holds: bool, key, reason| {
            if holds { Ok(()) } else { Err(InvalidSetting { key, reason }) }
        };
        for key in &self.keys {
            keys::read(key.key.as_bytes())
                .map_err(|reason| InvalidSetting { key: "keys", reason })?;
            let is_name = |name: &String| name == "*" || name.starts_with('/');
            let problem = "namespaces must start with a slash, such as \"/chat\"";
            require(key.namespaces.iter().flatten().all(is_name), "keys", problem)?;
        }
        let is_local = self.address.is_none_or(|address| address.ip().to_canonical().is_loopback());
        let problem =
            "needs push.keys unless it is a loopback address; `flotilla key` generates a key";
        require(is_local || !self.keys.is_empty(), "address", problem)?;
        let is_size = (1024..=LARGEST_BODY_BYTES).contains(&self.max_body_bytes);
        require(is_size, "max_body_bytes", "must be from 1024 bytes to 24 MiB")?;
        let is_count = (1..=100_000_000).contains(&self.max_keys);
        require(is_count, "max_keys", "must be from 1 to 100000000")?;
        require(
            (1..=1_000_000).contains(&self.max_connections),
            "max_connections",
            "must be from 1 to 1000000",
        )
    }
}
