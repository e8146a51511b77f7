//! Shows the value of a setting by its type. No secret is shown.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::num::NonZeroUsize;
use std::path::PathBuf;
use std::time::Duration;

use humantime_serde::re::humantime::format_duration;
use serde_json::{Value, json};

use super::{
    AdminToken, AdminUiMode, App, ClusterSecret, ClusterTls, CompressionConfig, CookieConfig,
    CorsConfig, DeliveryMode, Durability, ListenTls, LogFormat, NamespaceConfig, OutboxPolicy,
    ParserChoice, Placement, PresenceNotify, PushKey, RecoveryConfig, SameSite, Scheduling,
    TransportKind, TrustProxy,
};
use crate::server::{Secret, SessionSource};

/// Returns an object with these fields of a struct, under their names.
macro_rules! fields {
    ($section:expr => $($field:ident)*) => {
        Value::from_iter([$((stringify!($field), $section.$field.listed())),*])
    };
}

/// The type of a setting.
pub(super) trait SettingValue {
    const IS_LIST: bool = false;
    const IS_SECRET: bool = false;

    /// The value as the settings file has it.
    fn listed(&self) -> Value;
}

macro_rules! listed {
    ($($type:ty),* => |$value:pat_param| $listed:expr) => {
        $(listed!($type => |$value| $listed; {});)*
    };
    ($type:ty => |$value:pat_param| $listed:expr; {$($item:item)*}) => {
        impl SettingValue for $type {
            $($item)*

            fn listed(&self) -> Value {
                let $value = self;
                json!($listed)
            }
        }
    };
}

/// For secrets, each with the test whether it is set.
macro_rules! secret {
    ($($type:ty),* => |$value:pat_param| $is_set:expr) => {$(
        listed!($type => |$value| $is_set.then_some(true); { const IS_SECRET: bool = true; });
    )*};
}

listed!(bool, u32, u64, usize, NonZeroUsize, String, SocketAddr, SameSite, TransportKind, TrustProxy
    => |value| value);
listed!(Duration => |duration| format_duration(*duration).to_string());
listed!(PathBuf => |path| Some(path.to_string_lossy()).filter(|path| !path.is_empty()));
secret!(AdminToken, ClusterSecret, PushKey => |_| true);
secret!(Secret => |secret| !secret.as_bytes().is_empty());
listed!(Option<CompressionConfig>, Option<CookieConfig>, Option<CorsConfig>
    => |table| table.as_ref().map_or(json!(false), |it| json!(it)));
listed!(Option<ListenTls> => |tls| fields!(tls.clone().unwrap_or_default() => certificate key));
listed!(Option<ClusterTls> => |tls| fields!(tls.clone().unwrap_or_default() => ca certificate key));
listed!(Option<RecoveryConfig> => |recovery| recovery.map_or(json!(false), recovery_fields));
listed!(BTreeMap<String, NamespaceConfig> => |namespaces| Value::from_iter(
    namespaces.iter().map(|(name, NamespaceConfig { delivery, recovery })| {
        (name, json!({"delivery": delivery.listed(), "recovery": recovery.map(recovery_fields)}))
    })
));
listed!(App => |app| words(app, '-'));
listed!(AdminUiMode, DeliveryMode, Durability, LogFormat, OutboxPolicy, ParserChoice,
    PresenceNotify, Scheduling, SessionSource => |variant| words(variant, '_'));
listed!(Placement => |placement| match placement {
    Placement::Query(name) => format!("query:{name}"),
    Placement::Cookie(name) => format!("cookie:{name}"),
    Placement::Single | Placement::Namespace => words(placement, '_'),
});

impl<T: SettingValue> SettingValue for Option<T> {
    const IS_SECRET: bool = T::IS_SECRET;

    fn listed(&self) -> Value {
        self.as_ref().map_or(Value::Null, T::listed)
    }
}

impl<T: SettingValue> SettingValue for Vec<T> {
    const IS_LIST: bool = true;
    const IS_SECRET: bool = T::IS_SECRET;

    fn listed(&self) -> Value {
        self.iter().map(T::listed).collect()
    }
}

fn recovery_fields(recovery: RecoveryConfig) -> Value {
    fields!(recovery => max_age max_bytes skip_middlewares)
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
