//! The task that owns one connection.
//!
//! Other tasks push packets to the outbox. A push wakes this task only if the outbox was empty.
//! The task then writes all pending packets in one call:
//!
//! - If a packet is for many clients, the task first lets other tasks run, which often push more
//!   packets.
//! - Packets for this client alone, such as an ack, are written without that step.
//! - After the answer to a CONNECT there is a short delay (`timers.rs`).
//!
//! `ending.rs` has the last steps of the task.

pub(super) mod connection_registry;
mod end_rules;
mod end_turns;
mod ending;
mod planned_close;
mod timers;

use std::collections::VecDeque;
use std::future::poll_fn;
use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::oneshot;
use tokio::time::Instant;
use tokio_tungstenite::tungstenite::protocol::frame::coding::CloseCode;
use tokio_util::task::TaskTracker;
use tracing::{debug, error};

use super::connection_handler::ConnectionHandler;
use super::polling::{
    PollAnswer, Polling, PollingCommand, PollingEvent, Post, PostAnswer, ProbeSender,
};
use super::websocket::frames::{Frame, FrameError};
use super::websocket::{Closing, ReceivedBytes, WebSocket, encoded, is_dropped};
use crate::adapter::{Encoded, Outbox};
use crate::metrics;
use crate::protocol::engineio::{
    CloseCause, Connection, EngineConfig, Output, Packet, TransportKind,
};
use crate::util::fairness::yield_to_ready;
use connection_registry::RegistryGuard;
use end_rules::ConnectionStage;
use timers::{PostConnectDelay, Timer};

/// From this length on, a queue gets no heartbeat if it contains one already. Heartbeats bypass
/// the limits of the outbox, and a client of revision 3 can ask for any number without reading
/// them.
const LONG_QUEUE: usize = 16;

/// When the handlers of one read have taken this long, its other packets wait for the next turn.
const TIME_SLICE: Duration = Duration::from_millis(50);

/// One connection: its protocol core, its handler and its transport.
///
/// Other tasks only use the outbox, or send the command of an HTTP request. An idle connection has
/// no buffer and, once it is a WebSocket, no channel.
pub(crate) struct ConnectionTask {
    core: Connection,
    handler: Box<dyn ConnectionHandler>,
    handler_deadline: Option<Instant>,
    outbox: Arc<Outbox>,
    transport: ActiveTransport,
    timer: Timer,
    /// Delays the packets that follow the answer to a CONNECT.
    post_connect_delay: PostConnectDelay,
    /// Alternates between reading and writing, so that neither can starve the other.
    reads_first: bool,
    /// This task's copy of `Outbox::is_writable`. The outbox accepts volatile packets only if this
    /// is true.
    is_writable: bool,
    stage: ConnectionStage,
    registration: RegistryGuard,
    tasks: TaskTracker,
}

/// The transport that carries the packets now.
pub(crate) enum ActiveTransport {
    Polling(Box<Polling>),
    WebSocket(WebSocket),
}

impl ActiveTransport {
    fn kind(&self) -> TransportKind {
        match self {
            Self::Polling(_) => TransportKind::Polling,
            Self::WebSocket(_) => TransportKind::WebSocket,
        }
    }
}

/// Why the task woke up.
enum Wake {
    Deadline,
    /// The outbox has packets, a nudge or a reason to close.
    Outbox {
        is_shared: bool,
    },
    /// A stalled stream takes bytes again.
    Writable,
    Received(io::Result<ReceivedBytes>),
    Requests(PollingEvent),
    /// A drain or a rebalance has asked for the end, and the client has all its acks.
    MayEnd,
}

