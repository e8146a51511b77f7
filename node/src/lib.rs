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

// Without the feature for tests, nothing outside the crate reaches what `internals` exports.
#![cfg_attr(
    not(feature = "planted-bugs"),
    allow(unreachable_pub, unnameable_types, unused_imports)
)]

pub mod config;
#[cfg(feature = "planted-bugs")]
pub mod internals;
pub mod net;
pub mod node;
pub mod server;

mod adapter;
mod dialects;
mod gateway;
mod metrics;
mod operations;
mod program;
mod protocol;
mod public_paths;
mod push;
mod raft;
mod state;
mod transport;
mod util;

pub use protocol::socketio;
pub use public_paths::{application, apps, extractors, prelude, telemetry, testing};
pub use util::{limits, scheduling};

// In `server` or `prelude`, these common names would clash with the glob imports of programs.
pub use server::error::Error;
pub use util::errors::ErrorKind;

pub use program::{Program, ProgramResult, main};

/// Compiles the examples on these pages as documentation tests.
#[cfg(doctest)]
mod manual {
    #[doc = include_str!("../../README.md")]
    mod readme {}
    #[doc = include_str!("../../docs/rust/configuration-and-startup.md")]
    mod program {}
}
