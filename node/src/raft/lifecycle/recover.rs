//! Makes a new cluster from the data of one node, after the majority was lost for good.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::{fs, io};

use bytes::Bytes;

use super::inspect::{Entries, NodeData, read};
use super::start::start_options::RaftStartError;
use crate::raft::base::types::{
    MemberInfo, Membership, Snapshot, SnapshotMeta, StoredMembership, Vote,
};
use crate::raft::config::Durability;
use crate::raft::storage::identity::Identity;
use crate::raft::storage::leftovers::is_recovery_half_done;
use crate::raft::storage::{LOG_DIRECTORY, RECOVERED_DIRECTORY, SNAPSHOT_DIRECTORY, Storage};
use crate::util::{random, system};

/// The directory for the data that the node had before the recovery.
const BEFORE: &str = "before-recovery";

/// The result of [`recover`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct RecoveredCluster {
    pub sessions: usize,
    pub sockets: usize,
    /// The directory with the data that the node had before the recovery.
    pub before: PathBuf,
}

/// Makes a new cluster of one node from the data of the stopped node in `data_dir`. The new
/// cluster has all that this node knew of the old one, even entries that it did not know to be
/// committed. The node is its only member. Others join it with empty data directories.
///
/// Changes that a majority agreed on without this node are lost. Nodes of the old cluster must
/// never run again with their data: both clusters would serve clients.
///
/// Of damaged data, the new cluster has what precedes the damage. `report` gets each damage.
pub(crate) async fn recover(
    data_dir: &Path,
    report: impl Fn(&str),
) -> Result<RecoveredCluster, RaftStartError> {
    let failed = |source| RaftStartError::storage(data_dir.to_owned(), source);
    let before = data_dir.join(BEFORE);
    let new = data_dir.join(RECOVERED_DIRECTORY);
    let is_half_done = is_recovery_half_done(data_dir);
    if is_half_done {
        replace(data_dir, &new, &before).map_err(failed)?;
    }
    let data = read(data_dir, Entries::Intact).await?;
    data.damage.iter().for_each(|damage| report(damage));
    if !is_half_done {
        if before.exists() {
            let error = format!("{} already exists: move it away first", before.display());
            return Err(failed(io::Error::new(io::ErrorKind::AlreadyExists, error)));
        }
        write_new_cluster(&new, &data).await.map_err(failed)?;
        // Where possible, the log stays open, because its lock keeps a starting node out.
        if !system::RENAMES_OPEN_DIRECTORIES {
            drop(data.log);
        }
        replace(data_dir, &new, &before).map_err(failed)?;
    }
    let state = &data.state;
    Ok(RecoveredCluster { sessions: state.sessions_len(), sockets: state.sockets_len(), before })
}

/// Writes the data of the new cluster to `directory`.
async fn write_new_cluster(directory: &Path, data: &NodeData) -> io::Result<()> {
    // An interrupted attempt has left this directory.
    if directory.exists() {
        fs::remove_dir_all(directory)?;
    }
    fs::create_dir_all(directory)?;
    let storage = Storage::Directory { path: directory.to_owned(), durability: Durability::Fsync };
    let (Some(last), Some(node)) = (data.last, data.state.node(data.identity.node)) else {
        return Err(io::Error::other(if data.damage.is_empty() {
            "this node was never a member of a cluster"
        } else {
            "no data precedes the damage"
        }));
    };
    let member =
        MemberInfo { name: node.up.name.to_string(), address: node.up.address.to_string() };
    // The node's old id belongs to the old cluster.
    let identity = Identity { cluster: random::number() | 1, joined: true, ..Identity::new(None) };
    let me = identity.node;
    let membership = Membership::new(vec![[me].into()], BTreeMap::from([(me, member)]))
        .map_err(io::Error::other)?;
    let meta = SnapshotMeta {
        last_log_id: Some(last),
        last_membership: StoredMembership::new(Some(last), membership),
    };
    let snapshot = Snapshot { meta, snapshot: Bytes::from(data.state.encode()) };
    let snapshots = storage.open_snapshots()?;
    snapshots.store(snapshot).await?;
    snapshots.keep_twice(last.index).await?;
    let term = data.log.vote().map_or(0, |vote| vote.leader_id.term).max(last.leader_id.term);
    storage.open_log()?.begin_after(last, Vote::new(term, me)).await?;
    storage.store_identity(&identity)
}

/// Moves the old data away and the new data to its place. The identity comes last, because the
/// node does not start without it. Skips the steps that an interrupted attempt has done.
fn replace(data_dir: &Path, new: &Path, before: &Path) -> io::Result<()> {
    fs::create_dir_all(before)?;
    let parts = [Identity::FILE, LOG_DIRECTORY, SNAPSHOT_DIRECTORY];
    for part in parts.into_iter().filter(|part| !before.join(part).exists()) {
        fs::rename(data_dir.join(part), before.join(part))?;
    }
    for part in parts.into_iter().rev().filter(|part| new.join(part).exists()) {
        fs::rename(new.join(part), data_dir.join(part))?;
    }
    fs::remove_dir(new)?;
    system::sync_directory(data_dir)
}
