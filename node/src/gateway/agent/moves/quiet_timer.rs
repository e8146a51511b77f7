//! With `gateway.one_process`, ends a worker's drain when its closes have stopped making progress.

use std::pin::Pin;
use std::task::Context;

use futures_util::FutureExt as _;
use tokio::time::Sleep;

use crate::gateway::agent::link::Link;
use crate::gateway::agent::routers::channels::Channels;
use crate::gateway::protocol::{WorkerCommand, WorkerFrame};

pub(crate) struct QuietTimer(pub(crate) Pin<Box<Sleep>>);

impl QuietTimer {
    /// Repeats `drain` when the closes have stopped making progress. The routers then wait no more.
    pub(crate) fn poll_closes(
        &mut self,
        link: &mut Link,
        channels: &mut Channels,
        context: &mut Context<'_>,
    ) {
        let has_passed = |deadline| {
            self.0.as_mut().reset(deadline);
            self.0.poll_unpin(context).is_ready()
        };
        if link.phase.take_quiet(has_passed) {
            let drain = WorkerFrame::new(r#"["drain"]"#, WorkerCommand::Drain);
            link.queue().together(|| {
                channels.pass_to_all(link, drain);
                channels.flush_replies(link);
            });
        }
    }
}
