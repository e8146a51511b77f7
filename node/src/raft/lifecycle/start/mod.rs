//! Opens the data of the node, builds the parts of consensus, and starts their tasks.

pub(super) mod election_timeout;
pub(super) mod start_openraft;
pub(in crate::raft) mod start_options;

use std::future::Future;
use std::sync::atomic::AtomicU64;
use std::sync::{Arc, Mutex, Once, OnceLock};

use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tracing::info;

use crate::raft::Raft;
use crate::raft::apply::apply_outputs::ApplyOutputs;
use crate::raft::apply::compaction::Compaction;
use crate::raft::apply::view::SharedState;
use crate::raft::base::cluster_clock::ClusterClock;
use crate::raft::base::threads::OwnThreads;
use crate::raft::base::types::MemberInfo;
use crate::raft::config::{Durability, RaftConfig};
use crate::raft::membership::discovery::address_claims::AddressClaims;
use crate::raft::membership::discovery::findings::Findings;
use crate::raft::membership::health::{Contacts, OwnHealth, watch_health};
use crate::raft::membership::leader_watch::watch_leader;
use crate::raft::membership::quorum_watch::watch_quorum;
use crate::raft::membership::raft_shared::{QuorumWatch, RaftShared};
use crate::raft::membership::{
    LeaderState, MemberState, WaitReasons, run_leader_tasks, run_member_tasks,
};
use crate::raft::network::client_pool::ClientPool;
use crate::raft::parcels::Parcels;
use crate::raft::proposals::batcher::Batcher;
use crate::raft::proposals::leader_client::{KnownLeader, LeaderClient};
use crate::raft::proposals::{ProposalQueue, ProposeTask, QueueLimits};
use crate::raft::storage::fresh_id::identity_for_start;
use crate::raft::storage::log_mark::keep_log_mark;
use crate::raft::storage::{MemoryDisk, Storage};
use crate::state::State;
use crate::util::random;
use start_openraft::{StartedConsensus, start_consensus};
use start_options::{Options, RaftStartError, Threads};

/// Builds the parts of consensus and starts their tasks, on separate threads if the settings say
/// so.
async fn start(options: Options) -> Result<Raft, RaftStartError> {
    options.raft.check()?;
    options.cluster.check()?;
    let threads = match options.threads {
        #[cfg(feature = "planted-bugs")]
        Threads::Shared => 0,
        Threads::Own => options.raft.own_threads(&options.cluster, &options.address),
    };
    let own_threads = match threads {
        0 => None,
        threads => {
            let started = OwnThreads::start("raft", threads);
            Some(started.map_err(|error| RaftStartError::Consensus { reason: error.to_string() })?)
        }
    };
    let handle = own_threads.as_ref().map_or_else(Handle::current, |own| own.handle().clone());
    if own_threads.is_some() {
        crate::util::interim_log::use_on_runtime(&handle).await;
    }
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
            return Err(RaftStartError::Consensus { reason: error.to_string() });
        }
    };
    // With any other number, replication runs on the threads that the user has chosen.
    if threads == 1 {
        let cores = std::thread::available_parallelism().map_or(1, usize::from);
        shared.client_pool.senders.use_cores(cores);
    }
    // This task runs on the caller's threads, because a hung disk can block those of consensus.
    tasks.spawn(run_until(stop.clone(), watch_health(shared.clone())));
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
) -> Result<Arc<RaftShared>, RaftStartError> {
    let storage = storage(&options);
    let storage_error = |error| RaftStartError::storage(options.data_dir.clone(), error);
    let identity = identity_for_start(&storage).await.map_err(storage_error)?;
    info!(node = identity.node, cluster = identity.cluster, "starting consensus");
    let planted = options.disk.as_ref().map(MemoryDisk::planted_bug).unwrap_or_default();
    let outputs = Arc::new(ApplyOutputs::new(identity.node).with_planted_bug(planted));
    let view = Arc::new(SharedState::new(
        State::default().with_session_keys(options.session_keys.clone()),
    ));
    let agreed_level = view.agreed_level().clone();
    let client_pool = Arc::new(ClientPool::new(
        identity.node,
        identity.cluster,
        agreed_level.clone(),
        options.dialer.clone(),
    ));
    // A node with data first asks the others whether something is wrong with that.
    client_pool.set_takes_part(identity.cluster == 0);
    let batcher = Arc::new(Batcher::new(options.raft.gather_interval));
    let StartedConsensus {
        consensus,
        log_released,
        sync_waiter,
        sync_delay,
        compaction,
        log_end,
        disk,
    } = start_consensus(&options, &storage, &identity, client_pool.clone(), &outputs, &view)
        .await?;
    let (quorum_sender, quorum_watch) = watch::channel(QuorumWatch::default());
    let (leader_sender, known_leader) = watch::channel(KnownLeader::default());
    let proposals = ProposalQueue::new(queue_limits(&options.raft), agreed_level);
    let parcels = Arc::new(Parcels::new(
        client_pool.clone(),
        view.clone(),
        outputs.clone(),
        options.cluster.lease,
        options.cluster.stall_grace,
        options.raft.parcel_bytes,
        options.parcels,
    ));
    let shared = Arc::new(RaftShared {
        me: identity.node,
        findings: Findings::new(&options.name),
        member: MemberInfo { name: options.name, address: options.address },
        version: options.version,
        clock: Arc::new(ClusterClock::new(options.clock)),
        storage,
        identity: tokio::sync::Mutex::new(identity),
        client_pool,
        consensus,
        log_released,
        sync_waiter,
        sync_delay,
        disk,
        snapshot_size: compaction.snapshot_size.clone(),
        health: OwnHealth::default(),
        contacts: Contacts::default(),
        batcher,
        outputs,
        view,
        known_leader,
        single_node: Arc::default(),
        member_state: MemberState::new(options.cluster.lease, proposals.clone()),
        proposals,
        parcels,
        quorum_watch,
        leader_state: LeaderState::new(options.cluster.lease, options.session_limit),
        has_left: CancellationToken::new(),
        seen: Mutex::default(),
        callers: Mutex::default(),
        claims: AddressClaims::default(),
        wait_reasons: WaitReasons::default(),
        process: random::number() | 1,
        log_end_at_start: log_end,
        withdrawal: OnceLock::new(),
        has_withdrawn: CancellationToken::new(),
        too_old_logged: Once::new(),
        old_members_logged: Once::new(),
        resigned_term: AtomicU64::new(0),
        handed_over_term: AtomicU64::new(u64::MAX),
        cluster: options.cluster,
        settings: options.raft,
    });
    spawn_tasks(&shared, leader_sender, quorum_sender, compaction, &tasks, stop);
    Ok(shared)
}

