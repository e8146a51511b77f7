//! The task that owns one connection.
//!
//! Other tasks push packets to the outbox. A push wakes this task only if the outbox was empty.
//! The task then writes all pending packets in one call:
//!
//! - If a packet is for many clients, the task first lets other tasks run, which often push more
//!   packets.
//! - Packets for this client alone, such as an ack, are written without that step.
//! - After the answer to a CONNECT there is a short delay (`post_connect_delay.rs`).

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

use bytes::Bytes;
use tokio::time::Instant;
use tokio_util::task::TaskTracker;
use tracing::{debug, error};

use super::connection_handler::ConnectionHandler;
use super::polling::Polling;
use super::websocket::WebSocket;
use crate::adapter::Outbox;
use crate::engineio::{CloseCause, Connection, EngineConfig, Output, Packet, TransportKind};
use crate::fairness::yield_to_ready;
use connection_registry::RegistryGuard;
use ending::end_rules::ConnectionStage;
use post_connect_delay::PostConnectDelay;
use timer::Timer;
use wake::Wake;

pub(super) mod connection_registry;
mod ending;
mod packet_output;
mod post_connect_delay;
mod requests;
mod timer;
mod wake;
pub(super) mod websocket_input;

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
                Wake::Received(Ok(received)) => self.handle_received(received),
                Wake::Received(Err(error)) => self.handle_stream_lost(Some(&error)),
                Wake::Requests(event) => self.handle_polling_event(event),
                Wake::MayEnd => self.end_because(self.drain_cause()),
            }
        }
    }

    /// Tells the core when the handler has paused or resumed reading.
    fn follow_input_pause(&mut self) {
        let is_paused = self.outbox.is_input_paused();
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
