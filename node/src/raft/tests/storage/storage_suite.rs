//! Runs openraft's test suite on the log and the state machine.

use std::sync::Arc;

use openraft::entry::RaftEntry as _;
use openraft::storage::{RaftLogStorage as _, RaftLogStorageExt as _};
use openraft::testing::log::{StoreBuilder, Suite};
use openraft::{RaftLogReader as _, StorageError};
use tempfile::TempDir;

use crate::raft::apply::apply_outputs::ApplyOutputs;
use crate::raft::apply::state_machine::StateMachine;
use crate::raft::apply::view::SharedState;
use crate::raft::base::types::{Entry, LogId, TypeConfig};
use crate::raft::config::Durability;
use crate::raft::storage::log::LogStore;
use crate::raft::storage::{MemoryDisk, Storage};
use crate::state::State;

struct OnDisk(Durability);

struct InMemory;

fn open(storage: &Storage) -> (LogStore, StateMachine) {
    let view = Arc::new(SharedState::new(State::default()));
    let snapshots = storage.open_snapshots().unwrap();
    let machine = StateMachine::new(view, Arc::new(ApplyOutputs::new(0)), snapshots);
    (storage.open_log().unwrap(), machine)
}

impl StoreBuilder<TypeConfig, LogStore, StateMachine, TempDir> for OnDisk {
    async fn build(&self) -> Result<(TempDir, LogStore, StateMachine), StorageError<TypeConfig>> {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().to_owned();
        let (log, machine) = open(&Storage::Directory { path, durability: self.0 });
        Ok((directory, log, machine))
    }
}

impl StoreBuilder<TypeConfig, LogStore, StateMachine, ()> for InMemory {
    async fn build(&self) -> Result<((), LogStore, StateMachine), StorageError<TypeConfig>> {
        let (log, machine) = open(&Storage::Memory(MemoryDisk::default()));
        Ok(((), log, machine))
    }
}

#[tokio::test]
async fn synced_log_passes() {
    Suite::test_all(OnDisk(Durability::Fsync)).await.unwrap();
}

#[tokio::test]
async fn unsynced_log_passes() {
    Suite::test_all(OnDisk(Durability::Os)).await.unwrap();
}

#[tokio::test]
async fn log_in_memory_passes() {
    Suite::test_all(InMemory).await.unwrap();
}

#[tokio::test]
async fn replication_reads_nothing_from_a_purged_start() {
    let (_directory, on_disk, _) = OnDisk(Durability::Os).build().await.unwrap();
    let ((), in_memory, _) = InMemory.build().await.unwrap();
    let id = |index| LogId::new_term_index(1, index);
    for mut log in [on_disk, in_memory] {
        log.blocking_append((0..10).map(id).map(Entry::new_blank).collect::<Vec<_>>())
            .await
            .unwrap();
        log.purge(id(4)).await.unwrap();
        assert_eq!(log.limited_get_log_entries(4, 10).await.unwrap().len(), 0);
        assert_eq!(log.limited_get_log_entries(5, 10).await.unwrap().len(), 5);
    }
}
