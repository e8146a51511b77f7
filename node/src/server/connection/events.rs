//! Applies the limits to an event of a client, and then passes it on.

use tokio::time::Instant;
use tracing::debug;

use super::event_failure::MAX_WAIT;
use super::waiting_handlers::HandlerLoad;
use super::{ConnectionSockets, dispatch, publish, renewal};
use crate::adapter::Activity;
use crate::metrics;
use crate::metrics::push_metrics::TEMPORARY_FAILURES;
use crate::protocol::socketio::Payload;
use crate::server::base::handler_calls::HandlerCalls;
use crate::server::objects::socket_object::Socket;

impl ConnectionSockets {
    pub(super) fn handle_event(&mut self, namespace: &str, ack_id: Option<u64>, payload: &Payload) {
        let rate = self.io.event_rate().map(|rate| (rate, Instant::now()));
        if let Some((_, now)) = rate {
            // The timer may be late, and this event must not overtake those that are due.
            self.release_delayed_events(now);
            if let Some(pause) = self.outbox.take_pause() {
                self.sockets.iter_mut().for_each(|entry| entry.events.allow_for(pause, now));
            }
        }
        let Some(entry) = self.sockets.get_mut(namespace) else {
            return metrics::DROPS_EVENT_ENDED.add(1);
        };
        let socket = &entry.socket;
        socket.report(Activity::Event(payload, ack_id));
        if !socket.is_connected() {
            return drop_after_end(socket, payload);
        }
        if let Some(rules) = self.io.publish_rules()
            && payload.event_name().is_some_and(|name| name == publish::PUBLISH_EVENT)
        {
            let usage = entry.published.get_or_insert_default();
            return publish::handle(socket, rules, usage, ack_id, payload);
        }
        if let Some(id) = ack_id
            && !socket.recipient().admit_event(id)
        {
            debug!(sid = %self.shared.handshake.sid, "event rejected while draining");
            socket.report(Activity::EventDropped(payload, "the node is draining"));
            return dispatch::refuse_while_draining(socket, id);
        }
        if let Some((rate, now)) = rate
            && (entry.events.has_reservations(now) || !entry.events.admit(rate, now))
        {
            // A drain waits for delayed events, so a busy client must not add more.
            let may_wait = !self.outbox.is_asked_to_end()
                && self.delayed.as_ref().is_none_or(|delayed| delayed.has_room_for(payload));
            if may_wait && let Some(due) = entry.events.reserve(rate, now, MAX_WAIT) {
                TEMPORARY_FAILURES.waited.add(1);
                let sender = (socket.clone(), ack_id);
                return self.delayed.get_or_insert_default().push(due, sender, payload);
            }
            socket.report(Activity::EventDropped(payload, "beyond limits.event_rate"));
            return dispatch::refuse_rate_limited(socket, ack_id);
        }
        if let Some(socket) = self.sockets.get(namespace).map(|entry| &entry.socket) {
            self.pass_on(socket, ack_id, payload);
        }
        self.update_hold();
    }

    fn pass_on(&self, socket: &Socket, ack_id: Option<u64>, payload: &Payload) {
        if HandlerLoad::of(&self.outbox).refuses_events(self.outbox.is_input_held()) {
            socket.report(Activity::EventDropped(payload, "too many handlers wait"));
            return dispatch::refuse_overloading(socket, ack_id);
        }
        let Some(name) = payload.event_name() else { return };
        // Only the sockets of namespaces with tokens have one.
        if name == renewal::TOKEN_EVENT && socket.token().is_some() {
            self.handle_token(socket, ack_id, payload);
        } else {
            let ack = ack_id.map(|id| (id, Instant::now()));
            self.io.cluster().events.handle_event(socket.reporter().sender, &name, ack);
            HandlerCalls::default().follow(|| dispatch::event(socket, &name, ack_id, payload));
        }
    }

    pub(super) fn release_delayed_events(&mut self, now: Instant) {
        while let Some(((socket, ack_id), payload)) =
            self.delayed.as_mut().and_then(|delayed| delayed.pop_due(now))
        {
            // The token may have expired or been revoked while the event waited.
            if socket.is_connected() && !self.outbox.is_closed_abruptly() {
                self.pass_on(&socket, ack_id, &payload);
            } else {
                drop_after_end(&socket, &payload);
            }
        }
        self.delayed.take_if(|delayed| delayed.next_due().is_none());
    }

    /// The connection has ended. To handle the events now would let a client exceed the rate.
    pub(super) fn drop_delayed_events(&mut self) {
        let Some(delayed) = self.delayed.take() else { return };
        for ((socket, _), payload) in delayed.into_events() {
            drop_after_end(&socket, &payload);
        }
    }
}

fn drop_after_end(socket: &Socket, payload: &Payload) {
    metrics::DROPS_EVENT_ENDED.add(1);
    socket.report(Activity::EventDropped(payload, "the socket has ended"));
}
