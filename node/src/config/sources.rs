//! Merges the sources of settings, and remembers where each key was set.

use std::collections::BTreeMap;

use figment::Figment;
use figment::error::Kind;
use figment::providers::{Format, Toml};
use figment::value::Value;

use super::full_config::FullConfig;
use super::options::{self, SectionOptions};
use super::setting_checks::SettingProblem;
use super::settings_file::SettingsFile;
use super::{Args, Config, ConfigError, error_texts, spelling};

const PREFIX: &str = "FLOTILLA_";

/// Keys without a section. A variable `FLOTILLA_X` that names no section is ignored unless X is
/// one of these keys. The reason: if there is a Kubernetes service named `flotilla`, every
/// container has variables such as `FLOTILLA_PORT`.
const TOP_LEVEL: [&str; 5] = ["apps", "data_dir", "drain_delay", "drain_rate", "drain_timeout"];

/// Keys whose values are lists. In the environment and in flags, commas separate the items.
const LISTS: [&str; 13] = [
    "apps",
    "auth.namespaces",
    "auth.secrets",
    "auth.session_claims",
    "push.keys",
    "cluster.secret",
    "cluster.seeds",
    "engine.cors_origins",
    "engine.transports",
    "session.index",
    "gateway.keys",
    "session.secrets",
    "session.sources",
];

/// One key that the environment or a flag sets.
struct Override {
    key: String,
    text: String,
    place: String,
}

impl Config {
    pub(super) fn from_sources(
        args: &Args,
        environment: impl IntoIterator<Item = (String, String)>,
    ) -> Result<Self, ConfigError> {
        let (config, places) = FullConfig::merge(args, environment)?;
        // A node that ignored `[auth]` would let everybody in.
        if let Some(key) = config.newer_key() {
            let problem = "this program does not read this setting; it must call FullConfig::load and Node::start_full";
            return Err(
                places.error(SettingProblem { key: key.to_owned(), problem: problem.to_owned() })
            );
        }
        config.base.find_invalid_setting().map_err(|invalid| places.error(invalid))?;
        Ok(config.base)
    }

    /// Loads the settings of a node for a command that sends requests to it. The command may run
    /// on another machine, or for a user who cannot read the files of the node. So this does not
    /// check whether the node could start.
    pub fn load_for_command(args: &Args) -> Result<Self, ConfigError> {
        Ok(FullConfig::load_for_command(args)?.base)
    }
}

impl FullConfig {
    pub(super) fn from_sources(
        args: &Args,
        environment: impl IntoIterator<Item = (String, String)>,
    ) -> Result<Self, ConfigError> {
        let (config, places) = Self::merge(args, environment)?;
        config.find_invalid_setting().map_err(|invalid| places.error(invalid))?;
        Ok(config)
    }

    /// Merges the sources. Refuses values of a wrong type, but does not check whether the settings
    /// can work.
    fn merge(
        args: &Args,
        environment: impl IntoIterator<Item = (String, String)>,
    ) -> Result<(Self, Places), ConfigError> {
        let file = args.config.as_deref().map(SettingsFile::read).transpose()?;
        let mut figment = Figment::new();
        if let Some(file) = &file {
            figment = figment.merge(Toml::string(file.text()));
        }
        let mut overrides = from_environment(environment);
        overrides.extend(from_flags(args)?);
        let mut places = Places { file, overrides: BTreeMap::new() };
        for Override { key, text, place } in overrides {
            let value = value(&key, &text);
            figment = figment.merge((key.as_str(), value));
            places.overrides.insert(key, place);
        }
        let mut settings: Value = figment.extract().map_err(|error| places.explain(&error))?;
        let options = options::take(&mut settings, options::OPTION_KEYS);
        let newer = options::take(&mut settings, options::NEWER_KEYS);
        let has_push_app = options::take_push_app(&mut settings);
        let mut config: Config =
            spelling::read(settings).map_err(|error| places.explain(&error))?;
        let options: SectionOptions =
            spelling::read(options).map_err(|error| places.explain(&error))?;
        config.listen_options = options.listen;
        config.admin_options = options.admin;
        let newer = spelling::read(newer).map_err(|error| places.explain(&error))?;
        Ok((Self::new(config, has_push_app, newer), places))
    }

    /// Like [`Config::load_for_command`].
    pub fn load_for_command(args: &Args) -> Result<Self, ConfigError> {
        Ok(Self::merge(args, environment()?)?.0)
    }
}

