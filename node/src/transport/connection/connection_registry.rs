//! Finds the running connection of a sid.

use std::num::NonZeroUsize;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};

use hashbrown::HashMap;
use http::{HeaderMap, HeaderValue};
use tokio::sync::mpsc;
use tokio::time::Instant;
use tracing::debug;

use super::end_turns::EndTurns;
use crate::adapter::{Outbox, OutboxSize};
use crate::protocol::engineio::{EngineConfig, Revision, ServerCause, Sid, TransportKind};
use crate::transport::polling::PollingCommand;
use crate::transport::shutdown::ShutdownPhases;
use crate::util::limits::{Rate, RateUsage};
use crate::util::lock::Lock as _;

/// How other tasks reach a connection.
#[derive(Clone)]
pub(crate) struct ConnectionHandle {
    pub(crate) outbox: Arc<Outbox>,
    /// Passes HTTP requests to the connection. `None` once the connection is a WebSocket.
    pub(crate) commands: Option<mpsc::Sender<PollingCommand>>,
    /// `None` without workers, and once the connection is a WebSocket.
    pub(crate) terms: Option<Arc<ConnectionTerms>>,
}

/// What the application has decided at the handshake, for the connection's later requests.
pub(crate) struct ConnectionTerms {
    pub(crate) config: Arc<EngineConfig>,
    /// The application's CORS headers. `None` if the settings give them.
    pub(crate) cors: Option<HeaderMap>,
    /// An origin that `engine.check_origin` accepts only because the application allows it.
    pub(crate) foreign_origin: Option<HeaderValue>,
}

/// The connections of this node, in shards so that threads rarely wait for one another.
pub(crate) struct Connections {
    shards: [Mutex<HashMap<Sid, ConnectionHandle>>; SHARDS],
    /// The outboxes of WebSockets that have ended, and still write their last packets.
    flushing: Mutex<HashMap<Sid, ConnectionHandle>>,
    count: AtomicUsize,
    opened: AtomicUsize,
    reported_closes: Mutex<RateUsage>,
    end_turns: EndTurns,
    pub(in crate::transport) phases: ShutdownPhases,
}

const SHARDS: usize = 16;

/// How many closes in a second are logged at level `info`. One broadcast can overflow thousands of
/// outboxes.
const REPORTED_CLOSES: NonZeroUsize = NonZeroUsize::new(10).expect("it is not zero");

impl Connections {
    pub(crate) fn new(phases: ShutdownPhases) -> Self {
        let shards = std::array::from_fn(|_| Mutex::default());
        Self {
            shards,
            flushing: Mutex::default(),
            count: AtomicUsize::new(0),
            opened: AtomicUsize::new(0),
            reported_closes: Mutex::default(),
            end_turns: EndTurns::new(),
            phases,
        }
    }

    /// Adds a connection. It can be found until the guard unregisters it or is dropped. It counts
    /// towards [`len`](Self::len) until the guard is dropped.
    pub(crate) fn register(self: &Arc<Self>, sid: Sid, handle: ConnectionHandle) -> RegistryGuard {
        handle.outbox.set_number(self.opened.fetch_add(1, Ordering::Relaxed));
        let previous = self.shard(sid).insert(sid, handle);
        assert!(previous.is_none(), "sids are unique: they have 72 random bits");
        self.count.fetch_add(1, Ordering::Relaxed);
        RegistryGuard { connections: Arc::clone(self), sid }
    }

    pub(crate) fn get(&self, sid: Sid) -> Option<ConnectionHandle> {
        self.shard(sid).get(&sid).cloned()
    }

    /// The transport and the protocol revision of a connection of this node.
    pub(crate) fn transport_of(&self, sid: &str) -> Option<(TransportKind, Revision)> {
        let handle = self.get(Sid::parse(sid)?)?;
        let is_polling = handle.commands.is_some();
        let kind = if is_polling { TransportKind::Polling } else { TransportKind::WebSocket };
        Some((kind, handle.outbox.revision()))
    }

    pub(crate) fn len(&self) -> usize {
        self.count.load(Ordering::Relaxed)
    }

    /// How many connections were ever registered.
    pub(crate) fn opened(&self) -> usize {
        self.opened.load(Ordering::Relaxed)
    }

