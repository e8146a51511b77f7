//! Holds the tables in docs/reference/configuration.md to the declarations. With `UPDATE_MANUAL=1`, writes them.

use std::fs;

use humantime_serde::re::humantime::parse_duration;
use serde_json::Value;

use super::setting::{self, Setting};
use super::table::SETTINGS;
use super::{Args, FullConfig};

const PAGE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/reference/configuration.md");
const HEAD: &str = "| Key | Default | Flag | Meaning | Bounds |\n| --- | --- | --- | --- | --- |\n";
const MARK: &str = "<!-- A test writes these tables from node/src/config/table.rs. -->\n";

/// The first key of each table, and the table's heading.
const TABLES: &[(&str, &str)] = &[
    ("apps", "General"),
    ("node.name", "Node"),
    ("listen.address", "Ports for clients and operators"),
    ("limits.connection_rate", "Rates"),
    ("cluster.address", "Cluster"),
    ("outbox.max_bytes", "Outboxes"),
    ("raft.durability", "Raft"),
    ("engine.path", "Engine.IO: transports and heartbeats"),
    ("socketio.connect_timeout", "Socket.IO"),
    ("session.sources", "Sessions"),
    ("recovery", "Namespaces"),
    ("log.filter", "Logging"),
    ("metrics.events", "Metrics"),
    ("admin_ui.username", "Admin UI"),
    ("gateway.address", "Gateway for workers"),
    ("push.address", "HTTP API"),
    ("auth.namespaces", "Token authentication"),
    ("presence.rooms", "Presence"),
    ("webhook.url", "Webhook"),
    ("publish.events", "Events between clients"),
];

fn default_of(setting: &Setting, value: &Value) -> String {
    let text = match value {
        _ if !setting.default.is_empty() => return setting.default.to_owned(),
        Value::Null => return String::new(),
        // A table that is on by default.
        Value::Object(keys) if keys.values().any(|value| !value.is_null()) => "true".to_owned(),
        Value::Object(_) => return String::new(),
        Value::Array(_) => value.to_string().replace(',', ", "),
        Value::String(text) => in_one_unit(text).unwrap_or_else(|| text.clone()),
        Value::Number(bytes) if setting::is_size(setting.key) => size(bytes.as_u64().unwrap()),
        _ => value.to_string(),
    };
    format!("`{text}`")
}

/// Writes the duration `1m 15s` as `75s`.
fn in_one_unit(text: &str) -> Option<String> {
    let duration = parse_duration(text).ok().filter(|_| text.contains(' '))?;
    Some(match duration.subsec_nanos() {
        0 => format!("{}s", duration.as_secs()),
        _ => format!("{}us", duration.as_micros()),
    })
}

fn size(bytes: u64) -> String {
    let units = [(1 << 30, "GiB"), (1 << 20, "MiB"), (1 << 10, "KiB"), (1_000_000, "MB")];
    let unit = units.into_iter().find(|(factor, _)| bytes > 0 && bytes.is_multiple_of(*factor));
    unit.map_or_else(|| bytes.to_string(), |(factor, unit)| format!("{} {unit}", bytes / factor))
}

fn row(setting: &Setting) -> String {
    let Setting { key, meaning, bounds, .. } = setting;
    let value = (setting.listed)(&FullConfig::default());
    // The keys of a table without defaults are explained nowhere else.
    let inner = value.as_object().filter(|keys| keys.values().all(Value::is_null));
    let inner = inner.into_iter().flatten().map(|(name, _)| format!("`{key}.{name}`"));
    let keys = inner.reduce(|a, b| format!("{a}, {b}")).unwrap_or_else(|| format!("`{key}`"));
    let args = Args::default();
    let flag = args.named().into_iter().find(|(_, of, _)| of == key);
    let flag = flag.map(|(flag, ..)| format!("`{flag}`")).unwrap_or_default();
    let default = default_of(setting, &value);
    format!("| {keys} | {default} | {flag} |{meaning} | {bounds} |\n")
        .replace("|  |", "| |")
        .replace("|  |", "| |")
}

/// The heading and the head of the table that begins with this setting, if one does.
fn table_start(setting: &Setting) -> String {
    let table = TABLES.iter().find(|(first, _)| *first == setting.key);
    table.map(|(_, heading)| format!("\n### {heading}\n\n{HEAD}")).unwrap_or_default()
}

#[test]
fn manual_has_the_row_of_each_declaration() {
    let page = fs::read_to_string(PAGE).unwrap();
    let (before, rest) = page.split_once(MARK).unwrap();
    let (found, after) = rest.split_at(rest.find("\n## ").unwrap());
    let rows: String = SETTINGS.iter().flat_map(|it| [table_start(it), row(it)]).collect();
    if std::env::var_os("UPDATE_MANUAL").is_some() {
        return fs::write(PAGE, format!("{before}{MARK}{rows}{after}")).unwrap();
    }
    let differing = rows.lines().zip(found.lines()).find(|(row, found)| row != found);
    assert!(rows == found, "run this test with UPDATE_MANUAL=1: {differing:#?}");
}

#[test]
fn each_default_can_be_given_as_the_manual_writes_it() {
    let defaults = FullConfig::default();
    for setting in SETTINGS.iter().filter(|setting| setting.default.is_empty()) {
        let written = default_of(setting, &(setting.listed)(&defaults));
        let Some(text) = written.strip_prefix('`').and_then(|it| it.strip_suffix('`')) else {
            continue;
        };
        let args = Args { set: vec![format!("{}={text}", setting.key)], ..Args::default() };
        assert_eq!(FullConfig::from_sources(&args, []).unwrap(), defaults, "{}", setting.key);
    }
}
