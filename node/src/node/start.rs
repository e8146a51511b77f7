//! Starts the parts of a node in order, and connects them.
//!
//! Rust compiles a generic or async function in each crate that calls it, together with all such
//! functions below it. So each step of the start is a plain function, which returns a boxed future
//! if it must wait. Otherwise every program would compile raft again.

use std::net::SocketAddr;
use std::sync::Arc;

use futures_util::future::BoxFuture;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::health::Health;
use super::ports::{Addresses, Port, Ports};
use super::reload::Reloadable;
use super::{Node, StartError, built_in_apps, parts};
use crate::adapter::backbone::Backbone;
use crate::config::{App, FullConfig, log_warnings, refuse_if_asked_for_command};
use crate::net::{self, Certificates, Dialer, NodeTls};
use crate::node::telemetry::start_log_of_node;
use crate::push::PushPort;
use crate::server::Io;
use crate::server::auth::USER_KEY;
use crate::transport::{Pages, Transport};

impl Node {
    /// If `register` fails, the node stops before it has served a client.
    pub(crate) async fn start_parts<E: From<StartError>>(
        has_client_port: bool,
        full: FullConfig,
        register: impl FnOnce(&Io) -> Result<(), E>,
    ) -> Result<Self, E> {
        let (starting, listeners) = Starting::begin(has_client_port, full).await?;
        let (node, registered) = starting.io.clone().register(|| {
            let registered = register(&starting.io);
            (starting.into_node(registered.is_ok(), has_client_port), registered)
        });
        // The ports are bound, so a client that finds the address can connect already.
        if let Err(error) = registered.and_then(|()| Ok(node.publish_addresses()?)) {
            node.abort_start().await;
            return Err(error);
        }
        node.serve(listeners);
        Ok(node)
    }

    fn serve(&self, Listeners { clients, admin, push }: Listeners) {
        self.watch_health();
        self.watch_log();
        self.watch_certificates();
        self.watch_recovery_windows();
        if let Some((port, push)) = push.zip(self.reloadable.push.clone()) {
            self.tasks.spawn(push.serve(
                port.listener,
                self.tasks.clone(),
                self.stop_tasks.clone(),
            ));
        }
        let has_client_port = clients.is_some();
        self.serve_clients(clients, self.reloadable.certificates.clients.clone());
        self.serve_admin(admin, has_client_port);
        self.greet_developer();
    }
}

/// The ports that are bound first, and served last.
struct Listeners {
    clients: Option<Port>,
    admin: Port,
    push: Option<Port>,
}

/// A node whose raft runs, and whose application has not registered its handlers yet.
struct Starting {
    full: Arc<FullConfig>,
    addresses: Addresses,
    push_address: Option<SocketAddr>,
    workers_port: Option<Port>,
    certificates: Certificates,
    pages: Pages,
    backbone: Backbone,
    io: Io,
    tasks: TaskTracker,
    stop_tasks: CancellationToken,
}

