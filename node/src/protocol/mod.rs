//! The protocols of clients, without I/O.

pub mod engineio;
pub mod socketio;
