//! Ends a connection.
//!
//! 1. Every cause goes to [`ConnectionTask::end_because`]. `end_rules.rs` decides what happens to
//!    the packets that are under way.
//! 2. [`ConnectionTask::end`] logs and counts the reason, closes the outbox and tells the handler.
//!    If the node stops, `draining.rs` first handles the last input.
//! 3. `end_websocket` or `end_polling` closes the transport.

mod close_log;
mod draining;
pub(super) mod end_rules;

use std::collections::VecDeque;
use std::future::poll_fn;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use super::connection_registry::RegistryGuard;
use super::{ActiveTransport, ConnectionTask};
use crate::adapter::{Encoded, Outbox};
use crate::engineio::{CloseCause, CloseReason, Packet};
use crate::metrics;
use crate::transport::polling::last_poll::{LastPoll, LastPollStep};
use crate::transport::polling::{Polling, PollingCommand, PollingEvent, PostAnswer};
use crate::transport::websocket::{WebSocket, encoded};
use end_rules::{ConnectionStage, EndMode, close_code};

/// A client closes its connection by a POST. Clients always keep a poll open, but that poll may
/// arrive after the POST. This is how long the POST waits for it. The official server has one
/// thread, and so sees both requests in order.
const POLL_GRACE: Duration = Duration::from_millis(200);

/// How long a client may take to fetch its queued packets.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(30);

async fn end_websocket(
    mut websocket: WebSocket,
    outbox: &Outbox,
    cause: CloseCause,
    mode: EndMode,
) {
    let flush_by = Instant::now() + FLUSH_TIMEOUT;
    let can_close = match mode {
        EndMode::Abort => {
            outbox.take_pending(&mut VecDeque::new());
            outbox.mark_writable(false);
            !websocket.is_stalled()
        }
        EndMode::Flush | EndMode::LastInput => websocket.flush_outbox(outbox, flush_by).await,
    };
    if can_close { websocket.close(close_code(cause), flush_by).await } else { websocket.abort() }
}

/// Answers the last poll with a close packet, or with a noop if the client itself has closed.
async fn end_polling(
    mut polling: Box<Polling>,
    outbox: &Outbox,
    registration: RegistryGuard,
    reason: CloseReason,
    mode: EndMode,
) {
    drop(polling.take_probe());
    let mut queued = std::mem::take(&mut polling.pending);
    let mut pushed = VecDeque::new();
    outbox.take_pending(&mut pushed);
    queued.extend(pushed);
    match mode {
        EndMode::Abort => {
            queued.clear();
            let is_client_close = reason == CloseReason::TransportClose;
            if let Some(post) = polling.take_post().filter(|_| is_client_close) {
                let _ = tokio::time::timeout(POLL_GRACE, next_http_poll(&mut polling)).await;
                drop(registration);
                polling.answer_poll(queued, Some(&encoded(&Packet::Noop)), Instant::now());
                let _ = post.answer.send(PostAnswer::Taken);
                return;
            }
        }
        EndMode::Flush => {
            polling.answer_post(PostAnswer::Taken);
            let phases = registration.phases();
            let is_shutdown = reason == CloseReason::ServerShutdown;
            let timeout = if is_shutdown { phases.last_poll_timeout() } else { FLUSH_TIMEOUT };
            let flushed = flush_polling(&mut polling, outbox, &mut queued, timeout);
            let flushed = outbox.until_discarded(flushed);
            phases.until_cut_off(phases.until_polling_ends(flushed)).await;
        }
        // `handle_last_input` has waited for the polls already.
        EndMode::LastInput => queued.clear(),
    }
    drop(registration);
    let close = encoded(&Packet::Close);
    polling.answer_poll(queued, Some(&close), Instant::now());
}

/// Sends the queued packets, and waits until a poll is open for the close packet.
async fn flush_polling(
    polling: &mut Polling,
    outbox: &Outbox,
    queued: &mut VecDeque<Arc<Encoded>>,
    timeout: Duration,
) {
    if polling.has_poll() && queued.is_empty() {
        return;
    }
    let mut last_poll = LastPoll::new(timeout, Instant::now());
    loop {
        let now = Instant::now();
        match last_poll.next_step(polling.has_poll(), queued.len(), now) {
            LastPollStep::SendQueued => {
                polling.answer_poll(std::mem::take(queued), None, now);
                outbox.mark_writable(false);
            }
            LastPollStep::WaitUntil(deadline) => {
                if tokio::time::timeout_at(deadline, next_http_poll(polling)).await.is_err() {
                    return;
                }
            }
            // A poll that had to be awaited gets a noop before the close packet, as with the
            // official server.
            LastPollStep::Close => return queued.push_back(encoded(&Packet::Noop)),
        }
    }
}

/// Waits for a poll. The client may also post, because it does not know yet that the connection
/// has ended.
async fn next_http_poll(polling: &mut Polling) {
    while !polling.has_poll() {
        match poll_fn(|context| polling.poll_event(context, true)).await {
            PollingEvent::Command(PollingCommand::Poll(answer)) => polling.open_http_poll(answer),
            PollingEvent::Command(PollingCommand::Post(post)) => {
                polling.open_post(post);
                polling.answer_post(PostAnswer::Taken);
            }
            PollingEvent::Command(PollingCommand::WebSocket(_) | PollingCommand::EndPoll)
            | PollingEvent::PostBody(_)
            | PollingEvent::PollAborted
            | PollingEvent::NewProbe(_) => {}
        }
    }
}

impl ConnectionTask {
    /// Stops the input, and makes the task end the connection. Only the first cause counts.
    pub(super) fn end_because(&mut self, cause: impl Into<CloseCause>) {
        // The core may have found a cause whose output the task has not handled yet.
        let cause = self.core.close_cause().unwrap_or_else(|| cause.into());
        let mode = EndMode::of(cause, self.outbox.is_asked_to_end());
        if mode == EndMode::Abort {
            // The core then ignores the remaining packets of a POST.
            self.core.close_because(cause);
        }
        self.stage = self.stage.after(cause, mode);
    }

    /// The last step of every connection.
    pub(super) async fn end(mut self: Box<Self>, cause: CloseCause, mode: EndMode) {
        let reason = cause.reason();
        if cause.concerns_operator() {
            // The log may show the sid at level `info`, so requests must not be able to use it any
            // more. These causes abort the connection, which therefore needs no further poll.
            self.registration.unregister();
        }
        self.log_close(cause);
        metrics::connection_closed(reason.as_str());
        // From now on the outbox drops new packets. The queued ones stay in it.
        self.outbox.close(reason);
        if mode == EndMode::LastInput {
            self.stage = ConnectionStage::LastInput;
            self.handle_last_input().await;
        }
        self.stage = ConnectionStage::Closed;
        self.call_handler(|handler| handler.handle_close(reason));
        let Self { transport, outbox, registration, handler, .. } = *self;
        drop(handler);
        match transport {
            ActiveTransport::Polling(polling) => {
                end_polling(polling, &outbox, registration, reason, mode).await;
            }
            ActiveTransport::WebSocket(websocket) => {
                let phases = registration.phases();
                let _flushing = registration.into_flushing(&outbox);
                phases.until_cut_off(end_websocket(websocket, &outbox, cause, mode)).await;
            }
        }
    }
}
