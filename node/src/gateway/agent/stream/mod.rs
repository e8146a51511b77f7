//! Accepts a worker, and reads and writes its WebSocket.

pub(super) mod metered_stream;
pub(super) mod option_check;
pub(super) mod worker_port;
pub(super) mod worker_stream;
