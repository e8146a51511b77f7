//! Starts the parts of a node in order. This is the only file that knows all of them.
//!
//! `node/run.rs` waits for a reason to stop, and `node/drain.rs` then stops the parts.

mod admin_view;
mod drain;
mod drain_schedule;
mod health;
mod operations;
mod run;
mod start_error;
#[cfg(test)]
mod tests;

use std::net::SocketAddr;
use std::sync::Arc;

use serde::Serialize;
use tokio::net::TcpListener;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tracing::{info, warn};

use crate::adapter::{Encoder, OutboxLimits};
use crate::admin::Admin;
use crate::apps::gateway::{Gateway, NodeDetails};
use crate::apps::{admin_ui, api, conformance, relay};
use crate::backbone::Backbone;
use crate::config::{App, Config};
use crate::limits::Rate;
use crate::net::{self, Dialer};
use crate::raft::{Options, Status, Threads};
use crate::server::{Io, SessionLayer, Settings};
use crate::state::SessionKeys;
use crate::telemetry::{Exporter, start_log_of_node};
use crate::transport::{Accept, EngineLayer, Pages, Transport};
use admin_view::AdminView;
use health::Health;
use operations::NodeOperations;

pub use drain::DrainError;
pub use run::{Drained, RunError, Signals};
pub use start_error::StartError;

/// A running node. Dropping it does not stop it: [`run`](Self::run) stops it when there is a reason
/// to, and [`drain`](Self::drain) at once.
pub struct Node {
    config: Arc<Config>,
    addresses: Addresses,
    io: Io,
    backbone: Backbone,
    transport: Arc<Transport>,
    gateway: Option<Arc<Gateway>>,
    tasks: TaskTracker,
    /// Stops the transport.
    transport_shutdown: CancellationToken,
    /// Stops all other parts.
    shutdown: CancellationToken,
    /// Cancelled when an operator asks for a drain.
    drain_requested: CancellationToken,
    health: Health,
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
    /// `[log]` of its settings says. A program with its own subscriber must set it before this
    /// call, because `tracing` accepts only one.
    pub async fn start_with(
        config: Arc<Config>,
        register: impl FnOnce(&Io),
    ) -> Result<Self, StartError> {
        config.check()?;
        start_log_of_node(&config.log);
        let clients = listen("listen.address", config.listen.address)?;
        Self::start_parts(Some(clients), config, register).await
    }

    /// Like [`start_with`](Self::start_with), for an application that has its own HTTP server. The
    /// node does not listen for clients. It gets them through [`layer`](Self::layer).
    /// [`run_with`](Self::run_with) runs the node and the server.
    pub async fn embed(
        config: Arc<Config>,
        register: impl FnOnce(&Io),
    ) -> Result<Self, StartError> {
        config.check()?;
        start_log_of_node(&config.log);
        Self::start_parts(None, config, register).await
    }

    async fn start_parts(
        clients: Option<(TcpListener, SocketAddr)>,
        config: Arc<Config>,
        register: impl FnOnce(&Io),
    ) -> Result<Self, StartError> {
        let tasks = TaskTracker::new();
        let (transport_shutdown, shutdown) = (CancellationToken::new(), CancellationToken::new());
        let drain_requested = CancellationToken::new();

        let operators = listen("admin.address", config.admin.address)?;
        let has_gateway = config.apps.contains(&App::Gateway);
        let workers =
            has_gateway.then(|| listen("gateway.address", config.gateway.address)).transpose()?;
        let (address, nodes) =
            net::bind(&config.cluster.address).await.map_err(|source| StartError::Listen {
                setting: "cluster.address",
                address: config.cluster.address.clone(),
                source,
            })?;

        let (node_tls, client_tls) = config.encryption()?;
        warn_of_plain_links(&config, address, node_tls.is_some());

        let backbone = Backbone::start(
            raft_options(&config, address, Dialer::with_tls(node_tls.clone())),
            net::incoming_with_tls(nodes, node_tls),
            Encoder::new(config.socketio.parser.parser()),
            tasks.clone(),
            shutdown.clone(),
        )
        .await?;
        let io = Io::new(backbone.cluster.clone(), settings(&config));
        register(&io);
        let mut pages = Pages::new();
        if config.apps.contains(&App::Relay) {
            if config.socketio.client_dir.is_none() && !Pages::has_built_in_client() {
                warn!("the chat page lacks its client: socketio.client_dir is not set");
            }
            relay::register(&io);
            pages = pages.with_page("/", "text/html; charset=utf-8", relay::CHAT_PAGE);
        }
        if config.apps.contains(&App::Conformance) {
            conformance::register(&io);
        }
        if config.apps.contains(&App::Admin) {
            let Config { admin_ui: settings, engine, socketio, node, .. } = &*config;
            admin_ui::register(&io, settings, &node.name);
            pages = admin_ui::add_pages(pages, settings, &engine.path, &socketio.parser)
                .map_err(StartError::AdminUi)?;
        }
        let accept: Arc<dyn Accept> = if config.apps.contains(&App::EngineEcho) {
            Arc::new(conformance::Echo::new(io.clone()))
        } else {
            Arc::new(io.clone())
        };
        if config.socketio.serve_client {
            let path = &config.engine.path;
            let served = match &config.socketio.client_dir {
                Some(dir) => pages.with_client_bundle(path, dir),
                None => pages.with_built_in_client(path),
            };
            let api_client = format!("{}/api.io.js", path.trim_end_matches('/'));
            let script = "application/javascript; charset=utf-8";
            pages =
                served.map_err(StartError::Pages)?.with_page(&api_client, script, api::PAGE_CLIENT);
        }

        let transport = Transport::new(
            config.engine.clone(),
            backbone.raft.node_id(),
            OutboxLimits {
                max_bytes: config.outbox.max_bytes,
                max_packets: config.outbox.max_packets,
                policy: config.outbox.policy,
            },
            accept,
            pages,
            tasks.clone(),
            transport_shutdown.clone(),
        );
        io.set_transport(&transport);
        let addresses = Addresses {
            name: config.node.name.clone(),
            listen: clients.as_ref().map_or(config.listen.address, |clients| clients.1),
            admin: operators.1,
            cluster: address,
            pid: std::process::id(),
        };
        let gateway = workers.map(|(listener, address)| {
            let details = NodeDetails {
                name: addresses.name.clone(),
                address,
                client_port: addresses.listen.port(),
                client_path: config.engine.path.clone(),
                tls: client_tls.clone(),
            };
            Gateway::start(&io, config.gateway.clone(), details, listener)
        });
        let node = Self {
            gateway,
            addresses,
            io,
            backbone,
            transport,
            tasks,
            transport_shutdown,
            shutdown,
            drain_requested,
            health: Health::default(),
            config,
        };
        node.watch_health();
        node.transport.relay_through(node.backbone.tunnels.clone());
        let outboxes = node.transport.clone().bound_outboxes(node.config.outbox.total_bytes());
        node.tasks.spawn(outboxes);
        node.transport.keep_idle(node.config.listen_options.keep_alive);
        node.transport.limit_connections(&node.config.limits);
        let has_client_port = clients.is_some();
        if let Some((listener, _)) = clients {
            node.tasks.spawn(node.transport.clone().serve_with_tls(listener, client_tls));
        }
        warn_of_open_admin_port(&node.config, operators.1);
        node.tasks.spawn(node.admin(has_client_port).serve(
            operators.0,
            node.tasks.clone(),
            node.shutdown.clone(),
        ));
        node.write_addresses()?;
        info!(name = %node.addresses.name, listen = %node.addresses.listen, admin = %node.addresses.admin,
            cluster = %node.addresses.cluster, "node is up");
        Ok(node)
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
        let watching = self.health.clone().watch(self.backbone.clone(), self.io.clone());
        self.tasks.spawn(self.shutdown.clone().run_until_cancelled_owned(watching));
    }