impl ConnectionTask {
    pub(crate) fn new(
        transport: ActiveTransport,
        handler: Box<dyn ConnectionHandler>,
        outbox: Arc<Outbox>,
        registration: RegistryGuard,
        config: Arc<EngineConfig>,
        tasks: TaskTracker,
    ) -> Self {
        let is_writable = matches!(transport, ActiveTransport::WebSocket(_));
        outbox.mark_writable(is_writable);
        outbox.mark_transport(transport.kind());
        let revision = outbox.revision();
        let core = Connection::new(transport.kind(), revision, config, Instant::now());
        Self {
            timer: Timer::new(core.deadline().expect("a new connection has a heartbeat")),
            core,
            handler_deadline: handler.deadline(),
            handler,
            outbox,
            transport,
            post_connect_delay: PostConnectDelay::default(),
            reads_first: true,
            is_writable,
            stage: ConnectionStage::Open,
            registration,
            tasks,
        }
    }

    /// Runs the connection until it has ended. `read_ahead` holds the bytes that were read from
    /// the stream before this task owned it.
    ///
    /// `self` and the future of `end` are boxed. A future stores its arguments twice, and reserves
    /// memory for its largest `await`, which each idle connection would pay for.
    pub(crate) async fn run(mut self: Box<Self>, read_ahead: Bytes) {
        if self.registration.end_turns().has_queue() {
            Box::pin(self.registration.end_turns().follow()).await;
        }
        self.write();
        self.handle_bytes(&mut read_ahead.to_vec());
        // `read_ahead` is mostly empty, but it keeps the buffer of the HTTP connection alive.
        drop(read_ahead);
        loop {
            self.handle_outputs();
            if let ConnectionStage::Ending(cause, mode) = self.stage {
                return Box::pin(self.end(cause, mode)).await;
            }
            let wake = self.next_wake().await;
            self.follow_input_pause();
            if !matches!(wake, Wake::Outbox { .. }) {
                self.outbox.unwatch();
            }
            match wake {
                Wake::Deadline => self.handle_deadline(Instant::now()),
                Wake::Outbox { is_shared } => {
                    // A packet for many clients is often followed by others. The tasks that send
                    // them run first, so that one write takes all packets. `yield_to_ready` states
                    // the measured saving.
                    if is_shared {
                        yield_to_ready().await;
                    }
                    self.handle_outbox();
                }
                Wake::Writable => self.write_frames(),
                Wake::Received(Ok(received)) => {
                    self.handle_received(received);
                    // Unlike `yield_to_ready`, this lets the thread check the other sockets.
                    if let ActiveTransport::WebSocket(websocket) = &mut self.transport
                        && websocket.must_yield()
                    {
                        tokio::task::yield_now().await;
                    }
                }
                Wake::Received(Err(error)) => self.handle_stream_lost(Some(&error)),
                Wake::Requests(event) => self.handle_polling_event(event),
                Wake::MayEnd => self.end_because(self.drain_cause()),
            }
        }
    }

    /// Tells the core when the handler has paused or resumed reading. A backlog counts as a pause,
    /// because the client's pong waits behind it.
    fn follow_input_pause(&mut self) {
        let is_paused = self.outbox.is_input_paused()
            || matches!(&self.transport, ActiveTransport::WebSocket(it) if it.is_behind());
        if is_paused != self.core.is_paused() {
            self.core.set_paused(is_paused, Instant::now());
        }
    }

    fn handle_deadline(&mut self, now: Instant) {
        self.core.handle_deadline(now);
        if self.handler_deadline.is_some_and(|deadline| deadline <= now) {
            self.call_handler(|handler| handler.handle_deadline(now));
        }
        if self.post_connect_delay.deadline().is_some_and(|end| end <= now) {
            self.handle_outbox();
        }
    }

    fn handle_outbox(&mut self) {
        let now = Instant::now();
        if self.post_connect_delay.holds(now) {
            return;
        }
        let is_websocket = self.is_websocket();
        // On a WebSocket, the answer to a CONNECT is written before the handler sends the
        // packets that follow it. A poll gets both together, because a second poll would be
        // expensive.
        if is_websocket {
            self.write();
        }
        let mut was_accepted = false;
        self.call_handler(|handler| was_accepted = handler.handle_wake());
        if was_accepted && is_websocket {
            self.post_connect_delay = PostConnectDelay::after(now);
        }
        match self.outbox.close_cause() {
            // The next `poll_wake` finds the packets that were pushed meanwhile.
            None if is_websocket => {}
            None => self.write(),
            Some(cause) => self.end_because(cause),
        }
    }

