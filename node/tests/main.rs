//! Tests of one or several nodes in this process, with real clients.
//!
//! They are one program, because linking takes longer than most of the tests. A new file needs a
//! `mod` line in its folder. Put tests that need a separate process into `whole_process/`.

#![allow(clippy::unwrap_used, reason = "a test may panic")]

mod common;
mod dialects;
mod node;
mod project;
mod protocols;
mod server;
mod services;
mod transport;

use common::support;
