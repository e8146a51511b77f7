//! Tests a node as its operator sees it: settings, logs, limits, encryption, start and stop.

pub(crate) mod disconnect_logs;
pub(crate) mod drain;
mod drain_handlers;
mod encryption;
mod init;
mod limits;
mod logger;
mod open_files;
mod reload;
mod settings;
mod single_node;
