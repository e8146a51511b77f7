//! The server side of one connection: passes its messages to the Socket.IO protocol core
//! ([`socketio::Client`]), and runs the handlers of its sockets.
//!
//! In a namespace with direct delivery, the adapter usually answers a CONNECT before the cluster
//! has committed the socket. Until the commit, the socket is *provisional*: it receives direct
//! packets, but its connect handlers have not run. The protocol core holds the client's events
//! meanwhile, up to 10 MB. If the client leaves before the commit, the application still gets the
//! connect, these events and the disconnect, in this order.

pub(super) mod clients;
pub(super) mod conn;
pub(super) mod connect;
pub(super) mod dispatch;
pub(super) mod handshake_details;
pub(super) mod socketio4;

use std::sync::Arc;

use bytestring::ByteString;
use smallvec::SmallVec;
use tokio::time::Instant;
use tracing::debug;

use super::handlers::extract::{Context, Occasion, Reason};
use super::handlers::handler;
use super::handlers::listeners::EventError;
use super::io::{Io, NamespaceGuard};
use super::namespace::NamespaceInner;
use super::namespace::dynamic::{FoundParent, ParentSearch};
use super::namespace::middleware::ConnectError;
use super::session::{FoundSession, NoSession};
use super::socket::Socket;
use super::socket::companions;
use crate::adapter::{Adapter, Claim, Outbox, Phase, Recipient};
use crate::engineio::{CloseReason, Message, Revision, TransportKind};
use crate::limits::RateUsage;
use crate::metrics;
use crate::socketio::{self, InNamespace, NamespaceMap, Output, Payload, ProtocolError};
use crate::state::{SessionId, SocketId};
use crate::transport::{Client, Handshake};
use conn::SharedConnection;

use connect::connect_error;

/// One connection and its sockets. The connection's task owns this value.
pub(crate) struct Connection {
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
    /// [`Outbox::phase_changes`] when the phases of the sockets were handled last.
    phase_changes: u32,
    /// Whether a socket of this connection has had the `sid` as its id (Engine.IO 3 only).
    is_sid_used: bool,
    /// CONNECTs that wait until a parent of dynamic namespaces allows their name. Usually empty.
    parent_searches: Vec<ParentSearch>,
}

struct SocketEntry {
    socket: Socket,
    /// The sockets of a connection are numbered in the order in which the client asked for them.
    number: u32,
    /// The last phase of the socket that this connection has acted on.
    handled: Phase,
    /// How much of `limits.event_rate` the client has used up.
    events: RateUsage,
    /// Keeps a dynamic namespace alive.
    guard: Option<NamespaceGuard>,
}

impl SocketEntry {
    fn is_dynamic(&self) -> bool {
        self.socket.namespace_inner().parent.is_some()
    }

    /// Whether the socket has reached a phase that the connection has not handled.
    fn has_new_phase(&self) -> bool {
        self.socket.recipient().phase() > self.handled
    }

    /// Whether the connect handlers have been called.
    fn is_accepted(&self) -> bool {
        self.handled == Phase::Connected
    }
}

impl InNamespace for SocketEntry {
    fn namespace(&self) -> &ByteString {
        self.socket.namespace_inner().name()
    }
}

/// A client in so many dynamic namespaces cannot create more. Each takes about 15 KiB in addition
/// to its socket, so the client takes less than 100 MiB in all.
const MAX_DYNAMIC_NAMESPACES: u32 = 2000;

/// A connection with more sockets and searches for parents than this does not look at all of them
/// for each message.
const MANY_SOCKETS: usize = 64;

