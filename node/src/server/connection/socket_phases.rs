//! Follows the phase of each socket of a connection, and runs the handlers for its connect and its
//! disconnect. `phase_steps.rs` has the rules.
//!
//! In a namespace with direct delivery, the adapter answers a CONNECT before the cluster has
//! committed the socket, unless the namespace has connect handlers, whose changes it waits for.
//! Until the commit, the socket is *provisional*: it receives direct packets, but its connect
//! handlers have not run. The protocol core holds the client's events meanwhile, up to 10 MB by
//! default. If the client leaves before the commit, the application still gets the connect, these
//! events and the disconnect, in this order.

use std::sync::atomic::Ordering;

use tracing::debug;

use super::phase_steps::{Handled, PhaseStep};
use super::{ConnectionSockets, SocketEntry};
use crate::adapter::{Adapter, ConnectAuth, Recipient};
use crate::protocol::engineio::{DISCONNECTS_TARGET, ServerCause, TransportKind};
use crate::server::base::event_values::Reason;
use crate::server::base::handler_calls;
use crate::server::handlers::handler;
use crate::server::objects::handler_call::{Context, Occasion};
use crate::server::objects::socket_object::Socket;
use crate::server::socket::companions;
use crate::transport::ConnectionHandler as _;

/// Above this many sockets and parent searches, each message checks only its own socket.
const MANY_SOCKETS: usize = 64;

impl ConnectionSockets {
    /// Handles the phases that the sockets have reached since the last call: provisional,
    /// connected, rejected, disconnected. Returns whether the CONNECT of any socket was accepted.
    pub(super) fn handle_phases(&mut self) -> bool {
        if !self.parent_searches.is_empty() {
            self.handle_parent_searches();
        }
        let phase_changes = self.outbox.phase_changes();
        if std::mem::replace(&mut self.phase_changes, phase_changes) == phase_changes {
            return false;
        }
        let mut any_accepted = false;
        for namespace in self.names(|entry| entry.next_step().is_some()) {
            any_accepted |= self.handle_phase(&namespace);
        }
        any_accepted
    }

    /// Queues the packets behind each CONNECT that was held and is now sent. A closing connection
    /// gets all held packets. Returns whether any hold has ended.
    pub(super) fn finish_connect_holds(&mut self) -> bool {
        if !std::mem::take(&mut self.has_connect_holds) {
            return false;
        }
        let is_closing = self.outbox.closing().is_some();
        let mut any_finished = false;
        for entry in self.sockets.iter().filter(|entry| entry.has_run_connect_handlers()) {
            any_finished |= entry.socket.recipient().finish_connect_hold(is_closing);
            self.has_connect_holds |= entry.socket.recipient().has_connect_hold();
        }
        any_finished
    }

