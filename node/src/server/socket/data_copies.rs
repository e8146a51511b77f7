//! Keeps the replicated copies of `socket.data` current, for the clients of this node.
//!
//! This is a reconciliation loop: it compares each changed socket with the replicated state, until
//! both agree. So it also repairs a lost write, and skips data that the gateway has written
//! with a join. A copy that cannot follow in time is dropped, so that no socket recovers with old data.

use std::collections::{BTreeMap, BTreeSet};
use std::mem::{replace, take};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::{Context, Waker};
use std::time::Duration;

use tokio::time::{Instant, sleep};
use tracing::warn;

use crate::adapter::Phase;
use crate::raft::Raft;
use crate::server::broadcast::receipts::Agreed;
use crate::server::objects::server_object::{ChangedData, CopyQueue, Io, SocketKey};
use crate::server::objects::socket_object::Socket;
use crate::state::{Change, CopyData, NewData, State, TextPatch};
use crate::util::lock::Lock as _;

/// The largest copy, because a change must fit into a log entry.
pub(super) const MAX_COPIED_BYTES: usize = 1 << 20;

const TICK: Duration = Duration::from_millis(100);

/// The shortest time between two writes for one socket.
const WRITE_INTERVAL: Duration = Duration::from_secs(1);

/// How long a change may wait for the budget. The manual promises 2 s, which include the commit.
const MAX_LAG: Duration = Duration::from_millis(1400);

/// The budget of a node: 4 MiB a second, in small parts, so that emits pass between them.
const BYTES_PER_TICK: usize = (4 << 20) / 10;

/// Each write counts this much more than its data.
const WRITE_CHARGE: usize = 64;

/// A patch also counts this fraction of its result, because each node builds the whole text.
const PATCHED_SHARE: usize = 16;

/// How often a socket with a dropped copy and unchanged data tries again.
const RETRY_INTERVAL: Duration = Duration::from_secs(3);

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum DropCause {
    Unsaved,
    TooLarge,
    TotalLimit,
    Budget,
}

impl DropCause {
    fn cure(self) -> &'static str {
        match self {
            Self::Unsaved => "keep only JSON in socket.data, within gateway.max_data_bytes",
            Self::TooLarge => "keep at most 1 MiB in socket.data",
            Self::TotalLimit => "raise recovery.max_bytes, or keep less in socket.data",
            Self::Budget => "keep less in socket.data, change it less often, or add nodes",
        }
    }
}

enum CopyStep {
    /// The copy is current, or this connection has no recoverable socket.
    Done,
    Write(Arc<str>),
    Drop(DropCause),
}

struct TrackedSocket {
    data: ChangedData,
    /// The time of the oldest change since the last write.
    changed_at: Option<Instant>,
    due_at: Instant,
    /// The last write, until its outcome is known. A comparison means nothing before that.
    write: Option<Agreed>,
    dropped_for: Option<DropCause>,
}

impl TrackedSocket {
    fn is_due(&mut self, now: Instant) -> bool {
        if now < self.due_at {
            return false;
        }
        let context = &mut Context::from_waker(Waker::noop());
        self.write.take_if(|write| write.poll_detailed(context).is_ready());
        // A check may have changed the data halfway, and may yet refuse the client.
        self.write.is_none() && self.data.socket.recipient().phase() == Phase::Connected
    }

    fn compare(&self, text: Arc<str>, state: &State) -> CopyStep {
        let socket = &self.data.socket;
        let claim = state.newest_claim(socket.adapter().name(), socket.id());
        let copy = state.data_copy(socket.id()).map_or(Some("{}"), |copy| copy.text.as_deref());
        if claim != Some(socket.recipient().claim) {
            CopyStep::Done
        } else if self.data.is_unsaved {
            CopyStep::Drop(DropCause::Unsaved)
        } else if copy == Some(&*text) {
            CopyStep::Done
        } else if text.len() > MAX_COPIED_BYTES {
            CopyStep::Drop(DropCause::TooLarge)
        } else if text.len() as u64 > state.space_for_copy(socket.id()) {
            CopyStep::Drop(DropCause::TotalLimit)
        } else {
            CopyStep::Write(text)
        }
    }

    /// Returns the smallest write that gives the copy this text, and its share of the budget.
    fn write_of(&self, raft: &Raft, text: &str) -> (NewData, usize) {
        let copy = raft.read_state(|state| state.data_copy(self.data.socket.id()).cloned());
        let patch = copy.and_then(|it| Some((it.version, TextPatch::between(&it.text?, text)?)));
        match patch {
            Some((base, patch)) => {
                let bytes = patch.max_bytes() + text.len() / PATCHED_SHARE;
                (NewData::Patch { base, patch }, bytes + WRITE_CHARGE)
            }
            None => (NewData::Whole(text.into()), text.len() + WRITE_CHARGE),
        }
    }

    fn propose(&mut self, raft: &Raft, data: NewData, now: Instant) {
        let write = CopyData {
            socket: self.data.socket.id(),
            claim: self.data.socket.recipient().claim,
            data,
            // If the state ignores this write and no newer data follows, the next write counts.
            read_at: Some(replace(&mut self.data.read_at, raft.applied_index())),
        };
        self.write = Some(raft.proposals().enqueue(Change::CopyData(Box::new(write))).into());
        self.changed_at = None;
        self.due_at = now + WRITE_INTERVAL;
    }
}

