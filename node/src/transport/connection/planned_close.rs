//! Handles the last events of a client whose connection ends for a planned cause.
//!
//! A client sends events until it learns of the end, so a round trip of them is under way.
//!
//! 1. A drain or a rebalance first waits until no ack is due and there is nothing to read or
//!    write. The other planned causes close the outbox, and begin with the next step.
//! 2. The client gets its queued packets. Later packets, also acks, are dropped.
//! 3. The node closes its side of a WebSocket, and handles events until the client has closed the
//!    other side. A polling client is served until a poll is open, which `ending.rs` then fails.
//! 4. The sockets end or are detached. A client that claims its socket before that takes it over.
//!
//! Pauses and the deadlines of the handler apply meanwhile. Any cause that is not planned, such as
//! a revoked or expired token, ends the wait at once.

use std::future::poll_fn;
use std::sync::{Arc, Mutex, Weak};
use std::task::{Context, Poll};
use std::time::Duration;

use tokio::time::Instant;
use tokio_tungstenite::tungstenite::protocol::frame::coding::Control;

use super::end_rules::{OpenWork, closing};
use super::{ActiveTransport, ConnectionTask, Wake};
use crate::adapter::{Encoded, MoveStage};
use crate::protocol::engineio::{CloseCause, ServerCause};
use crate::transport::polling::last_poll::{LastPoll, LastPollStep};
use crate::transport::polling::{PollingCommand, PollingEvent};
use crate::transport::websocket::CLOSE_TIMEOUT;
use crate::util::lock::Lock as _;

/// How long the sockets stay while a WebSocket does not take its queued packets. The client can
/// still read these packets afterwards.
const STALL_TIMEOUT: Duration = Duration::from_secs(1);

/// Engine.IO has no packet of this type. The JavaScript client closes its WebSocket when it gets
/// one. It ignores a close packet there.
const INVALID_PACKET: &str = "9";

/// Node.js reads at most this much at once.
const CLIENT_READ_BYTES: usize = 64 << 10;

/// An invalid packet that cannot end in the same read as the packet before it. Thousands of
/// connections may need it at once, so they share it.
fn long_invalid_packet() -> Arc<Encoded> {
    static SHARED: Mutex<Weak<Encoded>> = Mutex::new(Weak::new());
    let mut shared = SHARED.locked();
    let encode = || Encoded::engine_text(&INVALID_PACKET.repeat(CLIENT_READ_BYTES));
    let packet = shared.upgrade().unwrap_or_else(|| encode().into_uncompressed());
    *shared = Arc::downgrade(&packet);
    packet
}

/// Decides when a drain or a rebalance begins the close.
impl ConnectionTask {
    /// Whether the connection can end now, provided that there is nothing to read or to write.
    pub(super) fn may_end(&self) -> bool {
        let may_move =
            || self.outbox.has_move_stage(MoveStage::WhenIdle) && !self.handler.awaits_namespace();
        (self.outbox.is_asked_to_end() || may_move()) && self.open_work().allows_end()
    }

    fn open_work(&self) -> OpenWork {
        let is_transport_busy = match &self.transport {
            ActiveTransport::Polling(polling) => polling.has_post() || polling.probe.is_some(),
            ActiveTransport::WebSocket(websocket) => websocket.is_stalled(),
        };
        OpenWork {
            has_unanswered: !self.outbox.is_all_answered() || self.handler.holds_messages(),
            is_transferring: is_transport_busy || self.post_connect_delay.deadline().is_some(),
            has_unread_input: self.is_websocket() && self.outbox.is_input_paused(),
            is_overdue: self.outbox.is_overdue(),
        }
    }

    /// Why the connection was asked to end.
    pub(super) fn drain_cause(&self) -> ServerCause {
        if !self.outbox.is_asked_to_end() {
            ServerCause::Rebalanced
        } else if self.registration.phases().is_draining() {
            ServerCause::Drained
        } else {
            ServerCause::RelayDrained
        }
    }
}

/// Serves the client until it has learned of the end.
impl ConnectionTask {
    /// Returns the time by which the client of a WebSocket must have closed, if it was told to.
    pub(super) async fn handle_last_input(&mut self, cause: CloseCause) -> Option<Instant> {
        self.post_connect_delay.end();
        self.await_last_poll().await;
        // A polling client may have upgraded meanwhile.
        if !self.is_websocket() || !self.takes_last_input() {
            return None;
        }
        let flush_by = Instant::now() + STALL_TIMEOUT;
        self.write();
        while !self.takes_packets() {
            self.handle_next_input(flush_by).await?;
        }
        self.announce_close(cause, flush_by).await?;
        let close_by = Instant::now() + CLOSE_TIMEOUT;
        while self.handle_next_input(close_by).await.is_some() {}
        Some(close_by)
    }

