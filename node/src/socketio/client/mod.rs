//! The Socket.IO protocol of one connection: which namespaces the client is in, and what it may
//! send.
//!
//! A client may send events before its CONNECT is answered, or before the cluster knows its socket
//! (`Provisional`). The connection queues these events and returns them when the namespace accepts
//! the client.

mod attachments;
pub(super) mod namespace_map;
mod v4;

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use bytestring::ByteString;
use tokio::time::Instant;

use super::json::surrogates::into_well_formed;
use super::packet::DEFAULT_MAX_ATTACHMENTS;
use super::payload::event_name;
use super::{Decoder, Packet, Payload, ProtocolError, codec};
use crate::engineio::{Message, Revision};
use attachments::Attachments;
use namespace_map::{InNamespace, NamespaceMap};

/// The Socket.IO state of one connection.
///
/// After each `handle_*` call, take the results with [`poll_output`](Self::poll_output). Then wait
/// for the next input, but not longer than until [`deadline`](Self::deadline).
///
/// Every connection has one, so it must be small. While it is idle in one namespace, its only heap
/// allocation is the namespace's name.
#[derive(Debug)]
pub struct Client {
    namespaces: NamespaceMap<Membership>,
    /// The number of namespaces that the client is in or has asked for. The others are
    /// [`Left`](State::Left).
    member_count: u32,
    /// The number of namespaces that the server has ended. It wraps around.
    ended: u16,
    attachments: Attachments,
    /// Decodes the messages if the server does not use the default parser.
    decoder: Option<Box<dyn Decoder>>,
    output: Option<Output>,
    /// Events that wait until their namespace accepts the client. In most cases there are none.
    early: Option<Box<EarlyEvents>>,
    /// The time by which the client must be connected to a namespace. `None` after the first
    /// success, and after the close.
    connect_by: Option<Instant>,
    limits: Limits,
    /// The revision of Engine.IO. Clients of revision 3 speak Socket.IO v4.
    revision: Revision,
    closed: bool,
}

/// The limits on what one client can make the server keep in memory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    /// The number of attachments of one packet.
    pub max_attachments: u16,
    /// The number of namespaces that one connection is in, or has asked for. The server refuses
    /// further ones (see [`Client::check_limits`]).
    pub max_namespaces: u16,
    /// The total size of the attachments of one packet, in bytes.
    pub max_attachment_bytes: u32,
    /// The number of events that arrive before their CONNECT is answered.
    pub max_early_packets: u16,
    /// The total size of those events, in bytes.
    pub max_early_bytes: u32,
    /// The total size of the events that arrive after an early accept but before the commit, in
    /// bytes.
    pub max_welcomed_bytes: u32,
}

impl Default for Limits {
    /// The number of attachments is the limit of the official parser. Their total size is ten times
    /// the default of `engine.max_payload_bytes`. An idle connection takes 5 KiB with one socket,
    /// so a client in all these namespaces takes less than 50 MiB. Dynamic namespaces take more,
    /// and have a lower limit in `server/connection/`.
    fn default() -> Self {
        Self {
            max_attachments: DEFAULT_MAX_ATTACHMENTS,
            max_namespaces: 10_000,
            max_attachment_bytes: 10_000_000,
            max_early_packets: 4096,
            max_early_bytes: 1_000_000,
            max_welcomed_bytes: 10_000_000,
        }
    }
}

impl Limits {
    /// The limits for clients whose messages may have `max_payload_bytes`. An event is never too
    /// large as a whole if each of its messages is short enough.
    pub fn for_payloads(max_payload_bytes: usize) -> Self {
        let limits = Self::default();
        let message = u32::try_from(max_payload_bytes).unwrap_or(u32::MAX);
        let event = message.saturating_mul(u32::from(limits.max_attachments));
        Self {
            max_attachment_bytes: limits.max_attachment_bytes.max(event),
            max_early_bytes: limits.max_early_bytes.max(message),
            max_welcomed_bytes: limits.max_welcomed_bytes.max(event),
            ..limits
        }
    }
}

