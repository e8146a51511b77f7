//! Sends the *notice*: an event with the `pid`, for clients whose library has no recovery.
//!
//! A client asks for the notice in its `auth`. It then gets the CONNECT, the notice, the emits of
//! middleware, and its missed packets. Other clients get the CONNECT last, as from the official
//! server. That order would not work here: the library for Swift drops events before the CONNECT,
//! and the one for Java shifts their arguments.

use std::fmt;
use std::sync::Arc;

use bytestring::ByteString;
use serde::Deserializer as _;
use serde::de::{MapAccess, Visitor};
use serde_json::json;
use serde_json::value::RawValue;

use super::claim::{claimed_offset_text, pid_text};
use crate::adapter::local::connecting::Connecting;
use crate::adapter::local::held_packets::HeldPackets;
use crate::adapter::local::phase::Phase;
use crate::adapter::local::recipient::Recipient;
use crate::adapter::namespace::Adapter;
use crate::adapter::packets::encoded::Encoded;
use crate::protocol::socketio::Payload;
use crate::protocol::socketio::codec::Kind;

/// The name of the event, and the key in the CONNECT packets of both sides.
const NAME: &str = "flotilla:recovery";

/// The payload of a client's CONNECT, split into the request for a notice and the rest.
pub(crate) struct ConnectAuth {
    /// The `auth` that the application sees.
    pub(crate) text: Option<ByteString>,
    pub(crate) wants_notice: bool,
}

impl ConnectAuth {
    pub(crate) fn parse(text: Option<ByteString>) -> Self {
        let split = text.as_deref().filter(|text| text.contains(NAME)).and_then(|text| {
            serde_json::Deserializer::from_str(text).deserialize_map(SplitRequest).ok()?
        });
        split.unwrap_or(Self { text, wants_notice: false })
    }
}

/// Copies the other members as text, which keeps large numbers and lone surrogates. The result is
/// `None` if the object lacks the key.
struct SplitRequest;

impl<'de> Visitor<'de> for SplitRequest {
    type Value = Option<ConnectAuth>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Self::Value, A::Error> {
        let mut request = None;
        let mut rest = String::from("{");
        while let Some((key, value)) = map.next_entry::<&RawValue, &RawValue>()? {
            if key.get().trim_matches('"') == NAME {
                // In the library for Java, `auth` is a map of strings.
                request = Some(matches!(value.get(), "true" | r#""true""#));
            } else {
                let comma = if rest.len() > 1 { "," } else { "" };
                rest.extend([comma, key.get(), ":", value.get()]);
            }
        }
        rest.push('}');
        Ok(request.map(|wants_notice| ConnectAuth { text: Some(rest.into()), wants_notice }))
    }
}

/// The packets that accept a client.
pub(in crate::adapter) struct ConnectAnswer {
    connect: Arc<Encoded>,
    notice: Option<Arc<Encoded>>,
    /// For a held socket with a notice: the CONNECT for a client that may still be refused.
    connect_without_pid: Option<Arc<Encoded>>,
}

impl ConnectAnswer {
    /// Moves the socket to `phase` first, because the client may react to its CONNECT at once.
    pub(in crate::adapter) fn send(self, recipient: &Recipient, phase: Phase) {
        let mut deferred = recipient.deferred_events();
        if phase != Phase::Connected {
            // No connect handler will run.
            recipient.finish_connect_hold(true);
        }
        recipient.advance(phase);
        let events = deferred.iter_mut().flat_map(|deferred| deferred.take());
        recipient.push_connect(std::iter::once(self.connect).chain(self.notice).chain(events));
        recipient.outbox.nudge();
    }

    /// Adds the answer to the missed packets, which wait for the verdict of a check.
    pub(in crate::adapter) fn hold(self, recipient: &Recipient, held: &mut HeldPackets) {
        let Some(mut deferred) = recipient.deferred_events() else {
            return held.push_connect(self.connect);
        };
        let events = self.notice.into_iter().chain(deferred.take());
        held.prepend_connect(self.connect, events, self.connect_without_pid);
    }
}

impl Adapter {
    pub(in crate::adapter) fn connect_answer(
        &self,
        socket: &Connecting,
        is_recovered: bool,
    ) -> ConnectAnswer {
        let recipient = &socket.recipient;
        if !recipient.gets_notice() {
            let connect = self.connect_packet(socket);
            return ConnectAnswer { connect, notice: None, connect_without_pid: None };
        }
        let encode = |kind, json: &serde_json::Value| {
            let payload = Payload { json: json.to_string().into(), attachments: Vec::new() };
            self.encode(kind, None, &payload)
        };
        // The key announces the notice, so that a client needs no timeout to detect another server.
        let mut connect = json!({"sid": recipient.id.as_str(), NAME: true});
        let connect_without_pid = recipient.is_held().then(|| encode(Kind::Connect, &connect));
        let pid = recipient.is_recoverable().then(|| pid_text(recipient.id, socket.pid));
        if let Some(pid) = &pid {
            connect["pid"] = json!(pid);
        }
        // Not the current position: the connection may break before the missed packets arrive.
        let offset =
            claimed_offset_text(self.stamper().cluster_id(), socket.offset, socket.partial_packet);
        let notice = json!([NAME, {"pid": pid, "recovered": is_recovered, "offset": offset}]);
        ConnectAnswer {
            connect: encode(Kind::Connect, &connect),
            notice: Some(encode(Kind::Event, &notice)),
            connect_without_pid,
        }
    }

    /// Queues an emit of middleware, or defers it until after the notice.
    pub(crate) fn push_early(&self, recipient: &Recipient, event: &Payload) {
        let Some(mut deferred) = recipient.deferred_events() else {
            recipient.outbox.push_own(self.encode(Kind::Event, None, event));
            return;
        };
        let stamper = self.stamper();
        let padded = stamper.needs_padding(None, event).then(|| stamper.padded(event));
        let packet = self.encode(Kind::Event, None, padded.as_ref().unwrap_or(event));
        deferred.push(packet, &recipient.outbox);
    }
}
