//! The clients' side of the gateway: gives each connection of this node to a worker.
//!
//! The router in `core/` makes all decisions, and `shell.rs` performs its actions on sockets.
//! The other files feed the router: `handshake_check.rs` and `hooks.rs` with what clients do,
//! `remote_workers.rs` with
//! the replies from other nodes, and `placing.rs` with the workers of placement keys.

mod awaited_ends;
mod balancer_retries;
mod checking_worker;
mod core;
mod dropped_events;
mod ended_addresses;
mod handshake_check;
mod hooks;
mod item_writer;
mod outbox_reports;
mod placing;
mod presence_workers;
mod remote_workers;
mod returning_clients;
mod shell;
mod socket_handle;
mod unreached_workers;
mod waiting_questions;

pub(crate) use self::core::WorkerNamespaces;
pub(super) use self::core::{
    EndOrder, Facts, Item, Router, WorkerChoice, WorkerId, WorkerQuestion,
};
pub(super) use hooks::add_parent;
pub(super) use remote_workers::RemoteWorkers;
pub(super) use returning_clients::ReturningClients;
pub(super) use shell::{RouterShell, Signals};
