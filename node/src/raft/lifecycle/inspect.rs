//! Reads the data of a node that is not running.

use std::io;
use std::path::Path;

use super::start::start_openraft::check_log_covers_snapshot;
use super::start::start_options::RaftStartError;
use crate::raft::apply::state_machine::replay;
use crate::raft::base::types::{LogId, Snapshot};
use crate::raft::config::Durability;
use crate::raft::storage::identity::Identity;
use crate::raft::storage::log::{LogStore, OnDamage};
use crate::raft::storage::snapshot_files::{decode_state, newest_intact};
use crate::raft::storage::{LOG_DIRECTORY, SNAPSHOT_DIRECTORY, Storage, private_directory};
use crate::state::State;

/// The replicated state in `data_dir`: the newest snapshot, and the later entries that the log
/// knows to be committed. A running node may know more, and keeps its data locked.
pub(crate) async fn inspect(data_dir: &Path) -> Result<State, RaftStartError> {
    Ok(read(data_dir, Entries::Committed).await?.state)
}

/// Term and index of the last entry in `data_dir`, whether this node knew it to be committed or
/// not. Of several nodes, the one with the highest term has the newest data, and among these the
/// one with the highest index.
pub(crate) async fn last_entry(data_dir: &Path) -> Result<Option<(u64, u64)>, RaftStartError> {
    let last = read(data_dir, Entries::All).await?.last;
    Ok(last.map(|id| (id.leader_id.term, id.index)))
}

/// Which entries of the log are read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::raft) enum Entries {
    /// Entries that this node knew to be committed.
    Committed,
    All,
    /// All entries before the first damage.
    Intact,
}

/// The data of a node. Nobody else can open it as long as this exists.
pub(in crate::raft) struct NodeData {
    pub(in crate::raft) identity: Identity,
    pub(in crate::raft) state: State,
    /// The last entry that the state has.
    pub(in crate::raft) last: Option<LogId>,
    pub(in crate::raft) log: LogStore,
    /// What [`Entries::Intact`] has left out.
    pub(in crate::raft) damage: Vec<String>,
}

pub(in crate::raft) async fn read(
    data_dir: &Path,
    which: Entries,
) -> Result<NodeData, RaftStartError> {
    let storage = Storage::Directory { path: data_dir.to_owned(), durability: Durability::Fsync };
    let storage_error = |error| RaftStartError::storage(data_dir.to_owned(), error);
    // Read the identity first: to open a log that does not exist would create it.
    let identity = storage.stored_identity().map_err(storage_error)?;
    let identity = identity.ok_or_else(|| storage_error(io::ErrorKind::NotFound.into()))?;
    let mut damage = Vec::new();
    let opened = match which {
        Entries::Intact => open_intact(data_dir, &mut damage),
        Entries::Committed | Entries::All => open(&storage, &identity).await,
    };
    let (log, snapshot) = opened.map_err(storage_error)?;
    let (mut state, mut last) = match snapshot {
        Some(snapshot) => {
            let state = decode_state(snapshot.snapshot).map_err(storage_error)?;
            (state, snapshot.meta.last_log_id)
        }
        None => (State::default(), None),
    };
    let next = last.map_or(0, |id| id.index + 1);
    let entries = match which {
        Entries::Committed => log.committed_from(next),
        Entries::All | Entries::Intact => log.all_from(next),
    };
    let mut entries = entries.map_err(storage_error)?;
    let follows = |id: LogId| id.index == next && Some(id) > last;
    if which == Entries::Intact && entries.first().is_some_and(|first| !follows(first.log_id)) {
        damage.push("the log does not continue an intact snapshot".to_owned());
        entries.clear();
    }
    last = entries.last().map(|entry| entry.log_id).or(last);
    replay(&mut state, entries).map_err(storage_error)?;
    Ok(NodeData { identity, state, last, log, damage })
}

async fn open(storage: &Storage, identity: &Identity) -> io::Result<(LogStore, Option<Snapshot>)> {
    let (log, snapshots) = (storage.open_log_of(identity)?, storage.open_snapshots()?);
    let snapshot = snapshots.newest().await?;
    check_log_covers_snapshot(&log, &snapshots)?;
    Ok((log, snapshot))
}

fn open_intact(
    data_dir: &Path,
    damage: &mut Vec<String>,
) -> io::Result<(LogStore, Option<Snapshot>)> {
    let (log, snapshots) = (data_dir.join(LOG_DIRECTORY), data_dir.join(SNAPSHOT_DIRECTORY));
    let log = LogStore::open_existing(&log, Durability::Fsync, OnDamage::Stop)?;
    damage.extend(log.damage());
    private_directory::create(&snapshots)?;
    Ok((log, newest_intact(&snapshots, damage)?))
}
