//! Starts the parts of a node in order, and connects them.
//!
//! `node/run.rs` waits for a reason to stop, and `node/drain.rs` then stops the parts.

mod admin_view;
mod built_in_apps;
mod drain;
mod drain_schedule;
mod greeting;
mod health;
mod operations;
mod ports;
mod reload;
mod run;
mod start_error;
mod tables;
#[cfg(test)]
mod tests;
mod window_advice;

use std::net::SocketAddr;
use std::sync::Arc;

use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tracing::{info, warn};

use crate::adapter::{Encoder, OutboxLimits};
use crate::admin::Admin;
use crate::apps::diagnostics::{Diagnostics, ServiceMonitor};
use crate::apps::gateway::Gateway;
use crate::apps::push::{ClientEvents, PushPort};
use crate::apps::rebalance::{RebalanceSettings, Rebalancer};
use crate::auth::USER_KEY;
use crate::backbone::Backbone;
use crate::compatibility::Behaviour;
use crate::config::{
    App, Config, FullConfig, OutboxConfig, log_warnings, refuse_if_asked_for_command,
};
use crate::limits::Rate;
use crate::net;
use crate::net::{Certificates, ClientTls, Dialer, NodeTls};
use crate::raft::{Options, ParcelSettings, Status, Threads};
use crate::server::{Io, SessionLayer, Settings};
use crate::state::{PresenceRooms, SessionKeys};
use crate::telemetry::start_log_of_node;
use crate::transport::Transport;
use admin_view::AdminView;
use health::Health;
use operations::NodeOperations;
use ports::{Ports, warn_of_open_admin_port, warn_of_plain_links};
use reload::Reloadable;

pub use crate::transport::EngineLayer;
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
    health: Health,
    reloadable: Reloadable,
}

impl Node {
    /// Starts the parts one after the other. The node serves clients once it is a member of a
    /// cluster with a leader. Until then it answers 503, and `/readyz` gives the reason.
    pub async fn start(config: Arc<Config>) -> Result<Self, StartError> {
        Self::start_with(config, |_io| {}).await
    }

    /// Like [`start`](Self::start), for a node with an application. `register` adds the
    /// application's namespaces and handlers before the first client can connect.
    ///
    /// If the program has no subscriber of `tracing`, the node starts the log as the section
    /// `[log]` of its settings says. A subscriber that the program sets before
    /// [`run`](Self::run) takes over.
    pub async fn start_with(
        config: Arc<Config>,
        register: impl FnOnce(&Io),
    ) -> Result<Self, StartError> {
        Self::start_full(config.into(), register).await
    }

    /// Like [`start_with`](Self::start_with), with all settings.
    pub async fn start_full(
        config: FullConfig,
        register: impl FnOnce(&Io),
    ) -> Result<Self, StartError> {
        Self::start_parts(true, config, infallible(register)).await
    }

    /// Like [`start_with`](Self::start_with), for an application that has its own HTTP server. The
    /// node does not listen for clients. It gets them through [`layer`](Self::layer).
    /// [`run_with`](Self::run_with) runs the node and the server.
    pub async fn embed(
        config: Arc<Config>,
        register: impl FnOnce(&Io),
    ) -> Result<Self, StartError> {
        Self::embed_full(config.into(), register).await
    }

    /// Like [`embed`](Self::embed), with all settings.
    pub async fn embed_full(
        config: FullConfig,
        register: impl FnOnce(&Io),
    ) -> Result<Self, StartError> {
        Self::start_parts(false, config, infallible(register)).await
    }

