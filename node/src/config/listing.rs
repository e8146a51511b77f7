//! Lists all keys with their values, for `flotilla settings`. No secret enters the list.

use serde_json::Value;

use super::table::SETTINGS;
use super::{CookieConfig, CorsConfig, FullConfig, NamespaceConfig, RecoveryConfig, setting};

/// One key with its value.
#[derive(PartialEq)]
pub(super) struct Row {
    /// The sections, and the name of the key.
    pub(super) path: Vec<String>,
    /// `Null` if the key is not set. Each secret is `true`.
    pub(super) value: Value,
}

/// Returns all settings. Where a default depends on other settings or on the machine, the row has
/// the result.
pub(super) fn rows(full: &FullConfig) -> Vec<Row> {
    let mut rows = Vec::new();
    for setting in SETTINGS.iter() {
        let mut path = setting.key.split('.').map(str::to_owned).collect();
        flatten(&mut path, (setting.listed)(full), &mut rows);
    }
    rows
}

/// Returns the names of all keys, with `/` for the name of a namespace.
pub(super) fn all_keys() -> Vec<String> {
    let (mut off, mut on) = (FullConfig::default(), FullConfig::default());
    off.base.engine.http_compression = None;
    off.base.namespaces.insert("/".to_owned(), NamespaceConfig::default());
    on.base.engine.websocket_compression = Some(Default::default());
    on.base.engine.cookie = Some(CookieConfig::default());
    on.base.engine.cors = Some(CorsConfig::default());
    let recovery = Some(RecoveryConfig::default());
    on.recovery = recovery;
    on.base.namespaces.insert("/".to_owned(), NamespaceConfig { recovery, ..Default::default() });
    let mut keys = Vec::new();
    for Row { path, .. } in [off, on].iter().flat_map(rows) {
        let key = path.join(".");
        if !keys.contains(&key) {
            keys.push(key);
        }
    }
    keys.extend(setting::secrets().map(|key| format!("{key}_file")));
    keys
}

fn flatten(path: &mut Vec<String>, value: Value, rows: &mut Vec<Row>) {
    let Value::Object(entries) = value else {
        return rows.push(Row { path: path.clone(), value });
    };
    for (name, value) in entries {
        path.push(name);
        flatten(path, value, rows);
        path.pop();
    }
}