    fn is_websocket(&self) -> bool {
        matches!(self.transport, ActiveTransport::WebSocket(_))
    }

    fn handle_outputs(&mut self) {
        while let Some(output) = self.core.poll_output() {
            match output {
                Output::Message(message) => {
                    self.call_handler(|handler| handler.handle_message(message));
                }
                Output::Heartbeat => self.call_handler(|handler| handler.handle_heartbeat()),
                Output::Send(Packet::Noop) => self.end_poll(),
                Output::Send(packet) => self.send_heartbeat(&packet),
                Output::SendProbe(packet) => self.send_probe(&packet),
                Output::Upgrade => self.upgrade(),
                Output::CloseProbe => self.close_probe(),
                Output::Close(_) => {
                    let cause = self.core.close_cause().expect("the core has closed");
                    self.end_because(cause);
                }
            }
        }
    }

    /// Calls the handler. If it panics, only this connection ends.
    fn call_handler(&mut self, call: impl FnOnce(&mut dyn ConnectionHandler)) {
        let handler = &mut *self.handler;
        let result = catch_unwind(AssertUnwindSafe(|| {
            call(handler);
            handler.deadline()
        }));
        match result {
            Ok(deadline) => self.handler_deadline = deadline,
            Err(_panic) => self.handle_panic(),
        }
    }

    fn handle_panic(&mut self) {
        let sid = self.registration.sid();
        let was_open = self.stage == ConnectionStage::Open;
        self.end_because(CloseCause::HandlerPanicked);
        if was_open {
            // After this, the sid is no secret any more.
            self.registration.unregister();
            error!(%sid, "connection handler panicked");
        } else {
            // The client may still use its sid for a last poll.
            error!("handler of a closing connection panicked");
            debug!(%sid, "connection handler panicked");
        }
    }

    async fn next_wake(&mut self) -> Wake {
        let deadlines =
            [self.core.deadline(), self.handler_deadline, self.post_connect_delay.deadline()];
        let deadline = deadlines.into_iter().flatten().min();
        let deadline = deadline.expect("an open connection has a heartbeat");
        poll_fn(|context| {
            // `may_end` is checked before and after `poll_wake`, because another thread may resume
            // or pause the input meanwhile.
            let could_end = self.may_end();
            match self.poll_wake(context, deadline) {
                Poll::Pending if could_end && self.may_end() => Poll::Ready(Wake::MayEnd),
                woken => woken,
            }
        })
        .await
    }

    fn poll_wake(&mut self, context: &mut Context<'_>, deadline: Instant) -> Poll<Wake> {
        if self.timer.poll(context, deadline).is_ready() {
            return Poll::Ready(Wake::Deadline);
        }
        if self.reads_first
            && let Poll::Ready(wake) = self.poll_transport(context)
        {
            self.reads_first = false;
            return Poll::Ready(wake);
        }
        let outbox = if self.post_connect_delay.deadline().is_some() {
            // During the delay, everything stays in the outbox: packets, nudges and a reason to
            // close.
            Poll::Pending
        } else if self.takes_packets() {
            self.outbox.poll_pending(context)
        } else {
            self.outbox.poll_nudge(context).map(|()| false)
        };
        if let Poll::Ready(is_shared) = outbox {
            self.reads_first = true;
            return Poll::Ready(Wake::Outbox { is_shared });
        }
        if self.reads_first { Poll::Pending } else { self.poll_transport(context) }
    }

