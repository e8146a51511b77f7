//! The server side of one connection: passes its messages to the Socket.IO protocol core
//! ([`socketio::Client`]), and runs the handlers of its sockets.
//!
//! - `clients`: accepts, counts and closes the connections
//! - `new_socket`: finds the namespace of a CONNECT, and creates its socket
//! - `login`: checks the token of a CONNECT, and applies its claims
//! - `renewal`: takes a new token on the connection, and closes it when a token expires
//! - `connect`: runs the middleware, and asks the cluster to commit the socket
//! - `phase_steps`: decides which step follows from a new phase of the socket
//! - `socket_phases`: takes these steps, and runs the connect and disconnect handlers
//! - `events`: applies the limits to an event; `delayed_events` holds those that wait for the rate
//! - `publish`: passes an event of a client to the other members of a room
//! - `dispatch`: runs the handlers of an event
//! - `event_failure`: decides what a client gets when the node cannot carry out its event
//! - `waiting_handlers`: decides when a client has so many waiting handlers that it is not read
//!
//! A handler's ack starts in `server/handlers/ack.rs`, and waits behind earlier emits in
//! `adapter/acks/pending_packets.rs`. `auth/` verifies tokens, and `state/apply/logins.rs` applies
//! their permissions, revocations and calls of `reconnect`.

pub(super) mod clients;
pub(super) mod connect;
mod delayed_events;
pub(super) mod dispatch;
pub(super) mod event_failure;
mod events;
pub(super) mod login;
mod new_socket;
mod phase_steps;
mod publish;
mod renewal;
mod socket_phases;
mod waiting_handlers;

use std::fmt::Display;
use std::sync::Arc;
use std::time::UNIX_EPOCH;

use bytestring::ByteString;
use smallvec::SmallVec;
use tokio::time::Instant;
use tracing::debug;

use self::delayed_events::DelayedEvents;
use self::phase_steps::{Handled, PhaseStep};
use self::waiting_handlers::{HOLD_CHECK, HandlerLoad, Overload};
use super::base::connect_gate::Arrival;
use super::base::event_values::{EventError, Reason};
use super::base::session_store::sessions::FoundSession;
use super::namespace::dynamic::ParentSearch;
use super::namespace::namespace_table::NamespaceGuard;
use super::objects::namespace_object::Origin;
use super::objects::server_object::Io;
use super::objects::socket_object::{SharedConnection, Socket};
use crate::adapter::{Activity, Adapter, Ending, Outbox, Phase};
use crate::metrics;
use crate::protocol::engineio::{
    CloseReason, DISCONNECTS_TARGET, Message, TransportKind, query_parameter,
};
use crate::protocol::socketio;
use crate::protocol::socketio::{InNamespace, NamespaceMap, Output};
use crate::state::{SessionId, SocketId};
use crate::transport::{ConnectionHandler, ConnectionOptions, DropCounter, Handshake};
use crate::util::limits::RateUsage;

/// One connection and its sockets. The connection's task owns this value.
pub(crate) struct ConnectionSockets {
    core: socketio::Client,
    io: Io,
    shared: Arc<SharedConnection>,
    outbox: Arc<Outbox>,
    /// The session that new sockets of this connection get.
    session: SessionId,
    /// The session that the handshake found or created, if `session.sources` is set.
    found_session: Option<Box<FoundSession>>,
    sockets: NamespaceMap<SocketEntry>,
    /// How many sockets this connection has had.
    socket_count: u32,
    /// How many of the `sockets` are in dynamic namespaces.
    dynamic_count: u32,
    /// [`Outbox::phase_changes`] at the last check of the phases of all sockets.
    phase_changes: u32,
    /// Whether a socket of this connection has had the `sid` as its id (Engine.IO 3 only).
    is_sid_used: bool,
    /// Whether a connected socket may still hold its CONNECT, or the packets behind it.
    has_connect_holds: bool,
    /// CONNECTs that wait until a parent of dynamic namespaces allows their name. Usually empty.
    parent_searches: Vec<ParentSearch>,
    overload: Option<Box<Overload>>,
    /// `None` while no event waits for `limits.event_rate`.
    delayed: Option<Box<DelayedEvents<Sender>>>,
}

