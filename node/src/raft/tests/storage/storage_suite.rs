//! Runs openraft's test suite on the log and the state machine.

use std::sync::Arc;

use openraft::StorageError;
use openraft::storage::RaftStateMachine as _;
use openraft::testing::log::{StoreBuilder, Suite};
use tempfile::TempDir;

use crate::raft::apply::apply_outputs::ApplyOutputs;
use crate::raft::apply::state_machine::StateMachine;
use crate::raft::apply::view::SharedState;
use crate::raft::base::types::{LogId, SnapshotMeta, TypeConfig};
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
async fn snapshot_of_a_leader_is_stored_only_after_the_log_has_synced() {
    let directory = tempfile::tempdir().unwrap();
    let storage =
        Storage::Directory { path: directory.path().to_owned(), durability: Durability::Fsync };
    let (log, machine) = open(&storage);
    let mut machine = machine.with_sync_waiter(log.sync_waiter());
    let mut install = async |index| {
        let last_log_id = Some(LogId::new_term_index(1, index));
        let meta = SnapshotMeta { last_log_id, ..SnapshotMeta::default() };
        machine.install_snapshot(&meta, State::default().encode().into()).await
    };
    install(5).await.unwrap();
    // A closed log confirms no sync.
    drop(log);
    install(9).await.unwrap_err();
    let newest = storage.open_snapshots().unwrap().newest().await.unwrap().unwrap();
    assert_eq!(newest.meta.last_log_id.map(|id| id.index), Some(5));
}
