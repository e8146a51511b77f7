//! Explains to an operator what is wrong with a value, and never reveals a secret.

use std::borrow::Cow;

use figment::error::{Actual, Kind};

use super::options;

/// The sections with secrets, and the key of each that holds them.
const SECRETS: [(&str, &str); 7] = [
    ("admin", "token"),
    ("admin_ui", "password"),
    ("auth", "secrets"),
    ("cluster", "secret"),
    ("gateway", "keys"),
    ("push", "keys"),
    ("session", "secrets"),
];

/// Whether the value of a key, or a part of it, is secret.
pub(super) fn is_secret(key: &str) -> bool {
    let mut parts = key.split('.');
    let section = parts.next();
    let Some((_, secret)) = SECRETS.into_iter().find(|(name, _)| section == Some(*name)) else {
        return false;
    };
    // A section may also be given as a list of its values.
    parts.next().is_none_or(|part| part == secret || part.parse::<usize>().is_ok())
}

/// Returns an argument of `--set` in a form that may be shown. If the value is secret, this is
/// only the key.
pub(super) fn redacted_argument(argument: &str) -> &str {
    let is_of_key = |c: char| c.is_ascii_alphanumeric() || "._-/\"".contains(c);
    let key = argument.split(|c| !is_of_key(c)).next().unwrap_or_default();
    if is_secret(key) { key } else { argument }
}

/// Explains what is wrong with the value of a key.
pub(super) fn problem(key: &str, kind: &Kind) -> String {
    match kind {
        Kind::UnknownField(_, expected) => {
            let section = key.rsplit_once('.').map_or("", |(section, _)| section);
            let keys = [*expected, &options::keys_of(section)].concat();
            format!("unknown key; there are {}", keys.join(", "))
        }
        Kind::UnknownVariant(found, expected) => {
            let push = if key.starts_with("apps") { ", push" } else { "" };
            format!("{found:?} is none of {}{push}", expected.join(", "))
        }
        Kind::InvalidType(found, expected) | Kind::InvalidValue(found, expected) => {
            let found = if is_secret(key) { "this".into() } else { describe(found) };
            format!("{found} is not {}", expected_type(expected))
        }
        Kind::ISizeOutOfRange(number) => format!("{number} is out of range"),
        Kind::USizeOutOfRange(number) => format!("{number} is out of range"),
        Kind::Message(text) if text == "invalid socket address syntax" => {
            format!("must be {}", expected_type("socket address"))
        }
        other => other.to_string(),
    }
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
        "a string" | "path string" => "a text",
        "a duration" => "a duration with its unit, such as 300ms, 25s or 2m",
        "a sequence" => "a list",
        "socket address" => "an address with a port, such as 127.0.0.1:3001",
        "a map" => "a table",
        section if section.starts_with("struct ") => "a table of settings",
        // If the value is a text, another error lists the allowed words.
        word if word.starts_with("enum ") => "a text",
        other => other,
    }
}