    fn admin(&self, has_client_port: bool) -> Arc<Admin> {
        let admin_view = AdminView {
            gateway: self.gateway.clone(),
            backbone: self.backbone.clone(),
            transport: self.transport.clone(),
            health: self.health.clone(),
            drain_requested: self.drain_requested.clone(),
            has_client_port,
        };
        let (measured, ready, healthy) =
            (admin_view.clone(), admin_view.clone(), admin_view.clone());
        let exporter = Exporter::new(move || measured.gauges());
        let admin = Admin::new(exporter, move || ready.readiness(), self.drain_requested.clone());
        let operations = NodeOperations { name: self.config.node.name.clone(), admin_view };
        let admin = admin.with_health(move || healthy.health()).with_operations(operations);
        Arc::new(admin.with_token(self.config.admin_options.token.clone()))
    }

    /// Writes the file in one step, because other programs wait for it.
    fn write_addresses(&self) -> Result<(), StartError> {
        let path = self.config.data_dir.join("addresses.json");
        let made = std::fs::create_dir_all(&self.config.data_dir);
        let partial = self.config.data_dir.join("addresses.json.partial");
        let mut addresses = serde_json::json!(self.addresses);
        if let Some(address) = self.gateway_address() {
            addresses["gateway"] = address.to_string().into();
        }
        let json = serde_json::to_vec_pretty(&addresses).expect("addresses are plain values");
        made.and_then(|()| std::fs::write(&partial, json))
            .and_then(|()| std::fs::rename(&partial, &path))
            .map_err(|source| StartError::Write { path, source })
    }
}

fn listen(
    setting: &'static str,
    address: SocketAddr,
) -> Result<(TcpListener, SocketAddr), StartError> {
    let bound = || {
        let listener = net::listen(address)?;
        let address = listener.local_addr()?;
        Ok((listener, address))
    };
    bound().map_err(|source| StartError::Listen { setting, address: address.to_string(), source })
}

/// Logs a warning if others could read or forge what the nodes send to each other.
fn warn_of_plain_links(config: &Config, address: SocketAddr, is_encrypted: bool) {
    if config.cluster.allow_plain {
        warn!(
            "nodes may connect without encryption; remove cluster.allow_plain when all nodes have \
             cluster.secret or cluster.tls"
        );
    } else if !is_encrypted && !address.ip().is_loopback() {
        warn!(
            %address,
            "links to other nodes are neither encrypted nor authenticated; set cluster.secret on \
             all nodes, `flotilla secret` prints one"
        );
    }
}

/// Logs a warning if other machines can stop the node.
fn warn_of_open_admin_port(config: &Config, address: SocketAddr) {
    if config.admin_options.token.is_none() && !address.ip().to_canonical().is_loopback() {
        warn!(%address, "everyone who reaches the admin port can stop this node; set admin.token");
    }
}

fn settings(config: &Config) -> Settings {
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
