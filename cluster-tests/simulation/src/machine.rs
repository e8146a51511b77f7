//! A simulated machine: its disk outlives its processes.

use std::io;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, Weak};
use std::time::Duration;

use flotilla::config::{DeliveryMode, FullConfig};
use flotilla::internals::net::{BoxedIo, Dialer, Incoming};
use flotilla::internals::raft::{MemoryDisk, Options, ParcelSettings, Raft, Status, Threads};
use flotilla::internals::{Backbone, parts};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use turmoil::net::{TcpListener, TcpStream};

use super::client::{Client, Clients};
use super::firewall::Firewall;
use super::history::{Event, History};
use super::single_task::SingleTask;
use super::traffic::{Life, Town};
use super::travel::{self, Gate};
use super::uplinks::Uplinks;

const PORT: u16 = 7000;

/// The namespaces of a process's non-recoverable clients: one entry for each concurrent client.
const CLIENT_NAMESPACES: [&str; 3] = ["/", "/", "/other"];

/// Small, so that every run takes snapshots and restarted machines lag behind them.
const SNAPSHOT_INTERVAL: u64 = 250;

/// Short, so that most runs in which a disk is lost see its node replaced.
const REPLACE_VOTER_AFTER: Duration = Duration::from_secs(10);

/// All fixed seeds are smaller, so they keep their histories.
pub(super) const FIRST_LARGE_SEED: u64 = 1_000_000;

/// With this grace, a silent node is declared dead as soon as its lease has ended.
const SHORT_STALL_GRACE: Duration = Duration::from_millis(100);

static STALL_GRACE: OnceLock<Duration> = OnceLock::new();

/// Gives all machines of this process the default `cluster.stall_grace`, for five in eleven large
/// seeds. No other choice divides the seed by eleven.
pub fn choose_stall_grace(seed: u64) {
    if seed >= FIRST_LARGE_SEED && seed % 11 < 5 {
        STALL_GRACE.get_or_init(|| Duration::from_secs(2));
    }
}

pub(super) fn stall_grace() -> Duration {
    STALL_GRACE.get().copied().unwrap_or(SHORT_STALL_GRACE)
}

pub(super) struct Machine {
    pub(super) number: usize,
    pub(super) count: usize,
    pub(super) disk: Mutex<MemoryDisk>,
    /// How far this machine's clock is ahead of the simulated time.
    pub(super) skew_ms: u64,
    pub(super) config: FullConfig,
    pub(super) parcels: ParcelSettings,
    pub(super) history: History,
    pub(super) town: Town,
    pub(super) uplinks: Uplinks,
    pub(super) single_task: Option<SingleTask>,
    /// Only the simulations that set rules pay for a firewall.
    pub(super) firewall: OnceLock<Firewall>,
    /// The raft instance of the running process, if there is one.
    pub(super) raft: Mutex<Weak<Raft>>,
}

pub(super) fn name(machine: usize) -> String {
    format!("n{machine}")
}

/// The settings of one of `count` machines, of which `expected` form a cluster.
pub(super) fn config(number: usize, count: usize, expected: usize) -> FullConfig {
    let mut config = FullConfig::default();
    let base = &mut config.base;
    base.node.name = name(number);
    base.raft.snapshot_interval = SNAPSHOT_INTERVAL;
    base.raft.replace_voter_after = REPLACE_VOTER_AFTER;
    base.cluster.seeds = (0..count).map(address).collect();
    base.cluster.bootstrap_expect = expected;
    base.cluster.stall_grace = stall_grace();
    // The checks expect an isolated node to keep its clients, except those of `sickness.rs`.
    base.cluster.isolation_timeout = None;
    base.socketio.connect_timeout = Duration::from_secs(40);
    // A session index is local to a node. Only some nodes get one, and all must behave the same.
    base.session.index.extend(number.is_multiple_of(2).then(|| "group".to_owned()));
    config
}

impl Machine {
    /// A machine for a simulation without clients.
    pub(super) fn idle(
        number: usize,
        count: usize,
        expected: usize,
        disk: MemoryDisk,
    ) -> Arc<Self> {
        Self::idle_with(number, config(number, count, expected), disk)
    }

    pub(super) fn idle_with(number: usize, config: FullConfig, disk: MemoryDisk) -> Arc<Self> {
        Arc::new(Self {
            number,
            count: config.base.cluster.seeds.len(),
            config,
            disk: Mutex::new(disk),
            skew_ms: 0,
            parcels: ParcelSettings::default(),
            history: History::default(),
            town: Town::default(),
            uplinks: Uplinks::default(),
            single_task: None,
            firewall: OnceLock::new(),
            raft: Mutex::default(),
        })
    }

    /// Runs a node and its clients until the machine crashes.
    pub(super) async fn run(self: Arc<Self>) -> turmoil::Result {
        let tasks = TaskTracker::new();
        let backbone = self.start(&tasks).await?;
        let clients = Clients::default();
        tasks.spawn(note_fences(self.number, backbone.raft.clone(), self.history.clone()));
        tasks.spawn(self.gate(&backbone, &clients, &tasks).keep());
        if let Some(task) = self.single_task.clone() {
            tasks.spawn(task.run(self.number, backbone.raft.clone()));
        }
        for namespace in CLIENT_NAMESPACES {
            tasks.spawn(self.clone().run_clients(
                namespace,
                backbone.clone(),
                clients.clone(),
                tasks.clone(),
            ));
        }
        std::future::pending().await
    }

