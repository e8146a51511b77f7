//! One instance of a controller for one socket: created when the socket connects, dropped after it
//! has left.
//!
//! An instance is a companion of its socket. The connection of the socket calls it, in order, when
//! the socket connects, for each event (after the handlers of the server API), and when the socket
//! leaves. The instance runs the connect handlers and queues the events that arrive in the
//! meantime (`waiting.rs`). It finds the handlers of an event (`event_matcher.rs`) and passes each
//! of them to the server's sequence (`sequence.rs`). All handlers of one event share its ack: the
//! first answer is sent.

pub(super) mod event_matcher;
mod waiting;

use std::mem;
use std::panic::AssertUnwindSafe;
use std::sync::{Arc, Mutex, MutexGuard};

use futures_util::FutureExt as _;
use tokio::time::timeout;
use tracing::{debug, error};

use super::call::{Call, Occurrence};
use super::controller::{Controller, Description};
use super::handler_error::Error;
use super::sequence::{Invocation, Reply};
use super::server_state::ServerState;
use crate::metrics;
use crate::protocol::socketio::{Payload, to_payload};
use crate::server::{Companion, Context, Occasion, SharedAck, Socket};
use crate::util::lock::Lock as _;
use event_matcher::{EventMatcher, Matches};
use waiting::{Next, WaitingEvents};

/// A controller that is bound to a namespace, or to all namespaces that match a pattern.
pub(super) struct Binding<C> {
    pub(super) description: Description<C>,
    pub(super) matcher: EventMatcher,
    pub(super) shared: Arc<ServerState>,
}

/// The companion that runs a controller's handlers for one socket.
pub(super) struct Instance<C> {
    binding: Arc<Binding<C>>,
    socket: Socket,
    phase: Mutex<InstancePhase<C>>,
}

enum InstancePhase<C> {
    /// The connect handlers run, or the events that arrived in the meantime are being started.
    Connecting(WaitingEvents<MatchedEvent>),
    Open(Arc<C>),
    /// A connect handler failed, or the socket has left.
    Ended,
}

/// An event that matches at least one subscription.
struct MatchedEvent {
    matches: Matches,
    occurrence: Occurrence,
    ack: Arc<SharedAck>,
}

/// The event that tells a client why a connect handler failed.
const EXCEPTION: &str = "exception";

impl<C: Controller> Instance<C> {
    /// Creates the companion and starts the connect handlers.
    pub(super) fn start(binding: &Arc<Binding<C>>, socket: &Socket) -> Arc<Self> {
        let waiting = WaitingEvents::new(binding.shared.waiting_limits());
        let instance = Arc::new(Self {
            binding: binding.clone(),
            socket: socket.clone(),
            phase: Mutex::new(InstancePhase::Connecting(waiting)),
        });
        socket.run_in_place(Box::pin(instance.clone().connect()));
        instance
    }

    async fn connect(self: Arc<Self>) {
        let limit = self.binding.shared.connect_limit();
        let prepared = AssertUnwindSafe(timeout(limit, self.prepare())).catch_unwind().await;
        match prepared {
            Ok(Ok(Ok(controller))) => self.open(&controller),
            Ok(Ok(Err(error))) => self.fail(&error),
            Ok(Err(_elapsed)) => {
                let late = Error::new("the connect handlers took too long");
                self.fail(&late.with_code(Error::TIMEOUT));
            }
            Err(_panic) => {
                error!(socket = %self.socket.id(), controller = C::NAME, "connect handler panicked");
                self.fail(&Error::internal());
            }
        }
    }

    /// Creates the controller, then runs its connect handlers one after the other.
    async fn prepare(&self) -> Result<Arc<C>, Error> {
        let call = || Call::new(&self.socket, &Occurrence::Connect, &self.binding.shared);
        let created = C::create(&call())?;
        let controller = Arc::new(created.await?);
        for method in &self.binding.description.connect {
            let called = (method.invoke)(controller.clone(), &call())?;
            called.await?;
        }
        Ok(controller)
    }

    /// Starts the handlers of the queued events, in order. Events that arrive in the meantime are
    /// queued too, until the queue is empty.
    fn open(&self, controller: &Arc<C>) {
        loop {
            let mut phase = self.phase();
            let InstancePhase::Connecting(waiting) = &mut *phase else { return };
            match waiting.next() {
                Next::Event(event) => {
                    drop(phase);
                    self.handle(controller, event);
                }
                Next::End(reason) => {
                    *phase = InstancePhase::Ended;
                    drop(phase);
                    return self.end(controller, reason);
                }
                Next::Nothing => {
                    *phase = InstancePhase::Open(controller.clone());
                    return;
                }
            }
        }
    }

