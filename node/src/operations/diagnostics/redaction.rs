//! Hides credentials in what operators see, and shortens the names that clients have chosen.

use std::sync::LazyLock;

use regex::{Captures, Regex};
use serde_json::{Value, json};

use super::secret_names::{is_secret_event, is_secret_key};
use crate::operations::admin_ui::hidden_values::HIDDEN;
use crate::protocol::socketio::{Payload, to_well_formed};
use crate::server::room_names::name_for_worker;
use crate::state::Target;
use crate::util::limits::shorten;

const MAX_LISTED: usize = 20;

/// How much of an error's message is searched for secrets, and how much is shown.
const SEARCHED_ERROR_BYTES: usize = 4096;
const SHOWN_ERROR_BYTES: usize = 200;

/// A JWT, a signed session id, or the value of an `Authorization` header.
static TOKEN: LazyLock<Regex> = LazyLock::new(|| {
    let pattern = r"(?-u)eyJ[\w-]{8,}(\.[\w-]*)+|\bs(:|%3A)[\w-]+\.[\w+/%=-]{20,}|Bearer [!-~]+";
    Regex::new(pattern).expect("the pattern is valid")
});

/// `name=value`, as in a query or a cookie, or `"name":value` in a piece of JSON.
static PAIR: LazyLock<Regex> = LazyLock::new(|| {
    let pattern = r#"([A-Za-z0-9_.\[\]-]+)(=|"[ ]?:[ ]?)("(?:[^"\\]|\\.)*"?|[^ \n&;,?"{}\[\]]+)"#;
    Regex::new(pattern).expect("the pattern is valid")
});

static PASSWORD_IN_URL: LazyLock<Regex> =
    LazyLock::new(|| Regex::new("(://[^ /:@]*:)[^ /@]+@").expect("the pattern is valid"));

/// Hides the secrets that strings and keys contain, by their form.
pub(super) fn hide_in_strings(value: &mut Value) {
    match value {
        Value::String(text) => *text = hide_in_text(text),
        Value::Array(items) => items.iter_mut().for_each(hide_in_strings),
        Value::Object(object) => {
            let hide = |(key, mut value): (String, Value)| {
                hide_in_strings(&mut value);
                (hide_in_text(&key), value)
            };
            *object = std::mem::take(object).into_iter().map(hide).collect();
        }
        _ => {}
    }
}

pub(super) fn hide_in_text(text: &str) -> String {
    // Each level of JSON in a string needs more escapes, so the recursion is shallow.
    if text.trim_start().starts_with(['{', '[', '"'])
        && let Ok(parsed) = serde_json::from_str::<Value>(text)
    {
        let mut hidden = parsed.clone();
        hide_by_key(&mut hidden);
        hide_in_strings(&mut hidden);
        // The original text may also have secrets under keys that stand twice.
        return if hidden == parsed { hide_by_form(text) } else { hidden.to_string() };
    }
    hide_by_form(text)
}

fn hide_by_form(text: &str) -> String {
    let text = TOKEN.replace_all(text, HIDDEN);
    let text = PASSWORD_IN_URL.replace_all(&text, format!("${{1}}{HIDDEN}@"));
    let hide = |pair: &Captures<'_>| {
        if is_secret_key(&pair[1]) && !["true", "false", "null"].contains(&&pair[3]) {
            return format!("{}{}{HIDDEN}", &pair[1], &pair[2]);
        }
        pair[0].to_owned()
    };
    PAIR.replace_all(&text, hide).into_owned()
}

/// The start of a message, without the secrets that have a known form.
pub(super) fn message_start(message: &str) -> String {
    let start = |text: &str, bytes| {
        text.char_indices().find(|(at, _)| *at >= bytes).map_or(text.len(), |(at, _)| at)
    };
    let mut message = hide_by_form(&message[..start(message, SEARCHED_ERROR_BYTES)]);
    message.truncate(start(&message, SHOWN_ERROR_BYTES));
    message
}

/// The start of an application's error. It ends at a word like `password`, which its value may
/// follow in any form.
pub(super) fn error_message(message: &str) -> String {
    let message = message_start(message);
    let mut shown = String::new();
    for word in message.split_inclusive(|it: char| !it.is_ascii_alphabetic() && it != '_') {
        shown += word;
        if shown.len() < message.len() && is_secret_key(word) {
            return format!("{} {HIDDEN}", shown.trim_end());
        }
    }
    shown
}