/// The socket of a delayed event, and the id of its ack.
type Sender = (Socket, Option<u64>);

struct SocketEntry {
    socket: Socket,
    /// The sockets of a connection are numbered in the order in which the client asked for them.
    number: u32,
    /// Its place at the gate for CONNECTs.
    arrival: Arrival,
    handled: Handled,
    connected: ConnectTime,
    /// How much of `limits.event_rate` this socket has used up.
    events: RateUsage,
    /// The same for `publish.rate`.
    published: Option<Box<RateUsage>>,
    /// Keeps a dynamic namespace alive.
    guard: Option<NamespaceGuard>,
}

/// The seconds from the handshake to a CONNECT, up to 194 days. Three bytes fit into the padding of
/// [`SocketEntry`], so an idle connection needs no more memory.
#[derive(Clone, Copy)]
struct ConnectTime([u8; 3]);

impl ConnectTime {
    fn now(handshake: &Handshake) -> Self {
        let now_ms = UNIX_EPOCH.elapsed().unwrap_or_default().as_millis() as u64;
        let seconds = now_ms.saturating_sub(handshake.issued_ms) / 1000;
        let [low, middle, high, ..] = seconds.min(0xff_ffff).to_le_bytes();
        Self([low, middle, high])
    }

    fn unix_ms(self, handshake: &Handshake) -> u64 {
        let [low, middle, high] = self.0;
        handshake.issued_ms + 1000 * u64::from(u32::from_le_bytes([low, middle, high, 0]))
    }
}

impl SocketEntry {
    /// Tells the commands `watch` and `explain` why the socket ends.
    fn report_end(&self, reason: &'static str, cause: Option<&Arc<str>>) {
        let socket = &self.socket;
        socket.report(Activity::Disconnected(reason, cause.map(|it| it as &dyn Display)));
        // Clients that were never admitted must not displace the others from the history.
        let phase = socket.recipient().phase();
        if !matches!(phase, Phase::Connecting | Phase::Rejected | Phase::NotRecovered) {
            let connected_ms = self.connected.unix_ms(socket.handshake());
            let ending = Ending { connected_ms, reason, cause: cause.cloned() };
            let history = &socket.cluster().ended_sockets;
            history.note_ending(socket.namespace_name(), socket.recipient(), ending);
        }
    }

    fn is_dynamic(&self) -> bool {
        self.socket.namespace_inner().origin == Origin::Dynamic
    }

    fn next_step(&self) -> Option<PhaseStep> {
        phase_steps::next_step(self.handled, self.socket.recipient().phase())
    }

    fn has_run_connect_handlers(&self) -> bool {
        self.handled == Handled::ConnectHandlers
    }
}

impl InNamespace for SocketEntry {
    fn namespace(&self) -> &ByteString {
        self.socket.namespace_inner().name()
    }
}

impl ConnectionSockets {
    pub(crate) fn new(
        io: Io,
        handshake: Arc<Handshake>,
        outbox: Arc<Outbox>,
        connect_by: Instant,
    ) -> Self {
        let options = handshake.extensions.get::<ConnectionOptions>();
        let parser_limits = options.map(|options| options.parser_limits).unwrap_or_default();
        outbox.set_parser_limits(parser_limits);
        let packet_limits = io.cluster().packet_limits().replaced_by(parser_limits);
        let max_payload_bytes = options.and_then(|options| options.max_payload_bytes);
        let max_payload_bytes = max_payload_bytes.unwrap_or_else(|| io.max_payload_bytes());
        let limits = socketio::Limits::for_payloads(max_payload_bytes, packet_limits);
        let core = socketio::Client::for_revision(outbox.revision(), connect_by, limits)
            .with_decoder(io.cluster().encoder().decoder());
        let found_session = handshake.extensions.get::<FoundSession>().cloned().map(Box::new);
        let mut connection = Self {
            session: found_session
                .as_ref()
                .map_or_else(SessionId::random, |found_session| found_session.session_ref.id),
            found_session,
            core,
            io,
            shared: Arc::new(SharedConnection::new(handshake)),
            outbox,
            sockets: NamespaceMap::new(),
            socket_count: 0,
            dynamic_count: 0,
            phase_changes: 0,
            is_sid_used: false,
            has_connect_holds: false,
            parent_searches: Vec::new(),
            overload: None,
            delayed: None,
        };
        connection.handle_outputs();
        connection
    }

