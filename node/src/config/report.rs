//! Tells an operator which settings are in effect, and which ones are probably mistakes.

use std::collections::BTreeSet;
use std::fmt;
use std::net::SocketAddr;
use std::time::SystemTime;

use serde_json::Value;
use tracing::warn;

use super::full_config::Given;
use super::listing::{self, Row};
use super::places::{Override, Places, Source};
use super::setting_checks::SettingProblem;
use super::variables::Misspelt;
use super::{App, Config, ConfigError, FullConfig, setting};
use crate::net::Certificates;

/// The settings as they were read, for the commands of the program. Its text is TOML: each key
/// with its value and its source, without secrets.
pub(crate) struct SettingsReport {
    pub(super) config: FullConfig,
    pub(super) places: Places,
    /// The keys that any source sets.
    pub(super) given: BTreeSet<String>,
    pub(super) source_warnings: Vec<String>,
    pub(super) notices: Vec<String>,
    pub(super) misspelt: Vec<Misspelt>,
    /// Keys, and their problems.
    pub(super) unusable_secrets: Vec<(&'static str, &'static str)>,
}

impl SettingsReport {
    /// Refuses settings that cannot work or that leave a protection off, and names their place.
    pub(crate) fn check(&self) -> Result<(), ConfigError> {
        // These come first, because they cause other errors.
        if let Some(variable) = self.misspelt.iter().find(|it| self.leaves_protection_off(it)) {
            return Err(variable.error());
        }
        if let Some(&(key, problem)) = self.unusable_secrets.first() {
            let (key, problem) = (key.to_owned(), problem.to_owned());
            return Err(self.places.error(SettingProblem { key, problem }));
        }
        self.config.find_invalid_setting().map_err(|invalid| self.places.error(invalid))
    }

    /// The variable may be the application's own if another source sets its key, or under the
    /// command `dev`, which protects nothing.
    fn leaves_protection_off(&self, variable: &Misspelt) -> bool {
        // No application needs this list, and another source may name fewer namespaces.
        let is_missing = variable.key == "auth.namespaces" || !self.given.contains(variable.key);
        is_missing && self.config.development.is_none()
    }

    fn warnings_of_sources(&self) -> Vec<String> {
        let harmless = self.misspelt.iter().filter(|it| !self.leaves_protection_off(it));
        self.source_warnings.iter().cloned().chain(harmless.map(Misspelt::warning)).collect()
    }

    /// Describes the settings that a node accepts, but that are probably mistakes.
    pub(crate) fn warnings(&self) -> Vec<String> {
        let of_values = value_warnings(&self.config.base).chain(self.config.auth.warnings());
        let of_values = of_values.chain(self.config.presence_warning());
        let of_values = of_values.map(|(key, problem)| self.places.warning(key, problem));
        let of_keys = self.config.auth.key_file_warning();
        let of_values = of_values.chain(of_keys.map(|it| self.places.warning("auth.jwks", &it)));
        let (nodes, clients) = self.config.base.encryption().unwrap_or_default();
        let of_files = Certificates { nodes, clients }.warnings(SystemTime::now()).into_iter();
        let of_files = of_files.map(|file| self.places.warning(file.setting, &file.problem));
        self.warnings_of_sources().into_iter().chain(of_values).chain(of_files).collect()
    }

    /// Describes the secrets of files that have no effect. That may be deliberate.
    pub(crate) fn notices(&self) -> &[String] {
        &self.notices
    }

    /// Returns the settings. The node that starts with them logs the warnings.
    pub(crate) fn into_config(mut self) -> FullConfig {
        let warnings = [self.warnings_of_sources(), self.notices].concat();
        self.config.given = Given { keys: self.given, warnings };
        self.config
    }

    pub(crate) fn into_checked(self) -> Result<FullConfig, ConfigError> {
        self.check().map(|()| self.into_config())
    }

