//! The sections of the settings that several parts of the node read.

use std::time::Duration;

use serde::Deserialize;

use super::PresenceNotify;
use crate::server::Secret;

/// The section `[metrics]`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct MetricsConfig {
    /// The names of events that get series of their own.
    pub events: Vec<String>,
}

/// The section `[presence]`.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct PresenceConfig {
    /// The rooms with presence: names, and prefixes that end in `*`.
    pub rooms: Vec<String>,
    /// The keys of a member's session that watchers see.
    pub keys: Vec<String>,
    /// How long a user stays a member after a socket has ended.
    #[serde(with = "humantime_serde")]
    pub grace: Duration,
    pub notify: Option<PresenceNotify>,
}

impl Default for PresenceConfig {
    fn default() -> Self {
        Self { rooms: Vec::new(), keys: Vec::new(), grace: Duration::from_secs(10), notify: None }
    }
}

/// The section `[webhook]`.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct WebhookConfig {
    pub url: Option<String>,
    /// Each secret signs every request.
    pub secrets: Vec<Secret>,
    /// The events of clients that go to the backend.
    pub events: Vec<String>,
    /// How long the backend, or a handler of presence, may take for one request.
    #[serde(with = "humantime_serde")]
    pub timeout: Duration,
    /// How many requests for events of clients this node has open at once.
    pub max_requests: usize,
}

impl Default for WebhookConfig {
    fn default() -> Self {
        Self {
            url: None,
            secrets: Vec::new(),
            events: Vec::new(),
            timeout: Duration::from_secs(10),
            max_requests: 32,
        }
    }
}

/// The section `[publish]`.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct PublishConfig {
    /// The events that clients may send to each other.
    pub events: Vec<String>,
    /// The rooms whose members may publish: names, and prefixes that end in `*`.
    pub rooms: Vec<String>,
    /// The keys of the sender's session that recipients see.
    pub keys: Vec<String>,
    /// How many events one socket may publish in a second.
    pub rate: usize,
}

impl Default for PublishConfig {
    fn default() -> Self {
        Self { events: Vec::new(), rooms: Vec::new(), keys: Vec::new(), rate: 30 }
    }
}
