//! Merges the sources of settings: the file, the environment and flags.

use std::collections::BTreeSet;

use figment::Figment;
use figment::providers::{Format, Toml};
use figment::value::Value;
use serde::de::DeserializeOwned;

use super::full_config::FullConfig;
use super::options::{self, SectionOptions};
use super::places::{Override, Places, Source};
use super::report::SettingsReport;
use super::setting_checks::SettingProblem;
use super::settings_file::SettingsFile;
use super::{Args, Config, ConfigError, addresses, error_texts, secrets, spelling, variables};

/// Who reads the settings.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Reader {
    Node,
    /// A command that sends requests to a node. It may run on another machine, or for a user who
    /// cannot read the files of the node.
    Command,
}

impl Config {
    /// Loads the settings of this process. The sources are the defaults, the file, the
    /// environment, and flags. A later one overrides an earlier one. The node logs a warning for
    /// each setting that is probably a mistake.
    ///
    /// Fails if a key is set that only a [`FullConfig`] has.
    pub fn load(args: &Args) -> Result<Self, ConfigError> {
        Self::from_sources(args, variables::of_process()?)
    }

    pub(super) fn from_sources(
        args: &Args,
        environment: impl IntoIterator<Item = (String, String)>,
    ) -> Result<Self, ConfigError> {
        let report = merge(args, environment, Reader::Node)?;
        // A node that ignored `[auth]` would let everybody in.
        if let Some(key) = report.config.newer_key() {
            let problem = "this program does not read this setting; it must call FullConfig::load and Node::start_full";
            let problem = SettingProblem { key: key.to_owned(), problem: problem.to_owned() };
            return Err(report.places.error(problem));
        }
        report.check()?;
        Ok(report.into_config().base)
    }

    /// Loads the settings of a node for a command that sends requests to it. The command may run
    /// on another machine, or for a user who cannot read the files of the node. So this does not
    /// check whether the node could start.
    pub fn load_for_command(args: &Args) -> Result<Self, ConfigError> {
        Ok(FullConfig::load_for_command(args)?.base)
    }
}

impl FullConfig {
    /// Loads the settings of this process, from the same sources as [`Config::load`].
    pub fn load(args: &Args) -> Result<Self, ConfigError> {
        Self::from_sources(args, variables::of_process()?)
    }

    pub(super) fn from_sources(
        args: &Args,
        environment: impl IntoIterator<Item = (String, String)>,
    ) -> Result<Self, ConfigError> {
        let report = merge(args, environment, Reader::Node)?;
        report.check()?;
        Ok(report.into_config())
    }

    /// Like [`Config::load_for_command`].
    pub fn load_for_command(args: &Args) -> Result<Self, ConfigError> {
        Ok(SettingsReport::read_for_command(args)?.config)
    }
}

impl SettingsReport {
    /// Reads the settings of this process. They still need a [`check`](Self::check).
    pub fn read(args: &Args) -> Result<Self, ConfigError> {
        merge(args, variables::of_process()?, Reader::Node)
    }

    /// Like [`read`](Self::read), but a secret whose file cannot be read is only a warning.
    pub fn read_for_command(args: &Args) -> Result<Self, ConfigError> {
        merge(args, variables::of_process()?, Reader::Command)
    }
}

/// Merges the sources. Refuses values of a wrong type, but does not check whether the settings can
/// work.
pub(super) fn merge(
    args: &Args,
    environment: impl IntoIterator<Item = (String, String)>,
    reader: Reader,
) -> Result<SettingsReport, ConfigError> {
    let mut warnings = Vec::new();
    let file = args.config.as_deref().map(SettingsFile::read).transpose()?;
    let mut figment = Figment::new();
    if let Some(file) = &file {
        figment = figment.merge(Toml::string(file.text()));
        warnings.extend(file.warning());
    }
    let mut places = Places::new(file);
    for set in variables::read(environment, &mut warnings).into_iter().chain(from_flags(args)?) {
        figment = figment.merge((set.key.as_str(), spelling::value_of(&set.key, &set.text)));
        places.add(set);
    }
    let mut settings: Value = figment.extract().map_err(|error| places.explain(&error))?;

    for error in secrets::read_files(&mut settings, &mut places) {
        match reader {
            Reader::Node => return Err(error),
            Reader::Command => warnings.push(error.to_string()),
        }
    }
    secrets::trim_password(&mut settings);
    spelling::normalize(&mut settings);
    warnings.extend(secrets::warnings(&settings, &places));
    let data_dir = settings.find_ref("data_dir").and_then(Value::as_str);
    if data_dir.is_some_and(|dir| dir.starts_with('\'')) {
        warnings.push(places.warning("data_dir", "has quotes, which count as part of the path"));
    }
    addresses::complete(&mut settings).map_err(|problem| places.error(problem))?;

    let mut given = BTreeSet::new();
    collect_keys("", &settings, &mut given);
    let options = options::take(&mut settings, options::OPTION_KEYS);
    let newer = options::take(&mut settings, options::NEWER_KEYS);
    let has_push_app = options::take_push_app(&mut settings);
    let mut config: Config = convert(settings, &places)?;
    let options: SectionOptions = convert(options, &places)?;
    config.listen_options = options.listen;
    config.admin_options = options.admin;
    let config = FullConfig::new(config, has_push_app, convert(newer, &places)?);
    Ok(SettingsReport { config, places, given, source_warnings: warnings })
}

fn convert<T: DeserializeOwned>(settings: Value, places: &Places) -> Result<T, ConfigError> {
    spelling::read(settings, |key| places.text_of(key)).map_err(|error| places.explain(&error))
}

fn collect_keys(prefix: &str, value: &Value, keys: &mut BTreeSet<String>) {
    for (name, value) in value.as_dict().into_iter().flatten() {
        collect_keys(&format!("{prefix}{name}."), value, keys);
        keys.insert(format!("{prefix}{name}"));
    }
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
            source: Source::Flag,
        });
    }
    for (flag, key, text) in args.named() {
        overrides.extend(text.map(|text| Override {
            key: key.to_owned(),
            text: text.to_owned(),
            place: format!("flag {flag}"),
            source: Source::Flag,
        }));
    }
    Ok(overrides)
}

#[cfg(test)]
mod tests;