/// Returns the environment variables of this process. Fails if one sets a key but is not text.
pub(super) fn environment() -> Result<Vec<(String, String)>, ConfigError> {
    let mut variables = Vec::new();
    for (name, value) in std::env::vars_os() {
        let Ok(name) = name.into_string() else { continue };
        match (value.into_string(), key_of(&name)) {
            (Ok(value), _) => variables.push((name, value)),
            (Err(_), Some(key)) => {
                let problem = "is not in UTF-8, but in a code page such as Windows-1252 or latin1";
                return Err(ConfigError::Setting {
                    place: format!("environment variable {name}"),
                    key,
                    problem: problem.to_owned(),
                });
            }
            (Err(_), None) => {}
        }
    }
    Ok(variables)
}

/// The key that an environment variable sets, if it sets one.
fn key_of(variable: &str) -> Option<String> {
    let key = variable.strip_prefix(PREFIX)?.to_ascii_lowercase().replace("__", ".");
    let counts = key.contains('.') || TOP_LEVEL.contains(&key.as_str());
    counts.then_some(key)
}

fn from_environment(environment: impl IntoIterator<Item = (String, String)>) -> Vec<Override> {
    let mut overrides: Vec<Override> = environment
        .into_iter()
        .filter_map(|(name, text)| {
            let key = key_of(&name)?;
            Some(Override { key, text, place: format!("environment variable {name}") })
        })
        .collect();
    overrides.sort_by(|a, b| a.key.cmp(&b.key));
    overrides
}

fn from_flags(args: &Args) -> Result<Vec<Override>, ConfigError> {
    let mut overrides = Vec::new();
    for argument in &args.set {
        let Some((key, text)) = argument.split_once('=').filter(|(key, _)| !key.is_empty()) else {
            let argument = error_texts::redacted_argument(argument).to_owned();
            return Err(ConfigError::NotAnAssignment { argument });
        };
        overrides.push(Override {
            key: key.trim().to_owned(),
            text: text.trim().to_owned(),
            place: format!("flag --set {}", error_texts::redacted_argument(argument)),
        });
    }
    for (flag, key, text) in args.named() {
        overrides.extend(text.map(|text| Override {
            key: key.to_owned(),
            text: text.to_owned(),
            place: format!("flag {flag}"),
        }));
    }
    Ok(overrides)
}

/// Converts text to the value that the key needs: a list, a number, a boolean, or the text itself.
fn value(key: &str, text: &str) -> Value {
    if LISTS.contains(&key) && !text.starts_with('[') {
        let items = text.split(',').map(str::trim).filter(|item| !item.is_empty());
        return Value::from(items.map(Value::from).collect::<Vec<_>>());
    }
    if ["admin.token", "admin_ui.password", "auth.issuer", "auth.audience"].contains(&key) {
        // Such a text may consist of digits, or begin like a list.
        return Value::from(text);
    }
    match text.trim().to_ascii_lowercase().as_str() {
        "true" => Value::from(true),
        "false" => Value::from(false),
        _ => text.parse().unwrap_or_else(|never: std::convert::Infallible| match never {}),
    }
}

/// Where each key was set.
struct Places {
    file: Option<SettingsFile>,
    overrides: BTreeMap<String, String>,
}

impl Places {
    /// Returns where a key was set. If its whole section was set, returns where that was done.
    fn of(&self, key: &str) -> String {
        // A list or a section may have been set as a whole.
        let mut whole = Some(key);
        while let Some(set) = whole {
            if let Some(place) = self.overrides.get(set) {
                return place.clone();
            }
            whole = set.rsplit_once('.').map(|(parent, _)| parent);
        }
        if let Some(place) = self.file.as_ref().and_then(|file| file.place_of(key)) {
            return place;
        }
        let within =
            |set: &str| set.starts_with(key) && set.as_bytes().get(key.len()) == Some(&b'.');
        if let Some((_, place)) = self.overrides.iter().find(|(set, _)| within(set)) {
            return place.clone();
        }
        "default".to_owned()
    }

    fn error(&self, SettingProblem { key, problem }: SettingProblem) -> ConfigError {
        ConfigError::Setting { place: self.of(&key), key, problem }
    }

    fn explain(&self, error: &figment::Error) -> ConfigError {
        let mut path = error.path.clone();
        if let Kind::UnknownField(name, _) = &error.kind
            && path.last() != Some(name)
        {
            path.push(name.clone());
        }
        let key = path.join(".");
        let problem = error_texts::problem(&key, &error.kind);
        ConfigError::Setting { place: self.of(&key), key, problem }
    }
}

#[cfg(test)]
mod tests;
