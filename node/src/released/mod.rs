//! What exists only for programs of the releases: closed types, and the functions that name them.
//!
//! The node runs on open types. The code here keeps the public paths of the releases, and converts
//! at the call. Other parts name this module only to export its items under these paths.
//!
//! - `changes`: changes and proposals, and the functions that take or return them.
//! - `effects`: effects and outcomes, and the function that applies a proposal.
//! - `receipts`: the answers to proposed changes.
//! - `deliveries`: the subscription to the effects of a namespace.
//! - `gauges`: the gauges of a node, and the exporter that takes them.
//! - `config`: loads the settings of programs that know only `Config`.
//! - `old_names`: the names that methods and values had in version 0.1.0.

/// Converts a value from one enum to another. The listed variants are the same in both, and the
/// arms after them convert the rest.
macro_rules! convert {
    ($value:expr, $from:ident => $to:ident, [$($variant:ident $fields:tt,)*] $($arms:tt)*) => {
        match $value {
            $($from::$variant $fields => $to::$variant $fields,)*
            $($arms)*
        }
    };
}

pub(crate) mod changes;
mod config;
pub(crate) mod deliveries;
pub(crate) mod effects;
pub(crate) mod gauges;
mod old_names;
pub(crate) mod receipts;
#[cfg(test)]
mod tests;