    fn poll_transport(&mut self, context: &mut Context<'_>) -> Poll<Wake> {
        let is_paused = self.outbox.is_input_paused();
        match &mut self.transport {
            ActiveTransport::Polling(polling) => {
                // The probing WebSocket comes first: a client that has sent its upgrade packet may
                // at once send a request, to see whether polling has ended.
                if let Some(probe) = &mut polling.probe
                    && let Poll::Ready(received) = probe.poll_read(context)
                {
                    return Poll::Ready(Wake::Received(received));
                }
                polling.poll_event(context, !is_paused).map(Wake::Requests)
            }
            ActiveTransport::WebSocket(websocket) => {
                if websocket.is_stalled() && websocket.poll_writable(context).is_ready() {
                    // If the stream has failed, the next write reports it.
                    return Poll::Ready(Wake::Writable);
                }
                if is_paused {
                    return Poll::Pending;
                }
                websocket.poll_read(context).map(Wake::Received)
            }
        }
    }
}

/// Writes the queued packets, as far as the client takes them.
impl ConnectionTask {
    /// Whether the client can take packets now.
    fn takes_packets(&self) -> bool {
        match &self.transport {
            ActiveTransport::Polling(polling) => polling.has_poll(),
            ActiveTransport::WebSocket(websocket) => !websocket.is_stalled(),
        }
    }

    /// Sends a ping or a pong over the current transport.
    fn send_heartbeat(&mut self, packet: &Packet) {
        let pending = match &mut self.transport {
            ActiveTransport::Polling(polling) => &mut polling.pending,
            ActiveTransport::WebSocket(websocket) => &mut websocket.writer.pending,
        };
        let heartbeat = encoded(packet);
        let is_redundant = pending.len() >= LONG_QUEUE
            && pending.iter().rev().any(|queued| queued.frames() == heartbeat.frames());
        if !is_redundant {
            pending.push_back(heartbeat);
        }
        self.write();
    }

    /// Sends all queued packets, as far as the client takes them.
    fn write(&mut self) {
        match &mut self.transport {
            ActiveTransport::Polling(_) => self.answer_poll(),
            ActiveTransport::WebSocket(websocket) if websocket.is_stalled() => {}
            ActiveTransport::WebSocket(_) => self.write_frames(),
        }
    }

    fn write_frames(&mut self) {
        let ActiveTransport::WebSocket(websocket) = &mut self.transport else { return };
        let now = Instant::now();
        let mut result = Ok(());
        if !websocket.writer.pending.is_empty() {
            result = websocket.write(now);
        }
        if websocket.writer.pending.is_empty() && self.post_connect_delay.deadline().is_none() {
            let writer = &mut websocket.writer;
            writer.unwritten_bytes = self.outbox.take_pending(&mut writer.pending);
            result = websocket.write(now);
        }
        let is_stalled = websocket.is_stalled();
        self.core.handle_written(is_stalled, now);
        if is_stalled {
            self.is_writable = false;
            self.outbox.mark_stalled(websocket.writer.unwritten_size());
        } else {
            self.mark_writable(true);
        }
        if let Err(error) = result {
            self.handle_write_error(&error);
        }
    }

    #[cold]
    fn handle_write_error(&mut self, error: &io::Error) {
        debug!(sid = %self.registration.sid(), %error, "websocket write failed");
        // A client may emit and leave at once. The next reads find its events, and then the end.
        let reads_on = is_dropped(error) && !self.outbox.is_input_paused();
        match &mut self.transport {
            ActiveTransport::WebSocket(websocket) if reads_on || websocket.has_put_back() => {
                websocket.stop_writing()
            }
            _ => self.end_because(CloseCause::WriteFailed(error.kind())),
        }
    }

    fn mark_writable(&mut self, is_writable: bool) {
        if self.is_writable != is_writable {
            self.is_writable = is_writable;
            self.outbox.mark_writable(is_writable);
        }
    }
}

/// Handles what the WebSocket receives: frames, errors and the end of the stream.
impl ConnectionTask {
    fn handle_received(&mut self, mut received: ReceivedBytes) {
        if self.post_connect_delay.end() {
            self.handle_outbox();
        }
        if received.is_empty() {
            return self.handle_stream_lost(None);
        }
        if received.was_put_back {
            self.handle_frames(received.bytes());
        } else {
            self.handle_bytes(received.bytes());
        }
    }

