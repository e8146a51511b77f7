//! The keys of the sections `[listen]` and `[admin]` beyond the address. Also takes the keys of
//! `full_config.rs` out of the settings.
//!
//! Programs for version 0.1.0 write `ListenConfig { address }` and `AdminConfig { address }`. They
//! would not compile if these types had more fields. So the other keys have types of their own,
//! and each section is read in two parts.

use std::time::Duration;

use figment::value::{Dict, Value};
use serde::Deserialize;

use super::admin_token::AdminToken;
use crate::net::ListenTls;
use crate::transport::KEEP_ALIVE;

/// Keys by their section. The section `""` is the top level.
type Keys = [(&'static str, &'static [&'static str])];

/// The keys of [`SectionOptions`].
pub(super) const OPTION_KEYS: &Keys = &[("listen", &["keep_alive", "tls"]), ("admin", &["token"])];

/// The keys that only a `FullConfig` has.
pub(super) const NEWER_KEYS: &Keys = &[
    ("", &["push", "auth"]),
    ("engine", &["websocket_compression"]),
    ("listen", &["proxy_protocol"]),
    ("raft", &["parcel_bytes"]),
    ("gateway", &["placement"]),
    ("session", &["max_total_bytes"]),
];

/// The settings of the client port, beyond its address.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct ListenOptions {
    /// How long an HTTP connection may be idle between two requests.
    #[serde(with = "humantime_serde")]
    pub keep_alive: Duration,
    /// The certificate for clients. Without it, clients connect by `http` and `ws`.
    pub tls: Option<ListenTls>,
}

impl Default for ListenOptions {
    fn default() -> Self {
        Self { keep_alive: KEEP_ALIVE, tls: None }
    }
}

/// The settings of the admin port, beyond its address.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct AdminOptions {
    /// Requests that change something must carry this token.
    pub token: Option<AdminToken>,
}

/// The keys of `[listen]` and `[admin]` other than `address`.
#[derive(Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub(super) struct SectionOptions {
    pub(super) listen: ListenOptions,
    pub(super) admin: AdminOptions,
}

/// Removes these keys from the settings, and returns them.
pub(super) fn take(settings: &mut Value, keys: &Keys) -> Value {
    let mut taken = Dict::new();
    if let Value::Dict(_, sections) = settings {
        for &(section, keys) in keys {
            if section.is_empty() {
                taken.extend(keys.iter().filter_map(|key| sections.remove_entry(*key)));
            } else if let Some(Value::Dict(_, entries)) = sections.get_mut(section) {
                let found = keys.iter().filter_map(|key| entries.remove_entry(*key));
                taken.insert(section.to_owned(), Value::from(found.collect::<Dict>()));
            }
        }
    }
    Value::from(taken)
}

/// Removes `push` from `apps`, which `App` cannot have. Returns whether it was there.
pub(super) fn take_push_app(settings: &mut Value) -> bool {
    let Value::Dict(_, sections) = settings else { return false };
    let Some(Value::Array(_, apps)) = sections.get_mut("apps") else { return false };
    let is_push =
        |app: &mut Value| app.as_str().is_some_and(|app| app.trim().eq_ignore_ascii_case("push"));
    apps.extract_if(.., is_push).count() > 0
}

/// The keys that [`take`] removes from a section, for the error about an unknown key.
pub(super) fn keys_of(section: &str) -> Vec<&'static str> {
    let all = OPTION_KEYS.iter().chain(NEWER_KEYS);
    all.filter(|(name, _)| *name == section).flat_map(|(_, keys)| keys.iter().copied()).collect()
}
