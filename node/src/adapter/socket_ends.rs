//! Reports ended sockets to the cluster, as `paced_ends.rs` and `postponed_ends.rs` decide.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::paced_ends::PacedEnds;
use super::postponed_ends::PostponedEnds;
use super::socket_end::SocketEnd;
use crate::raft::{Raft, Receipt, Status};
use crate::state::SocketId;
use crate::util::errors::ErrorKind;
use crate::util::lock::Lock as _;

/// How long to wait before a refused proposal is repeated. This applies to the ends of sockets,
/// and to claims that reclaim sockets.
pub(super) const PROPOSE_RETRY: Duration = Duration::from_millis(200);

/// How soon the end of a socket is proposed.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum EndUrgency {
    /// The end waits for no other ends. Other nodes may not know yet that this node has the socket,
    /// and would claim it without asking. Or the client must not recover the socket, even if this
    /// node crashes.
    Unpaced,
    Urgent,
    /// The change may wait a few milliseconds for others.
    Deferrable,
}

pub(crate) struct SocketEnds {
    raft: Arc<Raft>,
    tasks: TaskTracker,
    shutdown: CancellationToken,
    is_paced: AtomicBool,
    /// Held while ends move to the proposal queue, so that a claim finds an end in one of them.
    paced: Mutex<PacedEnds>,
    /// The ends that are proposed and not answered.
    open: AtomicUsize,
    postponed: Mutex<PostponedEnds>,
}

impl SocketEnds {
    pub(super) fn new(raft: Arc<Raft>, tasks: TaskTracker, shutdown: CancellationToken) -> Self {
        Self {
            raft,
            tasks,
            shutdown,
            is_paced: AtomicBool::new(true),
            paced: Mutex::default(),
            open: AtomicUsize::new(0),
            postponed: Mutex::default(),
        }
    }

    pub(crate) fn is_paced(&self) -> bool {
        self.is_paced.load(Ordering::Relaxed)
    }

    /// For a drain, which paces its clients itself, and must leave no end behind.
    pub(crate) fn stop_pacing(self: &Arc<Self>) {
        let mut paced = self.paced();
        self.is_paced.store(false, Ordering::Relaxed);
        self.enqueue_all(paced.take_oldest(usize::MAX));
    }

    /// Proposes a change that ends or detaches a socket, or its `EmptySpans` or last data.
    pub(super) fn propose(self: &Arc<Self>, end: SocketEnd, urgency: EndUrgency) {
        let socket = end.socket();
        let mut paced = self.paced();
        let may_wait = urgency != EndUrgency::Unpaced && self.is_paced();
        if !(may_wait && paced.is_busy(self.open.load(Ordering::Relaxed))) {
            self.enqueue_all(paced.take(socket));
            self.enqueue(end, urgency);
        } else if paced.add(socket, end) {
            self.spawn(self.clone().propose_backlog());
        }
    }

    /// Proposes the waiting end of a socket now, because its client is about to claim the socket.
    pub(crate) fn bring_forward(self: &Arc<Self>, socket: SocketId) {
        let mut paced = self.paced();
        self.enqueue_all(paced.take(socket));
    }

    async fn propose_backlog(self: Arc<Self>) {
        while let Some(last) = self.propose_batch() {
            // Each end handles its own failure.
            let _ = last.await;
        }
    }

    fn propose_batch(self: &Arc<Self>) -> Option<Receipt> {
        let mut paced = self.paced();
        self.enqueue_all(paced.next_batch())
    }

    /// Returns the receipt of the last end.
    fn enqueue_all(self: &Arc<Self>, ends: Vec<SocketEnd>) -> Option<Receipt> {
        ends.into_iter().fold(None, |_, end| Some(self.enqueue(end, EndUrgency::Urgent)))
    }

    fn enqueue(self: &Arc<Self>, end: SocketEnd, urgency: EndUrgency) -> Receipt {
        let (waiter, receipt) = Receipt::pending();
        let ends = self.clone();
        let change = end.to_change();
        self.open.fetch_add(1, Ordering::Relaxed);
        // If the queue refuses the end, this runs under the lock `paced`.
        let waiter = waiter.before_result(move |answer| {
            ends.open.fetch_sub(1, Ordering::Relaxed);
            if let Err(error) = answer {
                ends.handle_failure(end, *error);
            }
        });
        let proposals = self.raft.proposals();
        match urgency {
            EndUrgency::Unpaced | EndUrgency::Urgent => proposals.enqueue_with(change, waiter),
            EndUrgency::Deferrable => proposals.enqueue_deferrable(change, waiter),
        }
        receipt
    }

    pub(super) fn handle_failure(self: &Arc<Self>, end: SocketEnd, error: ErrorKind) {
        let needs_retry = self.postponed().handle_failure(end, error);
        if needs_retry {
            self.spawn(self.clone().retry_postponed());
        }
    }

    async fn retry_postponed(self: Arc<Self>) {
        tokio::time::sleep(PROPOSE_RETRY).await;
        // In any other status, the queue would refuse all ends again.
        let may_propose = |status: &Status| matches!(status, Status::Ready | Status::Draining);
        if self.raft.status().wait_for(may_propose).await.is_ok() {
            self.propose_postponed();
        }
    }

    fn propose_postponed(self: &Arc<Self>) {
        let ended = self.postponed().take();
        for end in ended {
            // If this node was declared dead meanwhile, its sockets are detached, and no node asks
            // before a claim. A socket that must not be recovered has to end first.
            let is_final = matches!(end, SocketEnd::Gone { .. });
            self.propose(end, if is_final { EndUrgency::Unpaced } else { EndUrgency::Urgent });
        }
    }

    /// This also works outside of a tokio runtime.
    fn spawn(&self, work: impl Future<Output = ()> + Send + 'static) {
        let work = self.shutdown.clone().run_until_cancelled_owned(work);
        self.tasks.spawn_on(work, self.raft.handle());
    }

    fn paced(&self) -> MutexGuard<'_, PacedEnds> {
        self.paced.locked()
    }

    pub(super) fn postponed(&self) -> MutexGuard<'_, PostponedEnds> {
        self.postponed.locked()
    }
}
