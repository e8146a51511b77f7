//! Admits CONNECTs at the pace at which the cluster commits them.
//!
//! When a node dies, its clients all connect at once. Without the gate, every emit of the other
//! clients would wait behind their changes in the proposal queue, and behind their tasks.
//!
//! A CONNECT holds a permit while it computes, and while a change of its own is open. It gives the
//! permit up for any other wait, such as slow middleware. The delivery task answers the change, so
//! a permit returns later when either the log or the threads for clients are behind.

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::pin::pin;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard};
use std::task::{Context, Poll, Waker};

use crate::util::lock::Lock as _;

/// The permits of all nodes together. Their changes take a few milliseconds to apply.
const CLUSTER_PERMITS: usize = 1024;

/// The permits of one node in a large cluster.
const MIN_PERMITS: usize = 32;

/// The number of a CONNECT, in the order of arrival.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::server) struct Arrival(u64);

pub(in crate::server) struct ConnectGate {
    live_nodes: Box<dyn Fn() -> usize + Send + Sync>,
    arrivals: AtomicU64,
    queue: Mutex<GateQueue>,
}

/// Each entry is a socket of a connection, and ends with it at `socketio.connect_timeout`.
#[derive(Default)]
struct GateQueue {
    taken: usize,
    waiting: BTreeMap<Arrival, Waker>,
}

impl ConnectGate {
    pub(in crate::server) fn new(live_nodes: impl Fn() -> usize + Send + Sync + 'static) -> Self {
        Self {
            live_nodes: Box::new(live_nodes),
            arrivals: AtomicU64::new(0),
            queue: Mutex::default(),
        }
    }

    pub(in crate::server) fn arrive(&self) -> Arrival {
        Arrival(self.arrivals.fetch_add(1, Ordering::Relaxed))
    }

    pub(in crate::server) fn turn(&self, arrival: Arrival) -> Turn<'_> {
        Turn { gate: self, arrival, place: Place::Outside }
    }

    /// Makes a waiting CONNECT check whether its client has left.
    pub(in crate::server) fn wake(&self, arrival: Arrival) {
        if let Some(waker) = self.queue().waiting.get(&arrival) {
            waker.wake_by_ref();
        }
    }

    pub(in crate::server) fn waiting(&self) -> usize {
        self.queue().waiting.len()
    }

    fn has_permit(&self, queue: &GateQueue) -> bool {
        queue.taken < MIN_PERMITS || queue.taken < CLUSTER_PERMITS / (self.live_nodes)().max(1)
    }

    fn queue(&self) -> MutexGuard<'_, GateQueue> {
        self.queue.locked()
    }
}

/// One CONNECT at the gate. It keeps its number, so it passes later CONNECTs when it enters again.
pub(in crate::server) struct Turn<'a> {
    gate: &'a ConnectGate,
    arrival: Arrival,
    place: Place,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Place {
    Outside,
    /// When a permit becomes free, the gate takes the turn out of its queue.
    Queued,
    Inside,
}

