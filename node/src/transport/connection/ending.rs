//! Ends a connection.
//!
//! 1. Every cause goes to [`ConnectionTask::end_because`]. `end_rules.rs` decides what happens to
//!    the packets that are under way.
//! 2. [`ConnectionTask::end`] logs and counts the reason, closes the outbox and tells the handler.
//!    For a planned cause, `planned_close.rs` first handles the last input. If the client has left,
//!    `await_admission` first saves its early events.
//! 3. `end_websocket` or `end_polling` closes the transport. Events that still arrive are counted.
//!
//! To find who has closed a connection, search for the logged variant of `CloseCause` or
//! `ServerCause`. `planned_close.rs` keeps the last events of a client. When many connections end
//! at once, `end_turns.rs` and `adapter/socket_ends.rs` pace them.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use tokio::time::{Instant, timeout_at};
use tracing::{Level, debug, enabled, event};

use super::connection_registry::RegistryGuard;
use super::end_rules::{ConnectionStage, EndMode, closing};
use super::{ActiveTransport, ConnectionTask};
use crate::adapter::{Encoded, Outbox};
use crate::metrics;
use crate::protocol::engineio::{CloseCause, CloseReason, DISCONNECTS_TARGET, Packet, ServerCause};
use crate::state::SocketId;
use crate::transport::connection_handler::Handshake;
use crate::transport::late_input::LateInput;
use crate::transport::polling::last_poll::{LastPoll, LastPollStep};
use crate::transport::polling::{Polling, PollingCommand, PollingEvent, PostAnswer};
use crate::transport::websocket::frames::Frame;
use crate::transport::websocket::{CLOSE_TIMEOUT, WebSocket, encoded};

/// A client closes its connection by a POST. Clients always keep a poll open, but that poll may
/// arrive after the POST. This is how long the POST waits for it. The official server has one
/// thread, and so sees both requests in order.
const POLL_GRACE: Duration = Duration::from_millis(200);

/// How long a client may take to fetch its queued packets.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(30);

/// How long a closing connection waits for an upgrade that is under way.
const UPGRADE_GRACE: Duration = Duration::from_secs(5);

/// How long the events of a client that has left wait until their namespace accepts it.
const ADMISSION_TIMEOUT: Duration = Duration::from_secs(10);

/// A connection can have thousands of sockets. The line names this many.
const MAX_SOCKETS: usize = 8;

/// The log line `connection closed`, which `docs/operations/troubleshooting.md#why-was-a-client-disconnected`
/// explains.
struct CloseLine {
    is_info: bool,
    sid: String,
    cause: CloseCause,
    sockets: String,
    address: Option<String>,
    transport: &'static str,
    age: Option<Duration>,
}

impl CloseLine {
    fn write(&self) {
        // The level of an event must be a constant.
        macro_rules! log_at {
            ($level:expr) => {
                event!(
                    target: DISCONNECTS_TARGET,
                    $level,
                    sid = %self.sid,
                    reason = %self.cause.reason(),
                    cause = %self.cause,
                    sockets = %self.sockets,
                    address = self.address.as_ref().map(display),
                    transport = %self.transport,
                    age = self.age.map(debug),
                    "connection closed"
                )
            };
        }
        if self.is_info {
            log_at!(Level::INFO);
        } else {
            log_at!(Level::DEBUG);
        }
    }
}

impl ConnectionTask {
    /// Stops the input, and makes the task end the connection. Only the first cause counts.
    pub(super) fn end_because(&mut self, cause: impl Into<CloseCause>) {
        // The core may have found a cause whose output the task has not handled yet.
        let cause = self.core.close_cause().unwrap_or_else(|| cause.into());
        let mode = EndMode::of(cause);
        if mode == EndMode::Abort {
            // The core then ignores the remaining packets of a POST.
            self.core.close_because(cause);
        }
        self.stage = self.stage.after(cause, mode);
    }