fn queue_limits(settings: &RaftConfig) -> QueueLimits {
    QueueLimits {
        changes: settings.max_queued_changes,
        bytes: settings.max_queued_bytes,
        timeout: settings.propose_timeout,
    }
}

/// Starts the tasks that run beside those of openraft. They end when `stop` is cancelled.
fn spawn_tasks(
    shared: &Arc<RaftShared>,
    known_leader: watch::Sender<KnownLeader>,
    quorum: watch::Sender<QuorumWatch>,
    compaction: Compaction,
    tasks: &TaskTracker,
    stop: CancellationToken,
) {
    let single_node = shared.single_node.clone();
    let of_watch = shared.clone();
    let following = run_until(
        stop.clone(),
        watch_leader(
            shared.consensus.clone(),
            known_leader,
            single_node.clone(),
            shared.client_pool.clone(),
            move |leader| of_watch.has_resigned(leader),
        ),
    );
    tasks.spawn(async move {
        following.await;
        single_node.set_only_member(false);
    });
    tasks.spawn(run_until(stop.clone(), compaction.run()));
    if let (Storage::Directory { path, durability }, Some(log)) =
        (&shared.storage, &shared.sync_waiter)
    {
        let syncs = *durability == Durability::Fsync;
        tasks.spawn(keep_log_mark(path.clone(), shared.me, log.clone(), syncs, stop.clone()));
    }
    tasks.spawn(propose_task(shared).run(stop.clone()));
    tasks.spawn(run_until(stop.clone(), {
        let shared = shared.clone();
        async move { shared.parcels.sweep(|| shared.has_lease()).await }
    }));
    tasks.spawn({
        let (shared, stop) = (shared.clone(), stop.clone());
        async move { run_member_tasks(&shared, stop).await }
    });
    tasks.spawn({
        let (shared, stop) = (shared.clone(), stop.clone());
        async move { watch_quorum(&shared, quorum, stop).await }
    });
    let shared = shared.clone();
    tasks.spawn(async move { run_leader_tasks(&shared, stop).await });
}

fn propose_task(shared: &RaftShared) -> ProposeTask<LeaderClient> {
    let clock = shared.clock.clone();
    ProposeTask::new(
        shared.me,
        &shared.proposals,
        shared.outputs.clone(),
        shared.batcher.clone(),
        shared.leader_client(),
        Arc::new(move || clock.now_ms()),
    )
    .with_parcels(shared.parcels.clone())
    .waiting_for(shared.client_pool.transfers.log.clone())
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
        (None, Durability::Memory) => Storage::Memory(MemoryDisk::of_real_node()),
        (None, durability) => Storage::Directory { path: options.data_dir.clone(), durability },
    }
}

impl Raft {
    /// Opens the data of the node, and starts to look for its cluster. [`status`](Self::status)
    /// tells when the node has joined one. For this, the caller must serve
    /// [`routes`](Self::routes).
    pub(crate) async fn start(options: Options) -> Result<Self, RaftStartError> {
        start(options).await
    }
}
