//! The settings, the tokens and the uncommitted writes of sessions. `session/` builds the API for
//! applications on them.

pub(in crate::server) mod config;
pub(in crate::server) mod credentials;
pub(in crate::server) mod pending_session;
pub(in crate::server) mod pending_writes;
pub(in crate::server) mod session_results;
pub(in crate::server) mod sessions;
pub(in crate::server) mod token;
pub(in crate::server) mod total_limit;
