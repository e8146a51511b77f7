//! Dialects in which applications can be written. Their attribute macros are in `node/macros`.

pub mod api;
mod by_type;
pub mod controllers;
mod hidden_cause;
pub mod routes;
