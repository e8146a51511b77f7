//! The settings of the server.

use std::collections::HashMap;

use super::session_store::config::SessionConfig;
use crate::adapter::{DeliveryMode, RecoveryConfig};
use crate::limits::Rate;

/// The settings of the server.
#[derive(Clone, Debug)]
pub struct Settings {
    /// How long a client may stay connected without joining a namespace (`connectTimeout` in
    /// Socket.IO).
    pub connect_timeout: std::time::Duration,
    /// The delivery mode of namespaces, by name. Takes precedence over the mode that the
    /// application sets.
    pub delivery: HashMap<String, DeliveryMode>,
    /// Whether this node removes a dynamic namespace when its last socket on this node has left
    /// (`cleanupEmptyChildNamespaces` in Socket.IO).
    pub cleanup_empty_child_namespaces: bool,
    /// The connection state recovery of namespaces, by name. Takes precedence over the
    /// application.
    pub recovery: HashMap<String, RecoveryConfig>,
    pub session: SessionConfig,
    /// Whether clients of Engine.IO 3 can connect (`allowEIO3` in Socket.IO).
    pub allow_eio3: bool,
    /// How fast a client may send events, counted for each of its sockets. Without a rate, there
    /// is no limit.
    pub event_rate: Option<Rate>,
}