/// Whether the arguments of this event are hidden. Its ack must then be hidden too.
pub(super) fn is_hidden_event(event: &Payload) -> bool {
    event.event_name().is_some_and(|name| is_secret_event(&name))
}

pub(super) fn is_hidden_value(key: &str, value: &Value) -> bool {
    !value.is_boolean() && !value.is_null() && is_secret_key(key)
}

fn hide_by_key(value: &mut Value) {
    match value {
        Value::Array(items) => items.iter_mut().for_each(hide_by_key),
        Value::Object(object) => {
            for (key, value) in object {
                if is_hidden_value(key, value) {
                    *value = HIDDEN.into();
                }
                hide_by_key(value);
            }
        }
        _ => {}
    }
}

/// `text` has the arguments of an event or an ack, with commas between them.
pub(super) fn arguments(text: &str) -> Value {
    let parsed = serde_json::from_str(&format!("[{}]", to_well_formed(text)));
    let mut arguments = parsed.unwrap_or_else(|_| json!("(too deep, or a number is too large)"));
    hide_by_key(&mut arguments);
    arguments
}

/// The value of `key` in a session or a filter.
pub(super) fn session_value(key: &str, value: &Value) -> Value {
    match value {
        _ if is_hidden_value(key, value) => HIDDEN.into(),
        Value::String(text) => name(text),
        Value::Array(_) => "(a list)".into(),
        Value::Object(_) => "(an object)".into(),
        _ => value.clone(),
    }
}

pub(super) fn name(text: &str) -> Value {
    let start = shorten(text);
    if start.len() == text.len() { text.into() } else { format!("{start}…").into() }
}

/// The first names of a list, as the application knows them.
pub(super) fn names(all: impl IntoIterator<Item = impl AsRef<str>>) -> Value {
    let mut listed = Vec::new();
    for next in all {
        let next = name(name_for_worker(next.as_ref()));
        if listed.len() == MAX_LISTED {
            listed.push("…".into());
            break;
        }
        if !listed.contains(&next) {
            listed.push(next);
        }
    }
    listed.into()
}

/// A target in the form that push takes, without its namespace.
pub(super) fn target(target: &Target) -> Value {
    let mut to = json!({});
    if !target.rooms.is_empty() {
        to["rooms"] = names(&target.rooms);
    } else if target.filter.is_none() {
        to["everyone"] = true.into();
    }
    if !target.excluded_rooms().is_empty() {
        to["except"] = names(target.excluded_rooms());
    }
    if target.worker().is_some() {
        to["own_sockets"] = true.into();
    }
    if let Some(filter) = &target.filter {
        let pairs = filter.pairs().iter().take(MAX_LISTED);
        to["session"] = pairs.map(|(key, it)| (shorten(key), session_value(key, it))).collect();
    }
    to
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shown(argument: &Value) -> Value {
        let mut shown = arguments(&argument.to_string());
        hide_in_strings(&mut shown);
        shown[0].take()
    }

    #[test]
    fn secrets_inside_strings_are_hidden_and_their_neighbours_stay() {
        let object = json!({"user": "ann", "deep": [{"password": ["XX"]}]}).to_string();
        for text in [
            object.clone(),
            json!({"body": object}).to_string(),
            r#"cannot parse {"user": "ann", "password": "X\"XX"#.to_owned(),
            r#"{"user":"ann","a":{"pwd":"XX"},"a":1}"#.to_owned(),
            "user=ann&password=XX".to_owned(),
            "https://shop/?next=/in?user[token]=XX&user=ann".to_owned(),
            "postgres://ann:XX@db/shop".to_owned(),
        ] {
            let shown = shown(&json!(text)).to_string();
            assert!(shown.contains("ann") && !shown.contains("XX"), "{shown}");
        }
    }

    #[test]
    fn error_ends_at_the_name_of_a_secret() {
        assert_eq!(error_message("no database: invalid token"), "no database: invalid token");
        assert_eq!(error_message(r#""otp" should be a number, not "7""#), r#""otp" (hidden)"#);
        let long = format!("postgres://ann:{}@db", "X".repeat(300));
        assert_eq!(error_message(&long), "postgres://ann:(hidden)@db");
    }

    #[test]
    fn ordinary_data_stays_as_it_is() {
        let data = json!({
            "author": "ann", "hasPassword": true, "token": null,
            "text": "{ \"side\": 1, \"auth\": false }", "link": "https://a:8/?design=2&to=a@b",
        });
        assert_eq!(shown(&data), data);
    }
}
