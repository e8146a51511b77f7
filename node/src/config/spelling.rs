//! Accepts values as people type them: `"OS"`, `"25 S"`, `"True"`, `"3"`.

use figment::Error;
use figment::error::Kind;
use figment::providers::{Format, Toml};
use figment::value::{Dict, Num, Value};
use serde::de::DeserializeOwned;

use super::error_texts;
use super::key_kinds::{LISTENING, LISTS, SECRETS};

/// Converts the text of a variable, a flag or a secret's file to the value that the key needs: a
/// list, a number, a boolean, or the text itself.
///
/// `docker --env-file` and lists in Compose keep the quotes around a value. They are removed here,
/// except where a release has used them: as part of a secret, or of the data directory.
pub(super) fn value_of(key: &str, text: &str) -> Value {
    let is_secret = SECRETS.contains(&key);
    if LISTS.contains(&key) {
        return list_of(key, if is_secret { text } else { unquoted(text) });
    }
    // The releases start with `''` as a name, and would not with an empty one.
    if is_secret || (text.trim() == "''" && !key.starts_with("auth.")) {
        return Value::from(text);
    }
    let plain = unquoted(text);
    let is_address = key == "cluster.advertise" || LISTENING.iter().any(|(name, _)| *name == key);
    // These texts may look like numbers, or begin like a list.
    let is_text = ["node.name", "auth.issuer", "auth.audience"].contains(&key);
    if is_text || (is_address && plain.starts_with('[')) {
        return Value::from(plain);
    }
    // The parser reads double quotes itself, with the escapes between them.
    let text = if text.trim_start().starts_with('\'') && key != "data_dir" { plain } else { text };
    match text.trim().to_ascii_lowercase().as_str() {
        "true" => Value::from(true),
        "false" => Value::from(false),
        _ => parse(text),
    }
}

fn parse(text: &str) -> Value {
    text.parse().unwrap_or_else(|never: std::convert::Infallible| match never {})
}

fn list_of(key: &str, mut text: &str) -> Value {
    if text.starts_with('[') {
        let toml = Toml::from_str::<Dict>(&format!("list = {text}")).ok();
        let list = toml.and_then(|mut keys| keys.remove("list")).unwrap_or_else(|| parse(text));
        // An IPv6 address begins with a bracket too.
        if list.as_array().is_some() || key != "cluster.seeds" {
            return list;
        }
        let inner = text.strip_prefix('[').and_then(|text| text.strip_suffix(']'));
        let opens_first = |inner: &&str| inner.find('[') < inner.find(']');
        text = inner.filter(opens_first).unwrap_or(text);
    }
    let separators: &[char] = match key {
        // `openssl rand -base64` breaks a long secret into lines.
        "auth.secrets" | "cluster.secret" | "session.secrets" => &[','],
        "cluster.seeds" => &[',', '\r', '\n', ' '],
        _ => &[',', '\r', '\n'],
    };
    let clean = if SECRETS.contains(&key) { str::trim } else { unquoted };
    let items = text.split(separators).map(clean).filter(|item| !item.is_empty());
    Value::from(items.map(Value::from).collect::<Vec<_>>())
}

/// Removes spaces, and one pair of quotes around the whole text. `"a","b"` has two pairs.
fn unquoted(text: &str) -> &str {
    let text = text.trim();
    let inside = |quote: char| {
        let inner = text.strip_prefix(quote)?.strip_suffix(quote)?;
        (!inner.contains(quote)).then_some(inner)
    };
    inside('"').or_else(|| inside('\'')).unwrap_or(text)
}

/// Converts values to settings, after [`normalize`]. If a setting refuses a string, tries again
/// with the result of [`coerce`]. If it needs one, tries again with the text that `typed` has for
/// the key, so that `007` keeps its zeros.
pub(super) fn read<'t, T: DeserializeOwned>(
    mut settings: Value,
    typed: impl Fn(&str) -> Option<&'t str>,
) -> Result<T, Box<Error>> {
    let mut replaced: Option<Error> = None;
    loop {
        let error = match settings.deserialize::<T>() {
            Ok(read) => return Ok(read),
            Err(error) => error,
        };
        // The coerced value is refused too. The first error shows what was typed.
        if let Some(first) = replaced.take_if(|first| first.path == error.path) {
            return Err(Box::new(first));
        }
        let path = error.path.iter().map(String::as_str);
        let Some(value) = find(&mut settings, path) else { return Err(Box::new(error)) };
        let coerced = if error_texts::lacks_quotes(&error.kind) {
            typed(&error.path.join(".")).map(|text| Value::from(unquoted(text)))
        } else {
            value.as_str().and_then(|text| coerce(text, &error.kind))
        };
        let Some(coerced) = coerced else { return Err(Box::new(error)) };
        *value = coerced;
        replaced = Some(error);
    }
}

/// Removes spaces around texts, except in `secrets` and `admin_ui.password`. Makes numbers
/// signed, as in a TOML file: figment would accept an unsigned number as the index of an enum
/// variant.
pub(super) fn normalize(value: &mut Value) {
    match value {
        Value::String(_, text) => *text = text.trim().to_owned(),
        Value::Num(_, number) => {
            if let Some(signed) = number.to_u128().and_then(|number| i64::try_from(number).ok()) {
                *number = Num::I64(signed);
            }
        }
        Value::Array(_, items) => items.iter_mut().for_each(normalize),
        Value::Dict(_, entries) => {
            for (key, value) in entries {
                if key != "secrets" && key != "password" {
                    normalize(value);
                }
            }
        }
        _ => {}
    }
}

pub(super) fn find<'v, 'p>(
    settings: &'v mut Value,
    path: impl IntoIterator<Item = &'p str>,
) -> Option<&'v mut Value> {
    path.into_iter().try_fold(settings, |value, part| match value {
        Value::Array(_, items) => items.get_mut(part.parse::<usize>().ok()?),
        Value::Dict(_, entries) => entries.get_mut(part),
        _ => None,
    })
}

/// Converts a string to a boolean, a number or lower case. `None` if no conversion applies.
fn coerce(text: &str, problem: &Kind) -> Option<Value> {
    let lowercase = text.to_lowercase();
    if let Kind::UnknownVariant(_, words) = problem {
        return words.iter().find(|word| **word == lowercase).map(|word| Value::from(*word));
    }
    match lowercase.as_str() {
        "true" => Some(Value::from(true)),
        "false" => Some(Value::from(false)),
        _ => match lowercase.parse::<i64>() {
            Ok(number) => Some(Value::from(number)),
            // The units of durations.
            Err(_) => (lowercase != text).then(|| Value::from(lowercase)),
        },
    }
}
