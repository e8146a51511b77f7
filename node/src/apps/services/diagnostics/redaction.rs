//! Hides credentials in what operators see, and shortens the names that clients have chosen.

use std::sync::LazyLock;

use regex::Regex;
use serde_json::{Value, json};

use crate::apps::services::admin_ui::hidden_values::{HIDDEN, is_secret_name};
use crate::limits::shorten;
use crate::server::room_names::name_for_worker;
use crate::socketio::{Payload, to_well_formed};
use crate::state::Target;

const MAX_LISTED: usize = 20;

/// A JWT, a signed session id, or the value of an `Authorization` header.
static TOKEN: LazyLock<Regex> = LazyLock::new(|| {
    let pattern = r"(?-u)eyJ[\w-]{8,}(\.[\w-]*)+|\bs(:|%3A)[\w-]+\.[\w+/%=-]{20,}|Bearer [!-~]+";
    Regex::new(pattern).expect("the pattern is valid")
});

/// Hides tokens in all strings, by their form.
pub(super) fn hide_tokens(value: &mut Value) {
    let hide = |text: &str| TOKEN.replace_all(text, HIDDEN).into_owned();
    match value {
        Value::String(text) => *text = hide(text),
        Value::Array(items) => items.iter_mut().for_each(hide_tokens),
        Value::Object(object) => {
            object.values_mut().for_each(hide_tokens);
            *object = std::mem::take(object).into_iter().map(|(k, v)| (hide(&k), v)).collect();
        }
        _ => {}
    }
}

fn is_hidden_name(name: &str) -> bool {
    is_secret_name(name) || name.eq_ignore_ascii_case("login")
}

/// Whether the arguments of this event are hidden. Its ack must then be hidden too.
pub(super) fn is_hidden_event(event: &Payload) -> bool {
    event.event_name().is_some_and(|name| is_hidden_name(&name))
}

fn hide_by_name(name: &str, value: &mut Value) {
    match value {
        _ if is_hidden_name(name) => *value = HIDDEN.into(),
        Value::Array(items) => items.iter_mut().for_each(|item| hide_by_name("", item)),
        Value::Object(object) => object.iter_mut().for_each(|(key, it)| hide_by_name(key, it)),
        _ => {}
    }
}

/// `text` has the arguments of `event`, with commas between them.
pub(super) fn arguments(event: &str, text: &str) -> Value {
    let parsed = serde_json::from_str(&format!("[{}]", to_well_formed(text)));
    let mut arguments = parsed.unwrap_or_else(|_| json!("(too deep, or a number is too large)"));
    hide_by_name(event, &mut arguments);
    arguments
}

/// The value of `key` in a session or a filter.
pub(super) fn session_value(key: &str, value: &Value) -> Value {
    match value {
        _ if is_secret_name(key) => HIDDEN.into(),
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
