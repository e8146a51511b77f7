//! Stores the handlers and the middleware of a namespace.

use std::future::Future;
use std::sync::{Arc, Mutex, PoisonError};

use arc_swap::{ArcSwap, Guard};

use super::connect_error::ConnectError;
use super::middleware;
use super::middleware::BoxMiddleware;
use crate::server::broadcast::server_side;
use crate::server::broadcast::server_side::{ServerEvent, ServerHandlers};
use crate::server::handlers::handler::{Handler, boxed};
use crate::server::handlers::listeners::{EventListeners, Listener, ListenerId, Listeners};
use crate::server::socket::Socket;
use crate::server::socket::companions::MakeCompanion;
use crate::socketio::Payload;

/// The handlers and the middleware of a namespace. All its sockets share them, so they need no
/// memory for each socket.
#[derive(Clone, Default)]
pub(crate) struct Handlers {
    pub(crate) connect: Listeners,
    pub(crate) disconnecting: Listeners,
    pub(crate) disconnect: Listeners,
    pub(crate) error: Listeners,
    pub(crate) events: EventListeners,
    /// Run for events that have no other handler.
    pub(crate) fallbacks: Listeners,
    pub(crate) server_events: ServerHandlers,
    pub(crate) middleware: Vec<BoxMiddleware>,
    pub(crate) companions: Vec<MakeCompanion>,
    /// Gets the events that have no handler, in place of companions and fallbacks.
    pub(crate) sink: Option<EventSink>,
}

/// Takes an event as it came, with its ack id. Unlike a handler, it needs no allocation.
pub(crate) type EventSink = Arc<dyn Fn(&Socket, Option<u64>, &Payload) + Send + Sync>;

/// Holds the [`Handlers`], which can change while events are handled.
#[derive(Default)]
pub(crate) struct HandlerRegistry {
    /// Read for every event, and rarely changed. So a change replaces the whole value.
    handlers: ArcSwap<Handlers>,
    /// Held during a change, so that no other change is lost.
    changing: Mutex<()>,
}

impl HandlerRegistry {
    pub(crate) fn new(handlers: Handlers) -> Self {
        Self { handlers: ArcSwap::from_pointee(handlers), changing: Mutex::default() }
    }

    /// Returns the current handlers. Later changes do not affect the returned value.
    pub(crate) fn handlers(&self) -> Guard<Arc<Handlers>> {
        self.handlers.load()
    }

    pub(super) fn change<R>(&self, change: impl FnOnce(&mut Handlers) -> R) -> R {
        let _guard = self.changing.lock().unwrap_or_else(PoisonError::into_inner);
        let mut handlers = Handlers::clone(&self.handlers.load());
        let result = change(&mut handlers);
        self.handlers.store(Arc::new(handlers));
        result
    }

    pub(crate) fn on_connect<Args>(&self, handler: impl Handler<Args>) {
        self.change(|handlers| handlers.connect.append(boxed(handler)));
    }

    pub(crate) fn on_connect_once<Args>(&self, handler: impl Handler<Args>) {
        self.change(|handlers| handlers.connect.append_once(boxed(handler)));
    }

    pub(super) fn on_connect_first<Args>(&self, handler: impl Handler<Args>) {
        self.change(|handlers| handlers.connect.prepend(boxed(handler)));
    }

    pub(crate) fn on<Args>(&self, event: &str, handler: impl Handler<Args>) -> ListenerId {
        self.change(|handlers| handlers.events.append(event, boxed(handler)))
    }

    pub(crate) fn once<Args>(&self, event: &str, handler: impl Handler<Args>) -> ListenerId {
        self.change(|handlers| handlers.events.append_once(event, boxed(handler)))
    }

    /// Whether the caller may run the listener. A listener that runs only once is removed here. If
    /// several sockets call this at the same time, only one of them gets true.
    pub(crate) fn take_for_run(&self, listener: &Listener) -> bool {
        !listener.is_once
            || self.change(|handlers| {
                handlers.connect.remove(Some(listener.id)) || handlers.events.remove(listener.id)
            })
    }

    pub(crate) fn off(&self, event: &str) {
        self.change(|handlers| handlers.events.remove_event(event));
    }

    pub(crate) fn remove_listener(&self, listener: ListenerId) {
        self.change(|handlers| {
            handlers.events.remove(listener);
        });
    }

    pub(crate) fn on_fallback<Args>(&self, handler: impl Handler<Args>) {
        self.change(|handlers| handlers.fallbacks.append(boxed(handler)));
    }

    pub(crate) fn on_disconnecting<Args>(&self, handler: impl Handler<Args>) {
        self.change(|handlers| handlers.disconnecting.append(boxed(handler)));
    }

    pub(crate) fn on_disconnect<Args>(&self, handler: impl Handler<Args>) {
        self.change(|handlers| handlers.disconnect.append(boxed(handler)));
    }

    pub(crate) fn on_error<Args>(&self, handler: impl Handler<Args>) {
        self.change(|handlers| handlers.error.append(boxed(handler)));
    }

    pub(crate) fn on_server_event<F, Fut>(&self, event: &str, handler: F)
    where
        F: Fn(ServerEvent) -> Fut + Send + Sync + 'static,
        Fut: Future<Output = ()> + Send + 'static,
    {
        self.change(|handlers| {
            let listeners = handlers.server_events.entry(event.into()).or_default();
            listeners.push(server_side::boxed(handler));
        });
    }

    pub(crate) fn off_server_event(&self, event: &str) {
        self.change(|handlers| {
            handlers.server_events.remove(event);
        });
    }

    pub(crate) fn with<F, Fut>(&self, middleware: F)
    where
        F: Fn(Socket) -> Fut + Send + Sync + 'static,
        Fut: Future<Output = Result<(), ConnectError>> + Send + 'static,
    {
        self.change(|handlers| handlers.middleware.push(middleware::boxed(middleware)));
    }

    pub(in crate::server) fn add_companion(&self, make: MakeCompanion) {
        self.change(|handlers| handlers.companions.push(make));
    }
}
