//! Runs the gateway without ports, for the simulation in `cluster-tests/simulation/`.

use std::sync::Arc;
use std::time::Duration;

use http::{Extensions, Method};

pub use super::planted::GatewayBug;
use super::{Barrier, Gateway, GatewayConfig, NodeDetails, Placement};
use crate::net::BoxedIo;
use crate::raft::config::ClusterConfig;
use crate::server::Io;
use crate::transport::{Answer, Handshake, Pace, Question, RequestKind};
use crate::util::lock::Lock as _;

/// For all nodes of this thread: calls for more sockets than `size` have slices, which visit at most
/// as many. And this many ends of sockets are proposed at once.
pub fn set_step_size(size: Option<usize>) {
    crate::util::fairness::SIMULATED_STEP.set(size);
}

/// The first step of a drain.
pub fn stop_pacing_ends(io: &Io) {
    io.cluster().ends.stop_pacing();
}

/// What `flotilla status` says about the direct packets of this node.
pub fn lag_warnings(io: &Io, node_name: &str) -> Vec<String> {
    io.cluster().lag_warnings(node_name)
}

/// Asks a worker about a handshake, as the transport does. Returns the extensions for the connection's
/// handshake, or `None` if the client is turned away.
pub async fn ask_about_handshake(io: &Io, handshake: Handshake) -> Option<Extensions> {
    let question = Question {
        kind: RequestKind::Handshake,
        method: Method::GET,
        handshake,
        is_origin_allowed: false,
        link: None,
        kept_as: None,
    };
    let application = io.engine().hooks().application.clone()?;
    match application.ask(question).await {
        Answer::Admitted(admission) => Some(admission.extensions),
        Answer::Responded(_) | Answer::Forbidden(_) | Answer::Unavailable(_) => None,
    }
}

pub struct SimulatedGateway(Arc<Gateway>, Barrier);

impl SimulatedGateway {
    pub fn start(io: &Io, placement: Option<Placement>) -> Self {
        let config = GatewayConfig { placement, ..GatewayConfig::default() };
        let node = NodeDetails {
            has_admin_ui: false,
            is_for_development: false,
            trial: None,
            name: "simulated".to_owned(),
            address: config.address,
            client_port: 0,
            client_path: String::new(),
            proxy_secret: String::new(),
            tls: None,
            lease: ClusterConfig::default().lease,
            drain_pace: Pace { rate: None, limit: Duration::ZERO },
            notifies_workers: false,
            settings: serde_json::Value::Null,
            written_settings: Vec::new(),
        };
        Self(Gateway::start(io, config, node), Barrier::start(io.cluster()))
    }

    /// Waits as the HTTP API does before a read or a direct emit.
    pub async fn pass_barrier(&self, namespace: &str) {
        let index = self.1.wait(false).await.index;
        self.1.wait_until_applied(&namespace.into(), index).await;
    }

    pub fn serve_worker(&self, stream: BoxedIo) {
        self.0.io.cluster().spawn(self.0.clone().serve_simulated(stream));
    }

    /// The first step of a node that stops.
    pub fn move_workers(&self) {
        self.0.move_workers();
    }

    /// The last step, after all clients have left.
    pub async fn finish(&self) {
        self.0.finish().await;
    }

    /// The sizes of the tables that must become empty in a cluster without clients.
    pub fn leftovers(&self) -> Vec<(&'static str, usize)> {
        let mut sizes = self.0.router().leftovers();
        sizes.push(("arrivals", self.0.arrivals.locked().len()));
        sizes.extend(self.0.agents.locked().values().flat_map(|agent| agent.leftovers.clone()));
        sizes
    }
}