    /// The sum of [`Outbox::charge`].
    pub(crate) fn charge(&self) -> usize {
        self.outboxes_with_sids().iter().map(|(_sid, outbox)| outbox.charge()).sum()
    }

    /// The size of all outboxes together, and the number of bytes in the fullest one.
    pub(crate) fn outbox_sizes(&self) -> (OutboxSize, usize) {
        let (mut sum, mut largest) = (OutboxSize::default(), 0);
        for shard in &self.shards {
            for handle in shard.locked().values() {
                let OutboxSize { bytes, packets } = handle.outbox.size();
                sum.bytes += bytes;
                sum.packets += packets;
                largest = largest.max(bytes);
            }
        }
        (sum, largest)
    }

    /// The outboxes of all connections.
    pub(in crate::transport) fn outboxes(&self) -> Vec<Arc<Outbox>> {
        let outboxes = |shard: &Mutex<HashMap<Sid, ConnectionHandle>>| -> Vec<_> {
            shard.locked().values().map(|handle| Arc::clone(&handle.outbox)).collect()
        };
        self.shards.iter().flat_map(outboxes).collect()
    }

    /// The outboxes of all connections, each with its sid. Includes the outboxes in `flushing`.
    pub(in crate::transport) fn outboxes_with_sids(&self) -> Vec<(Sid, Arc<Outbox>)> {
        let outboxes = |shard: &Mutex<HashMap<Sid, ConnectionHandle>>| -> Vec<_> {
            shard.locked().iter().map(|(sid, handle)| (*sid, Arc::clone(&handle.outbox))).collect()
        };
        self.shards.iter().chain([&self.flushing]).flat_map(outboxes).collect()
    }

    /// The number of connections that use polling.
    pub(crate) fn polling_count(&self) -> usize {
        let count = |shard: &Mutex<HashMap<Sid, ConnectionHandle>>| {
            shard.locked().values().filter(|handle| handle.commands.is_some()).count()
        };
        self.shards.iter().map(count).sum()
    }

    /// Whether any connection uses polling.
    pub(crate) fn has_polling(&self) -> bool {
        self.shards
            .iter()
            .any(|shard| shard.locked().values().any(|handle| handle.commands.is_some()))
    }

    /// Ends every connection after its queued packets are sent.
    pub(crate) fn close_all(&self, cause: ServerCause) {
        self.for_each(|outbox| outbox.close_because(cause));
    }

    /// Asks every connection to end as soon as its client has all its acks.
    pub(crate) fn drain_all(&self) {
        self.phases.start_draining();
        self.for_each(Outbox::end_when_answered);
    }

    fn for_each(&self, visit: impl Fn(&Outbox)) {
        // `visit` wakes tasks, which may use this registry. So no shard may be locked here.
        for outbox in self.outboxes() {
            visit(&outbox);
        }
    }

    fn shard(&self, sid: Sid) -> MutexGuard<'_, HashMap<Sid, ConnectionHandle>> {
        // The last character of a sid is random.
        self.shards[usize::from(sid.as_bytes()[Sid::LEN - 1]) % SHARDS].locked()
    }
}

/// Keeps a connection in the registry. The connection's task owns this guard, so the connection is
/// removed however the task ends.
pub(crate) struct RegistryGuard {
    connections: Arc<Connections>,
    sid: Sid,
}

impl RegistryGuard {
    pub(crate) fn sid(&self) -> Sid {
        self.sid
    }

    pub(crate) fn phases(&self) -> ShutdownPhases {
        self.connections.phases.clone()
    }

    pub(super) fn end_turns(&self) -> &EndTurns {
        &self.connections.end_turns
    }

    /// Counts a close for the log at level `info`. Returns false if there are too many.
    pub(super) fn may_report_close(&self, now: Instant) -> bool {
        let usage = self.connections.reported_closes.lock();
        usage.expect("nothing panics while it counts").admit(Rate::per_second(REPORTED_CLOSES), now)
    }

    /// Refuses requests to this connection from now on.
    pub(crate) fn stop_polling(&self) {
        let take = |handle: &mut ConnectionHandle| (handle.commands.take(), handle.terms.take());
        let taken = self.connections.shard(self.sid).get_mut(&self.sid).map(take);
        drop(taken);
    }

