//! What the declaration of a setting says, and the macro that reads `config/table.rs`.
//!
//! A new setting is one field in the struct of its section, which has its default, and one row:
//!
//! ```text
//! /// What it means, as the manual says it
//! "cluster.max_wait" => base.cluster.max_wait,
//!     bounds = "up to `1h`", is_valid = |config| config.base.cluster.max_wait.as_secs() <= 3600;
//! ```
//!
//! The key then works in the file, as a variable and with `--set`, and `flotilla settings` lists it.
//! `config/manual_tests.rs` writes its row into docs/reference/configuration.md. The parts after the field's path
//! set fields of [`Setting`].

use serde_json::Value as Json;

use super::FullConfig;
use super::table::SETTINGS;
use super::values::SettingValue;

#[cfg_attr(not(test), expect(dead_code, reason = "a test writes the manual from some fields"))]
pub(super) struct Setting {
    pub(super) key: &'static str,
    pub(super) meaning: &'static str,
    /// The default in words, if its value says too little.
    pub(super) default: &'static str,
    /// The allowed values in words. If `is_valid` fails, the error says "must be" and this.
    pub(super) bounds: &'static str,
    pub(super) is_valid: fn(&FullConfig) -> bool,
    /// For an address to listen at: the port that it has if it names none.
    pub(super) port: Option<u16>,
    /// In the environment and in flags, commas separate the items of a list.
    pub(super) is_list: bool,
    /// A secret is never shown, and `KEY_file` names a file with its value.
    pub(super) is_secret: bool,
    /// The value in effect.
    pub(super) listed: fn(&FullConfig) -> Json,
}

impl Setting {
    /// `_field` only tells the type of the value.
    pub(super) fn new<T: SettingValue>(
        key: &'static str,
        meaning: &'static str,
        _field: fn(&FullConfig) -> &T,
        listed: fn(&FullConfig) -> Json,
    ) -> Self {
        Self {
            key,
            meaning,
            default: "",
            bounds: "",
            is_valid: |_| true,
            port: None,
            is_list: T::IS_LIST,
            is_secret: T::IS_SECRET,
            listed,
        }
    }
}

/// Defines [`SETTINGS`].
macro_rules! settings {
    ($(
        $(#[doc = $meaning:literal])+
        $key:literal => $field:ident $(.$inner:ident)*
        $(, $property:ident = $value:expr)*;
    )*) => {
        pub(super) static SETTINGS: std::sync::LazyLock<Vec<Setting>> =
            std::sync::LazyLock::new(|| vec![$({
                #[allow(unused_mut, reason = "many declarations have no further part")]
                let mut setting = Setting::new(
                    $key,
                    concat!($($meaning),+),
                    |config| &config.$field$(.$inner)*,
                    |config| config.$field$(.$inner)*.listed(),
                );
                $(setting.$property = $value;)*
                setting
            }),*]);
    };
}
pub(super) use settings;

pub(super) fn find(key: &str) -> Option<&'static Setting> {
    SETTINGS.iter().find(|setting| setting.key == key)
}

/// The keys whose values are secret.
pub(super) fn secrets() -> impl Iterator<Item = &'static str> {
    SETTINGS.iter().filter(|setting| setting.is_secret).map(|setting| setting.key)
}

pub(super) fn is_secret(key: &str) -> bool {
    find(key).is_some_and(|setting| setting.is_secret)
}

/// The lists inside of a table that is one setting.
pub(super) const INNER_LISTS: [&str; 3] =
    ["engine.cors.allowed_headers", "engine.cors.exposed_headers", "engine.cors.methods"];

pub(super) fn is_list(key: &str) -> bool {
    find(key).is_some_and(|setting| setting.is_list) || INNER_LISTS.contains(&key)
}

/// Whether a key is a number of bytes, which may be written with a unit.
pub(super) fn is_size(key: &str) -> bool {
    key.ends_with("_bytes")
}

/// The keys and sections directly below `prefix`, which is empty or ends with a dot.
pub(super) fn names_below(prefix: &str) -> Vec<&'static str> {
    let keys = SETTINGS.iter().filter_map(|setting| setting.key.strip_prefix(prefix));
    let mut names: Vec<_> = keys.filter_map(|key| key.split('.').next()).collect();
    // The keys of a section are declared together.
    names.dedup();
    names
}
