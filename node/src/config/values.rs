//! Reads and shows the value of a setting by its type. No secret is shown.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::num::NonZeroUsize;
use std::path::PathBuf;
use std::time::Duration;

use figment::value::Value as Given;
use humantime_serde::re::humantime::format_duration;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use super::{
    AdminToken, AdminUiMode, App, ClusterSecret, ClusterTls, CompressionConfig, CookieConfig,
    CorsConfig, DeliveryMode, Durability, ListenTls, LogFormat, NamespaceConfig, OutboxPolicy,
    ParserChoice, Placement, PresenceNotify, PushKey, RecoveryConfig, SameSite, Scheduling,
    TransportKind, TrustProxy,
};
use crate::engineio::switch;
use crate::server::{Secret, SessionSource};

pub(super) type ReadResult<T> = Result<T, Box<figment::Error>>;

/// Returns an object with these fields of a struct, under their names.
macro_rules! fields {
    ($section:expr => $($field:ident)*) => {
        Value::from_iter([$((stringify!($field), $section.$field.listed())),*])
    };
}

/// The type of a setting.
pub(super) trait SettingValue: DeserializeOwned {
    const IS_LIST: bool = false;
    const IS_SECRET: bool = false;
    /// The words that leave an optional setting of this type unset.
    const WORDS_FOR_NONE: &[&str] = &[];

    /// The value as the settings file has it.
    fn listed(&self) -> Value;

    fn read(given: &Given) -> ReadResult<Self> {
        Ok(given.deserialize()?)
    }
}

pub(super) fn assign<T: SettingValue>(field: &mut T, given: &Given) -> ReadResult<()> {
    T::read(given).map(|value| *field = value)
}

/// Reads a text or a list of texts, for a setting whose field has only the first.
pub(super) fn assign_texts(
    first: &mut Option<String>,
    more: &mut Vec<String>,
    given: &Given,
) -> ReadResult<()> {
    if given.as_array().is_none_or(<[Given]>::is_empty) {
        return assign(first, given);
    }
    assign(more, given)?;
    *first = Some(more.remove(0));
    Ok(())
}

pub(super) fn listed_texts(first: Option<&str>, more: &[String]) -> Value {
    if more.is_empty() {
        return first.into();
    }
    first.into_iter().chain(more.iter().map(String::as_str)).collect()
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

/// For tables that may also be `true` or `false`.
macro_rules! switched {
    ($($table:ty),*) => {$(
        listed!(Option<$table> => |table| table.as_ref().map_or(json!(false), |it| json!(it)); {
            fn read(given: &Given) -> ReadResult<Self> {
                Ok(switch(given)?)
            }
        });
    )*};
}

listed!(bool, u32, u64, usize, NonZeroUsize, String, SocketAddr, SameSite, TransportKind, TrustProxy
    => |value| value);
listed!(Duration => |duration| format_duration(*duration).to_string(); {
    const WORDS_FOR_NONE: &[&str] = &["never", "off"];

    fn read(given: &Given) -> ReadResult<Self> {
        Ok(humantime_serde::deserialize(given)?)
    }
});
listed!(PathBuf => |path| Some(path.to_string_lossy()).filter(|path| !path.is_empty()));
secret!(AdminToken, ClusterSecret, PushKey => |_| true);
secret!(Secret => |secret| !secret.as_bytes().is_empty());
switched!(CompressionConfig, CookieConfig, CorsConfig);
listed!(Option<ListenTls> => |tls| fields!(tls.clone().unwrap_or_default() => certificate key));
listed!(Option<ClusterTls> => |tls| fields!(tls.clone().unwrap_or_default() => ca certificate key));
listed!(Option<RecoveryConfig> => |recovery| recovery.map_or(json!(false), recovery_fields); {
    fn read(given: &Given) -> ReadResult<Self> {
        Ok(switch(given)?)
    }
});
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

    fn read(given: &Given) -> ReadResult<Self> {
        if given.as_str().is_some_and(|word| T::WORDS_FOR_NONE.contains(&word.trim())) {
            return Ok(None);
        }
        given.to_empty().map_or_else(|| T::read(given).map(Some), |_| Ok(None))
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
