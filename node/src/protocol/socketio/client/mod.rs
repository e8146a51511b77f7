//! The Socket.IO protocol of one connection: which namespaces the client is in, and what it may
//! send.
//!
//! A client may send events before its CONNECT is answered, or before the cluster knows its socket
//! (`Provisional`). The connection queues these events and returns them when the namespace accepts
//! the client.

mod attachments;
pub(crate) mod client_limits;
pub(super) mod dropped_events;
pub(crate) mod message_decoding;
pub(super) mod namespace_map;
mod v4;

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use bytestring::ByteString;
use tokio::time::Instant;

use super::json::surrogates::into_well_formed;
use super::{Body, Decoder, Packet, Payload, ProtocolError, codec};
use crate::metrics;
use crate::protocol::engineio::{Message, Revision};
use attachments::Attachments;
use client_limits::Limits;
use message_decoding::Received;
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
    namespaces: NamespaceMap<NamespaceEntry>,
    /// The number of namespaces that the client is in or has asked for. The others are
    /// [`DisconnectedByServer`](NamespaceState::DisconnectedByServer).
    namespace_count: u16,
    /// How often the server has disconnected the client from a namespace. It wraps around.
    server_disconnects: u16,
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
    /// The name or the query of the last v4 CONNECT exceeds its limit. The output does not show
    /// this, because it has the name without the query.
    is_connect_too_long: bool,
    closed: bool,
}

/// How many of the server's latest disconnects are remembered at least, so that late packets for
/// their namespaces are ignored. Clients never confirm a DISCONNECT, so older ones are forgotten.
const REMEMBERED_DISCONNECTS: u16 = 1024;

/// A namespace that the client has asked for.
#[derive(Debug)]
struct NamespaceEntry {
    namespace: ByteString,
    state: NamespaceState,
}

impl InNamespace for NamespaceEntry {
    fn namespace(&self) -> &ByteString {
        &self.namespace
    }
}