/// After how many other ends a namespace that the server has ended is forgotten. Official clients
/// never confirm a DISCONNECT, but by then the client has surely noticed it.
const ENDED_KEPT: u16 = 1024;

/// A namespace that the client has asked for.
#[derive(Debug)]
struct Membership {
    namespace: ByteString,
    state: State,
}

impl InNamespace for Membership {
    fn namespace(&self) -> &ByteString {
        &self.namespace
    }
}

/// The client's state in a namespace that it has asked for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    /// The client has sent a CONNECT, and the server has not answered it.
    Connecting,
    /// Early accept: the server has answered the CONNECT, but the cluster does not know the socket
    /// yet. Events wait.
    Provisional,
    Connected,
    /// The server disconnected the client. Packets that the client sent before it knew this may
    /// still arrive. The number is that of [`Client::ended`] at the time.
    Left(u16),
}

/// Events that wait until their namespace accepts the client.
///
/// The official server answers a CONNECT before it reads the next packet, unless middleware delays
/// the answer. Clients therefore may send events at once. Here the answer can take longer because
/// the cluster must commit the socket, so the events wait too.
#[derive(Debug, Default)]
struct EarlyEvents {
    /// By namespace, each in the order of arrival.
    waiting: BTreeMap<ByteString, Vec<Output>>,
    /// The number of events that arrived before the answer to their CONNECT, and their size.
    unanswered: usize,
    unanswered_bytes: usize,
    /// The size of the events that arrived after an early accept.
    provisional_bytes: usize,
    /// Events whose namespaces have accepted the client.
    ready: VecDeque<Output>,
}

/// A complete packet from the client, for [`Client::handle_packet`].
#[derive(Debug)]
pub struct Received {
    packet: Packet,
    parts: Vec<Bytes>,
}

impl Received {
    /// The namespace that the packet is for.
    pub fn namespace(&self) -> &ByteString {
        match &self.packet {
            Packet::Connect { namespace, .. }
            | Packet::Disconnect { namespace }
            | Packet::ConnectError { namespace, .. } => namespace,
            Packet::Event(body) | Packet::Ack(body) => &body.namespace,
        }
    }
}

/// The result of an input.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Output {
    /// The client wants to connect to a namespace. Answer with [`Client::handle_accepted`] or
    /// [`Client::handle_rejected`].
    Connect {
        namespace: ByteString,
        /// A JSON object.
        auth: Option<ByteString>,
    },
    Event {
        namespace: ByteString,
        /// Set if the client wants an ack.
        id: Option<u64>,
        payload: Payload,
    },
    /// An ack from the client. The server may not have sent a packet with this id.
    Ack { namespace: ByteString, id: u64, payload: Payload },
    /// The client left the namespace.
    Disconnect { namespace: ByteString },
    /// The connection must be closed. No output follows.
    Close(ProtocolError),
}

impl Client {
    /// `connect_by` is the time at which the connection ends if the client has not connected to any
    /// namespace.
    pub fn new(connect_by: Instant, limits: Limits) -> Self {
        Self::for_revision(Revision::V4, connect_by, limits)
    }

    /// Creates the state for a client of the given Engine.IO revision. A client of revision 3
    /// connects to `/` without a CONNECT packet, so its first output is [`Output::Connect`].
    pub fn for_revision(revision: Revision, connect_by: Instant, limits: Limits) -> Self {
        let mut client = Self {
            namespaces: NamespaceMap::new(),
            member_count: 0,
            ended: 0,
            attachments: Attachments::default(),
            decoder: None,
            output: None,
            early: None,
            connect_by: Some(connect_by),
            limits,
            revision,
            closed: false,
        };
        if revision == Revision::V3 {
            client.output = client.handle_connect(ByteString::from_static("/"), None).ok();
        }
        client
    }

    /// Uses `decoder` instead of the default parser, if there is one.
    pub fn with_decoder(mut self, decoder: Option<Box<dyn Decoder>>) -> Self {
        self.decoder = decoder;
        self
    }

    /// Handles the content of one Engine.IO message.
    pub fn handle_message(&mut self, message: Message) {
        if let Some(received) = self.decode(message) {
            self.handle_packet(received);
        }
    }

