//! The services of the binary: the built-in applications, which the setting `apps` selects.

pub mod admin_ui;
#[doc(hidden)]
pub mod conformance;
pub mod gateway;
mod keys;
#[doc(hidden)]
pub mod push;
pub mod relay;
