//! Stores the settings of the application, and carries out or refuses those of Socket.IO 0.9.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering};

use serde_json::Value;
use tracing::{Level, info};

use crate::transport::Engine;
use crate::util::errors::write_with_causes;
use crate::util::lock::Lock as _;

/// Settings of Socket.IO 0.9 that express.io accepts, and what to use instead.
const REPLACED_SETTINGS: [(&str, &str); 32] = [
    ("authorization", "use Routes::with, or allow_request of io.engine()"),
    ("blacklist", "reserved events reach no route"),
    ("browser client", "use the node's setting socketio.serve_client"),
    ("browser client cache", "the bundle is read once, at startup"),
    ("browser client etag", "the bundle always has one"),
    ("browser client expires", "clients ask whether the bundle is still the same"),
    ("browser client gzip", "the bundle is always compressed for clients that accept it"),
    ("browser client handler", "use the node's setting socketio.client_dir"),
    ("client store expiration", "sessions have an expiry of their own"),
    ("close timeout", "use the node's setting engine.ping_timeout"),
    ("destroy buffer size", "use the node's setting engine.max_payload_bytes"),
    (
        "destroy upgrade",
        "the HTTP server of the application answers upgrades that are not Socket.IO's",
    ),
    ("flash policy port", "there is no Flash transport"),
    ("flash policy server", "there is no Flash transport"),
    ("heartbeat interval", "use the node's setting engine.ping_interval"),
    ("heartbeat timeout", "use the node's setting engine.ping_timeout"),
    ("heartbeats", "there is no Engine.IO without them"),
    ("htmlfile", "there is no such transport"),
    ("jsonp-polling", "there is no such transport"),
    ("log", "use the node's setting log.filter"),
    ("log colors", "use the node's setting log.format"),
    ("log level", "use a number from 0 to 3, or the node's setting log.filter"),
    ("logger", "use the node's settings log.filter and log.format"),
    (
        "match origin protocol",
        "use the node's settings engine.cors_origins and engine.check_origin",
    ),
    ("origins", "use the node's settings engine.cors_origins and engine.check_origin"),
    ("polling duration", "use the node's setting engine.ping_interval"),
    ("resource", "use the node's setting engine.path"),
    ("static", "use the node's setting socketio.client_dir"),
    ("store", "the nodes of the cluster are the store"),
    ("transports", "use the node's setting engine.transports"),
    ("websocket", "use the node's setting engine.transports"),
    ("xhr-polling", "use the node's setting engine.transports"),
];

/// The values of `log level`, from 0.
const LOG_LEVELS: [Level; 4] = [Level::ERROR, Level::WARN, Level::INFO, Level::TRACE];

/// A process has one log, so it has one `log level`.
static LOG_LEVEL: AtomicUsize = AtomicUsize::new(LOG_LEVELS.len() - 1);

/// The node's log leaves out what is more detailed than this, whatever `log.filter` allows.
pub(crate) fn most_detailed_log_level() -> Level {
    LOG_LEVELS[LOG_LEVEL.load(Ordering::Relaxed)]
}

/// Carries out a setting of Socket.IO 0.9. Returns false if a running node cannot.
fn apply(key: &str, value: &Value, engine: &Engine) -> bool {
    match (key, value.as_u64()) {
        ("browser client minification", _) => engine.minify_client(is_truthy(value)),
        ("browser client etag" | "browser client gzip", _) => return is_truthy(value),
        ("log level", Some(level @ 0..=3)) => {
            info!(level, "the application limits the log by its setting log level");
            LOG_LEVEL.store(level as usize, Ordering::Relaxed);
        }
        _ => return false,
    }
    true
}

/// The error for a setting of Socket.IO 0.9 that Flotilla has in another place, or does not have.
#[derive(Clone, PartialEq, Eq, thiserror::Error)]
#[error("{key:?} is not set here: {instead}")]
pub struct NotHere {
    pub key: String,
    pub instead: &'static str,
}

impl fmt::Debug for NotHere {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write_with_causes(self, f)
    }
}

#[derive(Default)]
pub(super) struct AppSettings(Mutex<BTreeMap<String, Value>>);

impl AppSettings {
    pub(super) fn set(&self, key: &str, value: Value, engine: &Engine) -> Result<(), NotHere> {
        if !apply(key, &value, engine)
            && let Some((_, instead)) = REPLACED_SETTINGS.iter().find(|(known, _)| *known == key)
        {
            return Err(NotHere { key: key.to_owned(), instead });
        }
        self.0.locked_despite_panics().insert(key.to_owned(), value);
        Ok(())
    }

    pub(super) fn get(&self, key: &str) -> Option<Value> {
        self.0.locked_despite_panics().get(key).cloned()
    }

    pub(super) fn is_enabled(&self, key: &str) -> bool {
        self.0.locked_despite_panics().get(key).is_some_and(is_truthy)
    }

    pub(super) fn is_environment(&self, environment: &str) -> bool {
        match self.0.locked_despite_panics().get("env") {
            Some(current) => current == environment,
            None => environment == "development",
        }
    }
}

/// Returns whether JavaScript treats a value as true.
fn is_truthy(value: &Value) -> bool {
    match value {
        Value::Null => false,
        Value::Bool(is_true) => *is_true,
        Value::Number(number) => number.as_f64() != Some(0.0),
        Value::String(text) => !text.is_empty(),
        Value::Array(_) | Value::Object(_) => true,
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn values_are_kept_and_enabled_if_javascript_treats_them_as_true() {
        let values = AppSettings::default();
        assert_eq!(values.get("title"), None);
        values.set("title", json!("chat"), &Engine::default()).unwrap();
        assert_eq!(values.get("title"), Some(json!("chat")));
        let falsy = [json!(null), json!(false), json!(0), json!("")];
        let truthy = [json!(true), json!(-1), json!("0"), json!([]), json!({})];
        for (expected, several) in [(false, falsy.as_slice()), (true, truthy.as_slice())] {
            for value in several {
                values.set("x", value.clone(), &Engine::default()).unwrap();
                assert_eq!(values.is_enabled("x"), expected, "{value}");
            }
        }
        assert!(!values.is_enabled("never set"));
    }

    #[test]
    fn settings_of_the_node_are_refused_with_the_setting_to_use() {
        let values = AppSettings::default();
        let refused = values.set("heartbeat interval", json!(25), &Engine::default()).unwrap_err();
        assert!(refused.to_string().contains("engine.ping_interval"), "{refused}");
        assert_eq!(values.get("heartbeat interval"), None);
        for (key, value) in [("browser client gzip", json!(false)), ("log level", json!(4))] {
            assert!(values.set(key, value, &Engine::default()).is_err(), "{key}");
        }
    }

    #[test]
    fn environment_is_development_unless_it_is_set() {
        let values = AppSettings::default();
        assert!(values.is_environment("development"));
        values.set("env", json!("production"), &Engine::default()).unwrap();
        assert!(values.is_environment("production") && !values.is_environment("development"));
    }
}
