//! Merges the sources of settings: the files, the environment and flags.

use std::collections::BTreeSet;
use std::path::PathBuf;

use figment::Figment;
use figment::error::Kind;
use figment::providers::{Format, Toml};
use figment::value::{Dict, Value};
use serde::de::DeserializeOwned;

use super::FullConfig;
use super::places::{Override, Places, Source};
use super::report::SettingsReport;
use super::setting_checks::SettingProblem;
use super::settings_file::SettingsFile;
use super::{
    Args, ConfigError, addresses, asked_command, error_texts, secrets, setting, spelling, variables,
};
use crate::adapter::{OutboxLimits, RecoveryConfig};
use crate::protocol::engineio::switch;

/// Who reads the settings.
#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Reader {
    Node,
    /// A command that sends requests to a node. It may run on another machine, or for a user who
    /// cannot read the files of the node.
    Command,
}

impl FullConfig {
    /// Loads the settings of this process. The sources are the defaults, the file, the
    /// environment, and flags. A later one overrides an earlier one. The node logs a warning for
    /// each setting that is probably a mistake.
    ///
    /// This carries out no command, such as `status` or `--check-config`. If `args` has one, no
    /// node starts afterwards. [`Program`](crate::Program) carries them out.
    pub fn load(args: &Args) -> Result<Self, ConfigError> {
        SettingsReport::read(args)?.into_checked()
    }

    /// Loads the settings of a node for a command that sends requests to it. The command may run
    /// on another machine, or for a user who cannot read the files of the node. So this does not
    /// check whether the node could start.
    pub fn load_for_command(args: &Args) -> Result<Self, ConfigError> {
        Ok(SettingsReport::read_for_command(args)?.config)
    }

    /// Reads one file, without the environment. It may be only a part of a node's settings, so
    /// this checks only the section `engine`.
    pub(crate) fn of_file(path: &std::path::Path) -> Result<Self, ConfigError> {
        let read = merge_with(&Args::default(), &[path.into()], [], Vec::new(), Reader::Command)?;
        read.config.base.engine.check().map_err(|invalid| {
            let key = format!("engine.{}", invalid.key);
            read.places.error(SettingProblem { key, problem: invalid.reason.to_owned() })
        })?;
        Ok(read.config)
    }

    #[cfg(test)]
    pub(super) fn from_sources(
        args: &Args,
        environment: impl IntoIterator<Item = (String, String)>,
    ) -> Result<Self, ConfigError> {
        merge(args, environment, Reader::Node)?.into_checked()
    }
}

impl SettingsReport {
    /// Reads the settings of this process. They still need a [`check`](Self::check).
    pub(crate) fn read(args: &Args) -> Result<Self, ConfigError> {
        Self::read_files(args, args.config.as_slice(), Reader::Node)
    }

    /// Like [`read`](Self::read), but a secret whose file cannot be read is only a warning.
    pub(crate) fn read_for_command(args: &Args) -> Result<Self, ConfigError> {
        Self::read_files(args, args.config.as_slice(), Reader::Command)
    }

    /// Reads `files` in place of `args.config`, which has room for only one.
    pub(crate) fn read_files(
        args: &Args,
        files: &[PathBuf],
        reader: Reader,
    ) -> Result<Self, ConfigError> {
        if reader == Reader::Node {
            asked_command::note(args);
        }
        merge_with(args, files, variables::of_process()?, Vec::new(), reader)
    }
}

#[cfg(test)]
pub(super) fn merge(
    args: &Args,
    environment: impl IntoIterator<Item = (String, String)>,
    reader: Reader,
) -> Result<SettingsReport, ConfigError> {
    merge_with(args, args.config.as_slice(), environment, Vec::new(), reader)
}

