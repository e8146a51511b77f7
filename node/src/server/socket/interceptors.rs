//! Middleware and catch-all listeners, which see all events of a socket.

use std::sync::Arc;

use crate::server::base::event_values::EventError;
use crate::server::base::listeners::{HandlerList, ListenerId};
use crate::server::handlers::handler;
use crate::server::handlers::handler::{Handler, boxed};
use crate::server::objects::handler_call::{
    BoxEventMiddleware, BoxHandler, Context, Event, Occasion,
};
use crate::server::objects::socket_object::{OwnState, Socket};
use crate::socketio::Payload;

impl Socket {
    /// Adds middleware for the events of this client (`socket.use` in Socket.IO).
    ///
    /// The middleware runs for each event, before the handlers, in the order of registration. If
    /// it returns an error, the handlers do not run, and the [`on_error`](Self::on_error) handlers
    /// get the error.
    pub fn with<F, Fut>(&self, middleware: F)
    where
        F: Fn(Event) -> Fut + Send + Sync + 'static,
        Fut: Future<Output = Result<(), EventError>> + Send + 'static,
    {
        let middleware: BoxEventMiddleware = Arc::new(move |event| Box::pin(middleware(event)));
        self.add_handler(|own| own.middleware.push(middleware));
    }

    /// Adds a catch-all listener. It runs for every event of this client, before the middleware
    /// and the handlers.
    pub fn on_any<Args>(&self, handler: impl Handler<Args>) -> ListenerId {
        let handler = boxed(handler);
        self.add_handler(|own| own.incoming.append(handler))
    }

    /// Like [`on_any`](Self::on_any), but the listener runs before the existing ones.
    pub fn prepend_any<Args>(&self, handler: impl Handler<Args>) -> ListenerId {
        let handler = boxed(handler);
        self.add_handler(|own| own.incoming.prepend(handler))
    }

    /// Removes a listener that [`on_any`](Self::on_any) has added, or all of them (`None`).
    pub fn off_any(&self, listener: impl Into<Option<ListenerId>>) {
        self.remove_handlers(|own| own.incoming.remove(listener.into()));
    }

    /// Returns the listeners of [`on_any`](Self::on_any), in the order in which they run.
    pub fn listeners_any(&self) -> Vec<ListenerId> {
        self.own().map(|own| own.incoming.ids()).unwrap_or_default()
    }

    /// Adds a catch-all listener for outgoing events. It runs for every event that is sent to this
    /// client, including broadcasts.
    ///
    /// Keep the listener short: until its first `await`, it delays the other packets of the
    /// namespace.
    pub fn on_any_outgoing<Args>(&self, handler: impl Handler<Args>) -> ListenerId {
        let handler = boxed(handler);
        let id = self.add_handler(|own| own.outgoing.append(handler));
        self.update_outgoing_flag();
        id
    }

    /// Like [`on_any_outgoing`](Self::on_any_outgoing), but the listener runs before the existing
    /// ones.
    pub fn prepend_any_outgoing<Args>(&self, handler: impl Handler<Args>) -> ListenerId {
        let handler = boxed(handler);
        let id = self.add_handler(|own| own.outgoing.prepend(handler));
        self.update_outgoing_flag();
        id
    }

    /// Removes a listener that [`on_any_outgoing`](Self::on_any_outgoing) has added, or all of
    /// them (`None`).
    pub fn off_any_outgoing(&self, listener: impl Into<Option<ListenerId>>) {
        self.remove_handlers(|own| own.outgoing.remove(listener.into()));
        self.update_outgoing_flag();
    }

    /// Returns the listeners of [`on_any_outgoing`](Self::on_any_outgoing), in the order in which
    /// they run.
    pub fn listeners_any_outgoing(&self) -> Vec<ListenerId> {
        self.own().map(|own| own.outgoing.ids()).unwrap_or_default()
    }

    /// Tells the adapter whether this socket has listeners for outgoing events.
    pub(super) fn update_outgoing_flag(&self) {
        // The lock stays held, so that an older value cannot overwrite a newer one.
        let Some(own) = self.own() else { return };
        self.adapter().set_outgoing_listeners(self.recipient(), !own.outgoing.is_empty());
    }

    /// Returns the catch-all listeners and the middleware for incoming events, or `None` if there
    /// are none.
    pub(crate) fn interceptors(&self) -> Option<Interceptors> {
        self.own()?.interceptors()
    }

    pub(super) fn call_outgoing(&self, event: &Payload) {
        let listeners = self.own().map(|own| own.outgoing.handlers()).unwrap_or_default();
        let name = if listeners.is_empty() { None } else { event.event_name() };
        let Some(name) = name else { return };
        let occasion =
            Occasion::Event { name: &name, payload: event, ack_id: None, answered: None };
        let context = Context { socket: self, occasion };
        for listener in &listeners {
            handler::run(listener, &context, self.cluster());
        }
    }
}

/// The catch-all listeners and the middleware that run before the handlers of an event.
pub(crate) struct Interceptors {
    pub(crate) incoming: HandlerList<BoxHandler>,
    pub(crate) middleware: Vec<BoxEventMiddleware>,
}

impl OwnState {
    /// Returns `None` if events go straight to their handlers.
    pub(crate) fn interceptors(&self) -> Option<Interceptors> {
        let is_empty = self.incoming.is_empty() && self.middleware.is_empty();
        (!is_empty).then(|| Interceptors {
            incoming: self.incoming.handlers(),
            middleware: self.middleware.clone(),
        })
    }
}
