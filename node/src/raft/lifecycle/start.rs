//! Opens the data of the node, builds the parts of consensus, and starts their tasks.

use std::collections::BTreeMap;
use std::future::Future;
use std::io;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, Once};
use std::time::Duration;

use openraft::SnapshotPolicy;
use openraft::async_runtime::watch::WatchReceiver;
use tokio::runtime::Handle;
use tokio::sync::{Notify, watch};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tracing::{info, warn};

use super::core::Core;
use super::threads::OwnThreads;
use crate::metrics;
use crate::net::Dialer;
use crate::raft::Raft;
use crate::raft::apply::deliveries::Deliveries;
use crate::raft::apply::state_machine::StateMachine;
use crate::raft::apply::view::View;
use crate::raft::config::{ClusterConfig, Durability, InvalidSetting, RaftConfig};
use crate::raft::membership::cluster_clock::{Clock, ClusterClock};
use crate::raft::membership::election_timeout::ElectionTimeouts;
use crate::raft::membership::quorum_watch::{QuorumWatch, watch_quorum};
use crate::raft::membership::{Leases, OwnLease, run_leader_tasks, run_member_tasks};
use crate::raft::network::node_clients::{Directory, Network};
use crate::raft::proposals::batcher::Batcher;
use crate::raft::proposals::leader_client::{Lead, LeaderClient};
use crate::raft::proposals::receipt::Status;
use crate::raft::proposals::single_node::SingleNode;
use crate::raft::proposals::{ProposalQueue, ProposeTask, QueueLimits};
use crate::raft::storage::compaction::Compaction;
use crate::raft::storage::identity::Identity;
use crate::raft::storage::log::{LogStore, SyncWaiter};
use crate::raft::storage::snapshot_files::Snapshots;
use crate::raft::storage::{MemoryDisk, Storage};
use crate::raft::types::{Consensus, Member};
use crate::state::{SessionKeys, State};

/// The threads on which consensus runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Threads {
    /// As many threads as `raft.threads` says. With a thread of its own, consensus sends and
    /// answers heartbeats in time, however busy the other threads are.
    Own,
    /// The threads of the caller, for simulations, which have only one.
    Shared,
}

/// Everything that consensus needs to start.
#[derive(Clone)]
pub struct Options {
    pub raft: RaftConfig,
    pub cluster: ClusterConfig,
    /// The operator's name for the node.
    pub name: String,
    pub version: String,
    /// `host:port` at which other nodes reach the gRPC services of this node.
    pub address: String,
    pub data_dir: PathBuf,
    pub dialer: Dialer,
    pub threads: Threads,
    /// Used in place of `data_dir`. It outlives the node, as the disk of a simulated machine.
    pub disk: Option<MemoryDisk>,
    /// The session keys that applications often filter by. This node keeps an index of them.
    pub session_keys: SessionKeys,
    /// Used in place of the system clock.
    pub clock: Option<Clock>,
}

/// Why consensus did not start.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    #[error(transparent)]
    InvalidSetting(#[from] InvalidSetting),
    #[error(
        "{} is in use by another process; stop that process, or set another data_dir",
        directory.display()
    )]
    InUse { directory: PathBuf },
    #[error(
        "the data in {} is damaged; to let this node rejoin its cluster as a new member, \
         move the directory away and start again",
        directory.display()
    )]
    Damaged {
        directory: PathBuf,
        #[source]
        source: io::Error,
    },
    #[error("{} cannot be used as data_dir", directory.display())]
    Storage {
        directory: PathBuf,
        #[source]
        source: io::Error,
    },
    #[error("consensus could not be started: {reason}")]
    Consensus { reason: String },
}

impl StartError {
    pub(in crate::raft) fn storage(directory: PathBuf, source: io::Error) -> Self {
        match source.kind() {
            io::ErrorKind::WouldBlock => Self::InUse { directory },
            io::ErrorKind::InvalidData | io::ErrorKind::UnexpectedEof => {
                Self::Damaged { directory, source }
            }
            _ => Self::Storage { directory, source },
        }
    }
}

