//! Lists all keys with their values, for `flotilla settings`. No secret enters the list.

use std::net::SocketAddr;
use std::num::NonZeroUsize;
use std::path::PathBuf;
use std::time::Duration;

use humantime_serde::re::humantime::format_duration;
use serde_json::{Value, json};

use super::key_kinds::SECRETS;
use super::{
    AdminToken, AdminUiMode, App, ClusterSecret, CookieConfig, CorsConfig, DeliveryMode,
    Durability, FullConfig, LogFormat, NamespaceConfig, OutboxPolicy, ParserChoice, Placement,
    PushKey, SameSite, Scheduling,
};
use crate::server::{Secret, SessionSource};

/// One key with its value.
pub(super) struct Row {
    /// The sections, and the name of the key.
    pub(super) path: Vec<String>,
    /// `Null` if the key is not set. Each secret is `true`.
    pub(super) value: Value,
}

/// Returns an object with these fields of a struct, under their names.
macro_rules! fields {
    ($section:expr => $($field:ident)*) => {
        Value::from_iter([$((stringify!($field), $section.$field.listed())),*])
    };
}

/// Returns all settings. Where a default depends on other settings or on the machine, the row has
/// the result.
pub(super) fn rows(full: &FullConfig) -> Vec<Row> {
    let mut rows = Vec::new();
    flatten(&mut Vec::new(), tree(full), &mut rows);
    rows
}

