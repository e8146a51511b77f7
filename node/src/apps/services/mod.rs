//! The services of the binary: the built-in applications, which the setting `apps` selects.

pub mod admin_ui;
#[doc(hidden)]
pub mod conformance;
pub(crate) mod diagnostics;
pub mod gateway;
mod keys;
pub(crate) mod presence;
#[doc(hidden)]
pub mod push;
pub(crate) mod rebalance;
pub mod relay;
pub(crate) mod webhook;
