//! Tests the server API.

mod ack_order;
mod api;
mod arguments;
mod cluster;
mod compiler_messages;
mod conn;
mod direct;
mod drops;
mod dynamic;
mod extractors;
mod handlers;
mod leave_all;
mod listeners;
mod main_namespace;
mod presence;
mod recovery;
mod refusals;
mod remote;
mod rooms;
mod server_side;
mod session_layer;
mod sessions;
mod short_forms;
mod test_client;
