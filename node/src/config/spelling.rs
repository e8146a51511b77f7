//! Accepts values as people type them: `"OS"`, `"25 S"`, `"True"`, `"3"`, `"16 MiB"`.

use figment::Error;
use figment::error::Kind;
use figment::providers::{Format, Toml};
use figment::value::{Dict, Num, Value};

use super::{error_texts, setting};

/// Converts the text of a variable, a flag or a secret's file to the value that the key needs: a
/// list, a number, a boolean, or the text itself.
///
/// `docker --env-file` and lists in Compose keep the quotes around a value. They are removed here,
/// except where a release has used them: as part of a secret, or of the data directory.
pub(super) fn value_of(key: &str, text: &str) -> Value {
    let is_secret = setting::is_secret(key);
    // A single line in a variable is no file, and its key may begin with any character.
    if has_a_key_per_line(key) && text.trim().contains(['\r', '\n']) {
        return value_of_file(key, text);
    }
    if setting::is_list(key) {
        return list_of(key, if is_secret { text } else { unquoted(text) });
    }
    // The releases start with `''` as a name, and would not with an empty one.
    if is_secret || (text.trim() == "''" && !key.starts_with("auth.")) {
        return Value::from(text);
    }
    let plain = unquoted(text);
    let is_text_or_list = ["auth.issuer", "auth.audience"].contains(&key);
    if is_text_or_list && plain.starts_with('[') && plain.ends_with(']') {
        return list_of(key, plain);
    }
    let is_address =
        key == "cluster.advertise" || setting::find(key).is_some_and(|it| it.port.is_some());
    // These texts may look like numbers, or begin like a list.
    let is_text = is_text_or_list || key == "node.name";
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

/// Like [`value_of`], for the text of a file. A file of keys may have comments.
pub(super) fn value_of_file(key: &str, text: &str) -> Value {
    if !has_a_key_per_line(key) {
        return value_of(key, text);
    }
    let lines = text.split(['\r', '\n']).map(str::trim);
    let mut lines: Vec<_> =
        lines.filter(|line| !line.is_empty() && !line.starts_with('#')).collect();
    // In a list of TOML, the parser knows which `#` is part of a text.
    if !lines.first().is_some_and(|line| line.starts_with('[')) {
        for line in &mut lines {
            let follows_key = |at: &usize| line[..*at].ends_with([' ', '\t', ',']);
            let comment = line.match_indices('#').map(|(at, _)| at).find(follows_key);
            *line = &line[..comment.unwrap_or(line.len())];
        }
    }
    list_of(key, &lines.join("\n"))
}

fn has_a_key_per_line(key: &str) -> bool {
    matches!(key, "gateway.keys" | "push.keys")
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
    let clean = if setting::is_secret(key) { str::trim } else { unquoted };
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

/// Passes the value of `key` to `convert`, after [`normalize`]. The key `""` is the top level. If a
/// setting refuses a string, tries again with the result of [`coerce`]. If it needs one, tries again
/// with the text that `typed` has for the key, so that `007` keeps its zeros.
pub(super) fn read<'t, T>(
    key: &str,
    mut given: Value,
    typed: impl Fn(&str) -> Option<&'t str>,
    convert: impl Fn(&Value) -> Result<T, Error>,
) -> Result<T, Error> {
    let mut replaced: Option<Error> = None;
    loop {
        let mut error = match convert(&given) {
            Ok(converted) => return Ok(converted),
            Err(error) => error,
        };
        let value = find(&mut given, error.path.iter().map(String::as_str));
        error.path.splice(..0, key.split_terminator('.').map(str::to_owned));
        // The coerced value is refused too. The first error shows what was typed.
        if let Some(first) = replaced.take_if(|first| first.path == error.path) {
            return Err(first);
        }
        let Some(value) = value else { return Err(error) };
        let key = error.path.join(".");
        let coerced = if error_texts::lacks_quotes(&error.kind) {
            typed(&key).map(|text| Value::from(unquoted(text)))
        } else {
            value.as_str().and_then(|text| coerce(&key, text, &error.kind))
        };
        let Some(coerced) = coerced else { return Err(error) };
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
fn coerce(key: &str, text: &str, problem: &Kind) -> Option<Value> {
    let lowercase = text.to_lowercase();
    if setting::is_size(key)
        && let Some(bytes) = bytes_of(&lowercase)
    {
        return Some(Value::from(bytes));
    }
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

/// Reads a size in lower case, such as `512 kib` or `1.5gb`. `16m` is none: it is 16 MiB for nginx,
/// and 16 MB for Kubernetes.
fn bytes_of(size: &str) -> Option<i64> {
    let (number, unit) = size.split_at(size.find(|c: char| !c.is_ascii_digit() && c != '.')?);
    let unit = unit.trim_start();
    let factor = match unit.split_at_checked(1)? {
        ("b", "") => 1.0,
        (prefix, "b") => 1000_f64.powi("kmgt".find(prefix)? as i32 + 1),
        (prefix, "ib" | "i") => 1024_f64.powi("kmgt".find(prefix)? as i32 + 1),
        _ => return None,
    };
    let bytes = (number.parse::<f64>().ok()? * factor).round();
    (bytes < i64::MAX as f64).then_some(bytes as i64)
}