    fn takes_last_input(&self) -> bool {
        self.stage.takes_input() && !self.outbox.is_closed_abruptly()
    }

    /// Serves a polling client until only a poll is open, or until it upgrades.
    async fn await_last_poll(&mut self) {
        let timeout = self.registration.phases().last_poll_timeout();
        let mut last_poll = LastPoll::new(timeout, Instant::now());
        while let ActiveTransport::Polling(polling) = &self.transport {
            let queued = polling.pending.len() + self.outbox.queued_packets();
            let is_busy = polling.has_post() || polling.probe.is_some();
            let may_answer = polling.has_poll() && (queued > 0 || !is_busy);
            match last_poll.next_step(may_answer, queued, Instant::now()) {
                LastPollStep::Close => return,
                LastPollStep::SendQueued => self.answer_poll(),
                LastPollStep::WaitUntil(deadline) => {
                    if self.handle_next_input(deadline).await.is_none() {
                        return;
                    }
                }
            }
        }
    }

    /// Tells the client of a WebSocket that the connection ends. Returns `None` if that fails.
    async fn announce_close(&mut self, cause: CloseCause, flush_by: Instant) -> Option<()> {
        let ActiveTransport::WebSocket(websocket) = &mut self.transport else { return None };
        if self.handler.client_closes_first() {
            // An HTTP proxy forwards nothing more once the node has closed its side.
            return self.make_client_close(flush_by).await;
        }
        let finished = websocket.finish(closing(cause, websocket.needs_close_frame), flush_by);
        self.registration.phases().until_cut_off(finished).await?.then_some(())
    }

    /// Sends the invalid packet, once a pong shows that the client has read the earlier packets.
    ///
    /// The client closes at once, but dispatches an event a tick later. If one read had both, the
    /// client would keep the event without its offset, and a recovery would repeat it.
    async fn make_client_close(&mut self, pong_by: Instant) -> Option<()> {
        let ActiveTransport::WebSocket(websocket) = &mut self.transport else { return None };
        websocket.awaits_pong = true;
        websocket.writer.pending.push_back(Encoded::control(Control::Ping, &[]));
        self.write();
        while matches!(&self.transport, ActiveTransport::WebSocket(it) if it.awaits_pong)
            && self.handle_next_input(pong_by).await.is_some()
        {}
        if !self.takes_last_input() {
            return None;
        }
        let ActiveTransport::WebSocket(websocket) = &mut self.transport else { return None };
        websocket.writer.pending.push_back(if websocket.awaits_pong {
            long_invalid_packet()
        } else {
            Encoded::engine_text(INVALID_PACKET)
        });
        self.write();
        Some(())
    }

    /// Waits for the next input, and handles it. Returns `None` if the client is not served any
    /// longer, at the latest at `until` or when the last read before it is handled.
    async fn handle_next_input(&mut self, mut until: Instant) -> Option<()> {
        if !self.takes_last_input() {
            return None;
        }
        if matches!(&self.transport, ActiveTransport::WebSocket(it) if it.has_put_back()) {
            until = until.max(Instant::now() + CLOSE_TIMEOUT);
        }
        let phases = self.registration.phases();
        let wake = poll_fn(|context| self.poll_last_wake(context, until));
        let wake = phases.until_cut_off(wake).await?;
        self.follow_input_pause();
        match wake {
            Wake::Deadline if Instant::now() >= until => return None,
            Wake::Deadline => self.handle_deadline(Instant::now()),
            Wake::Outbox { .. } | Wake::MayEnd => {
                self.call_handler(|handler| _ = handler.handle_wake());
            }
            Wake::Writable => self.write_frames(),
            Wake::Received(Ok(received)) => self.handle_received(received),
            Wake::Received(Err(error)) => self.handle_stream_lost(Some(&error)),
            // `await_last_poll` decides on the answer.
            Wake::Requests(PollingEvent::Command(PollingCommand::Poll(answer))) => {
                self.open_http_poll(answer);
            }
            Wake::Requests(event) => self.handle_polling_event(event),
        }
        self.handle_outputs();
        if let ActiveTransport::WebSocket(websocket) = &mut self.transport
            && websocket.must_yield()
        {
            tokio::task::yield_now().await;
        }
        Some(())
    }

    fn poll_last_wake(&mut self, context: &mut Context<'_>, until: Instant) -> Poll<Wake> {
        let deadlines = [self.core.deadline(), self.handler_deadline];
        let deadline = deadlines.into_iter().flatten().fold(until, Instant::min);
        // The timer may be late, and an expired token must not gain time by that.
        if Instant::now() >= deadline || self.timer.poll(context, deadline).is_ready() {
            return Poll::Ready(Wake::Deadline);
        }
        if self.outbox.poll_nudge_while_closing(context).is_ready() {
            return Poll::Ready(Wake::Outbox { is_shared: false });
        }
        self.poll_transport(context)
    }
}