    /// Handles all outputs of the protocol core.
    fn handle_outputs(&mut self) {
        while let Some(output) = self.core.poll_output() {
            match output {
                Output::Connect { namespace, auth } => self.handle_connect(namespace, auth),
                Output::Event { namespace, id, payload } => {
                    // The core releases an event of a provisional socket only if a DISCONNECT
                    // follows. The socket is then accepted first, so that its handlers get the
                    // event.
                    self.accept_provisional(&namespace);
                    self.handle_event(&namespace, id, &payload)
                }
                Output::Ack { namespace, id, payload } => {
                    if let Some(entry) = self.sockets.get(&namespace) {
                        entry.socket.adapter().handle_ack(entry.socket.recipient(), id, payload);
                    }
                }
                Output::Disconnect { namespace } => {
                    self.accept_if_observed(&namespace);
                    self.end_socket(&namespace, Reason::CLIENT);
                }
                Output::Close(error) => {
                    metrics::protocol_error(error.as_str());
                    let sid = &self.shared.handshake.sid;
                    debug!(target: DISCONNECTS_TARGET, %sid, %error, "client broke the protocol");
                    if CloseReason::from(error) == CloseReason::ForcedClose {
                        self.report_error(&EventError::new(error.to_string()));
                    }
                    self.outbox.close_because(error.close_cause());
                }
            }
        }
    }

    /// Stops reading from a client with too many waiting handlers, or continues.
    fn update_hold(&mut self) {
        let was_held = self.outbox.is_input_held();
        let owes_acks = || self.sockets.iter().any(|entry| entry.socket.recipient().owes_acks());
        let must_hold =
            HandlerLoad::of(&self.outbox).must_hold(&mut self.overload, Instant::now, owes_acks);
        if must_hold != was_held {
            self.outbox.hold_input(must_hold);
            metrics::CLIENT_LIMITS.pauses.add(u64::from(must_hold));
        }
    }

    fn report_error(&self, error: &EventError) {
        for entry in self.sockets.iter().filter(|entry| entry.has_run_connect_handlers()) {
            dispatch::report_error(&entry.socket, error);
        }
    }

    /// Flushes the pending `SocketUp` changes of provisional sockets, because the client has sent
    /// an event that cannot be handled before they are committed.
    fn flush_proposals(&self) {
        self.io.cluster().raft().proposals().flush();
    }

    /// Returns the namespaces of the sockets that `belongs` selects, in the order in which the
    /// client asked for them.
    fn names(&self, belongs: impl Fn(&SocketEntry) -> bool) -> SmallVec<ByteString, 1> {
        let entries = self.sockets.iter().filter(|&entry| belongs(entry));
        let mut entries: SmallVec<&SocketEntry, 1> = entries.collect();
        entries.sort_unstable_by_key(|entry| entry.number);
        entries.iter().map(|entry| entry.socket.namespace_inner().name().clone()).collect()
    }
}

impl ConnectionHandler for ConnectionSockets {
    fn handle_message(&mut self, message: Message) {
        if let Some(received) = self.core.decode(message) {
            self.handle_phases_before_message(received.namespace());
            self.core.handle_packet(received);
            if self.core.awaits_commit() {
                self.flush_proposals();
            }
        }
        self.handle_outputs();
    }

