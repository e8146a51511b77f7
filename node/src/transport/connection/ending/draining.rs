//! Ends the connections of a node that stops, each when its client has all its acks.
//!
//! A connection that is asked to end works as before until no ack is due and there is nothing to
//! read or write. Then the client learns of the end:
//!
//! - A polling client gets the close packet in a payload without other packets. If no poll is
//!   open, the node waits for the next one (`polling/last_poll.rs`): two seconds, unless its port
//!   is closed already.
//! - A WebSocket gets a close frame. The node still handles what the client sent before it saw
//!   that frame.
//! - A client that may recover its sockets is an exception: its sockets are detached before the
//!   close frame is written, so that another node finds them free. What the client sends at that
//!   moment is lost.

use std::future::poll_fn;

use tokio::time::{Instant, timeout_at};

use super::FLUSH_TIMEOUT;
use super::end_rules::OpenWork;
use crate::engineio::ServerCause;
use crate::transport::connection::wake::Wake;
use crate::transport::connection::{ActiveTransport, ConnectionTask};
use crate::transport::polling::last_poll::{LastPoll, LastPollStep};
use crate::transport::polling::{PollingCommand, PollingEvent};
use crate::transport::shutdown::ShutdownPhases;
use crate::transport::websocket::CLOSE_TIMEOUT;

impl ConnectionTask {
    /// Whether the connection can end now, provided that there is nothing to read or to write.
    pub(in crate::transport::connection) fn may_end(&self) -> bool {
        self.outbox.is_asked_to_end() && self.open_work().allows_end()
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
    pub(in crate::transport::connection) fn drain_cause(&self) -> ServerCause {
        if self.registration.phases().is_draining() {
            ServerCause::Drained
        } else {
            ServerCause::RelayDrained
        }
    }

    /// Handles what the client still sends before it learns of the end.
    ///
    /// If the client may recover its sockets, this function leaves the WebSocket open: the close
    /// frame must follow after the sockets are detached.
    pub(super) async fn handle_last_input(&mut self) {
        self.await_last_poll().await;
        // The client may have upgraded instead of polling.
        if self.is_websocket() && self.stage.takes_input() && !self.handler.may_recover() {
            self.close_and_read().await;
        }
    }

    /// Serves a polling client until a poll is open for the close packet, or until it upgrades.
    async fn await_last_poll(&mut self) {
        let phases = self.registration.phases();
        let mut last_poll = LastPoll::new(phases.last_poll_timeout(), Instant::now());
        while self.stage.takes_input()
            && let ActiveTransport::Polling(polling) = &self.transport
        {
            let queued = polling.pending.len() + self.outbox.queued_packets();
            match last_poll.next_step(polling.has_poll(), queued, Instant::now()) {
                LastPollStep::Close => return,
                LastPollStep::SendQueued => self.answer_poll(),
                LastPollStep::WaitUntil(deadline) => match self.next_input(&phases, deadline).await
                {
                    Some(Wake::Requests(PollingEvent::Command(PollingCommand::Poll(answer)))) => {
                        self.open_http_poll(answer)
                    }
                    Some(Wake::Requests(event)) => self.handle_polling_event(event),
                    Some(Wake::Received(Ok(received))) => self.handle_received(received),
                    Some(Wake::Received(Err(error))) => self.handle_stream_lost(Some(&error)),
                    _ => return,
                },
            }
            self.handle_outputs();
        }
    }

    /// Returns `None` at `deadline`, or when the node cuts off its clients.
    async fn next_input(&mut self, phases: &ShutdownPhases, deadline: Instant) -> Option<Wake> {
        let input = timeout_at(deadline, poll_fn(|context| self.poll_transport(context)));
        phases.until_cut_off(input).await?.ok()
    }

    /// Writes the close frame, and handles what the client sends before its own close frame. Acks
    /// cannot reach the client any more.
    async fn close_and_read(&mut self) {
        let ActiveTransport::WebSocket(websocket) = &mut self.transport else { return };
        let phases = self.registration.phases();
        let flush_by = Instant::now() + FLUSH_TIMEOUT;
        let outbox = &self.outbox;
        let finished = async {
            websocket.flush_outbox(outbox, flush_by).await && websocket.finish(None, flush_by).await
        };
        if phases.until_cut_off(finished).await != Some(true) {
            return;
        }
        let until = Instant::now() + CLOSE_TIMEOUT;
        while self.stage.takes_input() {
            let Some(Wake::Received(Ok(received))) = self.next_input(&phases, until).await else {
                return;
            };
            self.handle_received(received);
            self.handle_outputs();
        }
    }
}
