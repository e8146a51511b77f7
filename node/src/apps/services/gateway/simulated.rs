//! Runs the gateway without ports, for the simulation in `cluster-tests/simulation/`.

use std::sync::Arc;
use std::time::Duration;

use super::{Gateway, GatewayConfig, NodeDetails, Placement};
use crate::net::BoxedIo;
use crate::server::Io;
use crate::transport::Pace;

/// Starts a gateway. Returns the function that takes the stream of a worker.
pub fn start(io: &Io, lease: Duration, placement: Option<Placement>) -> impl Fn(BoxedIo) + use<> {
    let config = GatewayConfig::default();
    let node = NodeDetails {
        name: "simulated".to_owned(),
        address: config.address,
        client_port: 0,
        client_path: String::new(),
        tls: None,
        lease,
        drain_pace: Pace { rate: None, limit: Duration::ZERO },
        placement,
        prefers_own_workers: None,
        notifies_workers: false,
        compatibility: None,
        settings: serde_json::Value::Null,
    };
    let gateway = Gateway::start(io, config, node);
    move |stream| gateway.io.cluster().spawn(Arc::clone(&gateway).serve_simulated(stream))
}
