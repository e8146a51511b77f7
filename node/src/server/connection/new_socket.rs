//! Handles a CONNECT packet: finds the namespace, and creates the socket or refuses the client.

use std::sync::Arc;

use bytestring::ByteString;

use super::connect::{connect_error, log_refusal};
use super::event_failure::asks_for_error_acks;
use super::phase_steps::Handled;
use super::{ConnectTime, ConnectionSockets, SocketEntry, connect};
use crate::adapter::{Claim, ConnectAuth, Recipient, RefusedConnect};
use crate::metrics;
use crate::protocol::engineio::{Revision, ServerCause};
use crate::protocol::socketio;
use crate::protocol::socketio::ProtocolError;
use crate::server::auth::Credentials;
use crate::server::base::connect_error::ConnectError;
use crate::server::base::session_store::sessions::NoSession;
use crate::server::base::socketio2_clients;
use crate::server::handlers::handler;
use crate::server::namespace::dynamic::{FoundParent, ParentSearch, SearchFailure};
use crate::server::namespace::namespace_table::NamespaceGuard;
use crate::server::objects::namespace_object::NamespaceInner;
use crate::server::objects::socket_object::Socket;
use crate::state::{SessionId, SocketId};
use crate::transport::ForeignOrigin;
use crate::util::limits::RateUsage;

/// A connection that is in this many dynamic namespaces cannot create more. Each namespace takes
/// about 15 KiB in addition to its socket, so the client takes less than 100 MiB in all.
const MAX_DYNAMIC_NAMESPACES: u32 = 2000;

impl ConnectionSockets {
    pub(super) fn handle_connect(&mut self, name: ByteString, auth: Option<ByteString>) {
        self.find_namespace(name, ConnectAuth::parse(auth));
    }

    fn find_namespace(&mut self, name: ByteString, auth: ConnectAuth) {
        if let Err(error) = self.core.check_limits(&name) {
            let max = socketio::Limits::default().max_namespaces;
            return self.refuse_excess(&name, error, &max.to_string());
        }
        let parents = match self.io.enter_namespace(&name) {
            Some((namespace, guard)) => match self.io.parents_to_ask(&namespace) {
                parents if parents.is_empty() => return self.connect_to(namespace, guard, auth),
                parents => Arc::new(parents),
            },
            None if name == "/" => {
                // Every server has `/`, but creates it only when it is needed.
                self.io.of("/");
                return self.find_namespace(name, auth);
            }
            None => self.io.parents(),
        };
        if parents.is_empty() {
            return self.refuse_invalid(&name, auth.text.as_deref());
        }
        let handshake = self.shared.handshake.clone();
        let outbox = self.outbox.clone();
        let search = ParentSearch::start(&self.io, parents, name, auth, handshake, outbox);
        match search.result() {
            Some(parent) => self.handle_parent(search, parent),
            None => self.parent_searches.push(search),
        }
    }

