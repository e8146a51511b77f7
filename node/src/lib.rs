//! Flotilla is a clustered Socket.IO server. One binary, started three times, is a cluster.
//!
//! ```no_run
//! use flotilla::prelude::*;
//!
//! fn chat(io: &Io) {
//!     io.of("/").on("say", async |io: Io, Data(text): Data<String>| {
//!         io.emit("said", &text); // to the clients of all nodes
//!     });
//! }
//!
//! fn main() -> std::process::ExitCode {
//!     flotilla::main(chat)
//! }
//! ```
//!
//! | To | Start at |
//! | --- | --- |
//! | write an application | [`server::Io`], or a dialect in [`apps`] |
//! | give handlers shared state | [`extractors`] |
//! | test it | [`testing`] |
//! | run it | [`main`], or [`Program`] for flags, a runtime or an HTTP server of your own |
//! | start and stop nodes yourself | [`node::Node`] |
//! | change settings | [`config::FullConfig`] |
//!
//! Paths that this documentation does not show are internals. `docs/ARCHITECTURE.md` explains
//! them.

pub mod application;
pub mod apps;
pub mod config;
pub mod extractors;
pub mod limits;
pub mod net;
pub mod node;
pub mod prelude;
pub mod scheduling;
pub mod server;
pub mod socketio;
pub mod telemetry;
pub mod testing;

// Internals, for the tests, the fuzzers, the benchmarks and the simulation. They can change.
#[doc(hidden)]
pub mod adapter;
#[doc(hidden)]
pub mod admin;
#[doc(hidden)]
pub mod backbone;
#[doc(hidden)]
pub mod engineio;
#[doc(hidden)]
pub mod metrics;
#[doc(hidden)]
pub mod raft;
#[doc(hidden)]
pub mod random;
#[doc(hidden)]
pub mod state;
#[doc(hidden)]
pub mod transport;

mod auth;
mod errors;
mod fairness;
mod interim_log;
mod peers;
mod program;
mod system;
mod ticks;

// In `server` or `prelude`, these common names would clash with the glob imports of programs.
pub use errors::ErrorKind;
pub use server::error::Error;

pub use program::{Program, ProgramResult, main};

/// Compiles the examples on these pages as documentation tests.
#[cfg(doctest)]
mod manual {
    #[doc = include_str!("../../README.md")]
    mod readme {}
    #[doc = include_str!("../../docs/server-api/program.md")]
    mod program {}
}
