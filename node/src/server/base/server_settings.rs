//! The settings of the server.

use std::collections::HashMap;
use std::sync::Arc;

use super::publish_rules::PublishRules;
use super::session_store::config::SessionConfig;
use crate::adapter::{DeliveryMode, RecoveryConfig};
use crate::server::auth::Tokens;
use crate::util::limits::Rate;

/// The settings of the server.
pub(crate) struct Settings {
    /// How long a client may stay connected without joining a namespace (`connectTimeout` in
    /// Socket.IO).
    pub(crate) connect_timeout: std::time::Duration,
    /// The delivery mode of namespaces, by name. Takes precedence over the mode that the
    /// application sets.
    pub(crate) delivery: HashMap<String, DeliveryMode>,
    /// Whether this node removes a dynamic namespace when its last socket on this node has left
    /// (`cleanupEmptyChildNamespaces` in Socket.IO).
    pub(crate) cleanup_empty_child_namespaces: bool,
    /// The connection state recovery of namespaces, by name. Takes precedence over the
    /// application.
    pub(crate) recovery: HashMap<String, RecoveryConfig>,
    /// The setting `[recovery]`, for all other namespaces with replicated delivery.
    pub(crate) shared_recovery: Option<RecoveryConfig>,
    /// `None` if `auth.namespaces` is empty.
    pub(crate) tokens: Option<Arc<Tokens>>,
    /// `None` if clients cannot publish.
    pub(crate) publish_rules: Option<PublishRules>,
    pub(crate) session: SessionConfig,
    /// Whether clients of Engine.IO 3 can connect (`allowEIO3` in Socket.IO).
    pub(crate) allow_eio3: bool,
    /// How fast a client may send events, counted for each of its sockets. Without a rate, there
    /// is no limit.
    pub(crate) event_rate: Option<Rate>,
}