impl Connection {
    pub(crate) fn new(
        io: Io,
        handshake: Arc<Handshake>,
        outbox: Arc<Outbox>,
        connect_by: Instant,
    ) -> Self {
        let limits = socketio::Limits::for_payloads(io.max_payload_bytes());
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
            parent_searches: Vec::new(),
        };
        connection.drain();
        connection
    }

    /// Handles all outputs of the protocol core.
    fn drain(&mut self) {
        while let Some(output) = self.core.poll_output() {
            match output {
                Output::Connect { namespace, auth } => self.handle_connect(namespace, auth),
                Output::Event { namespace, id, payload } => {
                    self.accept_provisional(&namespace);
                    self.handle_event(&namespace, id, &payload)
                }
                Output::Ack { namespace, id, payload } => {
                    if let Some(entry) = self.sockets.get(&namespace) {
                        let namespace = entry.socket.namespace_inner();
                        namespace.handle_ack(entry.socket.recipient(), id, payload);
                    }
                }
                Output::Disconnect { namespace } => {
                    self.accept_if_observed(&namespace);
                    self.end_socket(&namespace, Reason::CLIENT);
                }
                Output::Close(error) => {
                    metrics::protocol_error(error.as_str());
                    debug!(sid = %self.shared.handshake.sid, %error, "client broke the protocol");
                    let reason = CloseReason::from(error);
                    if reason == CloseReason::ForcedClose {
                        self.report_error(&EventError::new(error.to_string()));
                    }
                    self.outbox.close(reason);
                }
            }
        }
    }

    fn handle_connect(&mut self, name: ByteString, auth: Option<ByteString>) {
        if let Err(error) = self.core.check_limits(&name) {
            let max = socketio::Limits::default().max_namespaces;
            return self.reject_excess(&name, error, &max.to_string());
        }
        if let Some((namespace, guard)) = self.io.enter_namespace(&name) {
            return self.connect_to(namespace, guard, auth);
        }
        if self.io.parents().is_empty() {
            return self.handle_unclaimed(&name, auth);
        }
        let search = ParentSearch::start(&self.io, name, auth, self.outbox.clone());
        match search.result() {
            Some(parent) => self.handle_parent(search, parent),
            None => self.parent_searches.push(search),
        }
    }

    /// Continues the CONNECTs whose search for a parent has ended.
    fn handle_parent_searches(&mut self) {
        let is_over = |search: &mut ParentSearch| search.result().is_some();
        for search in self.parent_searches.extract_if(.., is_over).collect::<Vec<_>>() {
            let parent = search.result().unwrap_or(Ok(None));
            self.handle_parent(search, parent);
        }
    }

    /// Continues a CONNECT after the search for a parent.
    fn handle_parent(&mut self, search: ParentSearch, parent: FoundParent) {
        match parent {
            Ok(Some(_)) if self.dynamic_count >= MAX_DYNAMIC_NAMESPACES => {
                let max = format!("{MAX_DYNAMIC_NAMESPACES} dynamic ones");
                self.reject_excess(&search.name, ProtocolError::TooManyNamespaces, &max);
            }
            Ok(Some(parent)) => {
                let (namespace, guard) = self.io.enter_child_namespace(&search.name, &parent);
                self.connect_to(namespace, guard, search.auth);
            }
            Ok(None) => self.handle_unclaimed(&search.name, search.auth),
            Err(error) => {
                metrics::CONNECTS_REFUSED.unavailable.add(1);
                self.reject(&search.name, &error);
            }
        }
    }

    /// Handles a CONNECT to a namespace that no parent allows. `/` exists in any case.
    fn handle_unclaimed(&mut self, name: &str, auth: Option<ByteString>) {
        match self.io.enter_unclaimed_namespace(name) {
            Some((namespace, guard)) => self.connect_to(namespace, guard, auth),
            None => self.reject_invalid(name),
        }
    }

    fn reject_invalid(&mut self, name: &str) {
        metrics::CONNECTS_REFUSED.invalid_namespace.add(1);
        self.reject(name, &ConnectError::new("Invalid namespace"));
    }

    /// Refuses a CONNECT that exceeds a limit. `max` is the limit of namespaces.
    fn reject_excess(&mut self, name: &str, error: ProtocolError, max: &str) {
        metrics::protocol_error(error.as_str());
        debug!(sid = %self.shared.handshake.sid, %error, "CONNECT refused");
        let message = match error {
            ProtocolError::TooManyNamespaces => format!("{error}: a connection can be in {max}"),
            error => error.to_string(),
        };
        self.reject(name, &ConnectError::new(message));
    }

    fn reject(&mut self, name: &str, error: &ConnectError) {
        self.outbox.push_own(connect_error(&self.io, name, error.to_json()));
        self.core.handle_rejected(name);
    }

    /// Connects the client to an existing namespace. Its `auth` may claim an old socket (connection
    /// state recovery).
    fn connect_to(
        &mut self,
        namespace: Arc<NamespaceInner>,
        guard: Option<NamespaceGuard>,
        auth: Option<ByteString>,
    ) {
        // Clients of Engine.IO 3 cannot recover a socket: their CONNECT packet carries no `pid`.
        let recoverable = auth.as_deref().filter(|_| self.outbox.revision() == Revision::V4);
        let claim = recoverable.and_then(|auth| namespace.claim_of(auth));
        self.start_connect(namespace, guard, auth, claim);
    }

    /// Creates the socket, with the id that `claim` names or with a new one, and starts its
    /// [`connect`](connect::connect).
    fn start_connect(
        &mut self,
        namespace: Arc<NamespaceInner>,
        guard: Option<NamespaceGuard>,
        auth: Option<ByteString>,
        claim: Option<Claim>,
    ) {
        let outbox = self.outbox.clone();
        let (recipient, client_id) = match &claim {
            Some(claim) => (Recipient::claiming(claim.socket, outbox, claim.key), None),
            None => {
                let (id, client_id) = self.new_socket_id(namespace.name());
                (Recipient::new(id, outbox), client_id)
            }
        };
        let recipient = Arc::new(recipient);
        let token = match (&self.found_session, self.io.sessions()) {
            // A recovered socket keeps the session that it had.
            (Some(found_session), Some(sessions)) if claim.is_none() => {
                let token =
                    auth.as_deref().and_then(|auth| sessions.credentials_in(auth, found_session));
                let is_missing = token.is_none() && sessions.needs_credentials(found_session);
                if is_missing { Err(NoSession::Missing) } else { Ok(token) }
            }
            (_, _) => Ok(None),
        };
        let is_skipped =
            claim.is_some() && namespace.recovery().is_some_and(|r| r.skip_middlewares);
        let mut middleware = if is_skipped { Vec::new() } else { self.io.middleware() };
        if !is_skipped {
            middleware.extend_from_slice(&namespace.handlers().middleware);
        }
        let socket = Socket::new(
            recipient,
            namespace,
            self.io.clone(),
            self.shared.clone(),
            auth,
            (
                self.session,
                self.found_session.as_ref().map(|found_session| found_session.session_ref.clone()),
            ),
        );
        if let Some(client_id) = client_id {
            // Proposes nothing by itself: the rooms of a connecting socket are part of its
            // `SocketUp`.
            drop(socket.join(client_id));
        }
        let number = self.socket_count;
        self.socket_count += 1;
        let entry = SocketEntry {
            socket: socket.clone(),
            number,
            handled: Phase::Connecting,
            events: RateUsage::default(),
            guard,
        };
        self.dynamic_count += u32::from(entry.is_dynamic());
        self.sockets.insert(entry);
        let connecting = connect::connect(socket, token, middleware, claim);
        handler::run_in_place(Box::pin(connecting), self.io.cluster());
    }

    /// Returns the id of a new socket. If the client knows the socket by another id (Engine.IO 3),
    /// also returns that id: the socket joins a room of this name.
    fn new_socket_id(&mut self, namespace: &str) -> (SocketId, Option<ByteString>) {
        if self.outbox.revision() == Revision::V4 {
            return (SocketId::random(), None);
        }
        let client_id = socketio4::client_id(namespace, &self.shared.handshake.sid);
        match client_id.parse() {
            // Only the first socket in `/` gets the `sid` as its id. If the client leaves `/` and
            // connects again, the cluster must not confuse the new socket with the old one.
            Ok(id) if !std::mem::replace(&mut self.is_sid_used, true) => (id, None),
            Ok(_) | Err(_) => (SocketId::random(), Some(client_id)),
        }
    }

    fn handle_event(&mut self, namespace: &str, ack_id: Option<u64>, payload: &Payload) {
        let Some(entry) = self.sockets.get_mut(namespace) else { return };
        if !entry.socket.is_connected() {
            return;
        }
        if let Some(rate) = self.io.event_rate()
            && !entry.events.admit(rate, Instant::now())
        {
            return dispatch::refuse_excess(&entry.socket, ack_id);
        }
        let Some(name) = payload.event_name() else { return };
        dispatch::event(&entry.socket, &name, ack_id, payload);
    }

    fn report_error(&self, error: &EventError) {
        for entry in self.sockets.iter().filter(|entry| entry.is_accepted()) {
            dispatch::report_error(&entry.socket, error);
        }
    }

    /// Handles the phases that the sockets have reached since the last call: provisional,
    /// connected, rejected, disconnected. Returns whether the CONNECT of any socket was accepted.
    fn handle_phases(&mut self) -> bool {
        if !self.parent_searches.is_empty() {
            self.handle_parent_searches();
        }
        let phase_changes = self.outbox.phase_changes();
        if std::mem::replace(&mut self.phase_changes, phase_changes) == phase_changes {
            return false;
        }
        let mut any_accepted = false;
        for namespace in self.names(SocketEntry::has_new_phase) {
            any_accepted |= self.handle_phase(&namespace);
        }
        any_accepted
    }

    /// Handles the phase of one socket, if it is new. Returns whether the CONNECT of the socket was
    /// accepted.
    fn handle_phase(&mut self, namespace: &str) -> bool {
        let entry = self.sockets.get_mut(namespace).filter(|entry| entry.has_new_phase());
        let Some(entry) = entry else { return false };
        let socket = entry.socket.clone();
        let phase = socket.recipient().phase();
        match phase {
            Phase::Connecting => {}
            Phase::Provisional => {
                entry.handled = phase;
                self.core.handle_provisional(namespace);
                if self.core.has_queued_events() {
                    self.flush();
                }
                return true;
            }
            Phase::Connected => {
                let was_provisional = entry.handled == Phase::Provisional;
                entry.handled = phase;
                self.accept(&socket);
                return !was_provisional;
            }
            Phase::Rejected => {
                drop(self.remove_socket(namespace));
                socket.drop_handlers();
                self.core.handle_rejected(namespace);
            }
            Phase::NotRecovered => {
                // The client gets a new socket instead.
                let guard = self.remove_socket(namespace).and_then(|entry| entry.guard);
                socket.drop_handlers();
                let namespace = socket.namespace_inner().clone();
                self.start_connect(namespace, guard, socket.auth_text(), None);
            }
            Phase::Disconnected | Phase::Closed | Phase::Gone => {
                if !entry.is_accepted() {
                    entry.handled = Phase::Connected;
                    self.accept(&socket);
                }
                self.core.handle_left(namespace);
                self.end_socket(namespace, Reason::SERVER);
                if phase == Phase::Closed {
                    self.disconnect_all();
                    self.outbox.close(CloseReason::ForcedServerClose);
                }
            }
        }
        false
    }

    /// Handles new phases before a message for `namespace`, because a message can follow the answer
    /// to the CONNECT before this task has handled the new phase.
    ///
    /// One POST can bring tens of thousands of messages, and each may change a phase. If there are
    /// many sockets, the others are handled when the outbox wakes this task, which is after the
    /// POST.
    fn handle_phases_before_message(&mut self, namespace: &str) {
        if self.sockets.len() + self.parent_searches.len() > MANY_SOCKETS {
            self.handle_phase(namespace);
            self.drain();
        } else {
            // The result is ignored: a client that already sends needs no pause after that answer.
            self.handle_wake();
        }
    }

    /// Disconnects the remaining sockets, after the application has called `disconnect(true)` on
    /// one.
    fn disconnect_all(&mut self) {
        for name in self.names(|_entry| true) {
            let Some(entry) = self.sockets.get(&name) else { continue };
            let socket = entry.socket.clone();
            socket.namespace_inner().disconnect_local(&socket.id(), false);
            self.core.handle_left(socket.namespace_name());
            self.end_socket(socket.namespace_name(), Reason::SERVER);
        }
    }

    /// Tells the protocol core that the client is connected, and runs the connect handlers.
    fn accept(&mut self, socket: &Socket) {
        self.core.handle_accepted(socket.namespace_name());
        // A client has one session: its next sockets share the session of the recovered one.
        if socket.recovered() {
            self.session = socket.session_id();
        }
        let context = Context { socket, occasion: Occasion::Connect };
        let namespace = socket.namespace_inner();
        for listener in namespace.handlers().connect.all() {
            if namespace.registry().claim(listener) {
                handler::run(&listener.handler, &context, self.io.cluster());
            }
        }
        companions::connected(socket);
    }

    /// Ends the socket in `namespace` for good: its client cannot recover it.
    fn end_socket(&mut self, namespace: &str, reason: &'static str) {
        self.end_socket_with(namespace, reason, Adapter::leave_namespace);
    }

    /// Runs the `disconnecting` handlers, takes the socket out of its rooms by calling `leave`, and
    /// then runs the `disconnect` handlers.
    fn end_socket_with(
        &mut self,
        namespace: &str,
        reason: &'static str,
        leave: fn(&Adapter, &Recipient),
    ) {
        let Some(entry) = self.remove_socket(namespace) else { return };
        let is_accepted = entry.is_accepted();
        // The guard is dropped last, because this may remove the dynamic namespace.
        let SocketEntry { socket, guard: _guard, .. } = entry;
        let context = Context { socket: &socket, occasion: Occasion::Disconnect { reason } };
        if is_accepted {
            for handler in &socket.disconnecting_handlers() {
                handler::run(handler, &context, self.io.cluster());
            }
        }
        leave(socket.namespace_inner(), socket.recipient());
        if is_accepted {
            for handler in &socket.disconnect_handlers() {
                handler::run(handler, &context, self.io.cluster());
            }
            companions::ended(&socket, reason);
        }
        socket.drop_handlers();
    }

    fn remove_socket(&mut self, namespace: &str) -> Option<SocketEntry> {
        let entry = self.sockets.remove(namespace)?;
        self.dynamic_count -= u32::from(entry.is_dynamic());
        Some(entry)
    }

    /// Accepts a provisional socket before its commit, because its client is leaving.
    fn accept_provisional(&mut self, namespace: &str) {
        let Some(entry) = self.sockets.get_mut(namespace) else { return };
        if entry.is_accepted() {
            return;
        }
        let socket = entry.socket.clone();
        if socket.namespace_inner().adapter.accept_without_commit(socket.recipient()) {
            entry.handled = Phase::Connected;
            self.accept(&socket);
        }
    }

    /// Calls [`accept_provisional`](Self::accept_provisional) if the namespace has handlers for the
    /// connect or the disconnect of a socket.
    fn accept_if_observed(&mut self, namespace: &str) {
        let is_observed =
            |entry: &SocketEntry| entry.socket.namespace_inner().has_lifecycle_handlers();
        if self.sockets.get(namespace).is_some_and(is_observed) {
            self.accept_provisional(namespace);
        }
    }

    /// Flushes the pending `SocketUp` changes of provisional sockets, because the client has sent
    /// an event that cannot be handled before they are committed.
    fn flush(&self) {
        self.io.cluster().raft().proposals().flush();
    }

    /// Returns the namespaces of the sockets that `belongs` selects, in the order in which the
    /// client asked for them.
    fn names(&self, belongs: impl Fn(&SocketEntry) -> bool) -> SmallVec<[ByteString; 1]> {
        let entries = self.sockets.iter().filter(|&entry| belongs(entry));
        let mut entries: SmallVec<[&SocketEntry; 1]> = entries.collect();
        entries.sort_unstable_by_key(|entry| entry.number);
        entries.iter().map(|entry| entry.socket.namespace_inner().name().clone()).collect()
    }
}

