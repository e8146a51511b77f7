//! All settings of a node in one struct, and the rules that span its sections.

use std::collections::BTreeSet;
use std::fmt;
use std::net::SocketAddr;
use std::num::NonZeroUsize;
use std::path::PathBuf;
use std::sync::Arc;

use super::presence_checks::check_presence;
use super::publish_checks::check_publish;
use super::setting_checks::{SettingProblem, check_recovery_limits, require};
use super::table::SETTINGS;
use super::{
    App, AuthConfig, Config, ConfigError, DevMember, MetricsConfig, PresenceConfig, PublishConfig,
    PushConfig, RecoveryConfig, TrialOptions, WebhookConfig,
};
use crate::server::PublishRules;
use crate::server::auth::MayJoin;
use crate::util::limits::Rate;

/// All settings of a node. They are fixed when it starts. [`Program`](crate::Program) reads them, and
/// [`Node::start_full`](crate::node::Node::start_full) starts a node with them.
///
/// The key of a setting is the path of its field, either here or in `base`.
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub struct FullConfig {
    pub base: Config,
    /// Whether a shutdown waits for Rust handlers and for the program's HTTP server.
    pub drain_handlers: bool,
    /// Connection state recovery for all namespaces with replicated delivery.
    pub recovery: Option<RecoveryConfig>,
    pub metrics: MetricsConfig,
    pub push: PushConfig,
    pub auth: AuthConfig,
    pub presence: PresenceConfig,
    pub webhook: WebhookConfig,
    pub publish: PublishConfig,
    /// Set if a [`Program`](crate::Program) has read the settings.
    pub(crate) reread: Option<Reread>,
    pub(crate) given: Given,
    /// Set for the command `dev`.
    pub(crate) development: Option<Development>,
}

/// Reads the settings of a program again, at SIGHUP. It gets those with which the node has started.
#[derive(Clone)]
pub(crate) struct Reread(pub(crate) Arc<Read>);

type Read = dyn Fn(&FullConfig) -> Result<FullConfig, ConfigError> + Send + Sync;

/// Equal values are equal settings, wherever they come from.
impl PartialEq for Reread {
    fn eq(&self, _other: &Self) -> bool {
        true
    }
}

impl fmt::Debug for Reread {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Reread")
    }
}

/// What the sources of the settings have said beyond their values.
#[derive(Clone, Debug, Default)]
pub(crate) struct Given {
    /// The keys and sections that the user has set, also to their defaults.
    pub(crate) keys: BTreeSet<String>,
    /// The node logs these, because the log starts after the settings are read.
    pub(super) warnings: Vec<String>,
}

/// Equal values are equal settings, wherever they come from.
impl PartialEq for Given {
    fn eq(&self, _other: &Self) -> bool {
        true
    }
}

/// Which presets of the command `dev` are in effect. Its greeting shows no secret of another source.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Development {
    pub(crate) token_secret_file: Option<PathBuf>,
    pub(crate) shows_password: bool,
    /// Whether no source has set `apps`. The gateway then gives way to the program's own handlers.
    pub(crate) has_preset_apps: bool,
    pub(crate) has_preset_namespaces: bool,
    pub(crate) has_preset_log_filter: bool,
    /// Set in each node of `dev --nodes`.
    pub(crate) member: Option<Arc<DevMember>>,
    /// Set in each node of `try`.
    pub(crate) trial: Option<TrialOptions>,
}

impl Default for FullConfig {
    fn default() -> Self {
        Config::default().into()
    }
}

impl From<Config> for FullConfig {
    fn from(base: Config) -> Self {
        Self {
            base,
            drain_handlers: true,
            recovery: None,
            metrics: MetricsConfig::default(),
            push: PushConfig::default(),
            auth: AuthConfig::default(),
            presence: PresenceConfig::default(),
            webhook: WebhookConfig::default(),
            publish: PublishConfig::default(),
            reread: None,
            given: Given::default(),
            development: None,
        }
    }
}

impl FullConfig {
    /// Refuses settings that cannot work. A node calls this when it starts.
    pub fn check(&self) -> Result<(), ConfigError> {
        self.find_invalid_setting().map_err(SettingProblem::set_by_application)
    }

