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

pub mod config;
pub mod node;
pub mod prelude;
pub mod server;

pub use node::{application, telemetry, testing};
pub use protocol::socketio;
pub use server::extractors;
pub use util::{limits, net, scheduling};

/// The dialects in which applications can be written, and the built-in applications.
pub mod apps {
    pub use crate::dialects::{api, controllers, routes};
    pub use crate::node::demo::{conformance, relay};
    pub use crate::operations::admin_ui;
    pub use crate::{gateway, push};
}

// Internals, for the tests, the fuzzers, the benchmarks and the simulation. They can change.
#[doc(hidden)]
pub mod adapter;
#[doc(hidden)]
pub mod gateway;
#[doc(hidden)]
pub mod push;
#[doc(hidden)]
pub mod raft;
#[doc(hidden)]
pub mod state;
#[doc(hidden)]
pub mod transport;
#[doc(hidden)]
pub use {adapter::backbone, protocol::engineio, util::metrics, util::random};

mod dialects;
mod operations;
mod program;
mod protocol;
mod util;

// In `server` or `prelude`, these common names would clash with the glob imports of programs.
pub use server::error::Error;
pub use util::errors::ErrorKind;

pub use program::{Program, ProgramResult, main};

/// Compiles the examples on these pages as documentation tests.
#[cfg(doctest)]
mod manual {
    #[doc = include_str!("../../README.md")]
    mod readme {}
    #[doc = include_str!("../../docs/server-api/program.md")]
    mod program {}
}
