//! The settings that came after [`Config`] was closed, together with it.

use std::sync::Arc;

use serde::Deserialize;

use super::setting_checks::{SettingProblem, require};
use super::{App, AuthConfig, Config, ConfigError, Placement, PushConfig};
use crate::engineio::{CompressionConfig, TrustProxy, switch};
use crate::raft::DEFAULT_PARCEL_BYTES;
use crate::server::DEFAULT_TOTAL_BYTES;

/// All settings of a node: a [`Config`], and the settings that it cannot get without breaking
/// programs. [`Node::start_full`](crate::node::Node::start_full) starts a node with them.
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub struct FullConfig {
    pub base: Config,
    /// Whether `apps` has `push`: the node serves `auth.namespaces` without an application.
    pub has_push_app: bool,
    pub push: PushConfig,
    pub auth: AuthConfig,
    /// The setting `gateway.placement`.
    pub placement: Option<Placement>,
    /// The setting `session.max_total_bytes`.
    pub max_session_total_bytes: u64,
    /// The setting `engine.websocket_compression`.
    pub websocket_compression: Option<CompressionConfig>,
    /// The setting `listen.proxy_protocol`: the proxies that must send a header of the PROXY
    /// protocol.
    pub proxy_protocol: TrustProxy,
    /// The setting `raft.parcel_bytes`.
    pub parcel_bytes: usize,
}

/// These settings as the file has them.
#[derive(Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub(super) struct NewerKeys {
    pub(super) push: PushConfig,
    pub(super) auth: AuthConfig,
    pub(super) gateway: GatewayKeys,
    pub(super) session: SessionKeys,
    pub(super) engine: EngineKeys,
    pub(super) listen: ListenKeys,
    pub(super) raft: RaftKeys,
}

#[derive(Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub(super) struct RaftKeys {
    parcel_bytes: Option<usize>,
}

#[derive(Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub(super) struct EngineKeys {
    #[serde(deserialize_with = "switch")]
    websocket_compression: Option<CompressionConfig>,
}

#[derive(Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub(super) struct ListenKeys {
    proxy_protocol: TrustProxy,
}

#[derive(Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub(super) struct GatewayKeys {
    pub(super) placement: Option<Placement>,
}

#[derive(Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub(super) struct SessionKeys {
    pub(super) max_total_bytes: Option<u64>,
}

impl From<Config> for FullConfig {
    fn from(base: Config) -> Self {
        Self::new(base, false, NewerKeys::default())
    }
}

impl From<Arc<Config>> for FullConfig {
    fn from(base: Arc<Config>) -> Self {
        Arc::unwrap_or_clone(base).into()
    }
}

impl Default for FullConfig {
    fn default() -> Self {
        Config::default().into()
    }
}

impl FullConfig {
    pub(super) fn new(base: Config, has_push_app: bool, newer: NewerKeys) -> Self {
        let NewerKeys { push, auth, gateway, session, engine, listen, raft } = newer;
        let max_session_total_bytes = session.max_total_bytes.unwrap_or(DEFAULT_TOTAL_BYTES);
        Self {
            base,
            has_push_app,
            push,
            auth,
            placement: gateway.placement,
            max_session_total_bytes,
            websocket_compression: engine.websocket_compression,
            proxy_protocol: listen.proxy_protocol,
            parcel_bytes: raft.parcel_bytes.unwrap_or(DEFAULT_PARCEL_BYTES),
        }
    }

    /// Refuses settings that cannot work, like [`Config::check`].
    pub fn check(&self) -> Result<(), ConfigError> {
        self.find_invalid_setting().map_err(SettingProblem::set_by_application)
    }

    /// The first key that is set, and that a [`Config`] cannot have.
    pub(super) fn newer_key(&self) -> Option<&'static str> {
        let keys = [
            ("auth", self.auth != AuthConfig::default()),
            ("push", self.push != PushConfig::default()),
            ("apps", self.has_push_app),
            ("gateway.placement", self.placement.is_some()),
            ("session.max_total_bytes", self.max_session_total_bytes != DEFAULT_TOTAL_BYTES),
            ("engine.websocket_compression", self.websocket_compression.is_some()),
            ("raft.parcel_bytes", self.parcel_bytes != DEFAULT_PARCEL_BYTES),
            ("listen.proxy_protocol", self.proxy_protocol != TrustProxy::Nobody),
        ];
        keys.into_iter().find_map(|(key, is_set)| is_set.then_some(key))
    }

    pub(super) fn find_invalid_setting(&self) -> Result<(), SettingProblem> {
        let Self { base, push, auth, .. } = self;
        base.find_invalid_setting()?;
        for (section, checked) in [("push", push.check()), ("auth", auth.check())] {
            checked.or_else(|error| {
                require(false, &format!("{section}.{}", error.key), error.reason)
            })?;
        }
        let problem =
            "cannot be combined with session.sources, because a token says what the session is";
        require(!auth.is_on() || !base.session.is_on(), "auth.namespaces", problem)?;
        let problem = "push needs auth.namespaces, which it serves; the HTTP API alone needs only push.address";
        require(!self.has_push_app || auth.is_on(), "apps", problem)?;
        let problem = "push can be combined only with admin; beside another application, set only push.address";
        require(
            !self.has_push_app || base.apps.iter().all(|app| *app == App::Admin),
            "apps",
            problem,
        )?;
        let has_gateway = base.apps.contains(&App::Gateway);
        require(
            self.placement.is_none() || has_gateway,
            "gateway.placement",
            "needs the application gateway",
        )?;
        let is_level = self.websocket_compression.is_none_or(|it| (1..=9).contains(&it.level));
        require(is_level, "engine.websocket_compression.level", "must be from 1 to 9")?;
        let is_enough = self.max_session_total_bytes >= 1 << 20;
        require(is_enough, "session.max_total_bytes", "must be at least 1048576")
    }
}