/// Builds the parts of consensus and starts their tasks, on separate threads if the settings say
/// so.
pub(in crate::raft) async fn start(options: Options) -> Result<Raft, StartError> {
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
    let core = match built {
        Ok(Ok(core)) => core,
        Ok(Err(error)) => {
            end_threads(own_threads);
            return Err(error);
        }
        Err(error) => {
            end_threads(own_threads);
            return Err(StartError::Consensus { reason: error.to_string() });
        }
    };
    Ok(Raft { core, tasks, stop, handle, own_threads: Mutex::new(own_threads) })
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
) -> Result<Arc<Core>, StartError> {
    let storage = storage(&options);
    let damaged = |error| StartError::storage(options.data_dir.clone(), error);
    let identity = storage.identity().map_err(damaged)?;
    info!(node = identity.node, cluster = identity.cluster, "starting consensus");
    let planted = options.disk.as_ref().map(MemoryDisk::planted_bug).unwrap_or_default();
    let deliveries = Arc::new(Deliveries::new(identity.node).with_planted_bug(planted));
    let view =
        Arc::new(View::new(State::default().with_session_keys(options.session_keys.clone())));
    let agreed_level = view.agreed_level().clone();
    let directory = Arc::new(Directory::new(
        identity.node,
        identity.cluster,
        agreed_level.clone(),
        options.dialer.clone(),
    ));
    let batcher = Arc::new(Batcher::new(options.raft.gather_interval));
    let network = Network { directory: directory.clone() };
    let StartedConsensus { consensus, log_released, settler, compaction } =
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
    let core = Arc::new(Core {
        me: identity.node,
        member: Member { name: options.name, address: options.address },
        version: options.version,
        cluster: options.cluster,
        settings: options.raft,
        clock: clock.clone(),
        storage,
        identity: tokio::sync::Mutex::new(identity),
        directory: directory.clone(),
        consensus: consensus.clone(),
        log_released,
        settler,
        batcher: batcher.clone(),
        deliveries: deliveries.clone(),
        view,
        lead: lead.clone(),
        single_node: single_node.clone(),
        proposals: proposals.clone(),
        status: watch::Sender::new(Status::Starting),
        quorum_watch: watch::Sender::new(QuorumWatch::default()),
        leases: Mutex::new(Leases::new(lease)),
        known_levels: Mutex::default(),
        notes: Mutex::default(),
        membership_review: Notify::new(),
        has_left: CancellationToken::new(),
        own_lease: OwnLease::new(lease),
        seen: Mutex::new(BTreeMap::new()),
        too_old_logged: Once::new(),
        membership_change: tokio::sync::Mutex::new(()),
    });
    let following =
        run_until(stop.clone(), follow_lead(consensus.clone(), lead_sender, single_node.clone()));
    tasks.spawn(async move {
        following.await;
        single_node.set_only_member(false);
    });
    tasks.spawn(run_until(stop.clone(), compaction.run()));
    let proposer = LeaderClient::new(directory, consensus, lead);
    let propose_task = ProposeTask::new(
        core.me,
        &proposals,
        deliveries,
        batcher,
        proposer,
        Arc::new(move || clock.now_ms()),
    );
    tasks.spawn(propose_task.run(stop.clone()));
    let registration = core.clone();
    let standing_stop = stop.clone();
    tasks.spawn(async move { run_member_tasks(&registration, standing_stop).await });
    let draining = core.clone();
    let draining_stop = stop.clone();
    tasks.spawn(async move { watch_quorum(&draining, draining_stop).await });
    let leading = core.clone();
    tasks.spawn(async move { run_leader_tasks(&leading, stop).await });
    Ok(core)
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
    settler: Option<SyncWaiter>,
    compaction: Compaction,
}

async fn start_consensus(
    options: &Options,
    storage: &Storage,
    identity: &Identity,
    network: Network,
    deliveries: &Arc<Deliveries>,
    view: &Arc<View>,
) -> Result<StartedConsensus, StartError> {
    let damaged = |error| StartError::storage(options.data_dir.clone(), error);
    let mut log = storage.open_log_of(identity).map_err(damaged)?;
    let timeouts = ElectionTimeouts::for_disk(&options.raft, identity.node, &mut log)
        .await
        .map_err(damaged)?;
    let config = openraft_config(&options.raft, timeouts)?;
    let log_released = log.released();
    let settler = log.settler();
    let snapshots = storage.open_snapshots().map_err(damaged)?;
    // openraft would fail on a damaged snapshot, too, but not say that it is damaged.
    snapshots.newest().await.map_err(damaged)?;
    check_log_covers_snapshot(&log, &snapshots).map_err(damaged)?;
    let machine = StateMachine::new(view.clone(), deliveries.clone(), snapshots)
        .with_settler(settler.clone());
    let (gauge, snapshot_size) = (log.gauge(), machine.snapshot_size());
    let consensus = Consensus::new(identity.node, Arc::new(config), network, log, machine)
        .await
        .map_err(|error| StartError::Consensus { reason: deliveries.failure(&error) })?;
    let interval = options.raft.snapshot_interval;
    let compaction =
        Compaction { consensus: consensus.clone(), log: gauge, snapshot_size, interval };
    Ok(StartedConsensus { consensus, log_released, settler, compaction })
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

/// Publishes the leader whenever it changes.
async fn follow_lead(
    consensus: Consensus,
    lead: watch::Sender<Lead>,
    single_node: Arc<SingleNode>,
) {
    let mut metrics = consensus.server_metrics();
    loop {
        // Clone at once: openraft's core task blocks while a metric is borrowed.
        let now = metrics.borrow_watched().clone();
        let leader = now.current_leader.and_then(|node| {
            let member = now.membership_config.get_node(&node)?.clone();
            Some((node, member))
        });
        let is_single_node = now.membership_config.voter_ids().eq([now.id]);
        let next = Lead { leader, term: now.vote.leader_id.term, is_single_node };
        let members = now.membership_config.nodes().map(|(node, _)| *node);
        single_node.set_only_member(next.id() == Some(now.id) && members.eq([now.id]));
        lead.send_if_modified(|lead| {
            let changed = *lead != next;
            if next.id().is_some() && next.id() != lead.id() {
                metrics::LEADER_CHANGES.add(1);
                info!(leader = next.id(), term = next.term, "leader changed");
            } else if next.id().is_none() && lead.id().is_some() {
                warn!(term = next.term, "no leader");
            }
            *lead = next.clone();
            changed
        });
        if metrics.changed().await.is_err() {
            break;
        }
    }
    // Consensus has ended on this node, so it knows no leader any more. Keep the sender: tasks that
    // wait for a leader would return from a closed channel at once, again and again.
    single_node.set_only_member(false);
    lead.send_replace(Lead::default());
    std::future::pending().await
}