    /// Starts a node without clients.
    pub(super) async fn start(&self, tasks: &TaskTracker) -> turmoil::Result<Backbone> {
        let listener = TcpListener::bind(("0.0.0.0", PORT)).await?;
        let incoming = incoming(listener, self.uplinks.clone());
        let (adapters, stop) = (parts::adapter_settings(&self.config), CancellationToken::new());
        let backbone =
            Backbone::start(self.options(), adapters, incoming, tasks.clone(), stop).await?;
        *self.raft.lock().expect("nothing panics while it holds it") =
            Arc::downgrade(&backbone.raft);
        Ok(backbone)
    }

    /// Runs one client after another. Each client starts only when the node is ready.
    async fn run_clients(
        self: Arc<Self>,
        namespace: &'static str,
        backbone: Backbone,
        clients: Clients,
        tasks: TaskTracker,
    ) {
        let adapter = backbone.cluster.adapter(&namespace.into(), DeliveryMode::Replicated);
        let mut status = backbone.raft.status();
        loop {
            // The sender lives as long as the process.
            let _ = status.wait_for(|status| *status == Status::Ready).await;
            let history = self.history.clone();
            let client = Client::new(adapter.clone(), namespace, self.number, history);
            let life = Life {
                client,
                neighbours: clients.clone(),
                raft: backbone.raft.clone(),
                town: self.town.clone(),
                tasks: tasks.clone(),
            };
            life.live().await;
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }

    /// Creates the acceptor for clients of the recoverable namespace.
    fn gate(&self, backbone: &Backbone, clients: &Clients, tasks: &TaskTracker) -> Gate {
        let (name, mode) = (travel::NAMESPACE.into(), DeliveryMode::Replicated);
        Gate {
            machine: self.number,
            machines: self.count,
            adapter: backbone.cluster.recoverable_adapter(&name, mode, Some(travel::WINDOW)),
            raft: backbone.raft.clone(),
            clients: clients.clone(),
            history: self.history.clone(),
            town: self.town.clone(),
            tasks: tasks.clone(),
        }
    }

    fn options(&self) -> Options {
        let (skew_ms, uplinks) = (self.skew_ms, self.uplinks.clone());
        let firewall = self.firewall.get().cloned();
        let clock = move || {
            // There is no simulated time outside the machines, where the run reads a node's
            // metrics.
            let now = turmoil::since_epoch().unwrap_or_default();
            now.as_millis() as u64 + skew_ms
        };
        let dialer = Dialer::new(move |uri| dial(uri, uplinks.clone(), firewall.clone()));
        Options {
            version: "simulated".to_owned(),
            threads: Threads::Shared,
            disk: Some(self.disk().clone()),
            parcels: self.parcels.clone(),
            clock: Some(Arc::new(clock)),
            ..parts::raft_options(&self.config.base, address(self.number), dialer)
        }
    }

    pub(super) fn disk(&self) -> MutexGuard<'_, MemoryDisk> {
        self.disk.lock().expect("nothing panics while it holds the disk")
    }

    pub(super) fn is_ready(&self) -> bool {
        self.raft().is_some_and(|raft| *raft.status().borrow() == Status::Ready)
    }

    /// The raft instance of the running process, once it has started.
    pub(super) fn raft(&self) -> Option<Arc<Raft>> {
        self.raft.lock().expect("nothing panics while it holds it").upgrade()
    }
}

/// Records each time that the node stops being ready. Runs until the process ends.
async fn note_fences(machine: usize, raft: Arc<Raft>, history: History) {
    let mut status = raft.status();
    // The sender lives as long as the process.
    while status.wait_for(|status| *status == Status::Ready).await.is_ok()
        && status.wait_for(|status| *status != Status::Ready).await.is_ok()
    {
        history.add(Event::Fenced { machine });
    }
}

fn address(machine: usize) -> String {
    format!("{}:{PORT}", name(machine))
}

async fn dial(uri: http::Uri, uplinks: Uplinks, firewall: Option<Firewall>) -> io::Result<BoxedIo> {
    let host = uri.host().ok_or(io::ErrorKind::InvalidInput)?.to_owned();
    let target = (host.clone(), PORT);
    let connect = async move { uplinks.attach(TcpStream::connect(target).await?) };
    match firewall {
        Some(firewall) => firewall.connect(host, connect).await,
        None => connect.await,
    }
}

fn incoming(listener: TcpListener, uplinks: Uplinks) -> Incoming {
    Box::pin(futures_util::stream::unfold((listener, uplinks), |(listener, uplinks)| async move {
        let accepted = listener.accept().await.and_then(|(stream, _)| uplinks.attach(stream));
        Some((accepted, (listener, uplinks)))
    }))
}
