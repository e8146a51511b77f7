//! The listeners, the middleware and the data of one socket. Most sockets have none, so this state
//! is allocated at its first use.

use std::any::{Any, TypeId};
use std::collections::HashMap;
use std::mem::take;
use std::sync::Arc;

use serde_json::{Map, Value};

use super::Socket;
use crate::server::handlers::listeners::{
    BoxEventMiddleware, EventListeners, HandlerList, Listeners,
};
use crate::socketio::to_well_formed;

#[derive(Default)]
pub(crate) struct OwnState {
    pub(crate) events: EventListeners,
    pub(crate) disconnecting: Listeners,
    pub(crate) disconnect: Listeners,
    pub(crate) error: Listeners,
    /// Catch-all listeners: `on_any`.
    pub(crate) incoming: Listeners,
    /// Catch-all listeners: `on_any_outgoing`.
    pub(crate) outgoing: Listeners,
    pub(crate) middleware: Vec<BoxEventMiddleware>,
    pub(crate) extensions: HashMap<TypeId, Arc<dyn Any + Send + Sync>>,
    pub(crate) data: Arc<Map<String, Value>>,
    /// If set, this JSON text is newer than `data`. It is parsed only when someone reads the data.
    pub(crate) data_text: Option<String>,
    /// Set while the client recovers a socket that another connection still has.
    pub(in crate::server) previous: Option<PreviousSocket>,
}

/// The catch-all listeners and the middleware that run before the handlers of an event.
pub(crate) struct Interceptors {
    pub(crate) incoming: HandlerList,
    pub(crate) middleware: Vec<BoxEventMiddleware>,
}

impl OwnState {
    pub(crate) fn current_data(&mut self) -> &mut Arc<Map<String, Value>> {
        if let Some(text) = self.data_text.take() {
            self.data = Arc::new(serde_json::from_str(&to_well_formed(&text)).unwrap_or_default());
        }
        &mut self.data
    }

    /// Removes and returns all handlers. The data and the extensions of the socket stay.
    pub(crate) fn take_handlers(&mut self) -> Self {
        let values = Self {
            extensions: take(&mut self.extensions),
            data: take(&mut self.data),
            data_text: self.data_text.take(),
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

/// The socket that a client recovers, if another connection still has it.
pub(crate) enum PreviousSocket {
    /// The old connection is on this node. Its data is read when the recovery is committed.
    Here(Socket),
    /// The old connection is on another node, which has sent this data.
    Elsewhere(Map<String, Value>),
}