    /// Continues the CONNECTs whose search for a parent has ended.
    pub(super) fn handle_parent_searches(&mut self) {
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
                self.refuse_excess(&search.name, ProtocolError::TooManyNamespaces, &max);
            }
            Ok(Some(parent)) => {
                let (namespace, guard) = self.io.enter_child_namespace(&search.name, &parent);
                if !namespace.is_child_of(&parent) && !self.io.parents_to_ask(&namespace).is_empty()
                {
                    // The namespace was created meanwhile, and other parents decide about it.
                    return self.find_namespace(search.name, search.auth);
                }
                self.connect_to(namespace, guard, search.auth);
            }
            Ok(None) => {
                self.io.warn_if_declared(&search.name);
                self.refuse_invalid(&search.name, search.auth.text.as_deref());
            }
            Err(SearchFailure::Refused(error)) => {
                metrics::CONNECTS_REFUSED.unavailable.add(1);
                self.refuse(&search.name, &error);
            }
            Err(SearchFailure::Retry) => {
                metrics::CONNECTS_REFUSED.middleware.add(1);
                self.outbox.close_because(ServerCause::MiddlewareRetry);
            }
            // A close would also end the client's other sockets.
            Err(SearchFailure::NoWorker) if self.shared.has_connected_socket() => {
                self.find_namespace(search.name, search.auth);
            }
            Err(SearchFailure::NoWorker) => {
                metrics::CONNECTS_REFUSED.unavailable.add(1);
                self.outbox.close_because(ServerCause::NoWorker);
            }
        }
    }

    fn refuse_invalid(&mut self, name: &str, auth: Option<&str>) {
        metrics::CONNECTS_REFUSED.invalid_namespace.add(1);
        let error = ConnectError::new("Invalid namespace");
        let refused = RefusedConnect::new(name, auth, &error.message);
        self.io.cluster().observer.tell(|observer| observer.handle_refusal(refused));
        self.refuse(name, &error);
    }

    /// Refuses a CONNECT that exceeds a limit. `max` is the limit of namespaces.
    fn refuse_excess(&mut self, name: &str, error: ProtocolError, max: &str) {
        metrics::protocol_error(error.as_str());
        let message = match error {
            ProtocolError::TooManyNamespaces => format!("{error}: a connection can be in {max}"),
            error => error.to_string(),
        };
        self.refuse(name, &ConnectError::new(message));
    }

    fn refuse(&mut self, name: &str, error: &ConnectError) {
        log_refusal(&self.shared.handshake.sid, name, error);
        self.outbox.push_own(connect_error(&self.io, name, error.to_json()));
        self.core.handle_rejected(name);
    }

    /// Connects the client to an existing namespace. Its `auth` may claim an old socket
    /// (connection state recovery).
    fn connect_to(
        &mut self,
        namespace: Arc<NamespaceInner>,
        guard: Option<NamespaceGuard>,
        auth: ConnectAuth,
    ) {
        // Only the namespaces of workers have a sink.
        if self.shared.handshake.extensions.get::<ForeignOrigin>().is_some()
            && namespace.handlers().sink.is_none()
        {
            return self.refuse(namespace.name(), &ConnectError::new("Origin not allowed"));
        }
        // Clients of Engine.IO 3 cannot recover a socket: their CONNECT packet carries no `pid`.
        let recoverable = auth.text.as_deref().filter(|_| self.outbox.revision() == Revision::V4);
        let claim = recoverable.and_then(|auth| namespace.adapter.claim_of(auth));
        self.start_connect(namespace, guard, auth, claim);
    }

    /// Creates the socket, with the id that `claim` names or with a new one, and starts its
    /// [`connect`](connect::connect).
    pub(super) fn start_connect(
        &mut self,
        namespace: Arc<NamespaceInner>,
        guard: Option<NamespaceGuard>,
        auth: ConnectAuth,
        claim: Option<Claim>,
    ) {
        let ConnectAuth { text: auth, wants_notice } = auth;
        let outbox = self.outbox.clone();
        let (mut recipient, client_id) = match &claim {
            Some(claim) => (Recipient::claiming(claim.socket, outbox, claim.key), None),
            None => {
                let (id, client_id) = self.new_socket_id(namespace.name());
                (Recipient::new(id, outbox), client_id)
            }
        };
        if wants_notice
            && namespace.adapter.recovery().is_some()
            && self.outbox.revision() == Revision::V4
        {
            recipient.enable_notice();
        }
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
        let is_skipped = claim.is_some() && !namespace.adapter.requires_check();
        let mut middleware = if is_skipped { Vec::new() } else { self.io.middleware() };
        if !is_skipped {
            middleware.extend_from_slice(&namespace.handlers().middleware);
        }
        let shown = Credentials { auth: auth.as_deref(), headers: &self.shared.handshake.headers };
        let is_apart = self.io.is_open_beside_tokens(namespace.name(), shown);
        let session = if is_apart { SessionId::random() } else { self.session };
        let socket = Socket::new(
            recipient,
            namespace,
            self.io.clone(),
            self.shared.clone(),
            auth,
            (
                session,
                self.found_session.as_ref().map(|found_session| found_session.session_ref.clone()),
            ),
        );
        if socket.raw_auth().is_some_and(asks_for_error_acks) {
            socket.enable_error_acks();
        }
        socket.attach_to_recipient();
        if let Some(client_id) = client_id {
            // Proposes nothing by itself: the rooms of a connecting socket are part of its
            // `SocketUp`.
            drop(socket.join(client_id));
        }
        let number = self.socket_count;
        self.socket_count += 1;
        let arrival = self.io.0.connect_gate.arrive();
        let entry = SocketEntry {
            socket: socket.clone(),
            number,
            arrival,
            handled: Handled::Nothing,
            connected: ConnectTime::now(socket.handshake()),
            events: RateUsage::default(),
            published: None,
            guard,
        };
        self.dynamic_count += u32::from(entry.is_dynamic());
        self.sockets.insert(entry);
        let connecting = connect::connect(socket, arrival, token, middleware, claim);
        handler::run_own_work(Box::pin(connecting), self.io.cluster());
    }

    /// Returns the id of a new socket. If the client knows the socket by another id (Engine.IO 3),
    /// also returns that id: the socket joins a room of this name.
    fn new_socket_id(&mut self, namespace: &str) -> (SocketId, Option<ByteString>) {
        if self.outbox.revision() == Revision::V4 {
            return (SocketId::random(), None);
        }
        let client_id = socketio2_clients::client_id(namespace, &self.shared.handshake.sid);
        match client_id.parse() {
            // Only the first socket in `/` gets the `sid` as its id. If the client leaves `/` and
            // connects again, the cluster must not confuse the new socket with the old one.
            Ok(id) if !std::mem::replace(&mut self.is_sid_used, true) => (id, None),
            Ok(_) | Err(_) => (SocketId::random(), Some(client_id)),
        }
    }
}
