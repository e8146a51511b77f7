//! Tests that look at the whole process, such as its metrics or threads. Only one of them runs at a
//! time.

#![allow(clippy::unwrap_used, reason = "a test may panic")]

mod api_encodes;
mod backpressure;
#[path = "../common/mod.rs"]
mod common;
mod controllers_application;
mod ended_runtime;
mod refusals;
mod replay;
mod run;

use tokio::sync::{Mutex, MutexGuard};

/// Waits until no other test runs. Each test keeps the guard until it ends.
pub(crate) async fn turn() -> MutexGuard<'static, ()> {
    static TURN: Mutex<()> = Mutex::const_new(());
    TURN.lock().await
}
