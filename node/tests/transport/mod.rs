//! Tests HTTP, polling and WebSocket, and the options and hooks of Engine.IO.

mod compression;
mod embed;
mod engine_hooks;
mod engine_options;
pub(crate) mod header_fields;
mod isolation;
mod polling;
mod proxies;
mod relay;
mod upgrade;
mod websocket;
