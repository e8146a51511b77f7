//! Explains to an operator what is wrong with a value, and never reveals a secret.

use std::borrow::Cow;

use figment::error::{Actual, Kind};

use super::setting;

/// Whether the value of a key, or a part of it, is secret.
pub(super) fn is_secret(key: &str) -> bool {
    let is_within = |key: &str, whole: &str| format!("{key}.").starts_with(&format!("{whole}."));
    // A section may also be given as a list of its values.
    let named = key.split('.').take_while(|part| part.parse::<usize>().is_err());
    let named = named.collect::<Vec<_>>().join(".");
    setting::secrets().any(|secret| is_within(key, secret) || is_within(secret, &named))
}

/// Returns an argument of `--set` in a form that may be shown. If the value is secret, this is
/// only the key.
pub(super) fn redacted_argument(argument: &str) -> &str {
    let is_of_key = |c: char| c.is_ascii_alphanumeric() || "._-/\"".contains(c);
    let key = argument.trim_start().split(|c| !is_of_key(c)).next().unwrap_or_default();
    // The URLs of `auth.jwks` and `auth.jwks_proxy` may have a password.
    if is_secret(key) || key.starts_with("auth.jwks") { key } else { argument }
}

/// Explains what is wrong with the value of a key.
pub(super) fn problem(key: &str, kind: &Kind) -> String {
    match kind {
        Kind::UnknownField(_, expected) => unknown_key(key, expected),
        Kind::UnknownVariant(found, expected) => {
            format!("{found:?} is not one of {}", expected.join(", "))
        }
        Kind::InvalidType(found, expected) | Kind::InvalidValue(found, expected) => {
            let fix = if lacks_quotes(kind) { "; put it in quotes" } else { "" };
            let found = if is_secret(key) { "this".into() } else { describe(found) };
            let size = "a size, such as 65536, 512 KiB or 16 MB";
            let expected = if setting::is_size(key) { size } else { expected_type(expected) };
            format!("{found} is not {expected}{fix}")
        }
        Kind::ISizeOutOfRange(number) => format!("{number} is out of range"),
        Kind::USizeOutOfRange(number) => format!("{number} is out of range"),
        Kind::Message(text) if text == "invalid socket address syntax" => {
            format!("must be {}", expected_type("socket address"))
        }
        other => other.to_string(),
    }
}

/// Names the keys that the section of `key` has.
pub(super) fn unknown_key(key: &str, names: &[&str]) -> String {
    if matches!(key, "compatibility" | "cluster.relay_timeout") {
        return "was removed in Flotilla 0.3.0; delete it".to_owned();
    }
    let section = key.rsplit_once('.').map_or("", |(section, _)| section);
    let secrets = names.iter().filter(|name| setting::is_secret(&format!("{section}.{name}")));
    let files: String = secrets.map(|name| format!(", {name}_file")).collect();
    format!("unknown key; expected one of {}{files}", names.join(", "))
}

/// Whether a key needs a text, and has got a number or a boolean.
pub(super) fn lacks_quotes(kind: &Kind) -> bool {
    let Kind::InvalidType(found, expected) = kind else { return false };
    matches!(found, Actual::Bool(_) | Actual::Unsigned(_) | Actual::Signed(_) | Actual::Float(_))
        && matches!(expected.as_str(), "a string" | "path string")
}

fn describe(found: &Actual) -> Cow<'static, str> {
    match found {
        Actual::Bool(value) => value.to_string().into(),
        Actual::Unsigned(number) => number.to_string().into(),
        Actual::Signed(number) => number.to_string().into(),
        Actual::Float(number) => number.to_string().into(),
        Actual::Char(value) => format!("{value:?}").into(),
        Actual::Str(text) => format!("{text:?}").into(),
        Actual::Seq => "a list".into(),
        Actual::Map => "a table".into(),
        Actual::Unit | Actual::Option => "an empty value".into(),
        _ => "this".into(),
    }
}

/// Translates serde's name for a type into words for operators.
fn expected_type(expected: &str) -> &str {
    match expected {
        "u8" | "u16" | "u32" | "u64" | "usize" => "a whole number, 0 or more",
        "a nonzero usize" => "a whole number, 1 or more",
        "a boolean" => "true or false",
        "a string" | "path string" => "a string",
        "a duration" => "a duration with its unit, such as 300ms, 25s or 2m",
        "a sequence" => "a list",
        "socket address" => "an address with a port, such as 127.0.0.1:3001",
        "a map" => "a table",
        section if section.starts_with("struct ") => "a table of settings",
        // If the value is a text, another error lists the allowed words.
        word if word.starts_with("enum ") => "a string",
        other => other,
    }
}