#[derive(Default)]
struct DataCopies {
    sockets: BTreeMap<SocketKey, TrackedSocket>,
    warned: BTreeSet<DropCause>,
}

impl DataCopies {
    fn track(&mut self, number: SocketKey, data: ChangedData, now: Instant) {
        if let Some(tracked) = self.sockets.get_mut(&number) {
            tracked.data = data;
            tracked.changed_at.get_or_insert(now);
            tracked.due_at = tracked.due_at.min(now + WRITE_INTERVAL);
        } else {
            let tracked = TrackedSocket {
                data,
                changed_at: Some(now),
                due_at: now,
                write: None,
                dropped_for: None,
            };
            self.sockets.insert(number, tracked);
        }
    }

    fn reconcile(&mut self, raft: &Raft, now: Instant) {
        let may_write = !raft.proposals().is_fenced();
        let mut writes = Vec::new();
        let mut drops = Vec::new();
        self.sockets.retain(|number, tracked| {
            if may_write && tracked.is_due(now) {
                let text = tracked.data.socket.data_text();
                match raft.read_state(|state| tracked.compare(text, state)) {
                    CopyStep::Done => return false,
                    CopyStep::Write(text) => writes.push((*number, text)),
                    CopyStep::Drop(cause) => drops.push((*number, cause)),
                }
            }
            !tracked.data.socket.recipient().phase().is_ending()
        });
        // Small data first, so that a few large sockets cannot take the budget of all others.
        writes.sort_by_key(|(_, text)| text.len());
        let mut spent = 0;
        for (number, text) in writes {
            let Some(tracked) = self.sockets.get_mut(&number) else { continue };
            let write = (spent <= BYTES_PER_TICK).then(|| tracked.write_of(raft, &text));
            spent += write.as_ref().map_or(0, |(_, bytes)| *bytes);
            if let Some((data, _)) = write.filter(|_| spent <= BYTES_PER_TICK) {
                tracked.dropped_for = None;
                tracked.propose(raft, data, now);
            } else if now >= *tracked.changed_at.get_or_insert(now) + MAX_LAG {
                drops.push((number, DropCause::Budget));
            }
        }
        for (number, cause) in drops {
            self.drop_copy(raft, number, cause, now);
        }
    }

    fn drop_copy(&mut self, raft: &Raft, number: SocketKey, cause: DropCause, now: Instant) {
        let Some(tracked) = self.sockets.get_mut(&number) else { return };
        let socket = tracked.data.socket.id();
        tracked.dropped_for = Some(cause);
        if self.warned.insert(cause) {
            warn!(%socket, cure = cause.cure(), "socket.data is not copied, so its client gets a new socket if this node fails");
        }
        if raft.read_state(|state| state.data_copy(socket).is_none_or(|it| it.text.is_some())) {
            tracked.propose(raft, NewData::Dropped, now);
        } else {
            tracked.changed_at = None;
            tracked.due_at = now + RETRY_INTERVAL;
        }
    }

    fn count_dropped(&self) -> BTreeMap<&'static str, usize> {
        let mut counts = BTreeMap::new();
        for cause in self.sockets.values().filter_map(|tracked| tracked.dropped_for) {
            *counts.entry(cause.cure()).or_default() += 1;
        }
        counts
    }
}

impl Socket {
    /// The data may differ from its copy. With `is_unsaved`, a worker has newer data than this node.
    pub(crate) fn note_changed_data(&self, is_unsaved: bool) {
        let Some(queue) = self.io().0.copy_queue.upgrade() else { return };
        self.recipient().copies_data.store(true, Ordering::Release);
        let read_at = self.cluster().raft().applied_index();
        let data = ChangedData { socket: self.clone(), is_unsaved, read_at };
        let mut changed = queue.changed.locked();
        if changed.is_empty() {
            queue.has_changed.notify_one();
        }
        changed.insert((self.id(), self.recipient().claim), data);
    }

    /// For a recovered socket. The previous owner may have had newer data than the copy.
    pub(in crate::server) fn resume_data_copy(&self) {
        let has_copy = || self.cluster().raft().read_state(|it| it.data_copy(self.id()).is_some());
        let is_followed = self.recipient().copies_data.load(Ordering::Acquire);
        if !is_followed && (&*self.data_text() != "{}" || has_copy()) {
            self.note_changed_data(false);
        }
    }
}

impl Io {
    pub(in crate::server) async fn copy_data(self, queue: Arc<CopyQueue>) {
        let mut copies = DataCopies::default();
        loop {
            if copies.sockets.is_empty() {
                queue.has_changed.notified().await;
            }
            sleep(TICK).await;
            let now = Instant::now();
            let changed = take(&mut *queue.changed.locked());
            for (number, data) in changed {
                copies.track(number, data, now);
            }
            copies.reconcile(self.cluster().raft(), now);
            *queue.dropped.locked() = copies.count_dropped();
        }
    }

    /// The sentences for `flotilla status`. `node` is the name of this node.
    pub(crate) fn copy_warnings(&self, node: &str) -> Vec<String> {
        let warning = |(cure, count)| {
            format!(
                "socket.data is not copied for {count} of the sockets of {node}, so their clients \
                 get new sockets if {node} fails: {cure}"
            )
        };
        let Some(queue) = self.0.copy_queue.upgrade() else { return Vec::new() };
        queue.dropped.locked().iter().map(warning).collect()
    }
}
