//! Companions: objects that receive the connect, all events and the disconnect of one socket. The
//! controllers dialect is built on them.
//!
//! The connection calls a companion in order: it creates the companion at the connect, passes it
//! each event after the handlers of the server API, and tells it when the socket has ended.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Arc, Mutex, MutexGuard};

use tracing::error;

use crate::protocol::socketio::Payload;
use crate::server::handlers::ack::Ack;
use crate::server::handlers::extract::FromContext as _;
use crate::server::objects::handler_call::Context;
use crate::server::objects::namespace_object::AttachCompanion;
use crate::server::objects::socket_object::Socket;
use crate::util::lock::Lock as _;

/// Receives the events of one socket, from its connect to its disconnect.
///
/// The task of the connection makes these calls, so they must not block.
pub(crate) trait Companion: Send + Sync {
    /// Handles an event of any name, after its handlers have been called. Returns true if the
    /// companion has a handler for this name: the fallback handlers then do not run.
    fn handle_event(self: Arc<Self>, context: &Context<'_>, ack: &Arc<SharedAck>) -> bool;

    /// Handles the end of the socket, after the disconnect handlers.
    fn handle_end(self: Arc<Self>, reason: &'static str);
}

/// Creates the companion of a socket that has just connected.
pub(crate) type MakeCompanion = Arc<dyn Fn(&Socket) -> Arc<dyn Companion> + Send + Sync>;

/// The companions of a socket. They are stored as an extension of the socket.
struct Companions(Vec<Arc<dyn Companion>>);

/// Returns a function that calls `make`, and stores the new companion in its socket.
pub(in crate::server) fn attacher(make: MakeCompanion) -> AttachCompanion {
    Arc::new(move |socket| {
        let Some(companion) = catch_panic(socket, || make(socket)) else { return };
        let earlier = socket.extension::<Companions>();
        let earlier = earlier.iter().flat_map(|companions| &companions.0).cloned();
        socket.set_extension(Companions(earlier.chain([companion]).collect()));
    })
}

/// Creates the companions of a socket.
pub(in crate::server) fn connected(socket: &Socket) {
    for attach in &socket.namespace_inner().handlers().companions {
        attach(socket);
    }
}

/// The result of passing an event to the companions.
#[derive(Default)]
pub(in crate::server) struct CompanionsResult {
    /// Whether a companion has a handler for the name of the event.
    pub(in crate::server) is_known: bool,
    ack: Option<Arc<SharedAck>>,
}

impl CompanionsResult {
    /// Drops the default answer, because handlers of the server API may still answer the event.
    pub(in crate::server) fn disable_default_answer(&self) {
        if let Some(ack) = &self.ack {
            ack.disable_default_answer();
        }
    }
}

/// Passes an event to the companions of the socket.
pub(in crate::server) fn event(context: &Context<'_>) -> CompanionsResult {
    let socket = context.socket;
    let has_companions = !socket.namespace_inner().handlers().companions.is_empty();
    let companions = if has_companions { socket.extension::<Companions>() } else { None };
    let Some(companions) = companions else { return CompanionsResult::default() };
    let Ok(ack) = Ack::from_context(context) else { return CompanionsResult::default() };
    let ack = Arc::new(SharedAck::new(ack));
    let mut is_known = false;
    for companion in &companions.0 {
        let knows_event = catch_panic(socket, || companion.clone().handle_event(context, &ack));
        is_known |= knows_event == Some(true);
    }
    CompanionsResult { is_known, ack: Some(ack) }
}

/// Tells the companions that the socket has ended, and drops them.
pub(in crate::server) fn ended(socket: &Socket, reason: &'static str) {
    if socket.extension::<Companions>().is_none() {
        return;
    }
    // Removed from the socket to break a reference cycle: a companion owns its socket.
    let companions = socket.set_extension(Companions(Vec::new()));
    for companion in companions.iter().flat_map(|companions| &companions.0) {
        catch_panic(socket, || companion.clone().handle_end(reason));
    }
}

/// Returns `None` if the call panics, so that the connection and the other companions continue.
fn catch_panic<R>(socket: &Socket, call: impl FnOnce() -> R) -> Option<R> {
    let result = catch_unwind(AssertUnwindSafe(call));
    result.inspect_err(|_panic| error!(socket = %socket.id(), "a companion panicked")).ok()
}

/// The ack of an event that several companions can answer. Only the first answer is sent.
#[derive(Debug)]
pub(crate) struct SharedAck {
    is_wanted: bool,
    state: Mutex<AckState>,
}

#[derive(Debug)]
struct AckState {
    /// `None` once the event has been answered.
    ack: Option<Ack>,
    /// Sent if no companion answers.
    default_answer: Option<Payload>,
    is_default_disabled: bool,
    /// Sent if no companion has a handler for the event.
    unhandled_answer: Option<Payload>,
    is_handled: bool,
}

impl SharedAck {
    fn new(ack: Ack) -> Self {
        let is_wanted = ack.is_wanted();
        let state = AckState {
            ack: Some(ack),
            default_answer: None,
            is_default_disabled: false,
            unhandled_answer: None,
            is_handled: false,
        };
        Self { is_wanted, state: Mutex::new(state) }
    }

    /// Whether the client asked for an ack.
    pub(crate) fn is_wanted(&self) -> bool {
        self.is_wanted
    }

    /// Sends the answer, unless the event has been answered already.
    pub(crate) fn answer(&self, answer: &Payload) {
        let ack = self.state().ack.take();
        if let Some(ack) = ack {
            ack.send_payload(answer);
        }
    }

    /// Sets the default answer. It is sent after this value is dropped, if nothing has answered by
    /// then. It is not sent if the event also has handlers of the server API.
    pub(crate) fn set_default_answer(&self, answer: Payload) {
        let mut state = self.state();
        if !state.is_default_disabled {
            state.default_answer.get_or_insert(answer);
        }
    }

    /// Sets the answer for the case that no companion has a handler for the event, and nothing
    /// else handles it.
    pub(crate) fn set_unhandled_answer(&self, answer: Payload) {
        self.state().unhandled_answer.get_or_insert(answer);
    }

    /// Notes that a companion has a handler for the event.
    pub(crate) fn mark_handled(&self) {
        self.state().is_handled = true;
    }

    fn disable_default_answer(&self) {
        let mut state = self.state();
        state.is_default_disabled = true;
        state.default_answer = None;
        state.is_handled = true;
    }

    fn state(&self) -> MutexGuard<'_, AckState> {
        self.state.locked_despite_panics()
    }
}

impl Drop for SharedAck {
    fn drop(&mut self) {
        let mut state = self.state();
        let unhandled_answer = state.unhandled_answer.take().filter(|_| !state.is_handled);
        let answer = state.default_answer.take().or(unhandled_answer);
        let ack = state.ack.take();
        drop(state);
        if let (Some(ack), Some(answer)) = (ack, answer) {
            // A catch-all listener may still answer.
            ack.send_if_unanswered(answer);
        }
    }
}
