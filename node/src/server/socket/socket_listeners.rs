//! The listeners of one socket: to its events, its disconnect and its errors. Also its middleware
//! and catch-all listeners, which see all events.
//!
//! The methods follow `EventEmitter` of Node.js. For each event, the handlers of the namespace run
//! first, then those of the socket, each group in the order of registration.

use std::mem::take;
use std::sync::Arc;
use std::sync::atomic::{Ordering, fence};

use crate::protocol::socketio::Payload;
use crate::server::base::event_values::EventError;
use crate::server::base::listeners::{HandlerList, ListenerId, Listeners};
use crate::server::broadcast::typed_event::TypedEvent;
use crate::server::handlers::handler;
use crate::server::handlers::handler::{Handler, boxed};
use crate::server::handlers::reserved_events::check_socket_event;
use crate::server::handlers::typed_handler::{self, TypedHandler};
use crate::server::objects::handler_call::{
    BoxEventMiddleware, BoxHandler, Context, Event, Occasion,
};
use crate::server::objects::namespace_object::Handlers;
use crate::server::objects::socket_object::{OwnState, Socket};

impl Socket {
    /// Adds a handler for an event of this client.
    ///
    /// The handler runs after the handlers of the namespace, and after those that this socket has
    /// already. If several handlers answer the event, only the first answer is sent. To handle an
    /// event of all clients, use [`NamespaceHandle::on`](crate::server::NamespaceHandle::on): it
    /// needs no memory for each socket.
    ///
    /// A socket that has ended drops each new handler at once, without calling it.
    ///
    /// The handlers of a socket end with it, so they may hold the `Socket` without leaking it.
    pub fn on<Args>(&self, event: &str, handler: impl Handler<Args>) -> ListenerId {
        check_socket_event(event);
        let handler = boxed(handler);
        self.add_handler(|own| own.events.append(event, handler))
    }

    /// Like [`on`](Self::on), for a [`TypedEvent`]: see
    /// [`NamespaceHandle::on_typed`](crate::server::NamespaceHandle::on_typed).
    pub fn on_typed<P, A, S>(
        &self,
        event: TypedEvent<P, A>,
        handler: impl TypedHandler<P, A, S>,
    ) -> ListenerId {
        check_socket_event(event.name());
        let handler = typed_handler::boxed(handler);
        self.add_handler(|own| own.events.append(event.name(), handler))
    }

    /// Like [`on`](Self::on), but the handler runs before those that this socket has already
    /// (`prependListener` in Node.js).
    pub fn prepend<Args>(&self, event: &str, handler: impl Handler<Args>) -> ListenerId {
        check_socket_event(event);
        let handler = boxed(handler);
        self.add_handler(|own| own.events.prepend(event, handler))
    }

    /// Like [`on`](Self::on), but the handler runs only for the next event of this name.
    pub fn once<Args>(&self, event: &str, handler: impl Handler<Args>) -> ListenerId {
        check_socket_event(event);
        let handler = boxed(handler);
        self.add_handler(|own| own.events.append_once(event, handler))
    }

    /// Like [`once`](Self::once), but the handler runs before those that this socket has already
    /// (`prependOnceListener` in Node.js).
    pub fn prepend_once<Args>(&self, event: &str, handler: impl Handler<Args>) -> ListenerId {
        check_socket_event(event);
        let handler = boxed(handler);
        self.add_handler(|own| own.events.prepend_once(event, handler))
    }

    /// Removes all handlers that this socket has for an event. The handlers of the namespace stay.
    pub fn off(&self, event: &str) {
        self.remove_handlers(|own| own.events.remove_event(event));
    }

    /// Removes any handler or catch-all listener that was added to this socket.
    pub fn remove_listener(&self, listener: ListenerId) {
        self.remove_handlers(|own| {
            let OwnState { disconnecting, disconnect, error, incoming, outgoing, .. } = own;
            let removed = [disconnecting, disconnect, error, incoming, outgoing]
                .map(|list| list.remove(listener));
            (removed, own.events.remove(listener))
        });
        self.update_outgoing_flag();
    }

    /// Returns the handlers that this socket has for an event, in the order in which they run.
    /// Does not include the handlers of the namespace.
    pub fn listeners(&self, event: &str) -> Vec<ListenerId> {
        self.own().map(|own| own.events.ids(event)).unwrap_or_default()
    }

    /// Adds a handler that runs when middleware rejects an event of this socket, or when the
    /// client sends an invalid packet. The handler can take an
    /// [`EventError`](crate::server::EventError).
    pub fn on_error<Args>(&self, handler: impl Handler<Args>) -> ListenerId {
        let handler = boxed(handler);
        self.add_handler(|own| own.error.append(handler))
    }

    /// Adds a handler that runs when this socket is about to disconnect, before it leaves its
    /// rooms. The handler can take a [`Reason`](crate::server::Reason).
    pub fn on_disconnecting<Args>(&self, handler: impl Handler<Args>) -> ListenerId {
        let handler = boxed(handler);
        self.add_handler(|own| own.disconnecting.append(handler))
    }

    /// Adds a handler that runs when this socket has disconnected. The handler can take a
    /// [`Reason`](crate::server::Reason).
    pub fn on_disconnect<Args>(&self, handler: impl Handler<Args>) -> ListenerId {
        let handler = boxed(handler);
        self.add_handler(|own| own.disconnect.append(handler))
    }

