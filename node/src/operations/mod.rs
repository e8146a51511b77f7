//! The services for operators: `explain`, `watch` and the status, rebalancing, and the admin UI.

pub mod admin_ui;
pub(crate) mod diagnostics;
pub(crate) mod rebalance;
