//! Adds and removes the handlers and the middleware of a namespace.

use std::future::Future;

use super::{middleware, server_side};
use crate::server::base::connect_error::ConnectError;
use crate::server::base::listeners::Listener;
use crate::server::handlers::handler::{Handler, boxed};
use crate::server::objects::handler_call::{BoxHandler, ServerEvent};
use crate::server::objects::namespace_object::HandlerRegistry;
use crate::server::objects::socket_object::Socket;
use crate::server::socket::companions;
use crate::server::socket::companions::MakeCompanion;

impl HandlerRegistry {
    pub(crate) fn on_connect<Args>(&self, handler: impl Handler<Args>) {
        self.change(|handlers| handlers.connect.append(boxed(handler)));
    }

    pub(crate) fn on_connect_once<Args>(&self, handler: impl Handler<Args>) {
        self.change(|handlers| handlers.connect.append_once(boxed(handler)));
    }

    pub(super) fn on_connect_first<Args>(&self, handler: impl Handler<Args>) {
        self.change(|handlers| handlers.connect.prepend(boxed(handler)));
    }

    pub(crate) fn on(&self, event: &str, handler: BoxHandler) {
        self.change(|handlers| handlers.events.append(event, handler));
    }

    /// Whether the caller may run the listener. A listener that runs only once is removed here. If
    /// several sockets call this at the same time, only one of them gets true.
    pub(crate) fn take_for_run(&self, listener: &Listener<BoxHandler>) -> bool {
        !listener.is_once
            || self.change(|handlers| !handlers.connect.remove(listener.id).is_empty())
    }

    pub(crate) fn off(&self, event: &str) {
        self.change(|handlers| handlers.events.remove_event(event));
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
        self.change(|handlers| handlers.companions.push(companions::attacher(make)));
    }
}
