//! The clients' side of the gateway: gives each connection of this node to a worker.
//!
//! The router in `routing/` makes all decisions, and `shell.rs` performs its actions on sockets.
//! The other files feed the router: `handshake_check.rs` and `server_hooks.rs` with what clients do,
//! `remote_workers.rs` with
//! the replies from other nodes, and `placing.rs` with the workers of placement keys.

mod awaited_ends;
mod balancer_retries;
mod checking_worker;
mod dropped_events;
mod ended_addresses;
mod handshake_check;
mod item_writer;
mod outbox_reports;
mod placing;
mod presence_workers;
mod remote_workers;
mod returning_clients;
mod routing;
mod server_hooks;
mod shell;
mod socket_handle;
mod unreached_workers;
mod waiting_questions;

pub(super) use remote_workers::RemoteWorkers;
pub(super) use returning_clients::ReturningClients;
pub(crate) use routing::WorkerNamespaces;
pub(super) use routing::{EndOrder, Facts, Item, Router, WorkerChoice, WorkerId, WorkerQuestion};
pub(super) use server_hooks::add_parent;
pub(super) use shell::{RouterShell, Signals};
