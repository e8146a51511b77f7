//! The keys of the sections `[listen]` and `[admin]` beyond the address.
//!
//! The manual shows `ListenConfig { address }` and `AdminConfig { address }` as literals. So the
//! other keys have types of their own.

use std::time::Duration;

use serde::Deserialize;

use super::admin_token::AdminToken;
use crate::net::ListenTls;
use crate::transport::KEEP_ALIVE;

/// The settings of the client port, beyond its address.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct ListenOptions {
    /// How long an HTTP connection may be idle between two requests.
    #[serde(with = "humantime_serde")]
    pub keep_alive: Duration,
    /// The certificate for clients. Without it, clients connect by `http` and `ws`.
    pub tls: Option<ListenTls>,
}

impl Default for ListenOptions {
    fn default() -> Self {
        Self { keep_alive: KEEP_ALIVE, tls: None }
    }
}

/// The settings of the admin port, beyond its address.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct AdminOptions {
    /// Requests that change something must carry this token.
    pub token: Option<AdminToken>,
}
