//! Dialects in which applications can be written (`api`, `controllers`, `routes`), and the
//! built-in applications (`gateway`, `push`, `relay`, `admin_ui`, `conformance`).
//!
//! The attribute macros of the dialects are in `node/macros`.

pub mod admin_ui;
pub mod api;
mod by_type;
#[doc(hidden)]
pub mod conformance;
pub mod controllers;
pub mod gateway;
mod keys;
#[doc(hidden)]
pub mod push;
pub mod relay;
pub mod routes;
