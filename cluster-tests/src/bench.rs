//! The load generator: a thousand light clients in one thread that count every delivery.
//!
//! It works against any Socket.IO server that implements the relay application's events. Every
//! message carries its sender and number, so that lost, duplicate and reordered messages are
//! counted exactly. The servers' CPU time and memory come from `/proc`.

mod fleet;
mod frames;
mod histogram;
mod inbox;
mod link;
mod report;
mod scenarios;
mod track;
mod usage;

use std::time::Duration;

pub use report::{HEAD, Latency, Report, Row};
pub use scenarios::{SCENARIOS, run};

/// The servers under test and the size of the load.
#[derive(Debug, Clone)]
pub struct Plan {
    /// Where clients connect, `http://host:port` each.
    pub urls: Vec<String>,
    /// The server processes whose CPU time and memory are measured.
    pub pids: Vec<u32>,
    pub namespace: String,
    /// Whether all receivers must see one total order.
    pub one_order: bool,
    /// Overrides each scenario's default number of clients.
    pub clients: Option<usize>,
    /// Whether all clients start their handshakes in one instant.
    pub connect_at_once: bool,
    /// Overrides the deliveries a second of `room`, `dm`, `own`, `blend` and `ack`. Must not be 0.
    pub rate: Option<u32>,
    /// How long each scenario is measured.
    pub measured: Duration,
    /// How long each scenario runs before it is measured.
    pub warm_up: Duration,
    /// The minimum length of a message.
    pub payload_bytes: usize,
}