impl Starting {
    fn begin(
        has_client_port: bool,
        mut full: FullConfig,
    ) -> BoxFuture<'static, Result<(Self, Listeners), StartError>> {
        Box::pin(async move {
            full.base.list_admin_ui();
            refuse_if_asked_for_command().and_then(|()| full.check())?;
            start_log_of_node(&full.base.log).await;
            add_user_index(&mut full);
            let full = Arc::new(full);
            let config = &full.base;
            let clients =
                has_client_port.then(|| Port::bind("listen.address", config.listen.address));
            let clients = clients.transpose()?;
            log_warnings(&full);
            let ports = Ports::bind(config, clients).await?;
            let push =
                full.push.address.map(|address| Port::bind("push.address", address)).transpose()?;
            let addresses = ports.addresses(config);
            let (node_tls, client_tls) = config.encryption()?;
            let certificates = Certificates { nodes: node_tls.clone(), clients: client_tls };
            let pages = built_in_apps::pages(config)?;

            let tasks = TaskTracker::new();
            let stop_tasks = CancellationToken::new();
            let backbone =
                start_backbone(&full, ports.cluster, node_tls, &tasks, &stop_tasks).await?;

            // Raft runs now. From here on, an error must stop the node before it is returned.
            let io = parts::new_server(&backbone, &full);
            let starting = Self {
                full,
                addresses,
                push_address: push.as_ref().map(|port| port.address),
                workers_port: ports.workers,
                certificates,
                pages,
                backbone,
                io,
                tasks,
                stop_tasks,
            };
            Ok((starting, Listeners { clients: ports.clients, admin: ports.admin, push }))
        })
    }

    /// Adds the transport and the built-in applications. Workers are only accepted if the
    /// application has registered without an error.
    fn into_node(self, is_registered: bool, has_client_port: bool) -> Node {
        let Self {
            full,
            addresses,
            push_address,
            workers_port,
            certificates,
            pages,
            backbone,
            io,
            tasks,
            stop_tasks,
        } = self;
        let config = &full.base;
        let client_tls = &certificates.clients;
        let stop_accepting = CancellationToken::new();
        let is_gateway_preset = full.development.as_ref().is_some_and(|it| it.has_preset_apps);
        let has_built_in_app = config.apps.iter().any(|it| *it != App::Admin);
        let has_own_work = io.has_application() || !has_client_port || !has_built_in_app;
        let drains_handlers = full.drain_handlers && has_own_work;
        let takes_workers = is_registered && !(is_gateway_preset && io.has_application());
        let webhook = built_in_apps::webhook(&full, &io);
        let client_events = built_in_apps::serve_tokens(&io, &full, webhook.clone());
        // This includes the namespaces of `push`, but not the handlers with which the admin UI
        // observes every namespace.
        if is_registered {
            io.check_declared_namespaces();
        }
        built_in_apps::register(&io, config, &addresses);

        let workers = workers_port.filter(|_| takes_workers).map(|port| {
            let shared = full.dev_member().map(|member| member.proxy_secret.clone());
            (port, shared.unwrap_or_else(|| config.gateway.proxy_secret()))
        });
        let proxy_secret = workers.as_ref().map(|(_, secret)| secret.clone());
        let transport = Transport::new(
            parts::transport_settings(config, proxy_secret),
            backbone.raft.node_id(),
            built_in_apps::acceptor(&io, config),
            pages,
            tasks.clone(),
            stop_accepting.clone(),
        );
        io.set_transport(&transport);
        let gateway = workers.map(|(port, secret)| {
            built_in_apps::start_gateway(&io, &full, port, &addresses, client_tls.clone(), secret)
        });

        built_in_apps::start_presence(&io, &full, webhook, gateway.clone());

        let push_port = push_address.is_some().then(|| {
            let (index, keep_alive) = (&config.session.index, config.listen.keep_alive);
            Arc::new(PushPort::new(
                &io,
                full.push.clone(),
                full.has_push_app(),
                gateway.clone(),
                index,
                client_tls.clone(),
                keep_alive,
            ))
        });

        Node {
            reloadable: Reloadable {
                started: full.clone(),
                certificates,
                io: io.clone(),
                gateway: gateway.clone(),
                push: push_port,
            },
            gateway,
            client_events,
            push_address,
            addresses,
            io,
            backbone,
            transport,
            tasks,
            stop_accepting,
            stop_tasks,
            drain_requested: CancellationToken::new(),
            drains_handlers,
            health: Health::default(),
            config: full,
        }
    }
}

/// Tokens, push and workers address clients by `user`. So this key then always has an index.
fn add_user_index(FullConfig { base, auth, push, .. }: &mut FullConfig) {
    let is_used = auth.is_on() || push.address.is_some() || base.apps.contains(&App::Gateway);
    if is_used && !base.session.index.iter().any(|key| key == USER_KEY) {
        base.session.index.insert(0, USER_KEY.to_owned());
    }
}

async fn start_backbone(
    full: &FullConfig,
    port: Port,
    tls: Option<NodeTls>,
    tasks: &TaskTracker,
    stop_tasks: &CancellationToken,
) -> Result<Backbone, StartError> {
    let dialer = Dialer::with_tls(tls.clone());
    let options = parts::raft_options(&full.base, port.address.to_string(), dialer);
    let adapters = parts::adapter_settings(full);
    let incoming = net::incoming_with_tls(port.listener, tls);
    Ok(Backbone::start(options, adapters, incoming, tasks.clone(), stop_tasks.clone()).await?)
}
