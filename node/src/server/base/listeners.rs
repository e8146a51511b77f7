//! Ordered lists of event listeners. `H` is the type of their handlers.
//!
//! Each list stores its first handler inline, because most lists have exactly one.

use std::collections::HashMap;
use std::sync::atomic::{AtomicU64, Ordering};

use foldhash::fast::RandomState;
use smallvec::SmallVec;

/// Identifies a listener, so that you can remove it. Unique within the process.
///
/// ```
/// # use flotilla::prelude::*;
/// # async fn example(socket: Socket) -> anyhow::Result<()> {
/// let listener = socket.on("ping", async |ack: Ack| ack.send("pong"));
/// socket.remove_listener(listener);
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ListenerId(u64);

impl ListenerId {
    fn new() -> Self {
        static NEXT: AtomicU64 = AtomicU64::new(0);
        Self(NEXT.fetch_add(1, Ordering::Relaxed))
    }
}

#[derive(Clone)]
pub(crate) struct Listener<H> {
    pub(in crate::server) id: ListenerId,
    pub(crate) handler: H,
    /// Whether the listener is removed before its first run.
    pub(in crate::server) is_once: bool,
}

/// A copy of the handlers that are about to run. There are rarely more than two, one of the
/// namespace and one of the socket. So the list rarely allocates memory.
pub(crate) type HandlerList<H> = SmallVec<H, 2>;

/// The listeners to one event, in the order in which they are called.
#[derive(Clone)]
pub(crate) struct Listeners<H>(SmallVec<Listener<H>, 1>);

impl<H> Default for Listeners<H> {
    fn default() -> Self {
        Self(SmallVec::new())
    }
}

impl<H: Clone> Listeners<H> {
    pub(crate) fn append(&mut self, handler: H) -> ListenerId {
        self.insert(self.0.len(), handler, false)
    }

    pub(crate) fn append_once(&mut self, handler: H) -> ListenerId {
        self.insert(self.0.len(), handler, true)
    }

    pub(crate) fn prepend(&mut self, handler: H) -> ListenerId {
        self.insert(0, handler, false)
    }

    pub(crate) fn prepend_all(&mut self, first: &Self) {
        let own = std::mem::replace(self, first.clone());
        self.0.extend(own.0);
    }

    fn insert(&mut self, index: usize, handler: H, is_once: bool) -> ListenerId {
        let id = ListenerId::new();
        self.0.insert(index, Listener { id, handler, is_once });
        id
    }

    /// Removes and returns a listener. The result is empty if the listener did not exist.
    pub(crate) fn remove(&mut self, id: ListenerId) -> Self {
        let index = self.0.iter().position(|listener| listener.id == id);
        Self(index.map(|index| self.0.remove(index)).into_iter().collect())
    }

    pub(crate) fn all(&self) -> &[Listener<H>] {
        &self.0
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &H> {
        self.0.iter().map(|listener| &listener.handler)
    }

    pub(crate) fn handlers(&self) -> HandlerList<H> {
        self.iter().cloned().collect()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

/// The listeners to the events of clients, by the name of the event.
#[derive(Clone)]
pub(crate) struct EventListeners<H>(HashMap<Box<str>, Listeners<H>, RandomState>);

impl<H> Default for EventListeners<H> {
    fn default() -> Self {
        Self(HashMap::default())
    }
}

impl<H: Clone> EventListeners<H> {
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn of(&self, event: &str) -> &[Listener<H>] {
        self.0.get(event).map_or(&[], |listeners| &listeners.0)
    }

    pub(crate) fn append(&mut self, event: &str, handler: H) -> ListenerId {
        self.0.entry(event.into()).or_default().append(handler)
    }

    pub(crate) fn append_once(&mut self, event: &str, handler: H) -> ListenerId {
        self.0.entry(event.into()).or_default().append_once(handler)
    }

    pub(crate) fn prepend(&mut self, event: &str, handler: H) -> ListenerId {
        self.0.entry(event.into()).or_default().prepend(handler)
    }

    pub(crate) fn prepend_once(&mut self, event: &str, handler: H) -> ListenerId {
        self.0.entry(event.into()).or_default().insert(0, handler, true)
    }

    pub(crate) fn prepend_all(&mut self, first: &Self) {
        for (event, listeners) in &first.0 {
            self.0.entry(event.clone()).or_default().prepend_all(listeners);
        }
    }

    /// Removes and returns the listeners to an event.
    pub(crate) fn remove_event(&mut self, event: &str) -> Listeners<H> {
        self.0.remove(event).unwrap_or_default()
    }

    /// Removes and returns a listener. The result is empty if the listener did not exist.
    pub(crate) fn remove(&mut self, id: ListenerId) -> Listeners<H> {
        let mut removed = Listeners::default();
        self.0.retain(|_event, listeners| {
            removed.0.extend(listeners.remove(id).0);
            !listeners.is_empty()
        });
        removed
    }

    pub(crate) fn ids(&self, event: &str) -> Vec<ListenerId> {
        self.of(event).iter().map(|listener| listener.id).collect()
    }

    /// Returns the handlers to call for an event, and removes those that run only once.
    pub(crate) fn take(&mut self, event: &str) -> HandlerList<H> {
        let Some(listeners) = self.0.get_mut(event) else { return HandlerList::new() };
        let called = listeners.handlers();
        listeners.0.retain(|listener| !listener.is_once);
        if listeners.is_empty() {
            self.0.remove(event);
        }
        called
    }
}
