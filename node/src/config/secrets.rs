//! Reads secrets from their files, and finds empty secrets and stray characters.
//!
//! Such characters stay if the releases keep them. Running nodes, workers and signed cookies may
//! have the same text, and would no longer fit.

use std::fs::File;
use std::io::Read as _;
use std::path::Path;

use figment::Figment;
use figment::value::Value;

use super::places::{Override, Places, Source};
use super::setting_checks::SettingProblem;
use super::{ConfigError, setting, settings_file, spelling};
use crate::operations::admin_ui::MIN_PASSWORD_BYTES;

/// Ends the reading of a device such as `/dev/urandom`.
const MAX_FILE_BYTES: u64 = 1 << 20;

/// Returns the key and the place of each secret that the files set. Call it before other sources
/// are added.
pub(super) fn of_files(files: &Figment, places: &Places) -> Vec<(&'static str, String)> {
    let find = |key: &'static str| {
        let is_set = |name: &String| files.find_value(name).is_ok_and(|value| !is_empty(&value));
        let name = [key.to_owned(), format!("{key}_file")].into_iter().find(is_set)?;
        Some((key, places.of(&name)))
    };
    setting::secrets().filter_map(find).collect()
}

/// Describes the secrets of [`of_files`] that a variable or a flag has replaced.
pub(super) fn overridden(of_files: &[(&str, String)], places: &Places) -> Vec<String> {
    let lost = of_files.iter().filter(|(key, _)| places.source_of(key) >= Source::Environment);
    let describe = |(key, place): &(&str, String)| {
        let winner = places.of(key);
        format!("{place}: {key}: has no effect, because {winner} overrides it; keep only one")
    };
    lost.map(describe).collect()
}

/// Replaces each `KEY_file` by `KEY`. Returns the errors of the files that could not be used.
pub(super) fn read_files(settings: &mut Value, places: &mut Places) -> Vec<ConfigError> {
    let mut errors = Vec::new();
    for key in setting::secrets() {
        if let Err(problem) = replace_file(settings, places, key) {
            errors.push(places.error(SettingProblem { key: format!("{key}_file"), problem }));
        }
    }
    errors
}

fn replace_file(settings: &mut Value, places: &mut Places, key: &str) -> Result<(), String> {
    let (section, name) = key.split_once('.').expect("each secret is in a section");
    let Some(Value::Dict(_, entries)) = spelling::find(settings, [section]) else { return Ok(()) };
    let Some(path) = entries.remove(&format!("{name}_file")) else { return Ok(()) };
    let file_key = format!("{key}_file");
    let source = places.source_of(&file_key);
    if entries.get(name).is_some_and(|value| !is_empty(value)) {
        if places.source_of(key) > source {
            return Ok(());
        } else if places.source_of(key) == source {
            return Err(format!("{key} is set too ({}); remove one of them", places.of(key)));
        }
    }
    let path = path.as_str().map(str::trim).filter(|path| !path.is_empty());
    let path = Path::new(path.ok_or("must be the path of a file")?);
    let text = read(path).map_err(|problem| {
        // The secret itself may have been given in place of a path.
        let is_path = path.is_absolute() || path.extension().is_some() || path.exists();
        if is_path { format!("{}: {problem}", path.display()) } else { problem }
    })?;
    let value = spelling::value_of_file(key, &text);
    if is_empty(&value) {
        let lack = if text.starts_with('#') {
            "contains only comments; no key may begin with #"
        } else {
            "is empty"
        };
        return Err(format!("{} {lack}", path.display()));
    }
    entries.insert(name.to_owned(), value);
    let place = format!("{} (named by {})", path.display(), places.of(&file_key));
    places.add(Override { key: key.to_owned(), text, place, source });
    Ok(())
}

fn read(path: &Path) -> Result<String, String> {
    let mut bytes = Vec::new();
    File::open(path)
        .and_then(|file| file.take(MAX_FILE_BYTES + 1).read_to_end(&mut bytes))
        .map_err(|error| format!("the file cannot be read: {error}"))?;
    if bytes.len() as u64 > MAX_FILE_BYTES {
        return Err("the file is larger than 1 MiB".to_owned());
    }
    let text = settings_file::decode(&bytes).map_err(|problem| format!("line {problem}"))?;
    // The line ends of the machine that has saved the file must not change the secret.
    Ok(text.trim().replace("\r\n", "\n"))
}

/// The texts in a value. A key of push may stand in a table.
fn texts(value: &Value) -> Vec<&str> {
    match value {
        Value::String(_, text) => vec![text],
        Value::Array(_, items) => items.iter().flat_map(texts).collect(),
        Value::Dict(_, entries) => entries.get("key").map(texts).unwrap_or_default(),
        _ => Vec::new(),
    }
}

fn is_empty(value: &Value) -> bool {
    value.as_str().is_some_and(|text| text.trim().is_empty())
        || value.as_array().is_some_and(<[Value]>::is_empty)
}

/// Removes the line break that `echo` leaves at the end of a password. Nobody could type it.
pub(super) fn trim_password(settings: &mut Value) {
    if let Some(Value::String(_, password)) = spelling::find(settings, ["admin_ui", "password"]) {
        let length = password.trim_end_matches(['\r', '\n']).len();
        // The releases start with a password that only its line break makes long enough.
        if length >= MIN_PASSWORD_BYTES || password.len() < MIN_PASSWORD_BYTES {
            password.truncate(length);
        }
    }
}

/// Finds a secret that protects nothing, because it is empty or has a comment. Call this after
/// [`spelling::normalize`].
pub(super) fn unusable(settings: &Value, places: &Places) -> Vec<(&'static str, &'static str)> {
    let problem = |key: &'static str| {
        let value = settings.find_ref(key)?;
        // An empty list with brackets is deliberate.
        let is_text = places.text_of(key).is_some_and(|text| !text.contains('['));
        if is_empty(value) && (is_text || value.as_str().is_some()) {
            return Some((
                key,
                "is empty; give it a secret, or remove it. `flotilla secret` prints one",
            ));
        }
        let problem =
            "contains a comment, which would be used as a secret or as part of one; remove it";
        texts(value).into_iter().any(has_comment).then_some((key, problem))
    };
    // `admin.token` has its own check, which also covers a token that a program sets.
    setting::secrets().filter(|key| *key != "admin.token").filter_map(problem).collect()
}

fn has_comment(secret: &str) -> bool {
    secret.starts_with("# ")
        || secret.contains("\n#")
        || (secret.starts_with('#') && secret.contains('\n'))
}

/// Call this after [`spelling::normalize`], which removes the white space that does not count.
pub(super) fn warnings(settings: &Value, places: &Places) -> Vec<String> {
    let warning = |key: &str| {
        let value = settings.find_ref(key).filter(|value| !is_empty(value))?;
        Some(places.warning(key, texts(value).into_iter().find_map(stray_characters)?))
    };
    setting::secrets().filter_map(warning).collect()
}

fn stray_characters(secret: &str) -> Option<&'static str> {
    // The quotes around `"new,old"` end up in two secrets.
    let quotes = ['"', '\'', '“', '”', '‘', '’'];
    if secret.starts_with(quotes) || secret.ends_with(quotes) {
        Some("contains quotes, which are treated as part of the secret")
    } else if secret.starts_with('\u{feff}') {
        Some("begins with a byte order mark, which is treated as part of the secret")
    } else if secret.trim() != secret {
        Some("begins or ends with a space or a line break, which is treated as part of the secret")
    } else if secret.contains(['\r', '\n']) {
        Some("has several lines, which are treated as one secret")
    } else {
        None
    }
}