impl Client for Connection {
    fn handle_message(&mut self, message: Message) {
        if let Some(received) = self.core.decode(message) {
            self.handle_phases_before_message(received.namespace());
            self.core.handle_packet(received);
            if self.core.awaits_commit() {
                self.flush();
            }
        }
        self.drain();
    }

    fn handle_wake(&mut self) -> bool {
        let any_accepted = self.handle_phases();
        // The protocol core releases the events that the client sent before its socket was
        // accepted.
        self.drain();
        any_accepted
    }

    fn handle_deadline(&mut self, now: Instant) {
        self.core.handle_deadline(now);
        self.drain();
    }

    fn deadline(&self) -> Option<Instant> {
        self.core.deadline()
    }

    fn handle_upgrade(&mut self, transport: TransportKind) {
        self.shared.notify_upgrade(transport);
    }

    fn handle_heartbeat(&mut self) {
        self.shared.notify_heartbeat();
    }

    fn holds_messages(&self) -> bool {
        self.core.has_queued_events()
    }

    fn may_come_back(&self) -> bool {
        self.sockets.iter().any(|entry| entry.socket.namespace_inner().recovery().is_some())
    }

    fn handle_close(&mut self, reason: CloseReason) {
        for name in self.names(|entry| !entry.is_accepted()) {
            if self.core.has_queued_events() {
                self.accept_provisional(&name);
            } else {
                self.accept_if_observed(&name);
            }
        }
        // Handles the events that the protocol core held for the sockets accepted above.
        self.drain();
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

/// Whether a client may recover its sockets after its connection ended for this reason. Same as the
/// official server, which does not have the reason `SlowConsumer`.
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