    /// Decodes the content of one Engine.IO message. Returns the packet if the message completes
    /// one. Pass the packet to [`handle_packet`](Self::handle_packet) before the next message.
    pub fn decode(&mut self, message: Message) -> Option<Received> {
        if self.closed {
            return None;
        }
        debug_assert!(self.output.is_none(), "outputs are taken before the next input");
        let decoded = match (self.decoder.as_mut(), message) {
            (Some(decoder), message) => {
                let decoded = decoder.decode(message);
                self.check_decoded(decoded)
            }
            (None, Message::Text(text)) => self.parse_text(&text),
            (None, Message::Binary(part)) => {
                self.attachments.handle_part(part, self.limits.max_attachment_bytes as usize)
            }
        };
        match decoded {
            Ok(decoded) => decoded.map(|(packet, parts)| Received { packet, parts }),
            Err(error) => {
                self.close(error);
                None
            }
        }
    }

    /// Handles a packet from [`decode`](Self::decode).
    pub fn handle_packet(&mut self, received: Received) {
        if self.closed {
            return;
        }
        debug_assert!(self.output.is_none(), "outputs are taken before the next input");
        match self.apply(received.packet, received.parts) {
            Ok(output) => self.output = output,
            Err(error) => self.close(error),
        }
    }

    /// Early accept: the server has answered the CONNECT, but the cluster does not know the socket
    /// yet. The client's events wait until [`handle_accepted`](Self::handle_accepted). Acks and
    /// DISCONNECT packets do not wait.
    pub fn handle_provisional(&mut self, namespace: &str) {
        if let Some(state @ State::Connecting) = self.state_mut(namespace) {
            *state = State::Provisional;
            self.connect_by = None;
        }
    }

    /// Whether events are waiting for a namespace to accept the client.
    pub fn has_queued_events(&self) -> bool {
        self.early.is_some()
    }

    /// Whether events are waiting that arrived after an early accept. They wait only until the
    /// cluster knows the socket.
    pub fn awaits_commit(&self) -> bool {
        self.early.as_ref().is_some_and(|early| early.provisional_bytes > 0)
    }

    /// The namespace has accepted the client. The events that have waited for this become outputs
    /// now.
    pub fn handle_accepted(&mut self, namespace: &str) {
        if let Some(state @ (State::Connecting | State::Provisional)) = self.state_mut(namespace) {
            *state = State::Connected;
            self.connect_by = None;
            let early = self.take_early(namespace);
            if let Some(held) = &mut self.early {
                held.ready.extend(early);
            }
        }
    }

    /// Whether the server may accept the CONNECT to `namespace`, which was the last output. If not,
    /// answer with [`handle_rejected`](Self::handle_rejected). The connection stays open, because
    /// its client would only reconnect and ask for the same namespaces again.
    pub fn check_limits(&self, namespace: &str) -> Result<(), ProtocolError> {
        codec::check_namespace(namespace)?;
        if self.member_count > u32::from(self.limits.max_namespaces) {
            return Err(ProtocolError::TooManyNamespaces);
        }
        Ok(())
    }

    /// The namespace does not exist, or its middleware refused the client. If the client has
    /// already sent events to it, the connection closes, as it does for events after the refusal.
    pub fn handle_rejected(&mut self, namespace: &str) {
        self.forget(namespace);
        if !self.take_early(namespace).is_empty() {
            self.close(ProtocolError::NotConnected);
        }
    }

    /// The server disconnected the client from this namespace. The connection stays open.
    pub fn handle_left(&mut self, namespace: &str) {
        let ended = self.ended;
        if let Some(state @ State::Connected) = self.state_mut(namespace) {
            *state = State::Left(ended);
            self.member_count -= 1;
            self.ended = ended.wrapping_add(1);
            if self.ended.is_multiple_of(ENDED_KEPT) {
                self.forget_ended();
            }
        }
    }

    pub fn handle_deadline(&mut self, now: Instant) {
        if self.connect_by.is_some_and(|deadline| deadline <= now) {
            self.close(ProtocolError::ConnectTimeout);
        }
    }

