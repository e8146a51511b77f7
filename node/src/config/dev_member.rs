//! The settings in which a node of `dev --nodes` differs from the node of a plain `dev`.

use std::net::SocketAddr;

use serde::{Deserialize, Serialize};

use super::FullConfig;

/// The folder in `data_dir` that has a folder for each node.
pub(crate) const NODES_DIR: &str = "dev-nodes";

/// The addresses that the command gives to one of its nodes. They stay the same at a restart.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct DevMember {
    pub(crate) name: String,
    pub(crate) listen: SocketAddr,
    pub(crate) admin: SocketAddr,
    pub(crate) gateway: SocketAddr,
    pub(crate) push: SocketAddr,
    pub(crate) cluster: SocketAddr,
    /// `cluster` of all nodes.
    pub(crate) seeds: Vec<SocketAddr>,
    /// The port in front of all nodes. Workers pass their clients to it.
    pub(crate) client_port: u16,
}

impl FullConfig {
    pub(crate) fn dev_member(&self) -> Option<&DevMember> {
        self.development.as_ref()?.member.as_deref()
    }

    /// Must come after the program's own changes: their addresses are those in front of all nodes.
    pub(crate) fn take_addresses_of_dev_member(&mut self) {
        let Some(member) = self.dev_member().cloned() else { return };
        let base = &mut self.base;
        base.data_dir = base.data_dir.join(NODES_DIR).join(&member.name);
        base.node.name = member.name;
        base.listen.address = member.listen;
        base.admin.address = member.admin;
        base.gateway.address = member.gateway;
        base.cluster.address = member.cluster.to_string();
        base.cluster.advertise = None;
        base.cluster.seeds = member.seeds.iter().map(SocketAddr::to_string).collect();
        base.cluster.bootstrap_expect = member.seeds.len();
        self.push.address = self.push.address.map(|_| member.push);
    }
}