    /// If `register` fails, the node stops before it has served a client.
    pub(crate) async fn start_parts<E: From<StartError>>(
        has_client_port: bool,
        mut full: FullConfig,
        register: impl FnOnce(&Io) -> Result<(), E>,
    ) -> Result<Self, E> {
        refuse_if_asked_for_command().and_then(|()| full.check()).map_err(StartError::from)?;
        start_log_of_node(&full.base.log).await;
        add_user_index(&mut full);
        let full = Arc::new(full);
        let config = &full.base;
        let clients = has_client_port.then(|| Port::bind("listen.address", config.listen.address));
        let clients = clients.transpose()?;
        log_warnings(&full);
        let ports = Ports::bind(config, clients).await?;
        let push =
            full.push.address.map(|address| Port::bind("push.address", address)).transpose()?;
        let addresses = ports.addresses(config);
        let (node_tls, client_tls) = config.encryption().map_err(StartError::from)?;
        let certificates = Certificates { nodes: node_tls.clone(), clients: client_tls.clone() };
        let pages = built_in_apps::pages(config)?;

        let tasks = TaskTracker::new();
        let (stop_accepting, stop_tasks) = (CancellationToken::new(), CancellationToken::new());
        let backbone = start_backbone(&full, ports.cluster, node_tls, &tasks, &stop_tasks).await?;

        let parcel_bytes = full.parcel_bytes;
        backbone.raft.configure_parcels(ParcelSettings { parcel_bytes, ..Default::default() });
        if let Some(timeout) = full.isolation_timeout {
            backbone.raft.set_isolation_timeout(timeout);
        }

        // Raft runs now. From here on, an error must stop the node before it is returned.
        let io = Io::new(backbone.cluster.clone(), server_settings(config));
        // With `session.required`, even an empty session is a permission to connect.
        let ends_empty = full.selected_release().has(Behaviour::EmptySessionsEndFirst)
            && !config.session.required;
        io.limit_sessions(full.max_session_total_bytes, ends_empty);
        if let Some(recovery) = full.recovery {
            io.recover_all_namespaces(recovery);
        }
        if let Some(rules) = full.publish_rules() {
            io.let_clients_publish(rules);
        }
        io.cluster().set_presence_rooms(PresenceRooms::new(&full.presence_rooms));
        let registered = register(&io);
        let is_gateway_preset = full.development.as_ref().is_some_and(|it| it.has_preset_apps);
        let takes_workers = registered.is_ok() && !(is_gateway_preset && io.has_application());
        let webhook = built_in_apps::webhook(&full, &io);
        let client_events = built_in_apps::require_tokens(&io, &full, webhook.clone());
        built_in_apps::register(&io, config, &addresses);

        let OutboxConfig { max_bytes, max_packets, policy, .. } = config.outbox;
        let transport = Transport::new(
            config.engine.clone(),
            backbone.raft.node_id(),
            OutboxLimits { max_bytes, max_packets, policy },
            built_in_apps::acceptor(&io, config),
            pages,
            tasks.clone(),
            stop_accepting.clone(),
        );
        if let Some(compression) = full.websocket_compression {
            transport.compress_websockets(compression);
        }
        transport.expect_proxy_protocol(full.proxy_protocol.clone());
        io.set_transport(&transport);
        let gateway = ports.workers.filter(|_| takes_workers).map(|port| {
            let secret = full.base.gateway.proxy_secret();
            transport.expect_worker_proxies(secret.clone());
            built_in_apps::start_gateway(&io, &full, port, &addresses, client_tls.clone(), secret)
        });

        built_in_apps::start_presence(&io, &full, webhook, gateway.clone());

        let push_port = push.is_some().then(|| {
            let (index, keep_alive) = (&config.session.index, config.listen_options.keep_alive);
            Arc::new(PushPort::new(
                &io,
                full.push.clone(),
                full.has_push_app,
                gateway.clone(),
                index,
                client_tls.clone(),
                keep_alive,
            ))
        });

        let node = Self {
            reloadable: Reloadable {
                started: full.clone(),
                certificates,
                io: io.clone(),
                gateway: gateway.clone(),
                push: push_port.clone(),
            },
            gateway,
            client_events,
            push_address: push.as_ref().map(|port| port.address),
            addresses,
            io,
            backbone,
            transport,
            tasks,
            stop_accepting,
            stop_tasks,
            drain_requested: CancellationToken::new(),
            health: Health::default(),
            config: full,
        };
        // The ports are bound, so a client that finds the address can connect already.
        if let Err(error) = registered.and_then(|()| Ok(node.publish_addresses()?)) {
            node.abort_start().await;
            return Err(error);
        }
        node.watch_health();
        node.watch_certificates();
        node.watch_recovery_windows();
        if let Some((port, push)) = push.zip(push_port) {
            node.tasks.spawn(push.serve(
                port.listener,
                node.tasks.clone(),
                node.stop_tasks.clone(),
            ));
        }
        node.serve_clients(ports.clients, client_tls);
        node.serve_admin(ports.admin, has_client_port);
        node.greet_developer();
        Ok(node)
    }

    /// Stops a node that has not served clients yet. This frees its ports and its data directory.
    async fn abort_start(self) {
        self.stop_tasks.cancel();
        self.tasks.close();
        if tokio::time::timeout(self.config.base.drain_timeout, self.tasks.wait()).await.is_err() {
            warn!(tasks = self.tasks.len(), "tasks of a failed start have not ended in time");
        }
        self.backbone.raft.stop().await;
    }

    fn serve_clients(&self, port: Option<Port>, tls: Option<ClientTls>) {
        self.transport.relay_through(self.backbone.tunnels.clone());
        self.tasks
            .spawn(self.transport.clone().bound_outboxes(self.config.base.outbox.total_bytes()));
        self.transport.set_keep_alive(self.config.base.listen_options.keep_alive);
        self.transport.limit_connections(&self.config.base.limits);
        if let Some(port) = port {
            self.tasks.spawn(self.transport.clone().serve_with_tls(port.listener, tls));
        }
    }