    /// The time at which to call [`handle_deadline`](Self::handle_deadline).
    pub fn deadline(&self) -> Option<Instant> {
        self.connect_by
    }

    pub fn poll_output(&mut self) -> Option<Output> {
        if self.output.is_some() || self.early.is_none() {
            return self.output.take();
        }
        let early = self.early.as_mut()?;
        let output = early.ready.pop_front();
        if output.is_none() && early.waiting.is_empty() {
            self.early = None;
        }
        output
    }

    fn parse_text(
        &mut self,
        text: &ByteString,
    ) -> Result<Option<(Packet, Vec<Bytes>)>, ProtocolError> {
        self.attachments.check_none_awaited()?;
        let mut packet = codec::parse(text, usize::from(self.limits.max_attachments))?;
        if self.revision == Revision::V3
            && let Packet::Connect { namespace, auth } = &mut packet
        {
            *auth = v4::auth(text);
            *namespace = v4::name(namespace);
        }
        Ok(self.attachments.handle_packet(packet))
    }

    /// Checks the result of a parser other than the default one.
    fn check_decoded(
        &self,
        decoded: Result<Option<(Packet, Vec<Bytes>)>, ProtocolError>,
    ) -> Result<Option<(Packet, Vec<Bytes>)>, ProtocolError> {
        let Some((mut packet, parts)) = decoded? else { return Ok(None) };
        if self.revision == Revision::V3
            && let Packet::Connect { namespace, auth } = &mut packet
        {
            *auth = v4::auth(namespace);
            *namespace = v4::name(namespace);
        }
        if let Packet::Event(body) | Packet::Ack(body) = &packet
            && body.attachments() != parts.len()
        {
            return Err(ProtocolError::IllegalAttachments);
        }
        if let Packet::Event(body) = &packet
            && let Some(name) = event_name(body.json())
        {
            // The official msgpack parser accepts reserved names. Handlers of these events trust
            // that no client can send them.
            codec::check_unreserved(&name)?;
        }
        Ok(Some((packet, parts)))
    }

    /// Changes the state as `packet` demands, and returns the output.
    fn apply(
        &mut self,
        packet: Packet,
        parts: Vec<Bytes>,
    ) -> Result<Option<Output>, ProtocolError> {
        match packet {
            Packet::Connect { namespace, auth } => self.handle_connect(namespace, auth).map(Some),
            Packet::ConnectError { .. } => Err(ProtocolError::UnexpectedConnectError),
            Packet::Disconnect { namespace } => {
                let connected = self.check_connected(&namespace)?;
                self.forget(&namespace);
                let held = self.take_early(&namespace);
                match &mut self.early {
                    // The events that the client sent before the DISCONNECT come first.
                    Some(early) if !held.is_empty() => {
                        early.ready.extend(held);
                        early.ready.push_back(Output::Disconnect { namespace });
                        Ok(None)
                    }
                    Some(_) | None => Ok(connected.then_some(Output::Disconnect { namespace })),
                }
            }
            Packet::Event(body) => {
                let state = self.state_of(&body.namespace)?;
                let (namespace, id) = (body.namespace.clone(), body.id);
                let payload = body.into_payload(parts);
                // The official server accepts an event without a payload. No handler can listen to
                // it.
                let has_name = payload.event_name().is_some();
                match state {
                    State::Connected if has_name => {
                        Ok(Some(Output::Event { namespace, id, payload }))
                    }
                    State::Connecting | State::Provisional if has_name => {
                        self.queue_early(state, namespace, id, payload)
                    }
                    State::Connecting | State::Provisional | State::Connected | State::Left(_) => {
                        Ok(None)
                    }
                }
            }
            Packet::Ack(body) => {
                let connected = self.check_connected(&body.namespace)?;
                let (namespace, id) = (body.namespace.clone(), body.id);
                let payload = body.into_payload(parts);
                // An ack without an id is ignored, like an ack with an unknown id.
                let output = id.map(|id| Output::Ack { namespace, id, payload });
                Ok(output.filter(|_| connected))
            }
        }
    }

