//! Knows which large transfers of consensus are under way, here and in the cluster.
//!
//! While the log is busy with large entries, changes wait for them instead of failing. While a
//! node is busy with a large parcel, the others keep the parcels that it will need next. Nodes
//! learn of the transfers of others when they renew their leases.
//!
//! An entry that takes long to apply counts as both, because it delays changes and fetches too.

use std::fmt;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use flotilla_proto::raft as proto;
use tokio::time::Instant;

use crate::net::Progress;
use crate::state::NodeId;
use crate::util::lock::Lock as _;

/// A transfer is under way if its bytes have moved within this time.
pub(crate) const RECENT: Duration = Duration::from_millis(1500);

/// A follower grants no pre-vote for this long after bytes of large entries have arrived. They show
/// that the leader lives, while its full link may drop its heartbeats.
pub(crate) const LEADER_IS_SENDING: Duration = Duration::from_millis(500);

/// Transfers extend a time limit by at most this factor.
pub(crate) const MAX_EXTENSION: u32 = 20;

#[derive(Debug)]
pub(crate) struct Transfers {
    /// Everything that can delay a change of this node: proposals, entries and parcels, also those
    /// of the leader.
    pub(crate) log: Progress,
    /// The entries that arrive from the leader.
    pub(crate) entries: Progress,
    /// A fetch of parcels that takes long, on any node.
    pub(crate) any_slow_fetch: Progress,
    /// The same on this node.
    pub(crate) own_slow_fetch: Progress,
    snapshots: Mutex<Vec<Weak<SnapshotTransfer>>>,
    /// What the leader has reported last, and until when that holds.
    reported: Mutex<Option<(Vec<CatchUp>, Instant)>>,
    /// A follower that lacks this entry must go on with a snapshot.
    oldest_kept: AtomicU64,
}

/// A snapshot that this node sends or receives. The transfer ends when this is dropped.
#[derive(Debug)]
pub(crate) struct SnapshotTransfer {
    receiver: NodeId,
    bytes: AtomicU64,
    total_bytes: u64,
    progress: Progress,
}

impl SnapshotTransfer {
    pub(crate) fn add(&self, bytes: usize) {
        self.bytes.fetch_add(bytes as u64, Ordering::Relaxed);
    }
}

/// A member that gets what it has missed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct CatchUp {
    pub(crate) node: NodeId,
    /// How much of the snapshot it has.
    pub(crate) bytes: u64,
    /// The size of the snapshot. Zero: it gets entries.
    pub(crate) total_bytes: u64,
}

impl CatchUp {
    pub(crate) fn by_entries(node: NodeId) -> Self {
        Self { node, bytes: 0, total_bytes: 0 }
    }

    pub(crate) fn to_wire(self) -> proto::CatchUp {
        let Self { node, bytes, total_bytes } = self;
        proto::CatchUp { node, bytes, total_bytes }
    }
}

/// What the member does, without its name.
impl fmt::Display for CatchUp {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [done, total] = [self.bytes, self.total_bytes].map(|bytes| bytes as f64 / 1e6);
        match self.total_bytes {
            0 => f.write_str("receiving the log"),
            _ => write!(f, "receiving a snapshot: {done:.1} of {total:.1} MB"),
        }
    }
}

impl Transfers {
    pub(crate) fn new() -> Self {
        let (log, any_slow_fetch) = (Progress::default(), Progress::default());
        let (entries, own_slow_fetch) = (log.child(), any_slow_fetch.child());
        let (snapshots, reported, oldest_kept) = Default::default();
        Self { log, entries, any_slow_fetch, own_slow_fetch, snapshots, reported, oldest_kept }
    }

    /// `progress` is that of the snapshot's connection.
    pub(crate) fn begin_snapshot(
        &self,
        receiver: NodeId,
        total_bytes: u64,
        progress: Progress,
    ) -> Arc<SnapshotTransfer> {
        let bytes = AtomicU64::new(0);
        let transfer = Arc::new(SnapshotTransfer { receiver, bytes, total_bytes, progress });
        let mut snapshots = self.snapshots.locked();
        snapshots.retain(|transfer| transfer.strong_count() > 0);
        snapshots.push(Arc::downgrade(&transfer));
        transfer
    }

    /// The snapshots that move now, or that their receiver installs.
    pub(crate) fn snapshots(&self) -> Vec<CatchUp> {
        let snapshots = self.snapshots.locked();
        let under_way = snapshots.iter().filter_map(Weak::upgrade).filter_map(|transfer| {
            let SnapshotTransfer { receiver: node, total_bytes, .. } = *transfer;
            let bytes = transfer.bytes.load(Ordering::Relaxed);
            let is_alive = bytes == total_bytes || transfer.progress.has_moved_within(4 * RECENT);
            is_alive.then_some(CatchUp { node, bytes, total_bytes })
        });
        under_way.collect()
    }

    /// Notes what the leader says in a reply. It repeats that within `lifetime`.
    pub(crate) fn note_reported(&self, reply: &proto::RenewReply, lifetime: Duration) {
        let now = Instant::now();
        if reply.is_transferring {
            self.log.note(now);
        }
        if reply.has_slow_fetch {
            self.any_slow_fetch.note(now);
        }
        let members = reply.catching_up.iter().map(|member| {
            let proto::CatchUp { node, bytes, total_bytes } = *member;
            CatchUp { node, bytes, total_bytes }
        });
        *self.reported.locked() = Some((members.collect(), now + lifetime));
    }

    /// The members that catch up, according to the leader.
    pub(crate) fn reported(&self) -> Vec<CatchUp> {
        match &*self.reported.locked() {
            Some((members, until)) if Instant::now() < *until => members.clone(),
            Some(_) | None => Vec::new(),
        }
    }

    pub(crate) fn set_oldest_kept(&self, index: u64) {
        self.oldest_kept.store(index, Ordering::Relaxed);
    }

    pub(crate) fn oldest_kept(&self) -> u64 {
        self.oldest_kept.load(Ordering::Relaxed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn snapshot_is_listed_while_it_moves_or_is_installed() {
        let (transfers, progress) = (Transfers::new(), Progress::default());
        let texts = || transfers.snapshots().iter().map(CatchUp::to_string).collect::<Vec<_>>();
        let transfer = transfers.begin_snapshot(4, 146_000_000, progress.clone());
        transfer.add(1_500_000);
        assert_eq!(texts(), [""; 0], "the bytes may only be in the buffers of a dead node");
        progress.note(Instant::now());
        assert_eq!(texts(), ["receiving a snapshot: 1.5 of 146.0 MB"]);
        transfer.add(144_500_000);
        tokio::time::advance(40 * RECENT).await;
        assert_eq!(texts().len(), 1);
        drop(transfer);
        assert_eq!(texts(), [""; 0]);
    }
}
