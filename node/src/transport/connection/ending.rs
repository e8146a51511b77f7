//! Ends a connection. `ConnectionTask::end` logs and counts the reason, closes the outbox and tells
//! the handler. Then `end_websocket` or `end_polling` closes the transport.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;
use tokio_tungstenite::tungstenite::protocol::frame::coding::CloseCode;
use tracing::debug;

use super::connection_registry::RegistryGuard;
use super::{ActiveTransport, ConnectionTask};
use crate::adapter::{Encoded, Outbox};
use crate::engineio::{CloseReason, Packet};
use crate::metrics;
use crate::transport::polling::last_poll::{LastPoll, LastPollStep};
use crate::transport::polling::{Polling, PollingCommand, PollingEvent, PostAnswer};
use crate::transport::shutdown::ShutdownPhases;
use crate::transport::websocket::{WebSocket, encoded};

/// How the connection ends.
#[derive(Clone, Copy, Debug)]
pub(super) struct Ending {
    pub(super) reason: CloseReason,
    /// Queued packets are sent first. True for draining and for a close through the outbox, which
    /// includes violations of Socket.IO. False for a slow consumer and for each `CloseCause`.
    pub(super) is_orderly: bool,
    /// The code in the WebSocket's close frame. The official server sends none.
    pub(super) code: Option<CloseCode>,
}

/// A client closes its connection by a POST. Clients always keep a poll open, but that poll may
/// arrive after the POST. This is how long the POST waits for it. The official server has one
/// thread, and so sees both requests in order.
const POLL_GRACE: Duration = Duration::from_millis(200);

/// How long a client may take to fetch its queued packets.
pub(super) const FLUSH_TIMEOUT: Duration = Duration::from_secs(30);

/// Closes the WebSocket. If the end is orderly, the client gets its queued packets first.
pub(super) async fn end_websocket(mut websocket: WebSocket, outbox: &Outbox, ending: Ending) {
    if websocket.is_stalled() && !ending.is_orderly {
        return websocket.abort();
    }
    let mut queued = VecDeque::new();
    outbox.take_pending(&mut queued);
    if ending.is_orderly {
        websocket.writer.pending.extend(queued);
    }
    websocket.close(ending.code, Instant::now() + FLUSH_TIMEOUT).await;
}

/// Answers the open poll with a close packet. If the end is orderly, the client first gets its
/// queued packets in other polls.
pub(super) async fn end_polling(
    mut polling: Box<Polling>,
    outbox: &Outbox,
    registration: RegistryGuard,
    phases: &ShutdownPhases,
    ending: Ending,
) {
    drop(polling.take_probe());
    let mut queued = std::mem::take(&mut polling.pending);
    let mut pushed = VecDeque::new();
    outbox.take_pending(&mut pushed);
    queued.extend(pushed);
    if !ending.is_orderly {
        queued.clear();
        let is_client_close = ending.reason == CloseReason::TransportClose;
        if let Some(post) = polling.take_post().filter(|_| is_client_close) {
            let _ = tokio::time::timeout(POLL_GRACE, next_poll(&mut polling)).await;
            drop(registration);
            polling.answer_poll(queued, Some(&encoded(&Packet::Noop)), Instant::now());
            let _ = post.answer.send(PostAnswer::Taken);
            return;
        }
    } else {
        polling.answer_post(PostAnswer::Taken);
        let is_shutdown = ending.reason == CloseReason::ServerShutdown;
        let flush_timeout = if is_shutdown { phases.last_poll_timeout() } else { FLUSH_TIMEOUT };
        let flushed = flush_polling(&mut polling, &mut queued, flush_timeout);
        phases.until_forced(phases.until_polling_ends(flushed)).await;
    }
    drop(registration);
    let close = encoded(&Packet::Close);
    polling.answer_poll(queued, Some(&close), Instant::now());
}

/// Sends the queued packets, and waits until a poll is open for the close packet.
async fn flush_polling(
    polling: &mut Polling,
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
            LastPollStep::SendQueued => polling.answer_poll(std::mem::take(queued), None, now),
            LastPollStep::WaitUntil(deadline) => {
                if tokio::time::timeout_at(deadline, next_poll(polling)).await.is_err() {
                    return;
                }
            }
            // A poll that had to be awaited gets a noop before the close packet.
            LastPollStep::Close => return queued.push_back(encoded(&Packet::Noop)),
        }
    }
}

/// Waits for a poll. The client may also post, because it does not know yet that the connection has
/// ended.
async fn next_poll(polling: &mut Polling) {
    while !polling.has_poll() {
        match poll_fn(|context| polling.poll_event(context, true)).await {
            PollingEvent::Command(PollingCommand::Poll(answer)) => polling.open_poll(answer),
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
    /// Makes the task end the connection. Only the first call has an effect.
    pub(super) fn end_with(&mut self, ending: Ending) {
        self.ending.get_or_insert(ending);
    }

    fn log_close(&self, reason: CloseReason) {
        // A close through the outbox may have come first, for another reason.
        let cause = self.core.close_cause().filter(|cause| cause.reason() == reason);
        let cause = cause.map(tracing::field::display);
        debug!(sid = %self.registration.sid(), %reason, cause, "connection closed");
    }

    /// The last step of every connection.
    pub(super) async fn end(mut self: Box<Self>, ending: Ending) {
        self.log_close(ending.reason);
        metrics::connection_closed(ending.reason.as_str());
        // From now on the outbox drops all packets, because nobody can receive them.
        self.outbox.close(ending.reason);
        let is_draining = ending.is_orderly && self.outbox.is_asked_to_end();
        if is_draining {
            self.drain_input().await;
        }
        self.core.close(ending.reason);
        self.call_handler(|handler| handler.handle_close(ending.reason));
        let Self { transport, outbox, registration, handler, .. } = *self;
        drop(handler);
        let phases = registration.phases();
        match transport {
            ActiveTransport::Polling(mut polling) if is_draining => {
                drop(registration);
                polling.answer_poll(
                    VecDeque::new(),
                    Some(&encoded(&Packet::Close)),
                    Instant::now(),
                );
            }
            ActiveTransport::Polling(polling) => {
                end_polling(polling, &outbox, registration, &phases, ending).await;
            }
            ActiveTransport::WebSocket(websocket) => {
                drop(registration);
                phases.until_forced(end_websocket(websocket, &outbox, ending)).await;
            }
        }
    }
}
