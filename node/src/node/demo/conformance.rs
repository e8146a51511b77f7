//! Built-in applications that behave like the test servers of the official conformance suites.
//!
//! The suites also expect the timing of those servers: `engine.ping_interval = "300ms"` and
//! `engine.ping_timeout = "200ms"`. The Engine.IO suite needs `engine.path = "/engine.io"` as
//! well.

use std::sync::Arc;

use tokio::time::Instant;

use crate::adapter::{Encoded, Outbox};
use crate::protocol::engineio::{CloseReason, Message};
use crate::server::{Ack, Args, Io, Socket};
use crate::transport::{Accept, ConnectionHandler, Handshake, Refusal};

/// Registers the test server of the Socket.IO suite. It sends `auth`, with the auth data of the
/// handshake, to each socket that connects to `/` or `/custom`. In `/` it answers `message` with
/// the event `message-back`, and `message-with-ack` with an ack; both carry the same arguments.
pub(crate) fn register(io: &Io) {
    for namespace in [io.of("/"), io.of("/custom")] {
        namespace.on_connect(async |socket: Socket| {
            socket.emit("auth", &socket.handshake_details().auth);
        });
    }
    io.of("/")
        .on("message", async |socket: Socket, args: Args| {
            socket.emit_payload(args.into_event("message-back"));
        })
        .on("message-with-ack", async |args: Args, ack: Ack| ack.send_args(&args));
}

/// The test server of the Engine.IO suite: sends each message back. It does not use Socket.IO.
pub(crate) struct Echo {
    /// Decides whether the node accepts new connections.
    io: Io,
}

impl Echo {
    pub(crate) fn new(io: Io) -> Self {
        Self { io }
    }
}

impl Accept for Echo {
    fn ready(&self) -> Result<(), Refusal> {
        self.io.ready()
    }

    fn accept(
        &self,
        _handshake: Arc<Handshake>,
        outbox: Arc<Outbox>,
    ) -> Box<dyn ConnectionHandler> {
        Box::new(EchoClient { outbox })
    }
}

struct EchoClient {
    outbox: Arc<Outbox>,
}

impl ConnectionHandler for EchoClient {
    fn handle_message(&mut self, message: Message) {
        self.outbox.push(Encoded::messages(&[message]));
    }

    fn handle_wake(&mut self) -> bool {
        false
    }

    fn handle_deadline(&mut self, _now: Instant) {}

    fn deadline(&self) -> Option<Instant> {
        None
    }

    fn handle_close(&mut self, _reason: CloseReason) {}
}
