//! The keys of the sections `[listen]` and `[admin]` beyond the address.
//!
//! Programs for version 0.1.0 write `ListenConfig { address }` and `AdminConfig { address }`. They
//! would not compile if these types had more fields. So the other keys have types of their own,
//! and each section is read in two parts.

use std::time::Duration;

use figment::value::{Dict, Value};
use serde::Deserialize;

use crate::admin::AdminToken;
use crate::net::ListenTls;
use crate::transport::KEEP_ALIVE;

/// The keys that [`take`] takes out of each section.
const KEYS: [(&str, &[&str]); 2] = [("listen", &["keep_alive", "tls"]), ("admin", &["token"])];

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

/// Removes the keys of [`SectionOptions`] from the settings, and returns them.
pub(super) fn take(settings: &mut Value) -> Value {
    let mut taken = Dict::new();
    if let Value::Dict(_, sections) = settings {
        for (section, keys) in KEYS {
            if let Some(Value::Dict(_, entries)) = sections.get_mut(section) {
                let found = keys.iter().filter_map(|key| entries.remove_entry(*key));
                taken.insert(section.to_owned(), Value::from(found.collect::<Dict>()));
            }
        }
    }
    Value::from(taken)
}

/// The keys that [`take`] removes from a section, for the error about an unknown key.
pub(super) fn keys_of(section: &str) -> &'static [&'static str] {
    KEYS.iter().find(|(name, _)| *name == section).map_or(&[], |(_, keys)| *keys)
}