/// The client's state in a namespace that it has asked for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum NamespaceState {
    /// The client has sent a CONNECT, and the server has not answered it.
    Connecting,
    /// The client has sent events and a DISCONNECT before the answer to its CONNECT. They wait for
    /// that answer, and no packet may follow them.
    Leaving,
    /// Early accept: the server has answered the CONNECT, but the cluster does not know the socket
    /// yet. Events wait.
    Provisional,
    Connected,
    /// The server disconnected the client. Packets that the client sent before it knew this may
    /// still arrive. The number is that of [`Client::server_disconnects`] at the time.
    DisconnectedByServer(u16),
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
    /// `connect_by` is the time at which the connection ends if the client has not connected to
    /// any namespace.
    #[cfg(feature = "planted-bugs")]
    pub fn new(connect_by: Instant, limits: Limits) -> Self {
        Self::for_revision(Revision::V4, connect_by, limits)
    }

    /// Creates the state for a client of the given Engine.IO revision. A client of revision 3
    /// connects to `/` without a CONNECT packet, so its first output is [`Output::Connect`].
    pub fn for_revision(revision: Revision, connect_by: Instant, limits: Limits) -> Self {
        let mut client = Self {
            namespaces: NamespaceMap::new(),
            namespace_count: 0,
            server_disconnects: 0,
            attachments: Attachments::default(),
            decoder: None,
            output: None,
            early: None,
            connect_by: Some(connect_by),
            limits,
            revision,
            is_connect_too_long: false,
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
    #[cfg(feature = "planted-bugs")]
    pub fn handle_message(&mut self, message: Message) {
        if let Some(received) = self.decode(message) {
            self.handle_packet(received);
        }
    }

    /// Handles a packet from [`decode`](Self::decode).
    pub(crate) fn handle_packet(&mut self, received: Received) {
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
    pub(crate) fn handle_provisional(&mut self, namespace: &str) {
        if let Some(state @ NamespaceState::Connecting) = self.state_mut(namespace) {
            *state = NamespaceState::Provisional;
            self.connect_by = None;
        }
    }

    /// Like [`handle_provisional`](Self::handle_provisional), while the application checks a
    /// recovered socket. The connect timeout keeps running.
    pub(crate) fn handle_checking(&mut self, namespace: &str) {
        if let Some(state @ NamespaceState::Connecting) = self.state_mut(namespace) {
            *state = NamespaceState::Provisional;
        }
    }

    /// Whether events are waiting for a namespace to accept the client.
    pub(crate) fn has_queued_events(&self) -> bool {
        self.early.is_some()
    }

    /// Whether events are waiting that arrived after an early accept. They wait only until the
    /// cluster knows the socket.
    pub(crate) fn awaits_commit(&self) -> bool {
        self.early.as_ref().is_some_and(|early| early.provisional_bytes > 0)
    }

    /// The namespace has accepted the client. The events that have waited for this become outputs
    /// now.
    pub fn handle_accepted(&mut self, namespace: &str) {
        match self.state_mut(namespace) {
            Some(state @ (NamespaceState::Connecting | NamespaceState::Provisional)) => {
                *state = NamespaceState::Connected;
            }
            Some(NamespaceState::Leaving) => self.forget(namespace),
            Some(NamespaceState::Connected | NamespaceState::DisconnectedByServer(_)) | None => {
                return;
            }
        }
        self.connect_by = None;
        let early = self.take_early(namespace);
        if let Some(queued) = &mut self.early {
            queued.ready.extend(early);
        }
    }

    /// Whether the server may accept the CONNECT to `namespace`, which was the last output. If
    /// not, answer with [`handle_rejected`](Self::handle_rejected). The connection stays open,
    /// because its client would only reconnect and ask for the same namespaces again.
    pub(crate) fn check_limits(&self, namespace: &str) -> Result<(), ProtocolError> {
        codec::check_namespace(namespace)?;
        if self.is_connect_too_long {
            return Err(ProtocolError::IllegalNamespace);
        }
        if self.namespace_count > self.limits.max_namespaces {
            return Err(ProtocolError::TooManyNamespaces);
        }
        Ok(())
    }

    /// The namespace does not exist, or its middleware rejected the client. If the client has
    /// already sent events to it, the connection closes, as it does for later events.
    pub fn handle_rejected(&mut self, namespace: &str) {
        self.forget(namespace);
        let early = self.take_early(namespace);
        if !early.is_empty() {
            metrics::DROPS_EVENT_REFUSED.add(count_events(&early));
            self.close(ProtocolError::NotConnected);
        }
    }

    /// The server disconnected the client from this namespace. The connection stays open.
    pub fn handle_server_disconnect(&mut self, namespace: &str) {
        let server_disconnects = self.server_disconnects;
        if let Some(state @ NamespaceState::Connected) = self.state_mut(namespace) {
            *state = NamespaceState::DisconnectedByServer(server_disconnects);
            self.namespace_count -= 1;
            self.server_disconnects = server_disconnects.wrapping_add(1);
            if self.server_disconnects.is_multiple_of(REMEMBERED_DISCONNECTS) {
                self.forget_old_disconnects();
            }
        }
    }

    pub fn handle_deadline(&mut self, now: Instant) {
        if self.connect_by.is_some_and(|deadline| deadline <= now) {
            self.close(ProtocolError::ConnectTimeout);
        }
    }

    /// The time at which to call [`handle_deadline`](Self::handle_deadline).
    pub(crate) fn deadline(&self) -> Option<Instant> {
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

    /// Changes the state as `packet` demands, and returns the output.
    fn apply(
        &mut self,
        packet: Packet,
        parts: Vec<Bytes>,
    ) -> Result<Option<Output>, ProtocolError> {
        match packet {
            // A page that calls `connect()` on a socket that connects by itself asks twice. One
            // answer serves both.
            Packet::Connect { namespace, .. }
                if matches!(
                    self.state_mut(&namespace),
                    Some(NamespaceState::Connecting | NamespaceState::Provisional)
                ) =>
            {
                Ok(None)
            }
            Packet::Connect { namespace, auth } => self.handle_connect(namespace, auth).map(Some),
            Packet::ConnectError { .. } => Err(ProtocolError::UnexpectedConnectError),
            Packet::Disconnect { namespace } => {
                if let Some(entry) = self.namespaces.get_mut(&namespace)
                    && entry.state == NamespaceState::Connecting
                    && let Some(early) = &mut self.early
                    && let Some(waiting) = early.waiting.get_mut(&namespace)
                {
                    entry.state = NamespaceState::Leaving;
                    waiting.push(Output::Disconnect { namespace });
                    return Ok(None);
                }
                let connected = self.check_connected(&namespace)?;
                self.forget(&namespace);
                let queued = self.take_early(&namespace);
                match &mut self.early {
                    // The events that the client sent before the DISCONNECT come first.
                    Some(early) if !queued.is_empty() => {
                        early.ready.extend(queued);
                        early.ready.push_back(Output::Disconnect { namespace });
                        Ok(None)
                    }
                    Some(_) | None => Ok(connected.then_some(Output::Disconnect { namespace })),
                }
            }
            Packet::Event(body) => {
                self.handle_event(body, parts).inspect_err(|_| metrics::DROPS_EVENT_REFUSED.add(1))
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

    fn handle_event(
        &mut self,
        body: Body,
        parts: Vec<Bytes>,
    ) -> Result<Option<Output>, ProtocolError> {
        let state = self.state_of(&body.namespace)?;
        let (namespace, id) = (body.namespace.clone(), body.id);
        let payload = body.into_payload(parts);
        match state {
            NamespaceState::Connected => Ok(Some(Output::Event { namespace, id, payload })),
            NamespaceState::Connecting | NamespaceState::Provisional => {
                let is_provisional = state == NamespaceState::Provisional;
                let early = self.early.get_or_insert_default();
                early.reserve(&payload, is_provisional, &self.limits)?;
                let event = Output::Event { namespace: namespace.clone(), id, payload };
                early.waiting.entry(namespace).or_default().push(event);
                Ok(None)
            }
            NamespaceState::DisconnectedByServer(_) => {
                metrics::DROPS_EVENT_ENDED.add(1);
                Ok(None)
            }
            NamespaceState::Leaving => Err(ProtocolError::NotConnected),
        }
    }

    fn handle_connect(
        &mut self,
        namespace: ByteString,
        auth: Option<ByteString>,
    ) -> Result<Output, ProtocolError> {
        match self.state_mut(&namespace) {
            Some(state @ NamespaceState::DisconnectedByServer(_)) => {
                *state = NamespaceState::Connecting
            }
            Some(
                NamespaceState::Connecting
                | NamespaceState::Provisional
                | NamespaceState::Leaving
                | NamespaceState::Connected,
            ) => {
                return Err(ProtocolError::AlreadyConnected);
            }
            None => {
                let namespace = namespace.clone();
                self.namespaces
                    .insert(NamespaceEntry { namespace, state: NamespaceState::Connecting });
            }
        }
        self.namespace_count += 1;
        // Unpaired surrogates are replaced once here, so that all users of `auth` can parse it.
        Ok(Output::Connect { namespace, auth: auth.map(into_well_formed) })
    }

    fn forget(&mut self, namespace: &str) {
        if let Some(entry) = self.namespaces.remove(namespace)
            && !matches!(entry.state, NamespaceState::DisconnectedByServer(_))
        {
            self.namespace_count -= 1;
        }
    }

    /// Forgets the namespaces from which the server disconnected the client long ago.
    fn forget_old_disconnects(&mut self) {
        let server_disconnects = self.server_disconnects;
        self.namespaces.retain(|entry| match entry.state {
            NamespaceState::DisconnectedByServer(number) => {
                server_disconnects.wrapping_sub(number) <= REMEMBERED_DISCONNECTS
            }
            NamespaceState::Connecting
            | NamespaceState::Provisional
            | NamespaceState::Leaving
            | NamespaceState::Connected => true,
        });
    }

    /// Returns `Ok(false)` if the server has already disconnected the client, but the client did
    /// not know this yet.
    fn check_connected(&mut self, namespace: &str) -> Result<bool, ProtocolError> {
        match self.state_of(namespace)? {
            NamespaceState::Provisional | NamespaceState::Connected => Ok(true),
            NamespaceState::DisconnectedByServer(_) => Ok(false),
            NamespaceState::Connecting | NamespaceState::Leaving => {
                Err(ProtocolError::NotConnected)
            }
        }
    }

    fn state_of(&mut self, namespace: &str) -> Result<NamespaceState, ProtocolError> {
        self.state_mut(namespace).copied().ok_or(ProtocolError::NotConnected)
    }

    /// Removes and returns the queued events of one namespace, in order. Their bytes count against
    /// the limits until the queue is empty.
    fn take_early(&mut self, namespace: &str) -> Vec<Output> {
        let early = self.early.as_mut();
        early.and_then(|early| early.waiting.remove(namespace)).unwrap_or_default()
    }

    fn state_mut(&mut self, namespace: &str) -> Option<&mut NamespaceState> {
        self.namespaces.get_mut(namespace).map(|entry| &mut entry.state)
    }

    fn close(&mut self, error: ProtocolError) {
        self.closed = true;
        self.connect_by = None;
        self.namespaces = NamespaceMap::new();
        self.namespace_count = 0;
        self.attachments = Attachments::default();
        self.early = None;
        self.output = Some(Output::Close(error));
    }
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

impl Drop for EarlyEvents {
    /// Events remain only if the connection has ended.
    fn drop(&mut self) {
        let remaining = self.waiting.values().flatten().chain(&self.ready);
        metrics::DROPS_EVENT_ENDED.add(count_events(remaining));
    }
}

fn count_events<'a>(outputs: impl IntoIterator<Item = &'a Output>) -> u64 {
    outputs.into_iter().filter(|output| matches!(output, Output::Event { .. })).count() as u64
}

impl EarlyEvents {
    /// Counts an event against the limits. Call this before the event is queued.
    fn reserve(
        &mut self,
        payload: &Payload,
        is_provisional: bool,
        limits: &Limits,
    ) -> Result<(), ProtocolError> {
        let attachments: usize = payload.attachments.iter().map(Bytes::len).sum();
        let bytes = payload.json.len() + attachments;
        if is_provisional {
            // The client knows that it is connected, so it may send any number of events. Only
            // their total size is limited, and the first event may exceed the limit.
            let is_first = self.provisional_bytes == 0;
            self.provisional_bytes += size_of::<Output>() + bytes;
            if !is_first && self.provisional_bytes > limits.max_welcomed_bytes as usize {
                return Err(ProtocolError::TooManyEarlyEvents);
            }
        } else {
            self.unanswered += 1;
            self.unanswered_bytes += bytes;
            let is_full = self.unanswered > usize::from(limits.max_early_packets);
            if is_full || self.unanswered_bytes > limits.max_early_bytes as usize {
                return Err(ProtocolError::TooManyEarlyEvents);
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests;