    /// Handles the phase of one socket, if it is new. Returns whether the CONNECT of the socket
    /// was accepted.
    fn handle_phase(&mut self, namespace: &str) -> bool {
        let Some(entry) = self.sockets.get_mut(namespace) else { return false };
        let Some(step) = entry.next_step() else { return false };
        let socket = entry.socket.clone();
        // This also waits for a release in progress, so that no ack overtakes the CONNECT.
        let is_held = socket.recipient().is_held();
        socket.recipient().wait_for_notice();
        match step {
            PhaseStep::HoldEvents if is_held => {
                entry.handled = Handled::EarlyAccept;
                self.core.handle_checking(namespace);
                if let Some(checker) = socket.namespace_inner().recovery_checker() {
                    checker.check(&socket);
                }
            }
            PhaseStep::HoldEvents => {
                entry.handled = Handled::EarlyAccept;
                self.core.handle_provisional(namespace);
                if self.core.has_queued_events() {
                    self.flush_proposals();
                }
                return !socket.recipient().has_connect_hold();
            }
            PhaseStep::Accept { was_provisional } => {
                entry.handled = Handled::ConnectHandlers;
                self.accept(&socket);
                let is_answered = !socket.recipient().has_connect_hold();
                return is_answered && (!was_provisional || socket.recovered());
            }
            PhaseStep::Forget => {
                drop(self.remove_socket(namespace));
                socket.drop_handlers();
                if socket.recipient().got_missed_disconnect.load(Ordering::Acquire) {
                    // The client sends its buffered events when it gets the CONNECT.
                    self.core.handle_accepted(namespace);
                    self.core.handle_server_disconnect(namespace);
                } else {
                    self.core.handle_rejected(namespace);
                }
            }
            PhaseStep::Restart => {
                let guard = self.remove_socket(namespace).and_then(|entry| entry.guard);
                socket.drop_handlers();
                let namespace = socket.namespace_inner().clone();
                let wants_notice = socket.recipient().gets_notice();
                let auth = ConnectAuth { text: socket.auth_text(), wants_notice };
                self.start_connect(namespace, guard, auth, None);
            }
            PhaseStep::End { accept_first, close_connection } => {
                if is_held {
                    // No handler runs, and the client's events are dropped. The adapter knows
                    // whether the client may claim the socket again.
                    self.core.handle_accepted(namespace);
                    socket.adapter().lose_connection(socket.recipient());
                } else if accept_first {
                    entry.handled = Handled::ConnectHandlers;
                    self.accept(&socket);
                }
                self.core.handle_server_disconnect(namespace);
                self.end_socket(namespace, Reason::SERVER);
                if close_connection {
                    // The line about the close cannot name this socket, which has ended by then.
                    let (sid, socket) = (&self.shared.handshake.sid, socket.id());
                    debug!(target: DISCONNECTS_TARGET, %sid, %socket, "closing the connection of a socket");
                    self.disconnect_all();
                    self.outbox.close_because(ServerCause::Disconnected);
                }
            }
        }
        false
    }

    /// Handles new phases before a message for `namespace`, because a message can follow the
    /// answer to the CONNECT before this task has handled the new phase.
    ///
    /// One POST can bring tens of thousands of messages, and each may change a phase. If there are
    /// many sockets, this call checks only the socket in `namespace`. The others are handled when
    /// the outbox wakes this task, which is after the POST.
    pub(super) fn handle_phases_before_message(&mut self, namespace: &str) {
        if self.sockets.len() + self.parent_searches.len() > MANY_SOCKETS {
            self.handle_phase(namespace);
            self.handle_outputs();
        } else {
            // The result is ignored: a client that already sends needs no pause after the answer
            // to its CONNECT.
            self.handle_wake();
        }
    }

    /// Disconnects the remaining sockets, after the application has called `disconnect(true)` on
    /// one.
    fn disconnect_all(&mut self) {
        for name in self.names(|_entry| true) {
            let Some(entry) = self.sockets.get(&name) else { continue };
            let socket = entry.socket.clone();
            socket.adapter().disconnect_recipient(socket.recipient());
            self.core.handle_server_disconnect(socket.namespace_name());
            self.end_socket(socket.namespace_name(), Reason::SERVER);
        }
    }

    /// Tells the protocol core that the client is connected, and runs the connect handlers.
    fn accept(&mut self, socket: &Socket) {
        handler_calls::while_connecting(socket.recipient(), || self.run_connect_handlers(socket));
        self.has_connect_holds |= socket.recipient().has_connect_hold();
        socket.recipient().release_connect();
        // A poll gets the CONNECT and the packets behind it together, which saves a second poll.
        if matches!(self.outbox.transport(), TransportKind::Polling) {
            socket.recipient().finish_connect_hold(false);
        }
        // A handler may have closed the connection, which then has no later turn.
        if self.has_connect_holds && self.outbox.closing().is_some() {
            self.finish_connect_holds();
        }
    }

    fn run_connect_handlers(&mut self, socket: &Socket) {
        if socket.recovered() {
            socket.propose_middleware_rooms();
            socket.resume_data_copy();
        }
        self.core.handle_accepted(socket.namespace_name());
        // A client has one session: its next sockets share the session of the recovered one.
        if socket.recovered()
            && !self.io.is_open_beside_tokens(socket.namespace_name(), socket.credentials())
            && !socket.has_own_session()
        {
            self.session = socket.session_id();
        }
        self.shared.connected_sockets.fetch_add(1, Ordering::Relaxed);
        socket.report_admission();
        let context = Context { socket, occasion: Occasion::Connect };
        let namespace = socket.namespace_inner();
        for listener in namespace.handlers().connect.all() {
            if namespace.registry().take_for_run(listener) {
                handler::run(&listener.handler, &context, self.io.cluster());
            }
        }
        companions::connected(socket);
    }

