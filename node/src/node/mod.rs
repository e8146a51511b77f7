//! A running node, and its ports for clients and operators.
//!
//! `node/parts.rs` gives each part its settings, and `node/start.rs` starts the parts. `node/run.rs`
//! waits for a reason to stop, and `node/drain.rs` then stops the parts.

pub(crate) mod admin;
mod admin_view;
pub(crate) mod application;
mod built_in_apps;
pub(crate) mod demo;
mod disk_space;
mod drain;
mod drain_schedule;
mod greeting;
mod health;
mod operations;
pub(crate) mod parts;
mod ports;
mod reload;
mod run;
mod start;
mod start_error;
mod tables;
pub(crate) mod telemetry;
pub(crate) mod testing;
#[cfg(test)]
mod tests;
mod window_advice;
mod worker_settings;

use std::net::SocketAddr;
use std::sync::Arc;

use futures_util::future::BoxFuture;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tracing::{info, warn};

use crate::adapter::backbone::Backbone;
use crate::config::{App, Durability, FullConfig};
use crate::gateway::Gateway;
use crate::net::ClientTls;
use crate::node::admin::Admin;
use crate::operations::diagnostics::{Diagnostics, ServiceMonitor};
use crate::operations::rebalance::{RebalanceSettings, Rebalancer};
use crate::push::ClientEvents;
use crate::raft::Status;
use crate::server::{Io, SessionLayer};
use crate::transport::Transport;
use admin_view::AdminView;
use disk_space::DiskWatch;
use health::Health;
use operations::NodeOperations;
use reload::Reloadable;

pub use crate::transport::{EitherFuture, EngineLayer, EngineService, NotFound};
pub use drain::DrainError;
pub(crate) use greeting::Greeting;
pub use ports::Addresses;
pub(crate) use ports::Port;
pub use run::{Drained, RunError, Signals};
pub use start_error::StartError;

/// A running node. Dropping it does not stop it: [`run`](Self::run) waits for a reason to stop
/// it. [`drain`](Self::drain) stops it without such a wait.
pub struct Node {
    config: Arc<FullConfig>,
    addresses: Addresses,
    io: Io,
    backbone: Backbone,
    transport: Arc<Transport>,
    gateway: Option<Arc<Gateway>>,
    client_events: Option<Arc<ClientEvents>>,
    push_address: Option<SocketAddr>,
    tasks: TaskTracker,
    /// Closes the port for clients, and stops accepting relayed streams.
    stop_accepting: CancellationToken,
    /// Ends the tasks of the peers, the adapter, the gateway and the admin port. It does not stop
    /// raft.
    stop_tasks: CancellationToken,
    /// Cancelled when an operator asks for a drain, or when a drain begins for another reason.
    drain_requested: CancellationToken,
    /// `drain_handlers`, unless the node serves only built-in applications, such as the gateway.
    drains_handlers: bool,
    health: Health,
    reloadable: Reloadable,
}

impl Node {
    /// Starts the parts one after the other. The node serves clients once it is a member of a
    /// cluster with a leader. Until then it answers 503, and `/readyz` gives the reason.
    ///
    /// `register` adds the application's namespaces and handlers before the first client can
    /// connect.
    ///
    /// If the program has no subscriber of `tracing`, the node starts the log as the section
    /// `[log]` of its settings says. A subscriber that the program sets before
    /// [`run`](Self::run) takes over.
    pub async fn start_full(
        config: FullConfig,
        register: impl FnOnce(&Io),
    ) -> Result<Self, StartError> {
        Self::start_parts(true, config, infallible(register)).await
    }

    /// Like [`start_full`](Self::start_full), for an application that has its own HTTP server. The
    /// node does not listen for clients. It gets them through [`layer`](Self::layer).
    /// [`run_with`](Self::run_with) runs the node and the server.
    pub async fn embed_full(
        config: FullConfig,
        register: impl FnOnce(&Io),
    ) -> Result<Self, StartError> {
        Self::start_parts(false, config, infallible(register)).await
    }

    /// Like [`embed_full`](Self::embed_full), with a `register` that can fail. The node then stops
    /// before it has served a client.
    pub async fn try_embed<E: From<StartError>>(
        config: FullConfig,
        register: impl FnOnce(&Io) -> Result<(), E>,
    ) -> Result<Self, E> {
        Self::start_parts(false, config, register).await
    }