    fn handle_connect(
        &mut self,
        namespace: ByteString,
        auth: Option<ByteString>,
    ) -> Result<Output, ProtocolError> {
        match self.state_mut(&namespace) {
            Some(state @ State::Left(_)) => *state = State::Connecting,
            Some(State::Connecting | State::Provisional | State::Connected) => {
                return Err(ProtocolError::AlreadyConnected);
            }
            None => {
                let namespace = namespace.clone();
                self.namespaces.insert(Membership { namespace, state: State::Connecting });
            }
        }
        self.member_count += 1;
        // Nobody passes `auth` on, so its text need not stay as it is.
        Ok(Output::Connect { namespace, auth: auth.map(into_well_formed) })
    }

    fn forget(&mut self, namespace: &str) {
        if let Some(membership) = self.namespaces.remove(namespace)
            && !matches!(membership.state, State::Left(_))
        {
            self.member_count -= 1;
        }
    }

    /// Forgets the namespaces that the server ended long ago.
    fn forget_ended(&mut self) {
        let ended = self.ended;
        self.namespaces.retain(|membership| match membership.state {
            State::Left(number) => ended.wrapping_sub(number) <= ENDED_KEPT,
            State::Connecting | State::Provisional | State::Connected => true,
        });
    }

    /// Returns `Ok(false)` if the server has already disconnected the client, but the client did
    /// not know this yet.
    fn check_connected(&mut self, namespace: &str) -> Result<bool, ProtocolError> {
        match self.state_of(namespace)? {
            State::Provisional | State::Connected => Ok(true),
            State::Left(_) => Ok(false),
            State::Connecting => Err(ProtocolError::NotConnected),
        }
    }

    fn state_of(&mut self, namespace: &str) -> Result<State, ProtocolError> {
        self.state_mut(namespace).copied().ok_or(ProtocolError::NotConnected)
    }

    /// Queues an event until the namespace accepts the client.
    fn queue_early(
        &mut self,
        state: State,
        namespace: ByteString,
        id: Option<u64>,
        payload: Payload,
    ) -> Result<Option<Output>, ProtocolError> {
        let early = self.early.get_or_insert_default();
        let attachments: usize = payload.attachments.iter().map(Bytes::len).sum();
        let bytes = payload.json.len() + attachments;
        if state == State::Provisional {
            // The client knows that it is connected, so it may send any number of events. Only
            // their total size is limited, and the first event may exceed the limit.
            let is_first = early.provisional_bytes == 0;
            early.provisional_bytes += size_of::<Output>() + bytes;
            if !is_first && early.provisional_bytes > self.limits.max_welcomed_bytes as usize {
                return Err(ProtocolError::TooManyEarlyEvents);
            }
        } else {
            early.unanswered += 1;
            early.unanswered_bytes += bytes;
            let is_full = early.unanswered > usize::from(self.limits.max_early_packets);
            if is_full || early.unanswered_bytes > self.limits.max_early_bytes as usize {
                return Err(ProtocolError::TooManyEarlyEvents);
            }
        }
        let event = Output::Event { namespace: namespace.clone(), id, payload };
        early.waiting.entry(namespace).or_default().push(event);
        Ok(None)
    }

    /// Removes and returns the queued events of one namespace, in order. Their bytes count against
    /// the limits until the queue is empty.
    fn take_early(&mut self, namespace: &str) -> Vec<Output> {
        let early = self.early.as_mut();
        early.and_then(|early| early.waiting.remove(namespace)).unwrap_or_default()
    }

    fn state_mut(&mut self, namespace: &str) -> Option<&mut State> {
        self.namespaces.get_mut(namespace).map(|membership| &mut membership.state)
    }

    fn close(&mut self, error: ProtocolError) {
        self.closed = true;
        self.connect_by = None;
        self.namespaces = NamespaceMap::new();
        self.member_count = 0;
        self.attachments = Attachments::default();
        self.early = None;
        self.output = Some(Output::Close(error));
    }
}

#[cfg(test)]
mod tests;