    /// Removes the connection, so that requests cannot find it any more.
    pub(crate) fn unregister(&self) {
        let handle = self.connections.shard(self.sid).remove(&self.sid);
        drop(handle);
    }

    /// Removes the connection. If packets wait in `outbox`, the memory limit still finds it, until
    /// the result is dropped.
    pub(super) fn into_flushing(self, outbox: &Arc<Outbox>) -> Option<FlushingGuard> {
        if outbox.size().bytes == 0 {
            return None;
        }
        let handle = ConnectionHandle { outbox: Arc::clone(outbox), commands: None, terms: None };
        self.connections.flushing.locked().insert(self.sid, handle);
        Some(FlushingGuard { connections: Arc::clone(&self.connections), sid: self.sid })
    }
}

impl Drop for RegistryGuard {
    fn drop(&mut self) {
        self.unregister();
        self.connections.count.fetch_sub(1, Ordering::Relaxed);
    }
}

/// Keeps an outbox in `Connections::flushing`.
pub(super) struct FlushingGuard {
    connections: Arc<Connections>,
    sid: Sid,
}

impl Drop for FlushingGuard {
    fn drop(&mut self) {
        self.connections.flushing.locked().remove(&self.sid);
    }
}

/// Disconnects the clients with the fullest outboxes, until these outboxes held more than `excess`
/// bytes. Returns the number of clients.
///
/// A broadcast counts in each recipient's outbox, so this may free less memory than `excess`. The
/// next check then disconnects more clients.
pub(crate) fn disconnect_fullest(connections: &Connections, excess: usize) -> usize {
    let mut outboxes: Vec<_> = connections
        .outboxes_with_sids()
        .into_iter()
        .map(|(sid, outbox)| (outbox.share_of_total(), sid, outbox))
        .filter(|(bytes, ..)| *bytes > 0)
        .collect();
    outboxes.sort_unstable_by_key(|(bytes, ..)| std::cmp::Reverse(*bytes));
    let (mut clients, mut freed) = (0, 0);
    for (bytes, sid, outbox) in outboxes {
        if freed > excess {
            break;
        }
        debug!(%sid, bytes, "outbox.max_total_bytes exceeded, disconnecting this client");
        outbox.close_slow_consumer();
        clients += 1;
        freed += bytes;
    }
    clients
}

#[cfg(test)]
mod tests {
    use tokio_util::sync::CancellationToken;

    use super::*;
    use crate::adapter::{Encoded, OutboxLimits};
    use crate::protocol::engineio::CloseReason;

    #[test]
    fn fullest_outboxes_go_first_and_no_more_than_needed() {
        let connections =
            Arc::new(Connections::new(ShutdownPhases::new(&CancellationToken::new())));
        let outboxes = [10, 4_000, 0, 3_000, 1_000].map(|bytes| {
            let outbox = Arc::new(Outbox::new(OutboxLimits::default()));
            if bytes > 0 {
                outbox.push(Encoded::engine_text(&"4".repeat(bytes)));
            }
            outbox
        });
        let mut registrations = Vec::new();
        for (n, outbox) in (0..).zip(&outboxes) {
            let handle = ConnectionHandle { outbox: outbox.clone(), commands: None, terms: None };
            registrations.push(connections.register(Sid::new(1, [n; 9]), handle));
        }
        assert_eq!(disconnect_fullest(&connections, 5_000), 2);
        let slow = Some(CloseReason::SlowConsumer);
        assert_eq!(
            outboxes.each_ref().map(|outbox| outbox.closing()),
            [None, slow, None, slow, None]
        );
        assert_eq!(outboxes[1].size().bytes, 0, "its queued packets are dropped");
    }

    #[test]
    fn packet_counts_once_and_until_its_last_recipient_has_it() {
        // Other tests encode packets at the same time, but none as large.
        const LARGE: usize = 64 << 20;
        let before = Encoded::bytes_in_memory();
        let packet = Encoded::engine_text(&"4".repeat(LARGE));
        let other = packet.clone();
        drop(packet);
        let is_counted = || Encoded::bytes_in_memory() > before + LARGE / 2;
        assert!(is_counted());
        drop(other);
        assert!(!is_counted());
    }
}