    /// Stops a node that has not served clients yet. This frees its ports and its data directory.
    fn abort_start(self) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            self.stop_tasks.cancel();
            self.tasks.close();
            if tokio::time::timeout(self.config.base.drain_timeout, self.tasks.wait())
                .await
                .is_err()
            {
                warn!(tasks = self.tasks.len(), "tasks of a failed start did not stop in time");
            }
            self.backbone.raft.stop().await;
        })
    }

    fn serve_clients(&self, port: Option<Port>, tls: Option<ClientTls>) {
        self.transport.relay_through(self.backbone.tunnels.clone());
        self.tasks
            .spawn(self.transport.clone().bound_outboxes(self.config.base.outbox.total_bytes()));
        if let Some(port) = port {
            self.tasks.spawn(self.transport.clone().serve_with_tls(port.listener, tls));
        }
    }

    fn serve_admin(&self, port: Port, has_client_port: bool) {
        let admin = self.admin(has_client_port);
        let (tasks, stop) = (self.tasks.clone(), self.stop_tasks.clone());
        self.tasks.spawn(admin.serve_with_readiness_thread(port.listener, tasks, stop));
    }

    fn publish_addresses(&self) -> Result<(), StartError> {
        let optional = [("gateway", self.gateway_address()), ("push", self.push_address)];
        self.addresses.write(&self.config.base.data_dir, optional)?;
        let Addresses { name, listen, admin, cluster, .. } = &self.addresses;
        info!(%name, %listen, %admin, %cluster, "node is up");
        Ok(())
    }

    /// The server, at which applications register namespaces and handlers.
    pub fn io(&self) -> &Io {
        &self.io
    }

    /// Returns a layer for the application's HTTP server. It passes the requests of Socket.IO
    /// clients to this node, and all others to the application's own routes.
    ///
    /// ```
    /// # use flotilla::prelude::*;
    /// # async fn example(node: Node) -> anyhow::Result<()> {
    /// let routes = axum::Router::new().route("/", axum::routing::get(async || "a shop"));
    /// let app: axum::Router = routes.layer(node.layer());
    /// # Ok(())
    /// # }
    /// ```
    pub fn layer(&self) -> EngineLayer {
        EngineLayer::new(self.transport.clone())
    }

    /// Returns a layer that gives the application's own routes access to the
    /// [session](crate::server::Session) that the client's sockets have.
    pub fn session_layer(&self) -> SessionLayer {
        SessionLayer::new(self.io.clone())
    }

    pub fn addresses(&self) -> &Addresses {
        &self.addresses
    }

    /// The address for workers, if the node runs the application `gateway`.
    pub fn gateway_address(&self) -> Option<SocketAddr> {
        self.gateway.as_deref().map(Gateway::address)
    }

    /// The address for callers of push, if `push.address` is set.
    pub fn push_address(&self) -> Option<SocketAddr> {
        self.push_address
    }

    /// The number of client streams that this node relays to the owners of their connections, plus
    /// the number that other nodes relay to this one.
    pub fn relayed_count(&self) -> usize {
        self.transport.relayed_count()
    }

    /// The number of other nodes that accept messages from this node at the moment. Direct and
    /// volatile packets to any other node are lost.
    pub fn peers_up(&self) -> usize {
        self.backbone.peers.up()
    }

    /// Resolves once this node is a member of a cluster and serves clients.
    pub async fn ready(&self) {
        let mut status = self.backbone.raft.status();
        // The sender lives as long as the node, so this does not fail.
        let _ = status.wait_for(|status| *status == Status::Ready).await;
    }

    fn watch_health(&self) {
        let watching = self.health.clone().watch(
            self.backbone.clone(),
            self.transport.clone(),
            self.io.clone(),
        );
        self.tasks.spawn(self.stop_tasks.clone().run_until_cancelled_owned(watching));
    }

    fn watch_disk(&self) -> DiskWatch {
        let watch = DiskWatch::new(&self.config.base.data_dir);
        if self.config.base.raft.durability != Durability::Memory {
            let watching = watch.clone().run();
            self.tasks.spawn(self.stop_tasks.clone().run_until_cancelled_owned(watching));
        }
        watch
    }

    fn watch_log(&self) {
        let reporting = telemetry::report_dropped_lines();
        self.tasks.spawn(self.stop_tasks.clone().run_until_cancelled_owned(reporting));
    }

    fn start_rebalancer(&self, view: AdminView) -> Arc<Rebalancer> {
        let settings = RebalanceSettings {
            node_name: self.config.base.node.name.clone(),
            after: self.config.base.cluster.rebalance_after,
            pace: self.drain_pace(),
            connection_rate: self.config.base.limits.connection_rate,
        };
        Rebalancer::start(&self.io, self.transport.clone(), settings, move || {
            view.rebalance_readiness()
        })
    }

    fn admin(&self, has_client_port: bool) -> Arc<Admin> {
        let admin_view = AdminView {
            client_events: self.client_events.clone(),
            gateway: self.gateway.clone(),
            backbone: self.backbone.clone(),
            io: self.io.clone(),
            tokens: self.io.tokens().cloned(),
            transport: self.transport.clone(),
            health: self.health.clone(),
            disk: self.watch_disk(),
            certificates: self.reloadable.certificates.clone(),
            drain_requested: self.drain_requested.clone(),
            has_client_port,
            max_session_bytes: self.config.base.session.max_total_bytes,
            max_idempotency_keys: self.config.push.max_keys,
        };
        let (measured, ready, healthy) =
            (admin_view.clone(), admin_view.clone(), admin_view.clone());
        let exporter = measured.exporter();
        let admin = Admin::new(exporter, move || ready.readiness(), self.drain_requested.clone());
        let admin = admin.with_rebalancer(self.start_rebalancer(admin_view.clone()));
        let operations = NodeOperations::new(&self.config, admin_view.clone());
        let admin = admin.with_health(move || healthy.health()).with_operations(operations);
        let events = self.client_events.clone();
        let name = self.config.base.node.name.clone();
        let machine = admin_view.clone();
        let io = self.io.clone();
        let monitor = ServiceMonitor::start(
            self.io.cluster(),
            name,
            self.addresses.admin.port(),
            self.gateway.clone(),
            events,
            move || admin_view.table_usage(),
            move |name| [machine.machine_warnings(name), io.copy_warnings(name)].concat(),
        );
        let admin = admin.with_monitor(monitor);
        let has_admin_ui = self.config.base.apps.contains(&App::Admin);
        let is_dev = self.config.development.is_some();
        let admin = admin.with_diagnostics(Diagnostics::new(&self.io, has_admin_ui, is_dev));
        Arc::new(admin.with_token(self.config.base.admin.token.clone()))
    }
}

fn infallible(register: impl FnOnce(&Io)) -> impl FnOnce(&Io) -> Result<(), StartError> {
    |io| {
        register(io);
        Ok(())
    }
}
