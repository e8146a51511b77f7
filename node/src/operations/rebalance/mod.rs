//! Spreads the connections evenly over the nodes: the command `rebalance`, and the setting
//! `cluster.rebalance_after`.
//!
//! - `shares`: how many connections each node should have
//! - `run`: the steps of one rebalance
//! - `trigger`: when one starts by itself
//! - `coordinator`: the leader's one run, and its progress
//!
//! This file does their I/O. Each second, the leader asks all nodes for their loads, and tells some
//! to close connections (`transport/moves.rs`). Nothing is replicated: a new leader counts again.
//! The command polls any node, which asks the leader.

mod coordinator;
mod run;
mod shares;
#[cfg(test)]
mod tests;
mod trigger;

use std::num::NonZeroUsize;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::future::join_all;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tokio::time::Instant;

use crate::adapter::NodeCall;
use crate::raft::GroupMember;
use crate::server::Io;
use crate::state::NodeId;
use crate::transport::{Pace, Transport};
use crate::util::lock::Lock as _;
use crate::util::random;
use crate::util::ticks::every;
use coordinator::Coordinator;
use run::{CloseOrder, Run, Step, Survey};
use shares::{Load, Loads};

pub(crate) use coordinator::{Progress, Stage};

const TICK: Duration = Duration::from_secs(1);

const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);

/// How long the health checks of a load balancer may take to find a node that has become ready.
const WARM_UP: Duration = Duration::from_secs(5);

const REBALANCE: NodeCall<Call, Value> = NodeCall::new(",rebalance", "rebalance");

/// The body of `POST /rebalance`. A misspelt `dry_run` must not start a rebalance.
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct RebalanceRequest {
    pub(crate) dry_run: bool,
    /// The run of the last response.
    pub(crate) run: Option<u32>,
}

/// What nodes ask each other, as JSON. A node gives no response to a call that it does not know.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Call {
    Load,
    Close(CloseOrder),
    Follow(Option<u32>),
}

pub(crate) struct RebalanceSettings {
    pub(crate) node_name: String,
    pub(crate) after: Option<Duration>,
    pub(crate) pace: Pace,
    pub(crate) connection_rate: Option<NonZeroUsize>,
}

pub(crate) struct Rebalancer {
    io: Io,
    transport: Arc<Transport>,
    settings: RebalanceSettings,
    readiness: Box<dyn Fn() -> Result<(), String> + Send + Sync>,
    started: Instant,
    last_unready: Mutex<Instant>,
    coordinator: Mutex<Coordinator>,
}

impl Rebalancer {
    /// `readiness` returns the reason if this node could not serve a new client.
    pub(crate) fn start(
        io: &Io,
        transport: Arc<Transport>,
        settings: RebalanceSettings,
        readiness: impl Fn() -> Result<(), String> + Send + Sync + 'static,
    ) -> Arc<Self> {
        let rebalancer = Arc::new(Self {
            coordinator: Mutex::new(Coordinator::new(settings.after, random::number() as u32)),
            io: io.clone(),
            transport,
            settings,
            readiness: Box::new(readiness),
            started: Instant::now(),
            last_unready: Mutex::new(Instant::now()),
        });
        io.cluster().register(&REBALANCE, &rebalancer, Self::respond);
        io.cluster().spawn(rebalancer.clone().coordinate());
        rebalancer
    }

    /// Serves `POST /rebalance`. An error is a sentence for the operator.
    pub(crate) async fn serve(&self, body: &[u8]) -> Result<String, String> {
        let RebalanceRequest { dry_run, run } = serde_json::from_slice(body).map_err(|error| {
            format!(
                "invalid request; use a flotilla binary of the same version as this node: {error}"
            )
        })?;
        let progress = if dry_run {
            self.dry_run().await
        } else {
            let wait = Step::Wait("no leader responds; see flotilla status".to_owned());
            self.follow(run).await.unwrap_or_else(|| Progress::new(&wait, None))
        };
        Ok(json!(progress).to_string())
    }

    async fn follow(&self, run: Option<u32>) -> Option<Progress> {
        self.call(self.io.cluster().raft().leader()?, Call::Follow(run)).await
    }

    /// Says how a run would begin.
    async fn dry_run(&self) -> Progress {
        let mut run = Run::default();
        run.step(&self.survey().await, Duration::ZERO);
        tokio::time::sleep(TICK).await;
        let survey = self.survey().await;
        Progress::new(&run.step(&survey, TICK), survey.as_ref().ok())
    }

    async fn coordinate(self: Arc<Self>) {
        let mut ticks = every(TICK);
        loop {
            ticks.tick().await;
            if (self.readiness)().is_err() {
                *self.last_unready.locked() = Instant::now();
            }
            if !self.is_leader() {
                self.coordinator.locked().resign();
            } else if self.coordinator.locked().needs_survey() {
                let survey = self.survey().await;
                let orders = self.coordinator.locked().step(&survey, self.started.elapsed());
                let calls = orders.into_iter().map(|(node, it)| self.call(node, Call::Close(it)));
                for count in join_all(calls).await {
                    self.coordinator.locked().note_closed(count, self.started.elapsed());
                }
            }
        }
    }

    fn is_leader(&self) -> bool {
        let raft = self.io.cluster().raft();
        raft.leader() == Some(raft.node_id())
    }

    async fn survey(&self) -> Survey {
        let mut members = self.io.cluster().raft().members();
        if members.is_empty() {
            return Err("this node is not in a cluster yet".to_owned());
        }
        members.sort_by_key(|member| member.node);
        let loads = members.into_iter().map(|GroupMember { node, name, .. }| async move {
            self.call(node, Call::Load).await.ok_or_else(|| {
                format!("{name} does not respond. If it is permanently lost, run flotilla remove")
            })
        });
        let loads: Result<_, String> = join_all(loads).await.into_iter().collect();
        loads.map(Loads)
    }

    async fn call<T: DeserializeOwned>(&self, node: NodeId, call: Call) -> Option<T> {
        let response = self.io.cluster().call(&REBALANCE, node, &call, RESPONSE_TIMEOUT).await;
        serde_json::from_value(response.ok()?).ok()
    }

    async fn respond(self: Arc<Self>, call: Call) -> Value {
        match call {
            Call::Load => json!(self.load()),
            Call::Close(CloseOrder { count, spared }) if self.obstacle().is_none() => {
                json!(self.transport.move_clients(count, spared, TICK).await)
            }
            Call::Follow(run) if self.is_leader() => {
                json!(self.coordinator.locked().follow(run, self.started.elapsed()))
            }
            Call::Close(_) | Call::Follow(_) => Value::Null,
        }
    }

    fn load(&self) -> Load {
        let RebalanceSettings { node_name, pace, connection_rate, .. } = &self.settings;
        let (raft, connections) = (self.io.cluster().raft(), self.transport.connection_count());
        // All clients may go to one node, which must still accept new ones.
        let limit = connection_rate.map_or(usize::MAX, |rate| rate.get().div_ceil(2));
        Load {
            id: raft.node_id(),
            incarnation: raft.incarnation(),
            name: node_name.clone(),
            connections,
            opened: self.transport.opened_count(),
            waiting_connects: self.io.waiting_connects(),
            rate: pace.per_second(connections).min(limit),
            obstacle: self.obstacle(),
        }
    }

    fn obstacle(&self) -> Option<String> {
        let name = &self.settings.node_name;
        if let Err(reason) = (self.readiness)() {
            return Some(format!("{name} is not ready: {reason}"));
        }
        let is_new = self.last_unready.locked().elapsed() < WARM_UP;
        is_new.then(|| format!("{name} has just become ready"))
    }
}
