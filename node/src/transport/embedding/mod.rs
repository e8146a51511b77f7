//! Connects the transport with the HTTP of an application: hooks, pages, and the application's own
//! server.

pub(crate) mod either_response;
pub(super) mod engine_hooks;
pub(super) mod layer;
pub(super) mod pages;