    /// Applies the program's own changes, and makes it the source of each value that it changes.
    pub(crate) fn changed_by(mut self, configure: impl Fn(&mut FullConfig)) -> Self {
        let before = listing::rows(&self.config);
        configure(&mut self.config);
        self.config.base.list_admin_ui();
        for row in listing::rows(&self.config).iter().filter(|row| !before.contains(row)) {
            let (key, place) = (row.path.join("."), "the application".to_owned());
            self.given.insert(key.clone());
            self.unusable_secrets.retain(|(unusable, _)| *unusable != key);
            self.places.add(Override { key, text: String::new(), place, source: Source::Flag });
        }
        self
    }

    fn line(&self, Row { path, value }: &Row) -> String {
        let key = path.join(".");
        let place = if self.given.contains(&key) { self.places.of(&key) } else { "default".into() };
        let place = place.replace(char::is_control, " ");
        let is_bare = |name: &str| name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_');
        let quote =
            |name: &String| if is_bare(name) { name.clone() } else { toml(&name.clone().into()) };
        let name = path.iter().map(quote).collect::<Vec<_>>().join(".");
        let count = value.as_array().map_or_else(|| usize::from(!value.is_null()), Vec::len);
        let setting = match (setting::is_secret(&key), count) {
            (true, 0) => format!("# {name} is not set"),
            (true, 1) => format!("# {name} has 1 secret"),
            (true, _) => format!("# {name} has {count} secrets"),
            (false, _) if value.is_null() => format!("# {name} is not set"),
            (false, _) => format!("{name} = {}", toml(value)),
        };
        format!("{setting:55} # {place}")
    }
}

/// Numbers, booleans and strings of JSON are valid TOML.
fn toml(value: &Value) -> String {
    match value {
        Value::Array(items) => {
            format!("[{}]", items.iter().map(toml).collect::<Vec<_>>().join(", "))
        }
        _ => value.to_string(),
    }
}

impl fmt::Display for SettingsReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        listing::rows(&self.config).iter().try_for_each(|row| writeln!(f, "{}", self.line(row)))
    }
}

/// The keys and problems of values that are probably mistakes, wherever they were set.
fn value_warnings(config: &Config) -> impl Iterator<Item = (&'static str, &'static str)> {
    let is_public = !config.listen.address.ip().to_canonical().is_loopback();
    let is_v4 = |address: &str| address.parse::<SocketAddr>().ok().map(|it| it.is_ipv4());
    let cluster = &config.cluster;
    let advertises_v6 = cluster.advertise.as_deref().and_then(is_v4) == Some(false);
    let warnings = [
        (
            is_public && config.apps.contains(&App::Relay),
            "apps",
            "the demo application relay listens on a non-loopback address, and lets every client \
             join any room, send to anybody and log in as anybody; remove it in production",
        ),
        (
            advertises_v6 && is_v4(&cluster.address) == Some(true),
            "cluster.address",
            "is for IPv4 only, but cluster.advertise is an IPv6 address; listen on [::]",
        ),
        (
            cluster.allow_plain && cluster.has_encryption(),
            "cluster.allow_plain",
            "lets nodes connect without encryption; remove it when all nodes have cluster.secret \
             or cluster.tls",
        ),
    ];
    warnings.into_iter().filter_map(|(holds, key, problem)| holds.then_some((key, problem)))
}

/// Logs the warnings about the settings of a node that starts.
pub(crate) fn log_warnings(config: &FullConfig) {
    let of_sources = config.given.warnings.iter().cloned();
    let of_values = value_warnings(&config.base);
    let of_values = of_values.map(|(key, problem)| format!("{key}: {problem}"));
    let of_keys = config.auth.key_file_warning().map(|problem| format!("auth.jwks: {problem}"));
    for problem in of_sources.chain(of_values).chain(of_keys) {
        warn!(%problem, "a setting is probably a mistake");
    }
}