    /// Ends the socket in `namespace` permanently: its client cannot recover it.
    pub(super) fn end_socket(&mut self, namespace: &str, reason: &'static str) {
        if let Some(entry) = self.sockets.get(namespace) {
            entry.report_end(reason, None);
        }
        self.end_socket_with(namespace, reason, Adapter::leave_namespace);
    }

    /// Runs the `disconnecting` handlers, takes the socket out of its rooms by calling `leave`,
    /// and then runs the `disconnect` handlers.
    pub(super) fn end_socket_with(
        &mut self,
        namespace: &str,
        reason: &'static str,
        leave: fn(&Adapter, &Recipient),
    ) {
        let Some(entry) = self.remove_socket(namespace) else { return };
        let has_run_connect_handlers = entry.has_run_connect_handlers();
        // The guard is dropped last, because dropping it may remove the dynamic namespace.
        let SocketEntry { socket, arrival, guard: _guard, .. } = entry;
        debug!(sid = %self.shared.handshake.sid, socket = %socket.id(), reason, "socket ended");
        let context = Context { socket: &socket, occasion: Occasion::Disconnect { reason } };
        if has_run_connect_handlers {
            self.shared.connected_sockets.fetch_sub(1, Ordering::Relaxed);
            for handler in &socket.disconnecting_handlers() {
                handler::run(handler, &context, self.io.cluster());
            }
        }
        let is_in_check = !has_run_connect_handlers && socket.recovered();
        let checker = is_in_check.then(|| socket.namespace_inner().recovery_checker()).flatten();
        if let Some(checker) = &checker {
            checker.handle_ending(&socket);
        }
        leave(socket.adapter(), socket.recipient());
        self.io.cluster().events.handle_end(socket.recipient().key());
        if has_run_connect_handlers {
            for handler in &socket.disconnect_handlers() {
                handler::run(handler, &context, self.io.cluster());
            }
            companions::ended(&socket, reason);
        } else {
            self.io.0.connect_gate.wake(arrival);
            if let Some(checker) = checker {
                checker.handle_end(&socket, reason);
            }
        }
        socket.drop_handlers();
    }

    fn remove_socket(&mut self, namespace: &str) -> Option<SocketEntry> {
        let entry = self.sockets.remove(namespace)?;
        self.dynamic_count -= u32::from(entry.is_dynamic());
        Some(entry)
    }

    /// Accepts the provisional sockets of a closing connection, if handlers would otherwise miss
    /// their events, their connect or their disconnect.
    pub(super) fn accept_before_close(&mut self) {
        for name in self.names(|entry| !entry.has_run_connect_handlers()) {
            if self.core.has_queued_events() {
                self.accept_provisional(&name);
            } else {
                self.accept_if_observed(&name);
            }
        }
        // Handles the events that the protocol core held for the sockets accepted above.
        self.handle_outputs();
    }

    /// Accepts a provisional socket before its commit, because its client is leaving. Does nothing
    /// if the connect handlers of the socket have run.
    pub(super) fn accept_provisional(&mut self, namespace: &str) {
        let Some(entry) = self.sockets.get_mut(namespace) else { return };
        if entry.has_run_connect_handlers() {
            return;
        }
        let socket = entry.socket.clone();
        if socket.adapter().accept_without_commit(socket.recipient()) {
            entry.handled = Handled::ConnectHandlers;
            self.accept(&socket);
        }
    }

    /// Calls [`accept_provisional`](Self::accept_provisional) if the namespace has handlers for
    /// the connect or the disconnect of a socket.
    pub(super) fn accept_if_observed(&mut self, namespace: &str) {
        let is_observed =
            |entry: &SocketEntry| entry.socket.namespace_inner().has_lifecycle_handlers();
        if self.sockets.get(namespace).is_some_and(is_observed) {
            self.accept_provisional(namespace);
        }
    }
}
