//! Reports changes in this node's rooms to the application's listeners.

use std::future::Future;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};

use bytestring::ByteString;
use foldhash::fast::FixedState;
use hashbrown::HashMap;
use tokio::sync::mpsc;
use tokio::sync::mpsc::error::TrySendError;
use tracing::{error, warn};

use super::room_membership::Plane;
use crate::state::{Namespace, SocketId};
use crate::util::lock::Lock as _;

/// An event of the official in-memory adapter. It covers only sockets of this node, and includes
/// the room of each socket's own id.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RoomEvent {
    /// `create-room`: the room has its first member on this node.
    Created { room: ByteString },
    /// `join-room`.
    Joined { room: ByteString, socket: SocketId },
    /// `leave-room`.
    Left { room: ByteString, socket: SocketId },
    /// `delete-room`: the room has lost its last member on this node.
    Deleted { room: ByteString },
}

impl RoomEvent {
    /// The name of the event in the official adapter.
    pub fn name(&self) -> &'static str {
        match self {
            Self::Created { .. } => "create-room",
            Self::Joined { .. } => "join-room",
            Self::Left { .. } => "leave-room",
            Self::Deleted { .. } => "delete-room",
        }
    }
}

/// How many events may wait for a listener. Further ones are dropped, because sockets do not wait
/// for listeners.
const WAITING_EVENTS: usize = 65_536;

pub(in crate::adapter) type Listener = Box<dyn Fn(RoomEvent) + Send + Sync>;

/// Observes the rooms of all shards. Called while a shard is locked, so it may only store the
/// information.
pub(in crate::adapter) trait RoomWatcher: std::fmt::Debug + Send + Sync {
    /// The membership that the watcher follows. `None`: a socket is a member while either counts.
    fn plane(&self) -> Option<Plane> {
        None
    }

    /// Adds members that the room had before the watcher was added.
    fn count(&self, room: &ByteString, members: usize);

    fn joined(&self, room: &ByteString, socket: SocketId);

    fn left(&self, room: &ByteString, socket: SocketId);
}

/// Counts the members of each room in all shards, and queues events for the listener.
#[derive(Debug)]
pub(in crate::adapter) struct RoomEventWatcher {
    counts: Mutex<MemberCounts>,
    plane: Option<Plane>,
}

#[derive(Debug)]
struct MemberCounts {
    namespace: Namespace,
    members: HashMap<ByteString, usize, FixedState>,
    queue: mpsc::Sender<RoomEvent>,
    is_behind: bool,
    /// Set when an event is dropped, until the listener has been told.
    has_dropped: Arc<AtomicBool>,
}

impl RoomEventWatcher {
    /// The watcher, and the future that calls the listener. After events were dropped, the future
    /// calls `on_dropped` once the listener has caught up.
    pub(in crate::adapter) fn new(
        namespace: Namespace,
        plane: Option<Plane>,
        listener: Listener,
        on_dropped: impl Fn() + Send,
    ) -> (Arc<Self>, impl Future<Output = ()> + Send) {
        let (queue, events) = mpsc::channel(WAITING_EVENTS);
        let has_dropped = Arc::new(AtomicBool::new(false));
        let counts = MemberCounts {
            namespace: namespace.clone(),
            members: HashMap::default(),
            queue,
            is_behind: false,
            has_dropped: has_dropped.clone(),
        };
        let caught_up = move || {
            if has_dropped.swap(false, Ordering::AcqRel) {
                on_dropped();
            }
        };
        let watcher = Self { counts: Mutex::new(counts), plane };
        (Arc::new(watcher), run_listener(namespace, events, listener, caught_up))
    }
}

impl RoomWatcher for RoomEventWatcher {
    fn plane(&self) -> Option<Plane> {
        self.plane
    }

    fn count(&self, room: &ByteString, members: usize) {
        if members > 0 {
            *self.counts.locked().members.entry(room.clone()).or_default() += members;
        }
    }

    fn joined(&self, room: &ByteString, socket: SocketId) {
        let mut counts = self.counts.locked();
        let members = counts.members.entry(room.clone()).or_default();
        *members += 1;
        if *members == 1 {
            counts.send(RoomEvent::Created { room: room.clone() });
        }
        counts.send(RoomEvent::Joined { room: room.clone(), socket });
    }

    fn left(&self, room: &ByteString, socket: SocketId) {
        let mut counts = self.counts.locked();
        counts.send(RoomEvent::Left { room: room.clone(), socket });
        let Some(members) = counts.members.get_mut(room) else { return };
        *members -= 1;
        if *members == 0 {
            counts.members.remove(room);
            counts.send(RoomEvent::Deleted { room: room.clone() });
        }
    }
}

impl MemberCounts {
    fn send(&mut self, event: RoomEvent) {
        // The queue is closed only when the node stops.
        let is_full = matches!(self.queue.try_send(event), Err(TrySendError::Full(_)));
        if is_full && !self.is_behind {
            self.has_dropped.store(true, Ordering::Release);
            let (namespace, limit) = (&self.namespace, WAITING_EVENTS);
            warn!(?namespace, limit, "a room event listener is too slow; events are dropped");
        }
        self.is_behind = is_full;
    }
}

/// Calls the listener for each event until the namespace ends. No lock is held during the call.
async fn run_listener(
    namespace: Namespace,
    mut events: mpsc::Receiver<RoomEvent>,
    listener: Listener,
    caught_up: impl Fn(),
) {
    while let Some(event) = events.recv().await {
        let name = event.name();
        if catch_unwind(AssertUnwindSafe(|| listener(event))).is_err() {
            error!(?namespace, event = name, "a room event listener panicked");
        }
        if events.is_empty() {
            caught_up();
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::AtomicUsize;

    use super::*;

    #[tokio::test]
    async fn listener_is_told_once_that_events_were_dropped() {
        for (joins, expected) in [(10, 0), (WAITING_EVENTS + 10, 1)] {
            let told = AtomicUsize::new(0);
            let (watcher, listening) =
                RoomEventWatcher::new("/".into(), None, Box::new(drop), || {
                    told.fetch_add(1, Ordering::Relaxed);
                });
            let (room, socket) = ("deck".into(), SocketId::random());
            (0..joins).for_each(|_| watcher.joined(&room, socket));
            drop(watcher);
            listening.await;
            assert_eq!(told.into_inner(), expected);
        }
    }
}
