//! Opens the log and the snapshots, checks them, and starts openraft on them.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use openraft::SnapshotPolicy;
use tokio_util::sync::CancellationToken;

use super::election_timeout::ElectionTimeouts;
use super::start_options::{Options, RaftStartError};
use crate::raft::apply::apply_outputs::ApplyOutputs;
use crate::raft::apply::compaction::Compaction;
use crate::raft::apply::state_machine::{Consensus, StateMachine};
use crate::raft::apply::view::SharedState;
use crate::raft::base::disk_times::DiskTimes;
use crate::raft::config::RaftConfig;
use crate::raft::network::client_pool::ClientPool;
use crate::raft::network::raft_connection::ConnectionFactory;
use crate::raft::storage::Storage;
use crate::raft::storage::identity::Identity;
use crate::raft::storage::leftovers::remove_leftovers;
use crate::raft::storage::log::{LogStore, SyncDelay, SyncWaiter};
use crate::raft::storage::log_mark::check_log_mark;
use crate::raft::storage::snapshot_files::Snapshots;

/// The handle of openraft, and the parts that work on its log.
pub(in crate::raft) struct StartedConsensus {
    pub(in crate::raft) consensus: Consensus,
    /// Cancelled once openraft has closed the log.
    pub(in crate::raft) log_released: CancellationToken,
    /// None if the log is in memory.
    pub(in crate::raft) sync_waiter: Option<SyncWaiter>,
    pub(in crate::raft) sync_delay: SyncDelay,
    pub(in crate::raft) compaction: Compaction,
    /// The index of the last entry in the log or in a snapshot.
    pub(in crate::raft) log_end: u64,
    pub(in crate::raft) disk: DiskTimes,
}

pub(in crate::raft) async fn start_consensus(
    options: &Options,
    storage: &Storage,
    identity: &Identity,
    client_pool: Arc<ClientPool>,
    outputs: &Arc<ApplyOutputs>,
    view: &Arc<SharedState>,
) -> Result<StartedConsensus, RaftStartError> {
    let storage_error = |error| RaftStartError::storage(options.data_dir.clone(), error);
    let mut log = storage.open_log_of(identity).map_err(storage_error)?;
    storage.mark_unsynced(identity).map_err(storage_error)?;
    if let Storage::Directory { path, .. } = storage {
        remove_leftovers(path);
    }
    let timeouts = ElectionTimeouts::for_disk(&options.raft, identity.node, &mut log)
        .await
        .map_err(storage_error)?;
    let config = openraft_config(&options.raft, timeouts)?;
    let log_released = log.released();
    let sync_waiter = log.sync_waiter();
    let sync_delay = log.sync_delay();
    let snapshots = storage.open_snapshots().map_err(storage_error)?;
    // openraft would fail on a damaged snapshot, too, but not say that it is damaged.
    let newest = snapshots.newest().await.map_err(storage_error)?;
    let snapshot_end = newest.and_then(|snapshot| snapshot.meta.last_log_id).map(|id| id.index);
    check_log_covers_snapshot(&log, &snapshots).map_err(storage_error)?;
    let log_end = log.last_index().max(snapshot_end).unwrap_or(0);
    if let Storage::Directory { path, .. } = storage {
        check_log_mark(path, identity.node, log_end).map_err(storage_error)?;
    }
    let transfers = &client_pool.transfers;
    let machine = StateMachine::new(view.clone(), outputs.clone(), snapshots.clone())
        .reporting_to(vec![transfers.log.clone(), transfers.own_slow_fetch.clone()])
        .with_sync_waiter(sync_waiter.clone());
    let (gauge, snapshot_size) = (log.gauge(), machine.snapshot_size());
    let disk = log.disk_times();
    let network = ConnectionFactory { client_pool: client_pool.clone(), disk: disk.clone() };
    let consensus = Consensus::new(identity.node, Arc::new(config), network, log, machine)
        .await
        .map_err(|error| storage.explain(outputs.failure(&error)))
        .map_err(|reason| RaftStartError::Consensus { reason })?;
    let interval = options.raft.snapshot_interval;
    let compaction = Compaction {
        consensus: consensus.clone(),
        log: gauge,
        sync_waiter: sync_waiter.clone(),
        snapshots,
        snapshot_size,
        interval,
        client_pool,
    };
    Ok(StartedConsensus {
        consensus,
        log_released,
        sync_waiter,
        sync_delay,
        compaction,
        log_end,
        disk,
    })
}

/// Checks that the log has not lost entries that it had when this node took a snapshot of them. A
/// crash cannot cause this, because the entries are on disk before the snapshot.
///
/// A snapshot that a leader sent may be ahead of the log, if the node crashed before it removed
/// the old entries.
pub(in crate::raft) fn check_log_covers_snapshot(
    log: &LogStore,
    snapshots: &Snapshots,
) -> io::Result<()> {
    match snapshots.newest_own()? {
        Some(index) if log.last_index().is_none_or(|last| last < index) => {
            let error = format!("the log ends before the snapshot of its entry {index}");
            Err(io::Error::new(io::ErrorKind::InvalidData, error))
        }
        Some(_) | None => Ok(()),
    }
}

fn openraft_config(
    settings: &RaftConfig,
    elections: ElectionTimeouts,
) -> Result<openraft::Config, RaftStartError> {
    let millis = |duration: Duration| duration.as_millis() as u64;
    let election_max = millis(elections.max);
    let config = openraft::Config {
        cluster_name: "flotilla".to_owned(),
        heartbeat_interval: millis(settings.heartbeat_interval),
        // A follower gets no heartbeat if it has acknowledged entries that were sent within this
        // time. So two heartbeats are at most 1.5 intervals apart. A follower waits for at least
        // two intervals before it starts an election.
        heartbeat_min_interval: Some(millis(settings.heartbeat_interval) / 2),
        election_timeout_min: millis(elections.min),
        election_timeout_max: election_max,
        // An entry holds many changes. The log store limits the bytes of a message, so that it
        // stays below the limit of gRPC.
        max_payload_entries: 512,
        // `Compaction` decides when to take a snapshot, and which entries to remove.
        snapshot_policy: SnapshotPolicy::Never,
        max_in_snapshot_log_to_keep: u64::MAX,
        enable_pre_vote: Some(true),
        // A leader that restarts must not begin an election at once: the others may have a new one.
        enable_leader_restore: Some(false),
        // A leader that has lost its quorum pauses all its messages. Otherwise they could keep a
        // majority from electing another leader.
        quorum_loss_probe_interval: Some(election_max * 2),
        ..openraft::Config::default()
    };
    config.validate().map_err(|error| RaftStartError::Consensus { reason: error.to_string() })
}