    /// Handles the packets in `input`, which comes from a WebSocket: the transport, or one that
    /// probes. A probing WebSocket may become the transport during this call.
    fn handle_bytes(&mut self, input: &mut [u8]) {
        metrics::RECEIVED_BYTES.add(input.len() as u64);
        self.handle_frames(input);
    }

    fn handle_frames(&mut self, mut input: &mut [u8]) {
        let began = Instant::now();
        let mut now = began;
        while self.stage.takes_input() {
            let (websocket, is_probe) = match &mut self.transport {
                ActiveTransport::WebSocket(websocket) => (websocket, false),
                ActiveTransport::Polling(polling) => match &mut polling.probe {
                    Some(probe) => (&mut **probe, true),
                    None => return,
                },
            };
            let encoding = websocket.encoding();
            let frame = match websocket.reader.next(&mut input) {
                Ok(Some(frame)) => frame,
                Ok(None) => return,
                Err(error) => return self.handle_frame_error(error),
            };
            let packet = match frame {
                Frame::Text(text) => encoding.parse_text(text),
                Frame::Binary(bytes) => encoding.parse_bytes(bytes),
                Frame::Pong => {
                    websocket.awaits_pong = false;
                    continue;
                }
                Frame::Ping(content) => {
                    websocket.writer.answer_ping(content);
                    if is_probe {
                        self.write_probe()
                    } else {
                        self.write()
                    }
                    continue;
                }
                Frame::Close(code) => return self.handle_close_frame(code),
            };
            metrics::PACKETS_RECEIVED.add(1);
            match packet {
                Ok(packet) if is_probe => self.core.handle_probe_packet(&packet, now),
                Ok(packet) => self.core.handle_packet(packet, now),
                Err(_) if is_probe => self.core.handle_probe_lost(),
                Err(error) => {
                    metrics::PROTOCOL_ERRORS.packet.add(1);
                    self.core.handle_parse_error(error);
                }
            }
            self.handle_outputs();
            now = Instant::now();
            if now - began >= TIME_SLICE
                && let ActiveTransport::WebSocket(websocket) = &mut self.transport
            {
                websocket.put_back(input);
                input = &mut [];
            }
        }
    }

    fn handle_frame_error(&mut self, error: FrameError) {
        debug!(sid = %self.registration.sid(), %error, "client broke the websocket protocol");
        let errors = &metrics::PROTOCOL_ERRORS;
        let (counter, cause) = match error {
            FrameError::TooLong => (&errors.too_long, CloseCause::MessageTooLong),
            FrameError::Protocol(_) => (&errors.frame, CloseCause::InvalidFrame),
            FrameError::Utf8 => (&errors.frame, CloseCause::InvalidText),
        };
        counter.add(1);
        if self.is_websocket() {
            metrics::DROPS_EVENT_REFUSED.add(u64::from(cause == CloseCause::MessageTooLong));
            self.end_because(cause);
        } else {
            self.core.handle_probe_lost();
        }
    }

    fn handle_close_frame(&mut self, code: Option<CloseCode>) {
        if let ActiveTransport::WebSocket(websocket) = &mut self.transport {
            websocket.mark_client_closed();
            self.end_because(CloseCause::CloseFrame(code.map(u16::from)));
        } else {
            self.core.handle_probe_lost();
        }
    }

    /// The stream has ended or failed. Applications see no difference, as with the official
    /// server.
    fn handle_stream_lost(&mut self, error: Option<&io::Error>) {
        if let Some(error) = error {
            debug!(sid = %self.registration.sid(), %error, "websocket read failed");
        }
        if let ActiveTransport::WebSocket(websocket) = &mut self.transport {
            match error {
                Some(_) => websocket.mark_client_gone(),
                None => websocket.mark_client_closed(),
            }
            let failure = error.map(|error| CloseCause::ReadFailed(error.kind()));
            self.end_because(failure.unwrap_or(CloseCause::StreamEnded));
        } else {
            self.core.handle_probe_lost();
        }
    }
}

