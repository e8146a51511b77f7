//! Binds the ports of a node, and publishes their addresses.

use std::net::SocketAddr;
use std::path::Path;

use serde::Serialize;
use tokio::net::TcpListener;

use super::start_error::StartError;
use crate::config::{App, Config};
use crate::net;

/// A bound port.
pub(crate) struct Port {
    pub(crate) listener: TcpListener,
    /// Has the port number that the system chose, if the setting has port 0.
    pub(crate) address: SocketAddr,
}

impl Port {
    /// Binds `address`. An error names `setting`.
    pub(crate) fn bind(setting: &'static str, address: SocketAddr) -> Result<Self, StartError> {
        let bind = || {
            let listener = net::listen(address)?;
            Ok(Self { address: listener.local_addr()?, listener })
        };
        bind().map_err(|source| StartError::Listen {
            setting,
            address: address.to_string(),
            source,
        })
    }
}

/// All ports of a node.
pub(super) struct Ports {
    /// `None` if the application has its own HTTP server.
    pub(super) clients: Option<Port>,
    pub(super) admin: Port,
    /// `None` unless the node runs the gateway.
    pub(super) workers: Option<Port>,
    pub(super) cluster: Port,
}

impl Ports {
    /// Binds all ports except that for clients, which the caller provides.
    pub(super) async fn bind(config: &Config, clients: Option<Port>) -> Result<Self, StartError> {
        let admin = Port::bind("admin.address", config.admin.address)?;
        let has_gateway = config.apps.contains(&App::Gateway);
        let workers = has_gateway
            .then(|| Port::bind("gateway.address", config.gateway.address))
            .transpose()?;
        let bound = net::bind_cluster_port(&config.cluster.address).await;
        let (address, listener) = bound.map_err(|source| StartError::Listen {
            setting: "cluster.address",
            address: config.cluster.address.clone(),
            source,
        })?;
        Ok(Self { clients, admin, workers, cluster: Port { listener, address } })
    }

    pub(super) fn addresses(&self, config: &Config) -> Addresses {
        Addresses {
            name: config.node.name.clone(),
            listen: self.clients.as_ref().map_or(config.listen.address, |port| port.address),
            admin: self.admin.address,
            cluster: self.cluster.address,
            pid: std::process::id(),
        }
    }
}

/// The addresses at which a node listens, with the ports that the system chose. The node writes
/// them to `addresses.json` in its data directory.
#[derive(Clone, Debug, Serialize)]
pub struct Addresses {
    pub name: String,
    /// The configured address, if the application has its own HTTP server.
    pub listen: SocketAddr,
    pub admin: SocketAddr,
    pub cluster: SocketAddr,
    pub pid: u32,
}

impl Addresses {
    /// Writes `addresses.json` atomically, because other programs wait for the file.
    pub(crate) fn write(
        &self,
        data_dir: &Path,
        optional: [(&str, Option<SocketAddr>); 2],
    ) -> Result<(), StartError> {
        let path = data_dir.join("addresses.json");
        let created = std::fs::create_dir_all(data_dir);
        let partial = data_dir.join("addresses.json.partial");
        let mut addresses = serde_json::json!(self);
        for (name, address) in optional {
            if let Some(address) = address {
                addresses[name] = address.to_string().into();
            }
        }
        let json = serde_json::to_vec_pretty(&addresses).expect("addresses are plain values");
        created
            .and_then(|()| std::fs::write(&partial, json))
            .and_then(|()| std::fs::rename(&partial, &path))
            .map_err(|source| StartError::Write { path, source })
    }
}
