//! Types that refer to no server, namespace or socket object. The objects are built from them.

pub(super) mod connect_error;
pub(super) mod connect_gate;
pub(crate) mod error;
pub(super) mod event_values;
pub(super) mod gone_socket;
pub(super) mod handler_calls;
pub(super) mod handshake_details;
pub(super) mod listeners;
pub(super) mod parent_rule;
pub(super) mod presence;
pub(super) mod publish_rules;
pub(crate) mod rejection;
pub(super) mod server_settings;
pub(super) mod session_store;
pub(super) mod socketio2_clients;
pub(super) mod token_refusals;
