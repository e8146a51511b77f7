//! Sets up the built-in applications that the setting `apps` names, and the static pages.

use std::sync::Arc;

use tracing::warn;

use super::ports::{Addresses, Port};
use super::start_error::StartError;
use super::worker_settings;
use crate::adapter::DeliveryMode;
use crate::config::{App, Config, FullConfig};
use crate::dialects::api;
use crate::gateway::{Gateway, NodeDetails};
use crate::net::ClientTls;
use crate::node::demo::{conformance, relay};
use crate::operations::admin_ui;
use crate::push;
use crate::push::presence::{self, PresenceNotify, PresenceSettings};
use crate::push::webhook::Webhook;
use crate::server::Io;
use crate::transport::{Accept, Pace, Pages};

/// Registers the namespaces and handlers of the built-in applications.
pub(super) fn register(io: &Io, config: &Config, addresses: &Addresses) {
    let declared = io.namespaces();
    if config.apps.contains(&App::Relay) {
        if io.has_application() {
            warn!(
                "the demo application relay runs alongside other handlers, and lets their clients \
                 join any room, send to anybody and log in as anybody; remove it from apps"
            );
        }
        relay::register(io);
        relay::demo::register(io, addresses.listen);
    }
    if config.apps.contains(&App::Conformance) {
        conformance::register(io);
    }
    if config.apps.contains(&App::Admin) {
        admin_ui::register(io, &config.admin_ui, &config.node.name);
    }
    // The application's functions of `of_when` do not know these namespaces.
    for namespace in io.namespaces() {
        if declared.iter().all(|earlier| earlier.name() != namespace.name()) {
            namespace.public();
        }
    }
}

/// Keeps the keys of tokens current, and lets the application `push` serve `auth.namespaces`.
/// Returns the sender of their events, if these go to the webhook.
pub(super) fn serve_tokens(
    io: &Io,
    config: &FullConfig,
    webhook: Option<Arc<Webhook>>,
) -> Option<Arc<push::ClientEvents>> {
    let tokens = io.tokens()?.clone();
    for (key, problem) in config.auth.warnings() {
        warn!(problem = %format_args!("{key}: {problem}"), "a setting is probably a mistake");
    }
    let (names, limits) =
        (&config.webhook.events, (config.webhook.timeout, config.webhook.max_requests));
    let events = webhook
        .filter(|_| !names.is_empty())
        .map(|it| Arc::new(push::ClientEvents::new(io, it, names, limits, &config.push)));
    if config.has_push_app() {
        push::serve_clients(io, &tokens, events.as_ref());
    }
    let cluster = io.cluster().clone();
    io.cluster().spawn(async move {
        tokio::join!(tokens.keep_keys(), tokens.keep_ending_revocations(&cluster));
    });
    events
}

pub(super) fn webhook(config: &FullConfig, io: &Io) -> Option<Arc<Webhook>> {
    let webhook = Webhook::new(config.webhook.url.as_deref()?, &config.webhook.secrets)?;
    Some(Arc::new(webhook.with_clock(io.cluster().raft().calendar())))
}

pub(super) fn start_presence(
    io: &Io,
    config: &FullConfig,
    webhook: Option<Arc<Webhook>>,
    gateway: Option<Arc<Gateway>>,
) {
    if io.presence_hook().is_some() && config.presence.notify != Some(PresenceNotify::Application) {
        warn!("the presence hook is not called; set presence.notify to application");
    }
    if let Some((key, problem)) = config.presence_warning() {
        warn!(problem = %format_args!("{key}: {problem}"), "a setting is probably a mistake");
    }
    let settings = PresenceSettings {
        rooms: io.cluster().presence_rooms().cloned().unwrap_or_default(),
        keys: config.presence.keys.as_slice().into(),
        grace: config.presence.grace,
        grace_needs_worker: config.trial().is_some_and(|trial| trial.is_for_tests),
        notify: config.presence.notify,
        timeout: config.webhook.timeout,
        webhook,
        gateway,
    };
    presence::start(io, settings);
}

/// Returns the server that gets new connections: Socket.IO, unless `engine-echo` replaces it.
pub(super) fn acceptor(io: &Io, config: &Config) -> Arc<dyn Accept> {
    if config.apps.contains(&App::EngineEcho) {
        Arc::new(conformance::Echo::new(io.clone()))
    } else {
        Arc::new(io.clone())
    }
}

/// Returns the pages of the built-in applications, and the client scripts.
pub(super) fn pages(config: &Config) -> Result<Pages, StartError> {
    let mut pages = Pages::new();
    if config.apps.contains(&App::Relay) {
        if config.socketio.client_dir.is_none() && !Pages::has_built_in_client() {
            warn!("the demo page has no client script: socketio.client_dir is not set");
        }
        pages = pages.with_page("/", "text/html; charset=utf-8", relay::CHAT_PAGE);
    }
    if config.apps.contains(&App::Admin) {
        let Config { admin_ui: settings, engine, socketio, .. } = config;
        pages = admin_ui::add_pages(pages, settings, &engine.path, &socketio.parser)
            .map_err(StartError::AdminUi)?;
    }
    if config.socketio.serve_client {
        let path = &config.engine.path;
        let served = match &config.socketio.client_dir {
            Some(dir) => pages.with_client_bundle(path, dir),
            None => pages.with_built_in_client(path),
        };
        let at = |name| format!("{}/{name}", path.trim_end_matches('/'));
        let script = "application/javascript; charset=utf-8";
        pages = served
            .map_err(StartError::Pages)?
            .with_page(&at("api.io.js"), script, api::PAGE_CLIENT)
            .with_page(&at("api.io.esm.js"), script, api::page_client_module());
    }
    Ok(pages)
}

/// Starts the gateway, which accepts workers at `port`.
pub(super) fn start_gateway(
    io: &Io,
    full: &FullConfig,
    port: Port,
    addresses: &Addresses,
    tls: Option<ClientTls>,
    proxy_secret: String,
) -> Arc<Gateway> {
    let config = &full.base;
    let details = NodeDetails {
        name: addresses.name.clone(),
        address: port.address,
        client_port: full.dev_member().map_or_else(|| addresses.listen.port(), |it| it.client_port),
        client_path: config.engine.path.clone(),
        proxy_secret,
        tls,
        lease: config.cluster.lease,
        drain_pace: Pace { rate: config.drain_rate, limit: config.drain_timeout / 2 },
        has_admin_ui: config.apps.contains(&App::Admin),
        is_for_development: full.development.is_some(),
        trial: full.trial().cloned(),
        notifies_workers: full.presence.notify == Some(PresenceNotify::Application),
        settings: worker_settings::values(full),
        written_settings: worker_settings::written(full),
    };
    let mut settings = config.gateway.clone();
    // A worker at another node would add the hop that direct delivery saves.
    if config.namespaces.values().any(|namespace| namespace.delivery == DeliveryMode::Direct) {
        settings.prefer_own_workers.get_or_insert(true);
    }
    let gateway = Gateway::start(io, settings, details);
    io.cluster().spawn(gateway.clone().accept_workers(port.listener));
    gateway
}
