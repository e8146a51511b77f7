//! The event `server_stats`: the numbers of one node.

use std::fs;
use std::sync::Mutex;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use serde::Serialize;
use tokio::time::Instant;

use super::ui_events::write_event;
use crate::metrics;
use crate::protocol::socketio::to_json;
use crate::server::Io;
use crate::util::lock::Lock as _;

/// The time between two events. The page takes a node for unhealthy after 10 s without one.
const INTERVAL: Duration = Duration::from_secs(2);

/// After a longer pause, the counts since the last event are dropped. The page would attribute
/// them all to one moment.
const LONGEST_PAUSE: Duration = Duration::from_secs(10);

/// Measures this node.
pub(super) struct ServerStats {
    name: String,
    hostname: String,
    started: Instant,
    last: Mutex<Option<(Instant, Totals)>>,
}

/// What this process has counted so far, and its current number of clients.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Totals {
    clients: u64,
    disconnections: u64,
    received_packets: u64,
    sent_packets: u64,
    received_bytes: u64,
    sent_bytes: u64,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct Stats<'a> {
    server_id: &'a str,
    hostname: &'a str,
    pid: u32,
    /// In seconds.
    uptime: f64,
    clients_count: u64,
    polling_clients_count: usize,
    aggregated_events: Vec<AggregatedEvent>,
    namespaces: Vec<NamespaceStats>,
}

/// How often something has happened since the last event.
#[derive(Debug, PartialEq, Eq, Serialize)]
struct AggregatedEvent {
    /// In milliseconds since the Unix epoch.
    timestamp: u64,
    #[serde(rename = "type")]
    kind: &'static str,
    count: u64,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct NamespaceStats {
    name: String,
    sockets_count: usize,
}

impl ServerStats {
    /// `name` identifies this node in the cluster.
    pub(super) fn new(name: &str) -> Self {
        let hostname = fs::read_to_string("/proc/sys/kernel/hostname");
        let hostname = hostname.map_or_else(|_| name.to_owned(), |name| name.trim().to_owned());
        Self { name: name.to_owned(), hostname, started: Instant::now(), last: Mutex::default() }
    }

    /// Returns the event if the last one was [`INTERVAL`] ago, or if `is_wanted`.
    pub(super) fn next_event(&self, io: &Io, is_wanted: bool) -> Option<String> {
        let mut last = self.last.locked();
        let now = Instant::now();
        let since_last = last.map(|(time, _)| now.saturating_duration_since(time));
        if !is_wanted && since_last.is_some_and(|pause| pause < INTERVAL) {
            return None;
        }
        let totals = Totals::measure(io);
        let before = last.replace((now, totals)).map(|(_, before)| before);
        let before = before.filter(|_| since_last.is_some_and(|pause| pause < LONGEST_PAUSE));
        drop(last);
        let namespaces = io.namespaces().into_iter().map(|namespace| NamespaceStats {
            name: namespace.name().to_owned(),
            sockets_count: namespace.local_count(),
        });
        let since_epoch = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        let timestamp = since_epoch.as_millis() as u64;
        let stats = Stats {
            server_id: &self.name,
            hostname: &self.hostname,
            pid: std::process::id(),
            uptime: self.started.elapsed().as_secs_f64(),
            clients_count: totals.clients,
            polling_clients_count: io.polling_clients_count(),
            aggregated_events: totals.since(&before.unwrap_or(totals), timestamp),
            namespaces: namespaces.collect(),
        };
        let stats = to_json(&stats).expect("texts and numbers are JSON");
        Some(write_event("server_stats", &[stats]))
    }
}

impl Totals {
    fn measure(io: &Io) -> Self {
        let counters = metrics::counters();
        let closed = counters.iter().filter(|c| c.name == "flotilla_connections_closed_total");
        Self {
            clients: io.clients_count() as u64,
            disconnections: closed.map(|counter| counter.value).sum(),
            received_packets: metrics::PACKETS_RECEIVED.total(),
            sent_packets: metrics::PACKETS_SENT.total(),
            received_bytes: metrics::RECEIVED_BYTES.total(),
            sent_bytes: metrics::SENT_BYTES.total(),
        }
    }

    /// Returns what has happened since `before`, with the names of the protocol.
    fn since(&self, before: &Self, timestamp: u64) -> Vec<AggregatedEvent> {
        // Each client that has come is still here or has left.
        let clients = |totals: &Self| totals.clients + totals.disconnections;
        let counts = [
            ("rawConnection", clients(self), clients(before)),
            ("rawDisconnection", self.disconnections, before.disconnections),
            ("packetsIn", self.received_packets, before.received_packets),
            ("packetsOut", self.sent_packets, before.sent_packets),
            ("bytesIn", self.received_bytes, before.received_bytes),
            ("bytesOut", self.sent_bytes, before.sent_bytes),
        ];
        let counts = counts.map(|(kind, now, before)| (kind, now.saturating_sub(before)));
        let happened = counts.into_iter().filter(|(_, count)| *count > 0);
        happened.map(|(kind, count)| AggregatedEvent { timestamp, kind, count }).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn events_are_counted_since_the_last_time() {
        let before = Totals { clients: 5, disconnections: 2, sent_bytes: 10, ..Totals::default() };
        assert!(before.since(&before, 7).is_empty());
        let after = Totals { clients: 4, disconnections: 5, sent_bytes: 30, ..Totals::default() };
        let counted = after.since(&before, 7).into_iter().map(|event| (event.kind, event.count));
        let wanted = [("rawConnection", 2), ("rawDisconnection", 3), ("bytesOut", 20)];
        assert_eq!(counted.collect::<Vec<_>>(), wanted);
    }
}