/// Returns the names of all keys, with `/` for the name of a namespace.
pub(super) fn all_keys() -> Vec<String> {
    let (mut off, mut on) = (FullConfig::default(), FullConfig::default());
    off.base.engine.http_compression = None;
    off.base.namespaces.insert("/".to_owned(), NamespaceConfig::default());
    on.websocket_compression = Some(Default::default());
    on.base.engine.cookie = Some(CookieConfig::default());
    on.base.engine.cors = Some(CorsConfig::default());
    let recovery = Some(super::RecoveryConfig::default());
    on.base.namespaces.insert("/".to_owned(), NamespaceConfig { recovery, ..Default::default() });
    let mut keys = Vec::new();
    for Row { path, .. } in [off, on].iter().flat_map(rows) {
        let key = path.join(".");
        if !keys.contains(&key) {
            keys.push(key);
        }
    }
    keys.extend(SECRETS.map(|key| format!("{key}_file")));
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

fn tree(full: &FullConfig) -> Value {
    let base = &full.base;
    let mut all = fields!(base => apps data_dir drain_delay drain_timeout drain_rate);
    if let (true, Value::Array(apps)) = (full.has_push_app, &mut all["apps"]) {
        apps.push("push".into());
    }
    all["node"] = fields!(base.node => name threads scheduling);
    all["node"]["threads"] = base.node.threads().into();

    all["listen"] = fields!(base.listen => address);
    all["listen"]["keep_alive"] = base.listen_options.keep_alive.listed();
    all["listen"]["proxy_protocol"] = json!(full.proxy_protocol);
    let tls = base.listen_options.tls.clone().unwrap_or_default();
    all["listen"]["tls"] = fields!(tls => certificate key);
    all["admin"] = fields!(base.admin => address);
    all["admin"]["token"] = base.admin_options.token.listed();
    all["limits"] = fields!(base.limits => connection_rate address_rate event_rate);

    let cluster = &base.cluster;
    all["cluster"] = fields!(cluster => address advertise seeds bootstrap_expect lease
        max_feature_level secret allow_plain);
    let tls = cluster.tls.clone().unwrap_or_default();
    all["cluster"]["tls"] = fields!(tls => ca certificate key);
    all["outbox"] = fields!(base.outbox => max_bytes max_packets policy);
    all["outbox"]["max_total_bytes"] = base.outbox.total_bytes().into();
    all["raft"] = fields!(base.raft => durability threads heartbeat_interval election_timeout_min
        election_timeout_max gather_interval propose_timeout max_queued_changes max_queued_bytes
        snapshot_interval replace_voter_after);
    let address = cluster.advertise.as_ref().unwrap_or(&cluster.address);
    all["raft"]["parcel_bytes"] = full.parcel_bytes.into();
    all["raft"]["threads"] = base.raft.own_threads(cluster, address).into();

    all["engine"] = json!(base.engine);
    all["engine"]["websocket_compression"] = json!(full.websocket_compression);
    for switch in ["cors", "cookie", "http_compression", "websocket_compression"] {
        if all["engine"][switch].is_null() {
            all["engine"][switch] = false.into();
        }
    }
    all["socketio"] = fields!(base.socketio => connect_timeout cleanup_empty_child_namespaces
        parser serve_client client_dir);
    all["session"] = fields!(base.session => sources secrets require_signed required max_age
        max_bytes auth_field query_parameter index);
    all["session"]["max_total_bytes"] = full.max_session_total_bytes.into();
    all["session"]["cookie"] =
        fields!(base.session.cookie => name path domain http_only same_site secure max_age);
    for (name, namespace) in &base.namespaces {
        let recovery =
            namespace.recovery.map(|it| fields!(it => max_age max_bytes skip_middlewares));
        all["namespaces"][name] = fields!(namespace => delivery);
        all["namespaces"][name]["recovery"] = recovery.into();
    }

    all["log"] = fields!(base.log => filter format);
    all["admin_ui"] = fields!(base.admin_ui => username password mode readonly dir);
    all["gateway"] = fields!(base.gateway => address keys redeliver worker_timeout
        no_worker_timeout max_workers max_pending_frames max_pending_bytes max_waiting_events
        max_waiting_bytes max_message_bytes max_data_bytes);
    all["gateway"]["placement"] = full.placement.listed();
    all["push"] = fields!(full.push => address keys max_body_bytes max_connections);
    all["auth"] = fields!(full.auth => namespaces secrets jwks issuer audience session_claims);
    all["auth"]["jwks"] = full.auth.jwks.as_deref().map(without_credentials).into();
    all
}

/// Hides the parts of a URL that may hold a password or a token.
fn without_credentials(url: &str) -> String {
    let Some((scheme, rest)) = url.split_once("://") else { return url.to_owned() };
    let (rest, query) = rest.split_once('?').map_or((rest, ""), |(rest, _)| (rest, "?…"));
    let (user, rest) = rest.rsplit_once('@').map_or(("", rest), |(_, rest)| ("…@", rest));
    format!("{scheme}://{user}{rest}{query}")
}

/// A value as the settings file has it.
trait Listed {
    fn listed(&self) -> Value;
}

macro_rules! listed {
    ($($type:ty),* => |$value:pat_param| $listed:expr) => {$(
        impl Listed for $type {
            fn listed(&self) -> Value {
                let $value = self;
                json!($listed)
            }
        }
    )*};
}

listed!(bool, u32, u64, usize, NonZeroUsize, String, SocketAddr, SameSite => |value| value);
listed!(Duration => |duration| format_duration(*duration).to_string());
listed!(PathBuf => |path| Some(path.to_string_lossy()).filter(|path| !path.is_empty()));
listed!(AdminToken, ClusterSecret, PushKey => |_| true);
listed!(Secret => |secret| (!secret.as_bytes().is_empty()).then_some(true));
listed!(App => |app| words(app, '-'));
listed!(AdminUiMode, DeliveryMode, Durability, LogFormat, OutboxPolicy, ParserChoice, Scheduling,
    SessionSource => |variant| words(variant, '_'));
listed!(Placement => |placement| match placement {
    Placement::Query(name) => format!("query:{name}"),
    Placement::Cookie(name) => format!("cookie:{name}"),
    Placement::Single | Placement::Namespace => words(placement, '_'),
});

impl<T: Listed> Listed for Option<T> {
    fn listed(&self) -> Value {
        self.as_ref().map_or(Value::Null, T::listed)
    }
}

impl<T: Listed> Listed for Vec<T> {
    fn listed(&self) -> Value {
        self.iter().map(T::listed).collect()
    }
}

/// Writes the variant `DropVolatile` as `drop_volatile`.
fn words(variant: &impl std::fmt::Debug, separator: char) -> String {
    let mut words = String::new();
    for letter in format!("{variant:?}").chars() {
        if letter.is_ascii_uppercase() && !words.is_empty() {
            words.push(separator);
        }
        words.push(letter.to_ascii_lowercase());
    }
    words
}
