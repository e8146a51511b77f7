//! Opens the data of the node, builds the parts of consensus, and starts their tasks.

use std::collections::BTreeMap;
use std::future::Future;
use std::io;
use std::sync::{Arc, Mutex, Once};
use std::time::Duration;

use openraft::SnapshotPolicy;
use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tracing::info;

use super::raft_shared::{QuorumWatch, RaftShared};
use super::start_options::{Options, StartError, Threads};
use super::threads::OwnThreads;
use crate::raft::Raft;
use crate::raft::apply::compaction::Compaction;
use crate::raft::apply::deliveries::Deliveries;
use crate::raft::apply::state_machine::{Consensus, StateMachine};
use crate::raft::apply::view::View;
use crate::raft::base::cluster_clock::ClusterClock;
use crate::raft::base::types::MemberInfo;
use crate::raft::config::{Durability, RaftConfig};
use crate::raft::membership::election_timeout::ElectionTimeouts;
use crate::raft::membership::leader_watch::follow_lead;
use crate::raft::membership::member::status::Status;
use crate::raft::membership::quorum_watch::watch_quorum;
use crate::raft::membership::{LeaderState, OwnLease, run_leader_tasks, run_member_tasks};
use crate::raft::network::client_pool::ClientPool;
use crate::raft::network::raft_connection::ConnectionFactory;
use crate::raft::proposals::batcher::Batcher;
use crate::raft::proposals::leader_client::{Lead, LeaderClient};
use crate::raft::proposals::single_node::SingleNode;
use crate::raft::proposals::{ProposalQueue, ProposeTask, QueueLimits};
use crate::raft::storage::identity::Identity;
use crate::raft::storage::log::{LogStore, SyncWaiter};
use crate::raft::storage::snapshot_files::Snapshots;
use crate::raft::storage::{MemoryDisk, Storage};
use crate::state::State;

/// Builds the parts of consensus and starts their tasks, on separate threads if the settings say
/// so.
async fn start(options: Options) -> Result<Raft, StartError> {
    options.raft.check()?;
    options.cluster.check()?;
    let threads = match options.threads {
        Threads::Shared => 0,
        Threads::Own => options.raft.own_threads(&options.cluster, &options.address),
    };
    let own_threads = match threads {
        0 => None,
        threads => {
            let started = OwnThreads::start(threads);
            Some(started.map_err(|error| StartError::Consensus { reason: error.to_string() })?)
        }
    };
    let handle = own_threads.as_ref().map_or_else(Handle::current, |own| own.handle().clone());
    // openraft spawns its tasks on the runtime on which it is created.
    let tasks = TaskTracker::new();
    let stop = CancellationToken::new();
    let built = tasks.spawn_on(build(options, tasks.clone(), stop.clone()), &handle).await;
    let shared = match built {
        Ok(Ok(shared)) => shared,
        Ok(Err(error)) => {
            end_threads(own_threads);
            return Err(error);
        }
        Err(error) => {
            end_threads(own_threads);
            return Err(StartError::Consensus { reason: error.to_string() });
        }
    };
    Ok(Raft { shared, tasks, stop, handle, own_threads: Mutex::new(own_threads) })
}

fn end_threads(threads: Option<OwnThreads>) {
    if let Some(threads) = threads {
        threads.shutdown_background();
    }
}

async fn build(
    options: Options,
    tasks: TaskTracker,
    stop: CancellationToken,
) -> Result<Arc<RaftShared>, StartError> {
    let storage = storage(&options);
    let storage_error = |error| StartError::storage(options.data_dir.clone(), error);
    let identity = storage.load_or_reset_identity().map_err(storage_error)?;
    info!(node = identity.node, cluster = identity.cluster, "starting consensus");
    let planted = options.disk.as_ref().map(MemoryDisk::planted_bug).unwrap_or_default();
    let deliveries = Arc::new(Deliveries::new(identity.node).with_planted_bug(planted));
    let view =
        Arc::new(View::new(State::default().with_session_keys(options.session_keys.clone())));
    let agreed_level = view.agreed_level().clone();
    let client_pool = Arc::new(ClientPool::new(
        identity.node,
        identity.cluster,
        agreed_level.clone(),
        options.dialer.clone(),
    ));
    let batcher = Arc::new(Batcher::new(options.raft.gather_interval));
    let network = ConnectionFactory { client_pool: client_pool.clone() };
    let StartedConsensus { consensus, log_released, sync_waiter, compaction } =
        start_consensus(&options, &storage, &identity, network, &deliveries, &view).await?;
    let (lead_sender, lead) = watch::channel(Lead::default());
    let single_node = Arc::new(SingleNode::default());
    let limits = QueueLimits {
        changes: options.raft.max_queued_changes,
        bytes: options.raft.max_queued_bytes,
        timeout: options.raft.propose_timeout,
    };
    let proposals = ProposalQueue::new(limits, agreed_level);
    let lease = options.cluster.lease;
    let clock = Arc::new(ClusterClock::new(options.clock));
    let shared = Arc::new(RaftShared {
        me: identity.node,
        member: MemberInfo { name: options.name, address: options.address },
        version: options.version,
        cluster: options.cluster,
        settings: options.raft,
        clock: clock.clone(),
        storage,
        identity: tokio::sync::Mutex::new(identity),
        client_pool: client_pool.clone(),
        consensus: consensus.clone(),
        log_released,
        sync_waiter,
        batcher: batcher.clone(),
        deliveries: deliveries.clone(),
        view,
        lead: lead.clone(),
        single_node: single_node.clone(),
        proposals: proposals.clone(),
        status: watch::Sender::new(Status::Starting),
        quorum_watch: watch::Sender::new(QuorumWatch::default()),
        leader_state: LeaderState::new(lease),
        has_left: CancellationToken::new(),
        own_lease: OwnLease::new(lease),
        seen: Mutex::new(BTreeMap::new()),
        too_old_logged: Once::new(),
    });
    let following =
        run_until(stop.clone(), follow_lead(consensus.clone(), lead_sender, single_node.clone()));
    tasks.spawn(async move {
        following.await;
        single_node.set_only_member(false);
    });
    tasks.spawn(run_until(stop.clone(), compaction.run()));
    let proposer = LeaderClient::new(client_pool, consensus, lead);
    let propose_task = ProposeTask::new(
        shared.me,
        &proposals,
        deliveries,
        batcher,
        proposer,
        Arc::new(move || clock.now_ms()),
    );
    tasks.spawn(propose_task.run(stop.clone()));
    let registration = shared.clone();
    let standing_stop = stop.clone();
    tasks.spawn(async move { run_member_tasks(&registration, standing_stop).await });
    let draining = shared.clone();
    let draining_stop = stop.clone();
    tasks.spawn(async move { watch_quorum(&draining, draining_stop).await });
    let leading = shared.clone();
    tasks.spawn(async move { run_leader_tasks(&leading, stop).await });
    Ok(shared)
}

