//! Gives each part of a node its settings. The simulation builds raft, the adapter and the server
//! with the same calls.

use std::sync::Arc;

use crate::adapter::backbone::Backbone;
use crate::adapter::{AdapterSettings, Encoder, OutboxLimits};
use crate::config::{App, Config, FullConfig, OutboxConfig};
use crate::net::Dialer;
use crate::raft::{Options, ParcelSettings, SessionLimit, Threads};
use crate::server::auth::Tokens;
use crate::server::{Io, Settings};
use crate::state::{PresenceRooms, SessionKeys};
use crate::transport::TransportSettings;
use crate::util::limits::Rate;

/// `bound` is the address of the port for other nodes.
pub fn raft_options(config: &Config, bound: String, dialer: Dialer) -> Options {
    Options {
        raft: config.raft.clone(),
        cluster: config.cluster.clone(),
        name: config.node.name.clone(),
        version: env!("CARGO_PKG_VERSION").to_owned(),
        address: config.cluster.advertise.clone().unwrap_or(bound),
        data_dir: config.data_dir.clone(),
        dialer,
        threads: Threads::Own,
        disk: None,
        session_keys: SessionKeys::new(config.session.index.iter().cloned()),
        session_limit: SessionLimit {
            max_total_bytes: config.session.max_total_bytes,
            // With `session.required`, even an empty session is a permission to connect.
            ends_empty: !config.session.required,
        },
        parcels: ParcelSettings::default(),
        clock: None,
    }
}

pub fn adapter_settings(config: &FullConfig) -> AdapterSettings {
    AdapterSettings {
        encoder: Encoder::new(config.base.socketio.parser.parser()),
        packet_limits: config.base.socketio.packet_limits(),
        presence_rooms: PresenceRooms::new(&config.presence.rooms),
        listed_events: config.metrics.events.clone(),
    }
}

pub fn new_server(backbone: &Backbone, full: &FullConfig) -> Io {
    let config = &full.base;
    let delivery =
        config.namespaces.iter().map(|(name, namespace)| (name.clone(), namespace.delivery));
    let recovery = config
        .namespaces
        .iter()
        .filter_map(|(name, namespace)| Some((name.clone(), namespace.recovery?)));
    let tokens = full.auth.is_on().then(|| {
        let tokens = Tokens::new(full.auth.clone(), config.apps.contains(&App::Admin));
        Arc::new(tokens.with_clock(backbone.raft.calendar()).optional(full.are_tokens_optional()))
    });
    let settings = Settings {
        connect_timeout: config.socketio.connect_timeout,
        delivery: delivery.collect(),
        recovery: recovery.collect(),
        shared_recovery: full.recovery,
        tokens,
        publish_rules: full.publish_rules(),
        session: config.session.clone(),
        cleanup_empty_child_namespaces: config.socketio.cleanup_empty_child_namespaces,
        allow_eio3: config.engine.allow_eio3,
        event_rate: config.limits.event_rate.map(Rate::per_second),
    };
    Io::new(backbone.cluster.clone(), settings)
}

/// `proxy_secret` is `None` on a node without workers.
pub(super) fn transport_settings(
    config: &Config,
    proxy_secret: Option<String>,
) -> TransportSettings {
    let OutboxConfig { max_bytes, max_packets, policy, .. } = config.outbox;
    TransportSettings {
        engine: config.engine.clone(),
        outbox: OutboxLimits { max_bytes, max_packets, policy },
        keep_alive: config.listen.keep_alive,
        rates: config.limits,
        proxy_protocol: config.listen.proxy_protocol.clone(),
        proxy_secret,
    }
}
