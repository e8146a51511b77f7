//! Passes an event of a client to the catch-all listeners, then to the middleware of the socket,
//! then to the handlers.
//!
//! The handlers run in this order: those of the namespace, those of the socket, the companions,
//! and the fallbacks if nothing else handles the event. If several of them can answer the event,
//! they share an [`AckOnce`] flag, and only the first answer is sent. The error of a handler is
//! the answer if there is no other.
//!
//! In a namespace of the gateway, an event without a handler goes to the *sink* instead of the
//! companions and fallbacks.

use super::event_failure::EventFailure;
use crate::adapter::{Activity, EventProblem};
use crate::metrics;
use crate::protocol::socketio::Payload;
use crate::server::base::event_values::EventError;
use crate::server::handlers::ack::{Ack, AckGuard};
use crate::server::handlers::handler;
use crate::server::objects::handler_call::{AckOnce, BoxEventMiddleware, Context, Event, Occasion};
use crate::server::objects::socket_object::Socket;
use crate::server::socket::companions;
use crate::server::socket::socket_listeners::Interceptors;

/// Handles one event. As with the official server, the catch-all listeners also get the events
/// that the middleware then rejects.
pub(in crate::server) fn event(
    socket: &Socket,
    name: &str,
    ack_id: Option<u64>,
    payload: &Payload,
) {
    let Some(Interceptors { incoming, middleware }) = socket.interceptors() else {
        let occasion = Occasion::Event { name, payload, ack_id, answered: None };
        return handle(name, &Context { socket, occasion }, false);
    };
    let answered = ack_id.filter(|_| !incoming.is_empty()).map(|_| AckOnce::default());
    let observed = answered.as_ref().map(AckOnce::for_observers);
    let occasion = Occasion::Event { name, payload, ack_id, answered: observed.as_ref() };
    for listener in &incoming {
        handler::run(listener, &Context { socket, occasion }, socket.cluster());
    }
    let had_listener = !incoming.is_empty();
    if middleware.is_empty() {
        let occasion = Occasion::Event { name, payload, ack_id, answered: answered.as_ref() };
        return handle(name, &Context { socket, occasion }, had_listener);
    }
    let event = Event::new(socket.clone(), name, payload, ack_id.is_some());
    let checked =
        handle_if_allowed(middleware, event, ack_id, answered, payload.clone(), had_listener);
    handler::run_for_event(Box::pin(checked), socket, Some(payload));
}

/// Refuses an event, because its socket has sent more events than `limits.event_rate` allows.
pub(in crate::server) fn refuse_rate_limited(socket: &Socket, ack_id: Option<u64>) {
    metrics::RATE_LIMITED.events.add(1);
    metrics::DROPS_EVENT_REFUSED.add(1);
    refuse_for_now(socket, ack_id, "RateLimited", "too many events (limits.event_rate)");
}

/// Refuses an event, because too many handlers of its connection wait.
pub(super) fn refuse_overloading(socket: &Socket, ack_id: Option<u64>) {
    metrics::CLIENT_LIMITS.events_refused.add(1);
    metrics::DROPS_EVENT_REFUSED.add(1);
    refuse_for_now(socket, ack_id, "Overloaded", "too many events wait for their handlers");
}

fn refuse_for_now(socket: &Socket, ack_id: Option<u64>, code: &'static str, message: &str) {
    if ack_id.is_some()
        && let Some(payload) = temporary_error(socket, code, message)
    {
        Ack::new(socket.clone(), ack_id, None).send_payload(&payload);
    }
}

fn temporary_error(socket: &Socket, code: &'static str, message: &str) -> Option<Payload> {
    // A temporary failure has no plain ack.
    EventFailure::temporary(code, message).ack_for(socket, serde_json::Value::default)
}

/// Refuses an event without waiting for pending emits, so that its connection can end.
pub(super) fn refuse_while_draining(socket: &Socket, ack_id: u64) {
    metrics::DROPS_EVENT_REFUSED.add(1);
    if let Some(payload) = temporary_error(socket, "Draining", "Draining") {
        socket.answer_now(ack_id, &payload);
    }
}

/// Calls the handlers of an event that the middleware has let pass. `had_listener`: a catch-all
/// listener has got the event.
fn handle(name: &str, context: &Context<'_>, had_listener: bool) {
    let socket = context.socket;
    let handlers = socket.namespace_inner().handlers();
    let (shared, own) = (handlers.events.of(name), socket.take_own_handlers(name));
    let is_handled = !shared.is_empty() || !own.is_empty();
    if !is_handled
        && let Some(sink) = &handlers.sink
        && let Occasion::Event { payload, ack_id, .. } = context.occasion
    {
        return sink(socket, ack_id, payload);
    }
    let fallbacks = if is_handled { 0 } else { handlers.fallbacks.iter().count() };
    let handler_count = shared.len() + own.len() + fallbacks + handlers.companions.len();
    if handler_count == 0
        && !socket.has_incoming_listeners()
        && let Occasion::Event { payload, .. } = context.occasion
    {
        socket.report(Activity::EventDropped(payload, "no handler has this event"));
    }
    let answered = (handler_count > 1).then(AckOnce::default);
    let context = match &answered {
        Some(answered) => &context.answered_once(answered),
        // The usual case, which allocates nothing.
        None => context,
    };
    let registry = socket.namespace_inner().registry();
    let shared = shared.iter().filter(|listener| registry.take_for_run(listener));
    for handler in shared.map(|listener| &listener.handler).chain(&own) {
        handler::run(handler, context, socket.cluster());
    }
    let companions = companions::event(context);
    if !is_handled && fallbacks == 0 && handler_count > 0 && !companions.is_known {
        socket.report(Activity::EventProblem(name, EventProblem::NoListener));
    }
    let needs_fallback = fallbacks > 0 && !companions.is_known;
    if is_handled || needs_fallback {
        companions.disable_default_answer();
    } else if !companions.is_known && !had_listener {
        metrics::DROPS_EVENT_UNHANDLED.add(1);
    }
    if needs_fallback {
        for handler in handlers.fallbacks.iter() {
            handler::run(handler, context, socket.cluster());
        }
    }
}

/// Runs the middleware in order, and then the handlers, unless the middleware rejects the event.
/// Middleware that waits delays only this event.
async fn handle_if_allowed(
    middleware: Vec<BoxEventMiddleware>,
    event: Event,
    ack_id: Option<u64>,
    answered: Option<AckOnce>,
    payload: Payload,
    had_listener: bool,
) {
    let _guard = AckGuard::new(event.socket().clone(), ack_id);
    for run in middleware {
        if let Err(error) = run(event.clone()).await {
            let problem = EventProblem::Rejected(&error.to_string());
            event.socket().report(Activity::EventProblem(event.name(), problem));
            metrics::DROPS_EVENT_REFUSED.add(1);
            return report_error(event.socket(), &error);
        }
    }
    // The socket may have disconnected while the middleware ran.
    if event.socket().is_connected() {
        let name = event.name();
        let answered = answered.as_ref();
        let occasion = Occasion::Event { name, payload: &payload, ack_id, answered };
        handle(name, &Context { socket: event.socket(), occasion }, had_listener);
    } else {
        metrics::DROPS_EVENT_ENDED.add(1);
        event.socket().report(Activity::EventDropped(&payload, "the socket has ended"));
    }
}

/// Runs the error handlers of the namespace, then those of the socket.
pub(in crate::server) fn report_error(socket: &Socket, error: &EventError) {
    let context = Context { socket, occasion: Occasion::Error(error) };
    for handler in &socket.error_handlers() {
        handler::run(handler, &context, socket.cluster());
    }
}