/// Merges the sources, with `presets` as the last one. Refuses values of a wrong type, but does not
/// check whether the settings can work.
pub(super) fn merge_with(
    args: &Args,
    paths: &[PathBuf],
    environment: impl IntoIterator<Item = (String, String)>,
    presets: Vec<Override>,
    reader: Reader,
) -> Result<SettingsReport, ConfigError> {
    let mut warnings = Vec::new();
    let mut files = Vec::new();
    for path in paths {
        files.extend(SettingsFile::read(path)?);
    }
    let mut figment = Figment::new();
    for file in &files {
        figment = figment.merge(Toml::string(file.text()));
    }
    // Beside other files or the presets of `dev`, an empty one is a place for later additions.
    if presets.is_empty() && files.iter().all(|file| file.warning().is_some()) {
        warnings.extend(files.iter().filter_map(SettingsFile::warning));
    }
    let mut places = Places::new(files);
    let file_secrets = secrets::of_files(&figment, &places);
    let mut misspelt = Vec::new();
    let variables = variables::read(environment, &mut warnings, &mut misspelt);
    if reader == Reader::Command {
        warnings.extend(misspelt.drain(..).map(|variable| variable.warning()));
    }
    for set in variables.into_iter().chain(from_flags(args)?).chain(presets) {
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
    let notices = secrets::overridden(&file_secrets, &places);
    secrets::trim_password(&mut settings);
    spelling::normalize(&mut settings);
    warnings.extend(secrets::warnings(&settings, &places));
    let unusable_secrets = secrets::unusable(&settings, &places);
    addresses::complete(&mut settings).map_err(|problem| places.error(problem))?;

    // Alone first, so that an error names the key in `[recovery]`, and not an inherited one.
    if let Some(recovery) = settings.find_ref("recovery") {
        read_recovery(recovery.clone(), &places)?;
    }
    inherit_recovery(&mut settings, &mut places);

    let mut given = BTreeSet::new();
    collect_keys("", &settings, &mut given);
    refuse_unknown_keys("", &settings).map_err(|problem| places.error(problem))?;
    let mut config = convert(settings, &places)?;
    if !given.contains("outbox.max_bytes") {
        let base = &mut config.base;
        base.outbox.max_bytes = base.outbox.max_bytes.max(base.engine.max_payload_bytes);
    }
    if !given.contains("outbox.max_packets") {
        let outbox = &mut config.base.outbox;
        outbox.max_packets = OutboxLimits::default_max_packets(outbox.max_bytes);
    }
    Ok(SettingsReport {
        config,
        places,
        given,
        source_warnings: warnings,
        notices,
        misspelt,
        unusable_secrets,
    })
}

/// Gives the recovery of each namespace the keys of `[recovery]` that it omits.
fn inherit_recovery(settings: &mut Value, places: &mut Places) {
    let Some(Value::Dict(_, shared)) = settings.find_ref("recovery").cloned() else { return };
    let Some(Value::Dict(_, namespaces)) = spelling::find(settings, ["namespaces"]) else { return };
    for (name, namespace) in namespaces {
        let Some(Value::Dict(_, own)) = spelling::find(namespace, ["recovery"]) else { continue };
        for (key, value) in &shared {
            if !own.contains_key(key) {
                own.insert(key.clone(), value.clone());
                places.inherit(
                    format!("namespaces.{name}.recovery.{key}"),
                    &format!("recovery.{key}"),
                );
            }
        }
    }
}

/// Looks at the sections. A table that is one setting, such as `engine.cors`, checks its own keys.
fn refuse_unknown_keys(prefix: &str, section: &Value) -> Result<(), SettingProblem> {
    let names = setting::names_below(prefix);
    for (name, value) in section.as_dict().into_iter().flatten() {
        let key = format!("{prefix}{name}");
        let problem = match value {
            _ if !names.contains(&name.as_str()) => error_texts::unknown_key(&key, &names),
            _ if setting::find(&key).is_some() => continue,
            // The struct of a section also reads a list of its values.
            Value::Dict(..) | Value::Array(..) => {
                refuse_unknown_keys(&format!("{key}."), value)?;
                continue;
            }
            _ => {
                error_texts::problem(&key, &Kind::InvalidType(value.to_actual(), "struct ".into()))
            }
        };
        return Err(SettingProblem { key, problem });
    }
    Ok(())
}

/// Each section is read whole, by its struct.
fn convert(settings: Value, places: &Places) -> Result<FullConfig, ConfigError> {
    let mut config = FullConfig::default();
    let mut base = Dict::new();
    for (key, given) in settings.into_dict().unwrap_or_default() {
        match key.as_str() {
            "drain_handlers" => config.drain_handlers = read(&key, given, places)?,
            "recovery" => config.recovery = read_recovery(given, places)?,
            "metrics" => config.metrics = read(&key, given, places)?,
            "push" => config.push = read(&key, given, places)?,
            "auth" => config.auth = read(&key, given, places)?,
            "presence" => config.presence = read(&key, given, places)?,
            "webhook" => config.webhook = read(&key, given, places)?,
            "publish" => config.publish = read(&key, given, places)?,
            _ => drop(base.insert(key, given)),
        }
    }
    config.base = read("", base.into(), places)?;
    config.base.list_admin_ui();
    Ok(config)
}

fn read<T: DeserializeOwned>(key: &str, given: Value, places: &Places) -> Result<T, ConfigError> {
    spelling::read(key, given, |key| places.text_of(key), |given| given.deserialize())
        .map_err(|error| places.explain(&error))
}

fn read_recovery(given: Value, places: &Places) -> Result<Option<RecoveryConfig>, ConfigError> {
    spelling::read("recovery", given, |key| places.text_of(key), |given| switch(given))
        .map_err(|error| places.explain(&error))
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