async fn run_until(stop: CancellationToken, task: impl Future<Output = ()>) {
    tokio::select! {
        () = task => {}
        () = stop.cancelled() => {}
    }
}

fn storage(options: &Options) -> Storage {
    match (&options.disk, options.raft.durability) {
        (Some(disk), _) => Storage::Memory(disk.clone()),
        (None, Durability::Memory) => Storage::Memory(MemoryDisk::default()),
        (None, durability) => Storage::Directory { path: options.data_dir.clone(), durability },
    }
}

/// openraft, and what belongs to its log.
struct StartedConsensus {
    consensus: Consensus,
    /// Cancelled once openraft has closed the log.
    log_released: CancellationToken,
    /// None if the log is in memory.
    sync_waiter: Option<SyncWaiter>,
    compaction: Compaction,
}

async fn start_consensus(
    options: &Options,
    storage: &Storage,
    identity: &Identity,
    network: ConnectionFactory,
    deliveries: &Arc<Deliveries>,
    view: &Arc<View>,
) -> Result<StartedConsensus, StartError> {
    let storage_error = |error| StartError::storage(options.data_dir.clone(), error);
    let mut log = storage.open_log_of(identity).map_err(storage_error)?;
    let timeouts = ElectionTimeouts::for_disk(&options.raft, identity.node, &mut log)
        .await
        .map_err(storage_error)?;
    let config = openraft_config(&options.raft, timeouts)?;
    let log_released = log.released();
    let sync_waiter = log.sync_waiter();
    let snapshots = storage.open_snapshots().map_err(storage_error)?;
    // openraft would fail on a damaged snapshot, too, but not say that it is damaged.
    snapshots.newest().await.map_err(storage_error)?;
    check_log_covers_snapshot(&log, &snapshots).map_err(storage_error)?;
    let machine = StateMachine::new(view.clone(), deliveries.clone(), snapshots)
        .with_sync_waiter(sync_waiter.clone());
    let (gauge, snapshot_size) = (log.gauge(), machine.snapshot_size());
    let consensus = Consensus::new(identity.node, Arc::new(config), network, log, machine)
        .await
        .map_err(|error| StartError::Consensus { reason: deliveries.failure(&error) })?;
    let interval = options.raft.snapshot_interval;
    let compaction =
        Compaction { consensus: consensus.clone(), log: gauge, snapshot_size, interval };
    Ok(StartedConsensus { consensus, log_released, sync_waiter, compaction })
}

/// Checks that the log has not lost entries that it had when this node took a snapshot of them. A
/// crash cannot cause this, because the entries are on disk before the snapshot.
///
/// A snapshot that a leader sent may be ahead of the log, if the node crashed before it removed the
/// old entries.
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
) -> Result<openraft::Config, StartError> {
    let millis = |duration: Duration| duration.as_millis() as u64;
    let election_max = millis(elections.max);
    let config = openraft::Config {
        cluster_name: "flotilla".to_owned(),
        heartbeat_interval: millis(settings.heartbeat_interval),
        // A follower gets no heartbeat if it has acknowledged entries that were sent within this
        // time. So two heartbeats are at most 1.7 intervals apart, with openraft's tick. A follower
        // waits for at least two intervals before it starts an election.
        heartbeat_min_interval: Some(millis(settings.heartbeat_interval) / 2),
        election_timeout_min: millis(elections.min),
        election_timeout_max: election_max,
        install_snapshot_timeout: 60_000,
        // An entry holds many changes. The log store limits the bytes of a message, so that it
        // stays below the limit of gRPC.
        max_payload_entries: 512,
        // `Compaction` decides when to take a snapshot, and which entries to remove.
        snapshot_policy: SnapshotPolicy::Never,
        max_in_snapshot_log_to_keep: u64::MAX,
        enable_pre_vote: Some(true),
        // A leader sends entries before its own disk has synced them. If it crashed and then led
        // again in the same term, it could give the ids of lost entries to others.
        enable_leader_restore: Some(false),
        // A leader that has lost its quorum pauses its heartbeats. Otherwise they could keep a
        // majority from electing another leader.
        quorum_loss_probe_interval: Some(election_max * 2),
        ..openraft::Config::default()
    };
    config.validate().map_err(|error| StartError::Consensus { reason: error.to_string() })
}

impl Raft {
    /// Opens the data of the node, and starts to look for its cluster. [`status`](Self::status)
    /// tells when the node has joined one. For this, the caller must serve
    /// [`routes`](Self::routes).
    pub async fn start(options: Options) -> Result<Self, StartError> {
        start(options).await
    }
}
