//! Finds the settings in the environment, and the variables that were meant as settings.
//!
//! Most variables without `__` are no error, because other programs use the prefix too. If there is
//! a Kubernetes service named `flotilla`, every container has variables such as `FLOTILLA_PORT`.
//! [`Misspelt`] is the exception.

use super::places::{Override, Source};
use super::table::SETTINGS;
use super::{Args, ConfigError, listing, setting};

const PREFIX: &str = "FLOTILLA_";

/// Stands between the variable and the advice in a warning.
const IS_IGNORED: &str = " is ignored; ";

/// Variables of workers, emitters, applications and the build that look like settings.
const OF_OTHER_PROGRAMS: [&str; 8] = [
    "CLIENT_DIR",
    "ENABLED",
    "PUSH_KEY",
    "PUSH_TIMEOUT",
    "PUSH_URL",
    "SESSION_KEYS",
    "TLS_CA",
    "URL",
];

/// A variable that has the full name of a secret or of a key of `[auth]`, but does not set it.
pub(super) struct Misspelt {
    pub(super) key: &'static str,
    variable: String,
    /// `key`, or the key of its file.
    meant: String,
}

impl Misspelt {
    fn find(variable: &str) -> Option<Self> {
        let upper = variable.to_ascii_uppercase();
        let name = letters(&upper.strip_prefix(PREFIX)?.to_ascii_lowercase());
        let of_auth = SETTINGS.iter().map(|it| it.key).filter(|key| key.starts_with("auth."));
        let (key, meant) = setting::secrets().chain(of_auth).find_map(|key| {
            let right = letters(key);
            let is_secret = setting::is_secret(key);
            if is_secret && name == format!("{right}file") {
                return Some((key, format!("{key}_file")));
            }
            // A backend keeps its one secret in a variable such as `FLOTILLA_WEBHOOK_SECRET`.
            let is_singular = !is_secret && right.strip_suffix('s') == Some(&name);
            let is_plural = name.strip_suffix('s') == Some(&right);
            (name == right || is_singular || is_plural).then(|| (key, key.to_owned()))
        })?;
        Some(Self { key, variable: variable.to_owned(), meant })
    }

    pub(super) fn warning(&self) -> String {
        warning_of(&self.variable, &spell(&self.meant))
    }

    pub(super) fn error(&self) -> ConfigError {
        let right = variable_of(&self.meant);
        ConfigError::Setting {
            place: place_of(&self.variable),
            key: self.meant.clone(),
            problem: format!(
                "is not set by this environment variable; rename the variable to {right}"
            ),
        }
    }
}

/// Returns the environment variables of this process. Fails if one sets a key but is not text.
pub(super) fn of_process() -> Result<Vec<(String, String)>, ConfigError> {
    let mut variables = Vec::new();
    for (name, value) in std::env::vars_os() {
        let Ok(name) = name.into_string() else { continue };
        if let (None, Some(key)) = (value.to_str(), key_of(&name)) {
            let problem = "is not in UTF-8, but in a code page such as Windows-1252 or latin1";
            let place = place_of(&name);
            return Err(ConfigError::Setting { place, key, problem: problem.to_owned() });
        }
        variables.push((name, value.to_string_lossy().into_owned()));
    }
    Ok(variables)
}

/// Returns the keys that variables set, with each section before its keys.
pub(super) fn read(
    environment: impl IntoIterator<Item = (String, String)>,
    warnings: &mut Vec<String>,
    misspelt: &mut Vec<Misspelt>,
) -> Vec<Override> {
    let mut overrides = Vec::new();
    for (name, text) in environment {
        if is_service_link(&name, &text) {
            continue;
        }
        if let Some(key) = key_of(&name) {
            let place = place_of(&name);
            overrides.push(Override { key, text, place, source: Source::Environment });
        } else if let Some(variable) = Misspelt::find(&name) {
            misspelt.push(variable);
        } else if let Some(advice) = advice(&name, &text, listing::all_keys) {
            warnings.push(warning_of(&name, &advice));
        }
    }
    overrides.sort_by(|a, b| a.key.cmp(&b.key));
    overrides
}

fn warning_of(variable: &str, advice: &str) -> String {
    format!("{}{IS_IGNORED}{advice}", place_of(variable))
}

fn place_of(variable: &str) -> String {
    format!("environment variable {}", variable.escape_debug())
}

/// The key that an environment variable sets, if it sets one.
fn key_of(variable: &str) -> Option<String> {
    let key = variable.strip_prefix(PREFIX)?.to_ascii_lowercase().replace("__", ".");
    // Like sections, these tables have a variable for each of their keys.
    let is_table = matches!(&*key, "namespaces" | "recovery");
    let counts = key.contains('.') || (setting::find(&key).is_some() && !is_table);
    counts.then_some(key)
}

fn variable_of(key: &str) -> String {
    format!("{PREFIX}{}", key.to_ascii_uppercase().replace('.', "__"))
}

fn letters(name: &str) -> String {
    name.replace(['_', '.', '-'], "")
}

fn spell(key: &str) -> String {
    format!("to set {key}, write {}", variable_of(key))
}

/// Whether Kubernetes has set this variable for a service, such as `flotilla-admin`.
fn is_service_link(name: &str, value: &str) -> bool {
    let is_of_port = |protocol: &&str| {
        name.contains(&format!("_{}", protocol.to_ascii_uppercase()))
            || value.starts_with(&format!("{protocol}://"))
    };
    (name.contains("_PORT") && ["tcp", "udp", "sctp"].iter().any(is_of_port))
        || name.ends_with("_SERVICE_HOST")
        || name.contains("_SERVICE_PORT")
}

