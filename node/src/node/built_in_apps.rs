//! Sets up the built-in applications that the setting `apps` names, and the static pages.

use std::sync::Arc;

use tracing::warn;

use super::ports::{Addresses, Port};
use super::start_error::StartError;
use crate::apps::gateway::{Gateway, NodeDetails};
use crate::apps::{admin_ui, api, conformance, relay};
use crate::config::{App, Config};
use crate::net::ClientTls;
use crate::server::Io;
use crate::transport::{Accept, Pages};

/// Registers the namespaces and handlers of the built-in applications.
pub(super) fn register(io: &Io, config: &Config, addresses: &Addresses) {
    if config.apps.contains(&App::Relay) {
        relay::register(io);
        relay::demo::register(io, addresses.listen);
    }
    if config.apps.contains(&App::Conformance) {
        conformance::register(io);
    }
    if config.apps.contains(&App::Admin) {
        admin_ui::register(io, &config.admin_ui, &config.node.name);
    }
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
        let api_client = format!("{}/api.io.js", path.trim_end_matches('/'));
        let script = "application/javascript; charset=utf-8";
        pages = served.map_err(StartError::Pages)?.with_page(&api_client, script, api::PAGE_CLIENT);
    }
    Ok(pages)
}

/// Starts the gateway, which accepts workers at `port`.
pub(super) fn start_gateway(
    io: &Io,
    config: &Config,
    port: Port,
    addresses: &Addresses,
    tls: Option<ClientTls>,
) -> Arc<Gateway> {
    let details = NodeDetails {
        name: addresses.name.clone(),
        address: port.address,
        client_port: addresses.listen.port(),
        client_path: config.engine.path.clone(),
        tls,
    };
    Gateway::start(io, config.gateway.clone(), details, port.listener)
}
