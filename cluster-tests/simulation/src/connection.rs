//! Connects a client to the server of its machine, in place of the transport.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::sync::Arc;

use flotilla::internals::adapter::Outbox;
use flotilla::internals::engineio::{CloseReason, Message};
use flotilla::internals::gateway::ask_about_handshake;
use flotilla::internals::random;
use flotilla::internals::transport::{Accept as _, ConnectionHandler};
use flotilla::server::{Handshake, Io};
use serde_json::Value;
use tokio::time::{Instant, sleep_until};

use crate::{client, frames};

/// A packet of any namespace, or the end of the connection.
#[derive(Debug)]
pub(super) enum Received {
    Connect(Value),
    Disconnect,
    /// With the id of the ack, if the server wants one.
    Event(Value, Option<usize>),
    Ack(Value, usize),
    Refusal(Value),
    Closed,
}

impl Received {
    fn parse(text: &str) -> Self {
        let (kind, mut rest) = text.split_at(2);
        if rest.starts_with('/') {
            rest = rest.split_once(',').expect("a comma ends the namespace").1;
        }
        let (id, json) = rest.split_at(rest.find(['[', '{']).unwrap_or(0));
        let value = || serde_json::from_str(json).expect("a payload is JSON");
        match kind {
            "40" => Self::Connect(value()),
            "41" => Self::Disconnect,
            "42" => Self::Event(value(), id.parse().ok()),
            "43" => Self::Ack(value(), id.parse().expect("an ack has an id")),
            "44" => Self::Refusal(value()),
            _ => panic!("{text:?} is no packet for a simulated client"),
        }
    }
}

fn handshake(sid: u64, extensions: http::Extensions) -> Handshake {
    Handshake {
        sid: format!("{sid:020}").into(),
        address: ([127, 0, 0, 1], 1).into(),
        secure: false,
        issued_ms: 0,
        url: "/".into(),
        headers: Box::default(),
        extensions,
    }
}

pub(super) struct Connection {
    outbox: Arc<Outbox>,
    handler: Box<dyn ConnectionHandler>,
    unread: VecDeque<Received>,
}

impl Connection {
    pub(super) fn open(io: &Io) -> Self {
        Self::accept(io, handshake(random::number(), http::Extensions::new()))
    }

    /// Lets a worker answer the handshake first. `None` if the client is turned away.
    pub(super) async fn open_with_worker(io: &Io) -> Option<Self> {
        let sid = random::number();
        let extensions = ask_about_handshake(io, handshake(sid, http::Extensions::new())).await?;
        Some(Self::accept(io, handshake(sid, extensions)))
    }

    fn accept(io: &Io, handshake: Handshake) -> Self {
        let outbox = client::outbox();
        let handler = io.accept(Arc::new(handshake), outbox.clone());
        Self { outbox, handler, unread: VecDeque::new() }
    }

    pub(super) fn send(&mut self, packet: &str) {
        self.handler.handle_message(Message::Text(packet.into()));
    }

    /// `None` if nothing arrives `until` then.
    pub(super) async fn next(&mut self, until: Instant) -> Option<Received> {
        loop {
            let mut pending = VecDeque::new();
            self.outbox.take_pending(&mut pending);
            let texts = pending.iter().flat_map(|encoded| frames::texts(encoded.frames()));
            self.unread.extend(texts.map(Received::parse));
            if let Some(packet) = self.unread.pop_front() {
                return Some(packet);
            }
            if self.outbox.closing().is_some() {
                return Some(Received::Closed);
            }
            let deadline = self.handler.deadline();
            tokio::select! {
                biased;
                _ = poll_fn(|context| self.outbox.poll_pending(context)) => {
                    self.handler.handle_wake();
                }
                () = sleep_until(deadline.unwrap_or(until)), if deadline.is_some() => {
                    self.handler.handle_deadline(Instant::now());
                }
                () = sleep_until(until) => return None,
            }
        }
    }

    pub(super) fn close(mut self) {
        let reason = self.outbox.closing().unwrap_or(CloseReason::TransportClose);
        self.outbox.close(reason);
        self.handler.handle_close(reason);
    }
}
