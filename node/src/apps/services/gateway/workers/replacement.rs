//! Decides when a link ends that its worker has replaced. The messages that wait in its stream are
//! older than those of the new link, so the agent reads them first.

use std::pin::Pin;
use std::task::Context;
use std::time::Duration;

use futures_util::FutureExt as _;
use tokio::time::{Instant, Sleep, sleep};

/// One read that finds nothing proves no end: after a pause, the runtime may not have looked at the
/// socket yet. It does so before it fires a timer.
const QUIET: Duration = Duration::from_millis(20);

/// Has a timer once the worker has another link.
#[derive(Default)]
pub(super) struct Replacement(Option<Pin<Box<Sleep>>>);

impl Replacement {
    pub(super) fn note(&mut self) {
        self.0.get_or_insert_with(|| Box::pin(sleep(QUIET)));
    }

    pub(super) fn is_noted(&self) -> bool {
        self.0.is_some()
    }

    pub(super) fn note_message(&mut self) {
        if let Some(timer) = &mut self.0 {
            timer.as_mut().reset(Instant::now() + QUIET);
        }
    }

    /// Whether the link is replaced, and its messages have stopped.
    pub(super) fn is_complete(&mut self, context: &mut Context<'_>) -> bool {
        self.0.as_mut().is_some_and(|timer| timer.poll_unpin(context).is_ready())
    }
}
