//! The settings that workers compare with the options of their application.

use std::time::Duration;

use serde_json::{Value, json};

use crate::adapter::DeliveryMode;
use crate::config::{Config, FullConfig, ParserChoice, RecoveryConfig};

/// The settings that Socket.IO has as options of its server. Durations are in milliseconds.
pub(super) fn values(full: &FullConfig) -> Value {
    let config = &full.base;
    let Config { engine, socketio, .. } = config;
    let millis = |duration: Duration| duration.as_millis() as u64;
    let with_max_age = |mut table: Value, max_age: Option<Duration>| {
        table["max_age"] = json!(max_age.map(millis));
        table
    };
    let cors = engine.cross_origin().map(|cors| with_max_age(json!(cors), cors.max_age));
    let cookie = engine.cookie.as_ref().map(|cookie| with_max_age(json!(cookie), cookie.max_age));
    let or_off = |table: Option<Value>| table.unwrap_or(Value::Bool(false));
    let mut settings = json!({
        "engine.add_trailing_slash": engine.add_trailing_slash,
        "engine.allow_eio3": engine.allow_eio3,
        "engine.allow_upgrades": engine.allow_upgrades,
        "engine.cookie": or_off(cookie),
        "engine.cors": or_off(cors),
        "engine.http_compression": or_off(engine.http_compression.map(|table| json!(table))),
        "engine.max_payload_bytes": engine.max_payload_bytes,
        "engine.ping_interval": millis(engine.ping_interval),
        "engine.ping_timeout": millis(engine.ping_timeout),
        "engine.transports": engine.transports,
        "engine.upgrade_timeout": millis(engine.upgrade_timeout),
        "engine.websocket_compression": or_off(engine.websocket_compression.map(|table| json!(table))),
        "socketio.cleanup_empty_child_namespaces": socketio.cleanup_empty_child_namespaces,
        "socketio.connect_timeout": millis(socketio.connect_timeout),
        "socketio.max_attachments": socketio.max_attachments,
        "socketio.max_depth": socketio.max_depth,
        "socketio.max_elements": socketio.max_elements,
        "socketio.parser": match socketio.parser {
            ParserChoice::Default => "default",
            ParserChoice::Msgpack => "msgpack",
            ParserChoice::Custom(_) => "custom",
        },
        "socketio.serve_client": socketio.serve_client,
    });
    let table = |it: RecoveryConfig| json!({"max_age": millis(it.max_age), "skip_middlewares": it.skip_middlewares});
    let mut exceptions = Vec::new();
    for (name, namespace) in &config.namespaces {
        if let Some(recovery) = namespace.recovery {
            settings[format!("namespaces.{}.recovery", json!(name))] = table(recovery);
        }
        if namespace.recovery.is_some() || namespace.delivery == DeliveryMode::Direct {
            exceptions.push(name);
        }
    }
    settings["recovery"] = or_off(full.recovery.map(table));
    settings["recovery_exceptions"] = json!(exceptions);
    settings
}

/// The keys of [`values`], and `engine.path`, that the user has chosen. They override options.
pub(super) fn written(full: &FullConfig) -> Vec<String> {
    let with_path = |config: &FullConfig| {
        let Value::Object(mut settings) = values(config) else { unreachable!("it is an object") };
        settings.insert("engine.path".to_owned(), config.base.engine.path.clone().into());
        settings.remove("recovery_exceptions");
        settings
    };
    let defaults = with_path(&FullConfig::default());
    let is_written = |(key, value): &(String, Value)| {
        let is_given = |key: &str| full.given.keys.contains(key);
        // A program can set a value without any source. In a trial, options have changed it.
        let is_changed = full.trial().is_none() && defaults.get(key) != Some(value);
        is_changed
            || is_given(key)
            || (key == "engine.cors" && is_given("engine.cors_origins"))
            || key.starts_with("namespaces.")
    };
    with_path(full).into_iter().filter(is_written).map(|(key, _)| key).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn value_is_written_if_a_source_names_it_or_the_program_changes_it() {
        let mut config = FullConfig::default();
        assert_eq!(written(&config), [""; 0]);
        config
            .given
            .keys
            .extend(["engine.cors_origins", "recovery", "log.filter"].map(str::to_owned));
        config.base.engine.path = "/live".to_owned();
        let mut keys = written(&config);
        keys.sort();
        assert_eq!(keys, ["engine.cors", "engine.path", "recovery"]);
    }
}
