//! What a node keeps for sessions: their settings, their tokens and the uncommitted writes.
//! `session/` builds the calls of applications on this.

pub(in crate::server) mod config;
pub(in crate::server) mod credentials;
pub(in crate::server) mod pending_session;
pub(in crate::server) mod pending_writes;
pub(in crate::server) mod session_results;
pub(in crate::server) mod sessions;
pub(in crate::server) mod token;
