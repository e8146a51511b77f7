//! Dialects in which applications can be written ([`api`], [`controllers`], [`routes`]), and the
//! services of the binary ([`gateway`], `push`, [`relay`], [`admin_ui`], `conformance`).

mod dialects;
mod services;

pub use dialects::{api, controllers, routes};
pub use services::{admin_ui, gateway, relay};
#[doc(hidden)]
pub use services::{conformance, push};
pub(crate) use services::{diagnostics, presence, rebalance, webhook};
