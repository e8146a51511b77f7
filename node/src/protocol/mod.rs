//! The protocols of clients, without I/O.

pub(crate) mod engineio;
pub mod socketio;