    /// The last step of every connection.
    pub(super) async fn end(mut self: Box<Self>, cause: CloseCause, mut mode: EndMode) {
        if cause.has_client_left() && self.handler.paces_ends() {
            self.registration.end_turns().take().await;
        }
        if cause.has_client_left() && self.awaits_admission() {
            Box::pin(self.await_admission(cause)).await;
        }
        let reason = cause.reason();
        let mut line = self.close_line(cause);
        // The log may show the sid at level `info`, so requests must not be able to use it any
        // more. An aborted connection needs no further poll. Otherwise, the line waits for the end.
        let last_line = line.take_if(|_| cause.concerns_operator() && mode != EndMode::Abort);
        if cause.concerns_operator() && mode == EndMode::Abort {
            self.registration.unregister();
        }
        if let Some(line) = line {
            line.write();
        }
        metrics::connection_closed(reason.as_str());
        if cause == ServerCause::Rebalanced.into() {
            metrics::REBALANCED_CONNECTIONS.add(1);
        }
        // From now on the outbox drops new packets. The queued ones stay in it.
        let mut close_by = None;
        if let (CloseCause::Server(planned), EndMode::LastInput) = (cause, mode) {
            self.outbox.close_because(planned);
            self.stage = ConnectionStage::LastInput;
            close_by = Box::pin(self.handle_last_input(cause)).await;
            if self.core.close_cause().is_some() {
                // The client has closed, or has broken a rule.
                mode = EndMode::Abort;
            }
        }
        self.outbox.close(reason);
        self.stage = ConnectionStage::Closed;
        let mut late = LateInput::default();
        if matches!(cause, CloseCause::Server(_)) && self.core.close_cause().is_none() {
            self.call_handler(|handler| late = LateInput::new(handler.drop_counter()));
        }
        self.call_handler(|handler| {
            handler.note_close_cause(reason, &cause);
            handler.handle_close(reason);
        });
        let Self { mut transport, outbox, registration, handler, .. } = *self;
        drop(handler);
        if let ActiveTransport::Polling(polling) = &mut transport
            && mode != EndMode::Abort
            && let Some(Some(websocket)) =
                registration.phases().until_cut_off(finish_upgrade(polling, &mut late)).await
        {
            transport = ActiveTransport::WebSocket(websocket);
        }
        match transport {
            ActiveTransport::Polling(polling) => {
                end_polling(polling, &outbox, registration, cause, mode, &mut late).await;
            }
            ActiveTransport::WebSocket(mut websocket) => {
                let phases = registration.phases();
                let _flushing = registration.into_flushing(&outbox);
                let ended = async {
                    if let Some(close_by) = close_by {
                        // Another cause may have cut the planned close short.
                        let _ = timeout_at(close_by, websocket.discard_input(&mut late)).await;
                    }
                    end_websocket(websocket, &outbox, cause, mode, &mut late).await;
                };
                phases.until_cut_off(ended).await;
            }
        }
        if let Some(line) = last_line {
            line.write();
        }
    }

    fn awaits_admission(&mut self) -> bool {
        let mut is_waiting = false;
        self.call_handler(|handler| is_waiting = handler.handle_client_left());
        is_waiting && self.outbox.close_cause().is_none()
    }

    /// Lets middleware and the cluster decide on a client that has emitted and left without waiting
    /// for the answer to its CONNECT, as PHP clients do. The outbox must stay open meanwhile,
    /// because the gateway gives up the sockets of a closed one.
    async fn await_admission(&mut self, cause: CloseCause) {
        let (phases, deadline) = (self.registration.phases(), Instant::now() + ADMISSION_TIMEOUT);
        let decided = async {
            if let ActiveTransport::WebSocket(websocket) = &mut self.transport
                && !websocket.is_stalled()
            {
                // The client need not wait, too.
                let closing = closing(cause, websocket.needs_close_frame);
                websocket.finish(closing, Instant::now() + CLOSE_TIMEOUT).await;
            }
            while self.awaits_admission() {
                poll_fn(|context| self.outbox.poll_nudge(context)).await;
            }
        };
        phases.until_cut_off(timeout_at(deadline, decided)).await;
        if self.handler.holds_messages() {
            let sid = self.registration.sid();
            debug!(target: DISCONNECTS_TARGET, %sid, "events dropped, their client left and was not accepted in time");
        }
    }

    /// `None` if the log would not show the line. The box keeps the future of `end` small.
    fn close_line(&self, cause: CloseCause) -> Option<Box<CloseLine>> {
        let is_info =
            cause.concerns_operator() && self.registration.may_report_close(Instant::now());
        if !is_info && !enabled!(target: DISCONNECTS_TARGET, Level::DEBUG) {
            return None;
        }
        Some(Box::new(CloseLine {
            is_info,
            sid: self.registration.sid().to_string(),
            cause,
            sockets: self.logged_sockets(),
            address: self.handler.handshake().map(|handshake| handshake.address.to_string()),
            transport: self.transport.kind().as_str(),
            age: self.handler.handshake().map(age),
        }))
    }

    fn logged_sockets(&self) -> String {
        let sockets = self.handler.socket_ids();
        let ids: Vec<_> = sockets.iter().take(MAX_SOCKETS).map(SocketId::as_str).collect();
        ids.join(",")
    }
}