    fn handle_wake(&mut self) -> bool {
        let any_released = self.has_connect_holds && self.finish_connect_holds();
        let any_accepted = self.handle_phases() || any_released;
        // The protocol core releases the events that the client sent before its socket was
        // accepted.
        self.handle_outputs();
        self.update_hold();
        any_accepted
    }

    fn handle_deadline(&mut self, now: Instant) {
        if self.token_expiry().is_some_and(|expiry| expiry <= now) {
            self.handle_token_expiry(now);
        }
        self.release_delayed_events(now);
        self.core.handle_deadline(now);
        self.handle_outputs();
        self.update_hold();
    }

    fn deadline(&self) -> Option<Instant> {
        let hold_check = self.outbox.is_input_held().then(|| Instant::now() + HOLD_CHECK);
        let next_event = self.delayed.as_ref().and_then(|delayed| delayed.next_due());
        [self.core.deadline(), hold_check, next_event, self.token_expiry()]
            .into_iter()
            .flatten()
            .min()
    }

    fn handle_upgrade(&mut self, transport: TransportKind) {
        self.shared.notify_upgrade(transport);
    }

    fn handle_heartbeat(&mut self) {
        self.shared.notify_heartbeat();
    }

    fn holds_messages(&self) -> bool {
        self.core.has_queued_events() || self.delayed.is_some()
    }

    fn handle_client_left(&mut self) -> bool {
        if self.core.has_queued_events() {
            self.handle_wake();
            self.accept_before_close();
        }
        self.core.has_queued_events()
    }

    fn awaits_namespace(&self) -> bool {
        self.sockets.iter().next().is_none()
            || !self.parent_searches.is_empty()
            || !self.sockets.iter().all(SocketEntry::has_run_connect_handlers)
    }

    /// A handshake does not show which library the client uses, so the client has to ask.
    fn client_closes_first(&self) -> bool {
        let query = self.shared.handshake.url.split_once('?').map_or("", |(_path, query)| query);
        query_parameter(query, "flotilla_close").is_some_and(|side| side == "client")
    }

    fn drop_counter(&self) -> Option<DropCounter> {
        let mut dropped = socketio::DroppedEvents::new(self.io.cluster().encoder().decoder());
        Some(Box::new(move |message| dropped.count(message)))
    }

    fn paces_ends(&self) -> bool {
        self.io.cluster().ends.is_paced()
    }

    fn handshake(&self) -> Option<&Handshake> {
        Some(&self.shared.handshake)
    }

    fn socket_ids(&self) -> Vec<SocketId> {
        self.sockets.iter().map(|entry| entry.socket.id()).collect()
    }

    fn note_close_cause(&self, reason: CloseReason, cause: &dyn Display) {
        let cause = cause.to_string().into();
        for entry in self.sockets.iter() {
            entry.report_end(Reason::of(reason), Some(&cause));
        }
    }

    fn handle_close(&mut self, reason: CloseReason) {
        self.accept_before_close();
        self.drop_delayed_events();
        let leave = if is_recoverable(reason) {
            Adapter::lose_connection
        } else {
            Adapter::leave_namespace
        };
        for name in self.names(|_entry| true) {
            self.end_socket_with(&name, Reason::of(reason), leave);
        }
        self.shared.notify_close(Reason::of(reason));
    }
}

/// Whether a client may recover its sockets after its connection ended for this reason. Same as
/// the official server, which does not have the reason `SlowConsumer`.
fn is_recoverable(reason: CloseReason) -> bool {
    match reason {
        CloseReason::ForcedClose
        | CloseReason::ForcedServerClose
        | CloseReason::PingTimeout
        | CloseReason::ServerShutdown
        | CloseReason::SlowConsumer
        | CloseReason::TransportClose
        | CloseReason::TransportError => true,
        CloseReason::ParseError => false,
    }
}