    fn serve_admin(&self, port: Port, has_client_port: bool) {
        warn_of_open_admin_port(&self.config.base, port.address);
        let admin = self.admin(has_client_port);
        self.tasks.spawn(admin.serve(port.listener, self.tasks.clone(), self.stop_tasks.clone()));
    }

    fn publish_addresses(&self) -> Result<(), StartError> {
        let optional = [("gateway", self.gateway_address()), ("push", self.push_address)];
        self.addresses.write(&self.config.base.data_dir, optional)?;
        let Addresses { name, listen, admin, cluster, .. } = &self.addresses;
        info!(%name, %listen, %admin, %cluster, "node is up");
        let compatibility = self.config.selected_release().in_effect();
        match compatibility.newer() {
            None => info!(%compatibility, "node has the newest behaviour"),
            Some(newest) => info!(
                %compatibility,
                %newest,
                "node has the behaviour of an older release; a newer value of compatibility exists"
            ),
        }
        Ok(())
    }

    /// The server, at which applications register namespaces and handlers.
    pub fn io(&self) -> &Io {
        &self.io
    }

    /// Returns a layer for the application's HTTP server. It passes the requests of Socket.IO
    /// clients to this node, and all others to the application's own routes.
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

    fn start_rebalancer(&self, view: AdminView) -> Arc<Rebalancer> {
        let settings = RebalanceSettings {
            node_name: self.config.base.node.name.clone(),
            after: self.config.rebalance_after,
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
            drain_requested: self.drain_requested.clone(),
            has_client_port,
            max_session_bytes: self.config.max_session_total_bytes,
            max_idempotency_keys: self.config.push.max_keys,
            compatibility: self.config.selected_release().in_effect(),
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
        let tables = move || admin_view.table_usage();
        let monitor =
            ServiceMonitor::start(self.io.cluster(), name, self.gateway.clone(), events, tables);
        let admin = admin.with_monitor(monitor);
        let admin = admin.with_compatibility(self.config.selected_release().in_effect());
        let has_admin_ui = self.config.base.apps.contains(&App::Admin);
        let is_dev = self.config.development.is_some();
        let admin = admin.with_diagnostics(Diagnostics::new(&self.io, has_admin_ui, is_dev));
        Arc::new(admin.with_token(self.config.base.admin_options.token.clone()))
    }
}

/// Tokens, push and workers address clients by `user`. So this key then always has an index.
fn add_user_index(FullConfig { base, auth, push, .. }: &mut FullConfig) {
    let is_used = auth.is_on() || push.address.is_some() || base.apps.contains(&App::Gateway);
    if is_used && !base.session.index.iter().any(|key| key == USER_KEY) {
        base.session.index.insert(0, USER_KEY.to_owned());
    }
}

fn infallible(register: impl FnOnce(&Io)) -> impl FnOnce(&Io) -> Result<(), StartError> {
    |io| {
        register(io);
        Ok(())
    }
}

async fn start_backbone(
    full: &FullConfig,
    port: Port,
    tls: Option<NodeTls>,
    tasks: &TaskTracker,
    stop_tasks: &CancellationToken,
) -> Result<Backbone, StartError> {
    let config = &full.base;
    warn_of_plain_links(config, port.address, tls.is_some());
    let options = raft_options(config, port.address, Dialer::with_tls(tls.clone()));
    let incoming = net::incoming_with_tls(port.listener, tls);
    let encoder = Encoder::new(config.socketio.parser.parser());
    let release = full.selected_release();
    let stop = stop_tasks.clone();
    Ok(Backbone::start_as(release, options, incoming, encoder, tasks.clone(), stop).await?)
}

fn server_settings(config: &Config) -> Settings {
    let delivery =
        config.namespaces.iter().map(|(name, namespace)| (name.clone(), namespace.delivery));
    let recovery = config
        .namespaces
        .iter()
        .filter_map(|(name, namespace)| Some((name.clone(), namespace.recovery?)));
    Settings {
        connect_timeout: config.socketio.connect_timeout,
        delivery: delivery.collect(),
        recovery: recovery.collect(),
        session: config.session.clone(),
        cleanup_empty_child_namespaces: config.socketio.cleanup_empty_child_namespaces,
        allow_eio3: config.engine.allow_eio3,
        event_rate: config.limits.event_rate.map(Rate::per_second),
    }
}

fn raft_options(config: &Config, bound: SocketAddr, dialer: Dialer) -> Options {
    Options {
        raft: config.raft.clone(),
        cluster: config.cluster.clone(),
        name: config.node.name.clone(),
        version: env!("CARGO_PKG_VERSION").to_owned(),
        address: config.cluster.advertise.clone().unwrap_or_else(|| bound.to_string()),
        data_dir: config.data_dir.clone(),
        dialer,
        threads: Threads::Own,
        disk: None,
        session_keys: SessionKeys::new(config.session.index.iter().cloned()),
        clock: None,
    }
}