/// Lets a client finish an upgrade that is under way, and returns its WebSocket then. Once its probe
/// is answered, the official client does not poll again, even if the WebSocket closes. It would
/// learn of the end only by its ping timeout.
async fn finish_upgrade(polling: &mut Polling, late: &mut LateInput) -> Option<WebSocket> {
    let mut probe = polling.take_probe()?;
    let upgrade = async {
        loop {
            // The client upgrades only when it has no open request. `next_http_poll` answers a POST.
            polling.answer_poll(VecDeque::new(), Some(&encoded(&Packet::Noop)), Instant::now());
            let mut received = tokio::select! {
                received = poll_fn(|context| probe.poll_read(context)) => received.ok()?,
                () = next_http_poll(polling, late) => continue,
            };
            if received.is_empty() {
                return None;
            }
            let (encoding, mut input) = (probe.encoding(), received.bytes());
            // Any other packet is the probe itself. Without an answer, the client goes on polling.
            match probe.reader.next(&mut input).ok()? {
                Some(Frame::Text(text)) => return encoding.parse_text(text).ok(),
                Some(_) => return None,
                None => {}
            }
        }
    };
    let packet = tokio::time::timeout(UPGRADE_GRACE, upgrade).await.ok()??;
    matches!(packet, Packet::Upgrade).then(|| *probe)
}

async fn end_websocket(
    mut websocket: WebSocket,
    outbox: &Outbox,
    cause: CloseCause,
    mode: EndMode,
    late: &mut LateInput,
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
    let closing = closing(cause, websocket.needs_close_frame);
    if can_close {
        websocket.close_counting(closing, flush_by, late).await
    } else {
        websocket.abort()
    }
}

/// Answers the last poll with a close packet, or with a noop if the client itself has closed.
///
/// If the client must come back, the poll fails instead, as it does after a restart of any server:
/// python-socketio's client never reconnects after a close packet.
async fn end_polling(
    mut polling: Box<Polling>,
    outbox: &Outbox,
    registration: RegistryGuard,
    cause: CloseCause,
    mode: EndMode,
    late: &mut LateInput,
) {
    let reason = cause.reason();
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
                let _ = tokio::time::timeout(POLL_GRACE, next_http_poll(&mut polling, late)).await;
                drop(registration);
                discard_post(&mut polling, late);
                polling.answer_poll(queued, Some(&encoded(&Packet::Noop)), Instant::now());
                let _ = post.answer.send(PostAnswer::Taken);
                return;
            }
        }
        EndMode::Flush | EndMode::LastInput => {
            let phases = registration.phases();
            let timeout = match (reason, mode) {
                // `handle_last_input` has waited that long already.
                (CloseReason::ServerShutdown, EndMode::LastInput) => Duration::ZERO,
                (CloseReason::ServerShutdown, _) => phases.last_poll_timeout(),
                _ => FLUSH_TIMEOUT,
            };
            let flushed = flush_polling(&mut polling, outbox, &mut queued, timeout, late);
            let flushed = outbox.until_discarded(flushed);
            phases.until_cut_off(phases.until_polling_ends(flushed)).await;
            discard_post(&mut polling, late);
        }
    }
    drop(registration);
    if cause.expects_return() {
        return polling.fail_poll();
    }
    let close = encoded(&Packet::Close);
    polling.answer_poll(queued, Some(&close), Instant::now());
}

/// Sends the queued packets, and waits until a poll is open for the close packet.
async fn flush_polling(
    polling: &mut Polling,
    outbox: &Outbox,
    queued: &mut VecDeque<Arc<Encoded>>,
    timeout: Duration,
    late: &mut LateInput,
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
                if timeout_at(deadline, next_http_poll(polling, late)).await.is_err() {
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
async fn next_http_poll(polling: &mut Polling, late: &mut LateInput) {
    while !polling.has_poll() {
        match poll_fn(|context| polling.poll_event(context, true)).await {
            PollingEvent::Command(PollingCommand::Poll(answer)) => polling.open_http_poll(answer),
            PollingEvent::Command(PollingCommand::Post(post)) => {
                discard_post(polling, late);
                polling.open_post(post);
            }
            PollingEvent::PostBody(body) => {
                late.handle_payload(polling.encoding(), &body.unwrap_or_default());
                polling.answer_post(PostAnswer::Taken);
            }
            PollingEvent::Command(PollingCommand::WebSocket(_) | PollingCommand::EndPoll)
            | PollingEvent::PollAborted
            | PollingEvent::NewProbe(_) => {}
        }
    }
}

/// Answers the open POST without waiting for its body.
fn discard_post(polling: &mut Polling, late: &mut LateInput) {
    let Some(mut post) = polling.take_post() else { return };
    if let Ok(Ok(body)) = post.body.try_recv() {
        late.handle_payload(polling.encoding(), &body);
    }
    // This fails if the client has gone away.
    let _ = post.answer.send(PostAnswer::Taken);
}

/// The time since the handshake, in whole milliseconds.
fn age(handshake: &Handshake) -> Duration {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    Duration::from_millis((now.as_millis() as u64).saturating_sub(handshake.issued_ms))
}