    /// Returns the handlers of this socket to call for an event, and removes those that run only
    /// once.
    pub(in crate::server) fn take_own_handlers(&self, event: &str) -> HandlerList<BoxHandler> {
        self.own().map(|mut own| own.events.take(event)).unwrap_or_default()
    }

    pub(in crate::server) fn error_handlers(&self) -> HandlerList<BoxHandler> {
        self.handlers(|handlers| &handlers.error, |own| &own.error)
    }

    pub(in crate::server) fn disconnecting_handlers(&self) -> HandlerList<BoxHandler> {
        self.handlers(|handlers| &handlers.disconnecting, |own| &own.disconnecting)
    }

    pub(in crate::server) fn disconnect_handlers(&self) -> HandlerList<BoxHandler> {
        self.handlers(|handlers| &handlers.disconnect, |own| &own.disconnect)
    }

    /// Calls `add`, which adds a handler. Drops that handler again if the socket has ended.
    fn add_handler<R>(&self, add: impl FnOnce(&mut OwnState) -> R) -> R {
        let added = self.change_own(add);
        // Pairs with the fence in `drop_handlers`: that call sees the handler, or this call sees
        // the flag. The lock is not enough, because `own` and its lock may not have existed before
        // this call.
        fence(Ordering::SeqCst);
        if self.0.are_handlers_dropped.load(Ordering::Relaxed) {
            self.drop_handlers();
        }
        added
    }

    /// Drops all present and future handlers of this socket, after it has ended. Kept handlers
    /// would be a memory leak, because they may own the socket.
    pub(in crate::server) fn drop_handlers(&self) {
        self.0.are_handlers_dropped.store(true, Ordering::Relaxed);
        fence(Ordering::SeqCst);
        self.remove_handlers(OwnState::take_handlers);
        // The adapter does not see the end of a rejected socket.
        self.update_outgoing_flag();
    }

    /// Calls `remove`, and drops the handlers that it returns. The lock is free by then, because
    /// the destructor of a value that a handler owns may use the socket.
    fn remove_handlers<R>(&self, remove: impl FnOnce(&mut OwnState) -> R) {
        let Some(mut own) = self.own() else { return };
        let removed = remove(&mut own);
        drop(own);
        drop(removed);
    }

    /// Returns handlers of the namespace, then those of this socket.
    fn handlers(
        &self,
        of_namespace: fn(&Handlers) -> &Listeners<BoxHandler>,
        of_socket: fn(&OwnState) -> &Listeners<BoxHandler>,
    ) -> HandlerList<BoxHandler> {
        let mut handlers = of_namespace(&self.namespace_inner().handlers()).handlers();
        if let Some(own) = self.own() {
            handlers.extend(of_socket(&own).iter().cloned());
        }
        handlers
    }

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
    ///
    /// The listener may answer the event.
    ///
    /// ```
    /// # use flotilla::prelude::*;
    /// # async fn example(socket: Socket) -> anyhow::Result<()> {
    /// socket.on_any(async |EventName(name): EventName| println!("received {name}"));
    /// # Ok(())
    /// # }
    /// ```
    pub fn on_any<Args>(&self, handler: impl Handler<Args>) -> ListenerId {
        let handler = boxed(handler);
        self.add_handler(|own| own.incoming.append(handler))
    }

    /// Like [`on_any`](Self::on_any), but the listener runs before the existing ones.
    pub(crate) fn prepend_any<Args>(&self, handler: impl Handler<Args>) -> ListenerId {
        let handler = boxed(handler);
        self.add_handler(|own| own.incoming.prepend(handler))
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

    pub(crate) fn has_incoming_listeners(&self) -> bool {
        self.own().is_some_and(|own| !own.incoming.is_empty())
    }

    /// For the test that the admin UI leaves no listener behind.
    #[cfg(feature = "planted-bugs")]
    pub fn has_catch_all_listeners(&self) -> bool {
        self.own().is_some_and(|own| !own.incoming.is_empty() || !own.outgoing.is_empty())
    }

    /// Tells the adapter whether this socket has listeners for outgoing events.
    fn update_outgoing_flag(&self) {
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

impl OwnState {
    /// Removes and returns all handlers. The data and the extensions of the socket stay.
    pub(crate) fn take_handlers(&mut self) -> Self {
        let values = Self {
            extensions: take(&mut self.extensions),
            data: take(&mut self.data),
            data_text: self.data_text.take(),
            is_text_parsed: self.is_text_parsed,
            ..Self::default()
        };
        std::mem::replace(self, values)
    }

    /// Returns `None` if events go straight to their handlers.
    pub(crate) fn interceptors(&self) -> Option<Interceptors> {
        let is_empty = self.incoming.is_empty() && self.middleware.is_empty();
        (!is_empty).then(|| Interceptors {
            incoming: self.incoming.handlers(),
            middleware: self.middleware.clone(),
        })
    }
}

/// The catch-all listeners and the middleware that run before the handlers of an event.
pub(crate) struct Interceptors {
    pub(crate) incoming: HandlerList<BoxHandler>,
    pub(crate) middleware: Vec<BoxEventMiddleware>,
}