/// Handles the HTTP requests of a polling connection, and the WebSocket that may replace polling.
impl ConnectionTask {
    fn handle_polling_event(&mut self, event: PollingEvent) {
        let now = Instant::now();
        if self.core.deadline().is_some_and(|deadline| deadline <= now) {
            // The timer is late, so its work is done here.
            self.core.handle_deadline(now);
            self.handle_outputs();
        }
        if !self.stage.takes_input() {
            // The connection has just ended. It is removed before the request is dropped, so that
            // the client gets the answer for an unknown sid.
            return self.registration.unregister();
        }
        match event {
            PollingEvent::Command(PollingCommand::Poll(answer)) => self.handle_poll(answer),
            PollingEvent::Command(PollingCommand::Post(post)) => self.handle_post(post),
            PollingEvent::Command(PollingCommand::WebSocket(answer)) => {
                self.handle_upgrade_request(answer)
            }
            PollingEvent::NewProbe(Some(read_ahead)) => self.handle_bytes(&mut read_ahead.to_vec()),
            PollingEvent::NewProbe(None) => self.core.handle_probe_lost(),
            PollingEvent::Command(PollingCommand::EndPoll) => self.handle_end_poll(),
            PollingEvent::PostBody(body) => self.handle_post_body(body),
            PollingEvent::PollAborted => self.end_because(CloseCause::PollAborted),
        }
    }

    fn polling(&mut self) -> &mut Polling {
        match &mut self.transport {
            ActiveTransport::Polling(polling) => polling,
            ActiveTransport::WebSocket(_) => unreachable!("only polling gets HTTP requests"),
        }
    }

    fn handle_poll(&mut self, answer: oneshot::Sender<PollAnswer>) {
        let is_overlap = self.polling().has_poll();
        self.open_http_poll(answer);
        if !is_overlap {
            self.answer_poll();
        }
    }

    /// Keeps a poll until it is answered. A second poll ends the connection.
    fn open_http_poll(&mut self, answer: oneshot::Sender<PollAnswer>) {
        if self.core.handle_poll().is_err() {
            metrics::PROTOCOL_ERRORS.overlap.add(1);
            let _ = answer.send(PollAnswer::Overlap);
            return;
        }
        self.polling().open_http_poll(answer);
    }

    fn handle_end_poll(&mut self) {
        if self.polling().has_poll() {
            self.end_poll();
        }
    }

    fn handle_post(&mut self, post: Post) {
        if self.core.handle_post().is_err() {
            metrics::PROTOCOL_ERRORS.overlap.add(1);
            let _ = post.answer.send(PostAnswer::Refused);
            return;
        }
        self.polling().open_post(post);
    }

    fn handle_post_body(&mut self, body: Result<Bytes, CloseCause>) {
        let answer = match body {
            Ok(body) => self.handle_payload(&body),
            Err(cause) => {
                self.end_because(cause);
                PostAnswer::Refused
            }
        };
        self.core.handle_post_answered();
        if let ActiveTransport::Polling(polling) = &mut self.transport {
            // A client that closes may have sent a poll together with this POST. Both are then
            // answered at the same time, when the connection ends.
            if polling.has_poll() || !self.stage.is_ended_by_close_packet() {
                polling.answer_post(answer);
            }
        }
    }

    fn handle_payload(&mut self, body: &Bytes) -> PostAnswer {
        let encoding = self.polling().encoding();
        for packet in encoding.parse_payload(body) {
            metrics::PACKETS_RECEIVED.add(1);
            match packet {
                Ok(packet) => self.core.handle_packet(packet, Instant::now()),
                Err(error) => {
                    metrics::PROTOCOL_ERRORS.packet.add(1);
                    self.core.handle_parse_error(error);
                    // The request itself was valid, so it is answered with `ok`. Its content ends
                    // the connection.
                    return PostAnswer::Taken;
                }
            }
            self.handle_outputs();
        }
        PostAnswer::Taken
    }

    /// Sends the queued packets to the open poll, if there are any.
    fn answer_poll(&mut self) {
        let packets = self.take_for_poll();
        let ActiveTransport::Polling(polling) = &mut self.transport else { return };
        if !packets.is_empty() {
            polling.answer_poll(packets, None, Instant::now());
            self.core.handle_poll_answered();
        }
        self.update_writable();
    }