impl Turn<'_> {
    /// Waits for a permit, unless it has one. Returns false if the client `has_left` meanwhile.
    pub(in crate::server) async fn enter(&mut self, has_left: impl Fn() -> bool) -> bool {
        if self.place == Place::Inside {
            return true;
        }
        poll_fn(|context| {
            // The waker is stored first, so that no `wake` is missed.
            let entered = self.poll_enter(context);
            if has_left() { Poll::Ready(false) } else { entered.map(|()| true) }
        })
        .await
    }

    fn poll_enter(&mut self, context: &Context<'_>) -> Poll<()> {
        let mut queue = self.gate.queue();
        if self.place == Place::Queued {
            if let Some(waker) = queue.waiting.get_mut(&self.arrival) {
                waker.clone_from(context.waker());
                return Poll::Pending;
            }
        } else if queue.waiting.is_empty() && self.gate.has_permit(&queue) {
            queue.taken += 1;
        } else {
            queue.waiting.insert(self.arrival, context.waker().clone());
            self.place = Place::Queued;
            return Poll::Pending;
        }
        self.place = Place::Inside;
        Poll::Ready(())
    }

    /// Runs `work`. If that has to wait, gives the permit up as soon as `own_change` has ended.
    pub(in crate::server) async fn aside<T>(
        &mut self,
        work: impl Future<Output = T>,
        own_change: impl Future<Output = ()>,
    ) -> T {
        let mut work = pin!(work);
        tokio::select! {
            biased;
            result = &mut work => return result,
            () = own_change => self.leave(),
        }
        work.await
    }

    /// Gives up the permit, or the place in the queue.
    pub(in crate::server) fn leave(&mut self) {
        let place = std::mem::replace(&mut self.place, Place::Outside);
        if place == Place::Outside {
            return;
        }
        let mut queue = self.gate.queue();
        if place == Place::Inside || queue.waiting.remove(&self.arrival).is_none() {
            queue.taken -= 1;
        }
        while !queue.waiting.is_empty()
            && self.gate.has_permit(&queue)
            && let Some((_, waker)) = queue.waiting.pop_first()
        {
            queue.taken += 1;
            waker.wake();
        }
    }
}

impl Drop for Turn<'_> {
    fn drop(&mut self) {
        self.leave();
    }
}

#[cfg(test)]
mod tests {
    use std::future::{pending, ready};

    use futures_util::FutureExt as _;

    use super::*;

    fn is_in(turn: &mut Turn<'_>) -> bool {
        turn.enter(|| false).now_or_never().is_some()
    }

    /// The turns that have got a permit, and the first one that has not.
    fn fill(gate: &ConnectGate) -> (Vec<Turn<'_>>, Turn<'_>) {
        let mut inside = Vec::new();
        loop {
            let mut turn = gate.turn(gate.arrive());
            if !is_in(&mut turn) {
                return (inside, turn);
            }
            inside.push(turn);
        }
    }

    #[test]
    fn nodes_share_the_permits() {
        for (nodes, permits) in [(0, 1024), (1, 1024), (3, 341), (100, 32)] {
            assert_eq!(fill(&ConnectGate::new(move || nodes)).0.len(), permits);
        }
    }

    #[test]
    fn connect_that_enters_again_passes_later_ones() {
        let gate = ConnectGate::new(|| 100);
        let (mut inside, mut second) = fill(&gate);
        let (mut first, (_, mut third)) = (inside.remove(0), fill(&gate));
        first.leave();
        assert_eq!([&mut second, &mut third, &mut first].map(is_in), [true, false, false]);
        second.leave();
        assert_eq!([&mut third, &mut first].map(is_in), [false, true]);
    }

    #[test]
    fn client_that_leaves_gives_up_its_place_or_its_unused_permit() {
        let gate = ConnectGate::new(|| 100);
        let (mut inside, mut gone) = fill(&gate);
        let ((_, unaware), (_, mut last)) = (fill(&gate), fill(&gate));
        assert_eq!(gone.enter(|| true).now_or_never(), Some(false));
        drop(gone);
        assert_eq!((gate.waiting(), is_in(&mut last)), (2, false));
        inside.pop();
        drop(unaware);
        assert!(is_in(&mut last));
        drop((inside, last));
        assert_eq!((gate.waiting(), gate.queue().taken), (0, 0));
    }

    #[test]
    fn permit_is_kept_for_an_own_change_but_not_for_other_waits() {
        let gate = ConnectGate::new(|| 100);
        let (mut inside, mut next) = fill(&gate);
        assert_eq!(inside[0].aside(ready(7), ready(())).now_or_never(), Some(7));
        assert_eq!(inside[0].aside(pending::<()>(), pending()).now_or_never(), None);
        assert!(!is_in(&mut next));
        assert_eq!(inside[0].aside(pending::<()>(), ready(())).now_or_never(), None);
        assert!(is_in(&mut next));
    }
}