    /// Whether the node serves `auth.namespaces` without an application.
    pub(crate) fn has_push_app(&self) -> bool {
        self.base.apps.contains(&App::Push)
    }

    /// Only a node for development admits clients without a token, and only if nobody asked for one.
    pub(crate) fn are_tokens_optional(&self) -> bool {
        self.development.as_ref().is_some_and(|it| it.has_preset_namespaces)
            && self.auth.namespaces == ["*"]
            && !self.has_push_app()
    }

    /// `None` if clients cannot publish.
    pub(crate) fn publish_rules(&self) -> Option<PublishRules> {
        let rate = NonZeroUsize::new(self.publish.rate)?;
        (!self.publish.events.is_empty()).then(|| PublishRules {
            events: self.publish.events.clone(),
            rooms: MayJoin(self.publish.rooms.iter().map(|room| room.as_str().into()).collect()),
            keys: self.publish.keys.clone(),
            rate: Rate::per_second(rate),
        })
    }

    pub(super) fn find_invalid_setting(&self) -> Result<(), SettingProblem> {
        let Self { base, push, auth, .. } = self;
        check_development(self)?;
        // First, because namespaces inherit these values.
        self.recovery.iter().try_for_each(|it| check_recovery_limits("recovery", it))?;
        base.find_invalid_setting()?;
        for (section, checked) in [("push", push.check()), ("auth", auth.check())] {
            checked.or_else(|error| {
                require(false, &format!("{section}.{}", error.key), error.reason)
            })?;
        }
        auth.key_file_error().map_or(Ok(()), |problem| require(false, "auth.jwks", &problem))?;
        let problem =
            "cannot be combined with session.sources, because the token defines the session";
        require(!auth.is_on() || !base.session.is_on(), "auth.namespaces", problem)?;
        let problem = "push needs auth.namespaces, which it serves; the HTTP API alone needs only push.address";
        require(!self.has_push_app() || auth.is_on(), "apps", problem)?;
        let problem = "push can be combined only with admin; alongside another application, set only push.address";
        require(
            !self.has_push_app()
                || base.apps.iter().all(|app| matches!(app, App::Push | App::Admin)),
            "apps",
            problem,
        )?;
        let has_gateway = base.apps.contains(&App::Gateway);
        require(
            self.base.gateway.placement.is_none() || has_gateway,
            "gateway.placement",
            "needs the gateway application",
        )?;
        let is_level =
            self.base.engine.websocket_compression.is_none_or(|it| (1..=9).contains(&it.level));
        require(is_level, "engine.websocket_compression.level", "must be from 1 to 9")?;
        check_presence(self)?;
        check_publish(&self.publish.events, &self.publish.rooms)?;
        super::guessable_secrets::check(self)?;
        SETTINGS.iter().try_for_each(|setting| {
            require((setting.is_valid)(self), setting.key, &format!("must be {}", setting.bounds))
        })
    }
}

/// A node for development has no keys, and may admit clients without a token.
fn check_development(config: &FullConfig) -> Result<(), SettingProblem> {
    if config.development.is_none() {
        return Ok(());
    }
    let base = &config.base;
    let addresses: [(&str, Option<SocketAddr>); 5] = [
        ("listen.address", Some(base.listen.address)),
        ("admin.address", Some(base.admin.address)),
        ("gateway.address", Some(base.gateway.address)),
        ("push.address", config.push.address),
        ("cluster.address", base.cluster.address.parse().ok()),
    ];
    let problem = "must be a loopback address such as 127.0.0.1, because a development node is \
                   not protected; start the node without dev to serve other machines";
    for (key, address) in addresses {
        require(address.is_some_and(|it| it.ip().to_canonical().is_loopback()), key, problem)?;
    }
    let problem = "must be empty, because a development node does not join a cluster; dev --nodes \
                   3 runs one on this machine";
    require(
        base.cluster.seeds.is_empty() || config.dev_member().is_some(),
        "cluster.seeds",
        problem,
    )
}