    /// Answers the open poll with the queued packets, or with a noop if there are none.
    fn end_poll(&mut self) {
        let packets = self.take_for_poll();
        let ActiveTransport::Polling(polling) = &mut self.transport else { return };
        let noop = packets.is_empty().then(|| encoded(&Packet::Noop));
        polling.answer_poll(packets, noop.as_deref(), Instant::now());
        self.core.handle_poll_answered();
        self.update_writable();
    }

    /// Takes all queued packets, if a poll is open for them.
    fn take_for_poll(&mut self) -> VecDeque<Arc<Encoded>> {
        let ActiveTransport::Polling(polling) = &mut self.transport else { return VecDeque::new() };
        if !polling.has_poll() {
            return VecDeque::new();
        }
        let mut packets = std::mem::take(&mut polling.pending);
        let mut pushed = VecDeque::new();
        self.outbox.take_pending(&mut pushed);
        packets.extend(pushed);
        packets
    }

    fn update_writable(&mut self) {
        let is_writable = self.takes_packets();
        self.mark_writable(is_writable);
    }

    fn handle_upgrade_request(&mut self, answer: oneshot::Sender<ProbeSender>) {
        if self.core.handle_probe_opened(Instant::now()).is_ok() {
            // If the client has just gone away, this drops the sender, and the expected WebSocket
            // counts as lost.
            let _ = answer.send(self.polling().expect_probe());
        }
    }

    fn send_probe(&mut self, packet: &Packet) {
        let ActiveTransport::Polling(polling) = &mut self.transport else { return };
        let Some(probe) = &mut polling.probe else { return };
        probe.writer.pending.push_back(encoded(packet));
        self.write_probe();
    }

    /// Writes to the probing WebSocket. The packets are so small that a stream which does not take
    /// them at once is useless.
    fn write_probe(&mut self) {
        let ActiveTransport::Polling(polling) = &mut self.transport else { return };
        let Some(probe) = &mut polling.probe else { return };
        let result = probe.write(Instant::now());
        if result.is_err() || probe.is_stalled() {
            debug!(sid = %self.registration.sid(), ?result, "could not answer the upgrade probe");
            self.core.handle_probe_lost();
        }
    }

    fn close_probe(&mut self) {
        let ActiveTransport::Polling(polling) = &mut self.transport else { return };
        if let Some(probe) = polling.take_probe() {
            self.close_unused(*probe);
        }
    }

    /// Closes a WebSocket that this connection does not use.
    fn close_unused(&self, websocket: WebSocket) {
        let flush_by = Instant::now() + self.core.config().ping_timeout;
        let phases = self.registration.phases();
        self.tasks.spawn(async move {
            phases.until_cut_off(websocket.close(Closing::Frame(None), flush_by)).await;
        });
    }

    /// Replaces polling by the WebSocket that has probed. Packets that no poll has fetched go to
    /// the WebSocket.
    fn upgrade(&mut self) {
        let polling = self.polling();
        let mut websocket = polling.probe.take().expect("only a WebSocket that probes upgrades");
        websocket.writer.pending.append(&mut polling.pending);
        self.transport = ActiveTransport::WebSocket(*websocket);
        self.registration.stop_polling();
        self.outbox.mark_transport(TransportKind::WebSocket);
        self.call_handler(|handler| handler.handle_upgrade(TransportKind::WebSocket));
        self.write_frames();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// An idle connection needs this much memory, in addition to that of the handler and of the
    /// system.
    #[test]
    fn idle_connection_is_small() {
        fn size_of_future<F: Future>(_: impl Fn(Box<ConnectionTask>, Bytes) -> F) -> usize {
            size_of::<F>()
        }
        assert!(size_of::<ConnectionTask>() <= 448, "{}", size_of::<ConnectionTask>());
        let run = size_of_future(ConnectionTask::run);
        assert!(run <= 256, "{run}");
    }
}
