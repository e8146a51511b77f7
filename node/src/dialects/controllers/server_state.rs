//! The settings and values that all controllers of a server share.

use std::any::{Any, TypeId};
use std::collections::{HashMap, HashSet};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use arc_swap::ArcSwap;

use super::sequence::AnySequence;
use crate::util::lock::Lock as _;

/// The state that all controllers of a server share. Namespaces hold a reference to it. So it must
/// not hold a reference to a namespace, or neither would ever be dropped.
pub(super) struct ServerState {
    pub(super) sequence: ArcSwap<Arc<dyn AnySequence>>,
    pub(super) values: Mutex<ServerValues>,
}

impl ServerState {
    pub(super) fn find_state<T: Send + Sync + 'static>(&self) -> Option<Arc<T>> {
        let state = self.values().states.get(&TypeId::of::<T>())?.clone();
        state.downcast().ok()
    }

    pub(super) fn sequence(&self) -> Arc<dyn AnySequence> {
        Arc::clone(&self.sequence.load())
    }

    pub(super) fn connect_limit(&self) -> Duration {
        self.values().connect_limit.unwrap_or(CONNECT_LIMIT)
    }

    pub(super) fn waiting_limits(&self) -> WaitingLimits {
        self.values().waiting_limits
    }

    pub(super) fn values(&self) -> MutexGuard<'_, ServerValues> {
        self.values.locked()
    }
}

/// Read when a controller is bound, when a socket connects, and for each parameter of type
/// [`State`](super::State).
#[derive(Default)]
pub(super) struct ServerValues {
    pub(super) states: HashMap<TypeId, Arc<dyn Any + Send + Sync>>,
    /// Controllers that `SocketServer::discover_and_register` skips.
    pub(super) registered: HashSet<TypeId>,
    /// Namespaces by the names that the attributes of controllers give them.
    pub(super) names: HashMap<&'static str, String>,
    pub(super) connect_limit: Option<Duration>,
    pub(super) waiting_limits: WaitingLimits,
}

/// The default of `SocketServer::connect_limit`.
const CONNECT_LIMIT: Duration = Duration::from_secs(30);

/// The limits for events that wait for the connect handlers, set by
/// [`SocketServer::waiting`](super::SocketServer::waiting).
#[derive(Clone, Copy, Debug)]
pub(super) struct WaitingLimits {
    pub(super) events: usize,
    pub(super) bytes: usize,
}

impl Default for WaitingLimits {
    fn default() -> Self {
        Self { events: 256, bytes: 1024 * 1024 }
    }
}