/// Returns the fix for a variable that sets no key, if it was probably meant to set one of `keys`.
fn advice(variable: &str, value: &str, keys: fn() -> Vec<String>) -> Option<String> {
    let upper = variable.to_ascii_uppercase();
    let name = upper.strip_prefix(PREFIX)?;
    // The build reads this variable too, and `make` leaves it set.
    let is_of_build = name == "ADMIN_UI_DIR" && option_env!("FLOTILLA_ADMIN_UI_DIR") == Some(value);
    if is_of_build || OF_OTHER_PROGRAMS.contains(&name) {
        return None;
    }
    let name = name.to_ascii_lowercase();
    if name == "config" || name == "config_file" {
        return Some("name the settings file with --config".to_owned());
    }
    let keys = keys();
    let is_spelled = |key: &str| letters(key) == letters(&name);
    if let Some(key) = keys.iter().find(|key| is_spelled(key) && *key != "recovery") {
        return Some(spell(key));
    }
    let in_sections = || keys.iter().filter_map(|key| Some((key.split_once('.')?, key)));
    if let Some((_, key)) = in_sections().find(|((section, _), _)| *section == name) {
        let example = variable_of(key);
        return Some(format!(
            "each key of a section has its own environment variable, such as {example}"
        ));
    }
    // The name of a flag, or a key without its section.
    let args = Args::default();
    if let Some((_, key, _)) = args.named().into_iter().find(|(flag, ..)| is_spelled(flag)) {
        return Some(spell(key));
    }
    let mut fitting = in_sections().filter(|((_, rest), _)| is_spelled(rest));
    if let (Some((_, key)), None) = (fitting.next(), fitting.next()) {
        return Some(spell(key));
    }
    let ((section, _), key) = in_sections()
        .filter(|((section, _), _)| name.starts_with(&format!("{section}_")))
        .min_by_key(|((section, _), _)| std::cmp::Reverse(section.len()))?;
    let example = variable_of(key);
    Some(format!("a key of [{section}] follows two underscores, as in {example}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn warnings(name: &str, value: &str) -> Vec<String> {
        let mut warnings = Vec::new();
        let mut misspelt = Vec::new();
        let variables = [(name.to_owned(), value.to_owned())];
        assert!(read(variables, &mut warnings, &mut misspelt).is_empty(), "{name}");
        warnings.extend(misspelt.iter().map(Misspelt::warning));
        warnings
    }

    #[test]
    fn every_key_with_one_underscore_gets_its_right_spelling() {
        for key in listing::all_keys().iter().filter(|key| key.contains('.')) {
            let right = variable_of(key);
            assert_eq!(key_of(&right).as_ref(), Some(key));
            let wrong = right.replace("__", "_");
            let warning = format!("environment variable {wrong} is ignored; to set {key}, write");
            assert_eq!(warnings(&wrong, "hunter2"), [format!("{warning} {right}")]);
        }
    }

    #[test]
    fn other_near_misses_get_an_example() {
        for (name, right) in [
            ("FLOTILLA_ENGINE", "FLOTILLA_ENGINE__PATH"),
            ("FLOTILLA_NAMESPACES", "FLOTILLA_NAMESPACES__/__DELIVERY"),
            ("FLOTILLA_DATADIR", "FLOTILLA_DATA_DIR"),
            ("flotilla_cluster__secret", "FLOTILLA_CLUSTER__SECRET"),
            ("FLOTILLA_SEEDS", "FLOTILLA_CLUSTER__SEEDS"),
            ("FLOTILLA_SECRET", "FLOTILLA_CLUSTER__SECRET"),
            ("FLOTILLA_LISTEN_PORT", "FLOTILLA_LISTEN__ADDRESS"),
            ("FLOTILLA_ADMIN_UI_PASS", "FLOTILLA_ADMIN_UI__USERNAME"),
            ("FLOTILLA_CONFIG", "--config"),
        ] {
            let warnings = warnings(name, "3001");
            assert!(warnings.len() == 1 && warnings[0].ends_with(right), "{name}: {warnings:?}");
        }
    }

    #[test]
    fn service_links_and_variables_of_workers_are_silent() {
        for service in ["FLOTILLA", "FLOTILLA_ADMIN", "FLOTILLA_PUSH", "FLOTILLA_A__B"] {
            for (name, value) in [
                ("SERVICE_HOST", "10.0.0.1"),
                ("SERVICE_PORT", "80"),
                ("SERVICE_PORT_HTTP", "80"),
                ("PORT", "tcp://10.0.0.1:80"),
                ("PORT_80_TCP", "tcp://10.0.0.1:80"),
                ("PORT_80_TCP_PROTO", "tcp"),
                ("PORT_80_TCP_PORT", "80"),
                ("PORT_80_UDP_ADDR", "fd00::1"),
            ] {
                assert_eq!(warnings(&format!("{service}_{name}"), value), [""; 0]);
            }
        }
        for name in ["KEY", "URL", "NODES", "WORKER_NAME"].iter().chain(&OF_OTHER_PROGRAMS) {
            assert_eq!(warnings(&format!("FLOTILLA_{name}"), "x"), [""; 0]);
        }
    }
}
