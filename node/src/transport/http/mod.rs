//! Serves HTTP: accepts streams, and answers each request.

pub(super) mod answer;
mod ask_application;
pub(super) mod body;
pub(super) mod compression;
pub(super) mod cookie;
pub(super) mod cors;
pub(super) mod listener;
mod open;
pub(super) mod proxy_protocol;
mod routes;
pub(super) mod stream;
pub(super) mod stream_pacer;
mod worker_proxy;