    /// Sends the client the error of the connect handlers and disconnects the socket. The queued
    /// events are dropped.
    fn fail(&self, error: &Error) {
        metrics::CONTROLLER_ERRORS.add(1);
        let (sid, socket) = (&self.socket.handshake().sid, self.socket.id());
        debug!(%sid, %socket, controller = C::NAME, %error, "connect handler failed");
        // These handlers often check a token, and their error disconnects the client.
        let cause = error.1.as_ref().map(|hidden| hidden.report(&self.socket, C::NAME));
        self.socket.report_failed_late_login(cause.or_else(|| error.message()).unwrap_or_default());
        let waited = mem::replace(&mut *self.phase(), InstancePhase::Ended);
        drop(waited);
        self.socket.emit(EXCEPTION, error);
        self.socket.disconnect(false);
    }

    /// Starts all handlers of the event. A handler that waits does not delay the others.
    fn handle(&self, controller: &Arc<C>, event: MatchedEvent) {
        for found in event.matches {
            let method = self.binding.description.subscriptions[found.subscription].method;
            let reply = Reply {
                socket: self.socket.clone(),
                ack: Some(event.ack.clone()),
                is_by_pattern: found.is_by_pattern,
                is_observer: found.is_observer,
            };
            self.invoke(controller, method, event.occurrence.clone(), reply);
        }
    }

    fn end(&self, controller: &Arc<C>, reason: &'static str) {
        for method in &self.binding.description.disconnect {
            let socket = self.socket.clone();
            let reply = Reply { socket, ack: None, is_by_pattern: false, is_observer: false };
            self.invoke(controller, *method, Occurrence::Disconnect(reason), reply);
        }
    }

    fn invoke(
        &self,
        controller: &Arc<C>,
        method: super::Method<C>,
        occurrence: Occurrence,
        reply: Reply,
    ) {
        let shared = self.binding.shared.clone();
        let sequence = shared.sequence();
        let socket = self.socket.clone();
        let invocation = Invocation::new(controller.clone(), method, socket, occurrence, shared);
        self.socket.run_in_place(sequence.handle(invocation, reply));
    }

    fn refuse(&self, ack: &SharedAck) {
        metrics::CONTROLLER_ERRORS.add(1);
        let (sid, socket) = (&self.socket.handshake().sid, self.socket.id());
        debug!(%sid, %socket, controller = C::NAME, "event rejected: connect queue is full");
        let error = Error::new("too many events before the connect handlers were done");
        ack.answer(&error_answer(&error.with_code(Error::OVERLOADED)));
    }

    fn phase(&self) -> MutexGuard<'_, InstancePhase<C>> {
        self.phase.locked()
    }
}

fn error_answer(error: &Error) -> Payload {
    to_payload(None, &serde_json::json!({"error": error})).expect("an error is a JSON object")
}

impl<C: Controller> Companion for Instance<C> {
    fn handle_event(self: Arc<Self>, context: &Context<'_>, ack: &Arc<SharedAck>) -> bool {
        let Occasion::Event { name, payload, .. } = context.occasion else { return false };
        let matches = self.binding.matcher.find(name);
        if matches.iter().any(|found| !found.is_observer) {
            ack.mark_handled();
        } else if ack.is_wanted() {
            ack.set_unhandled_answer(error_answer(&Error::unknown_event(name)));
        }
        if matches.is_empty() {
            return false;
        }
        let is_known = matches.iter().any(|found| !found.is_by_pattern);
        let attached: usize = payload.attachments.iter().map(|bytes| bytes.len()).sum();
        let bytes = payload.json.len() + attached;
        let occurrence = Occurrence::Event { name: name.into(), payload: payload.clone() };
        let event = MatchedEvent { matches, occurrence, ack: ack.clone() };
        let mut phase = self.phase();
        match &mut *phase {
            InstancePhase::Connecting(waiting) => {
                let pushed = waiting.push(event, bytes);
                drop(phase);
                if let Err(event) = pushed {
                    self.refuse(&event.ack);
                }
            }
            InstancePhase::Open(controller) => {
                let controller = controller.clone();
                drop(phase);
                self.handle(&controller, event);
            }
            InstancePhase::Ended => {}
        }
        is_known
    }

    fn handle_end(self: Arc<Self>, reason: &'static str) {
        let mut phase = self.phase();
        match &mut *phase {
            InstancePhase::Connecting(waiting) => waiting.end(reason),
            InstancePhase::Open(controller) => {
                let controller = controller.clone();
                *phase = InstancePhase::Ended;
                drop(phase);
                self.end(&controller, reason);
            }
            InstancePhase::Ended => {}
        }
    }
}
