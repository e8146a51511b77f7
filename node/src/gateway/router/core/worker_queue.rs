//! The connections and unhandled items of a worker.

use std::collections::{BTreeSet, VecDeque};
use std::mem::take;

use super::Item;
use crate::gateway::GatewayConfig;
use crate::gateway::protocol::{ConnectionNumber, FIRST_SLOT, RouterSlot, SocketNumber};

/// Clients fill the queue of a busy worker up to the limits. So questions may fill it to this
/// multiple of the limits.
const QUESTION_FACTOR: usize = 4;

/// A worker with this many unhandled handshakes and connects gets no more of them. So the events of
/// its clients do not wait behind thousands of new ones. Middleware that waits counts as handled.
const MAX_CONNECTS: usize = 256;

/// Names a worker within one router.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct WorkerId(pub(crate) u64);

impl WorkerId {
    /// Names no worker.
    pub(crate) const NONE: Self = Self(0);
}

/// An item with its connection. Questions, `Outbox`, `Drained` and `Released` have none.
pub(crate) type QueuedItem = (Option<ConnectionNumber>, Item);

#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum Availability {
    #[default]
    Available,
    /// The worker's node is out of reach. The worker keeps its clients, but gets no new ones.
    Unreachable,
    /// The worker gets no more clients and events. This is final.
    Draining,
}

#[derive(Default)]
pub(crate) struct WorkerQueue {
    /// The slot that the worker's agent has given to this router.
    pub(crate) slot: RouterSlot,
    /// Whether the agent is on another node.
    pub(crate) is_remote: bool,
    /// The worker has begun to close its connections, or its link is moving.
    pub(crate) is_leaving: bool,
    availability: Availability,
    pub(crate) connections: BTreeSet<ConnectionNumber>,
    /// How many the worker has from other nodes, once its agent has reported that.
    pub(crate) other_connections: Option<usize>,
    /// The connections to resume when the queue is no longer full.
    pub(crate) paused: BTreeSet<ConnectionNumber>,
    unsent: VecDeque<QueuedItem>,
    /// One entry for each frame that is sent and not done.
    sent: VecDeque<QueuedItem>,
    /// The size of the items in `unsent` and `sent`.
    bytes: usize,
    sent_bytes: usize,
    /// How many of the items in `unsent` and `sent` are connects.
    connects: usize,
    /// How many are reports of outboxes. One broadcast can cause thousands, and they must not pause
    /// clients. At most one for each watched socket is unsent.
    reports: usize,
}

impl WorkerQueue {
    pub(crate) fn new(slot: RouterSlot) -> Self {
        Self { slot, is_remote: slot != FIRST_SLOT, ..Self::default() }
    }

    pub(crate) fn is_draining(&self) -> bool {
        self.availability == Availability::Draining
    }

    pub(crate) fn start_draining(&mut self) {
        self.availability = Availability::Draining;
    }

    /// Returns whether the availability of the worker has changed.
    pub(crate) fn set_reachable(&mut self, is_reachable: bool) -> bool {
        self.availability = match self.availability {
            Availability::Available if !is_reachable => Availability::Unreachable,
            Availability::Unreachable if is_reachable => Availability::Available,
            _ => return false,
        };
        true
    }

    /// The number of items that the worker has not handled.
    pub(crate) fn pending(&self) -> usize {
        self.unsent.len() + self.sent.len()
    }

    /// The number of items that count towards `gateway.max_pending_frames`.
    fn limited_items(&self) -> usize {
        self.pending() - self.reports
    }

    pub(crate) fn has_unsent(&self) -> bool {
        !self.unsent.is_empty()
    }

    pub(crate) fn is_full(&self, config: &GatewayConfig) -> bool {
        self.limited_items() >= config.max_pending_frames || self.bytes >= config.max_pending_bytes
    }

    /// Whether the worker takes clients, now or when it has caught up.
    pub(crate) fn is_available(&self) -> bool {
        self.availability == Availability::Available
    }

    pub(crate) fn stays(&self) -> bool {
        self.is_available() && !self.is_leaving
    }

    pub(crate) fn takes_clients(&self, config: &GatewayConfig) -> bool {
        self.is_available() && !self.is_full(config)
    }

    /// Whether new connections must wait, although the worker takes clients.
    pub(crate) fn is_crowded(&self) -> bool {
        self.connects >= MAX_CONNECTS
    }

    /// Each admitted handshake causes two more connects, so handshakes get only half of the room.
    pub(super) fn room_for_requests(&self) -> usize {
        (MAX_CONNECTS / 2).saturating_sub(self.connects)
    }

    pub(crate) fn takes_questions(&self, config: &GatewayConfig) -> bool {
        self.limited_items() / QUESTION_FACTOR < config.max_pending_frames
            && self.bytes / QUESTION_FACTOR < config.max_pending_bytes
    }

    pub(crate) fn push(&mut self, connection: Option<ConnectionNumber>, item: Item) {
        self.bytes += item.bytes();
        self.connects += usize::from(item.is_connect());
        self.reports += usize::from(matches!(item, Item::Outbox(_)));
        self.unsent.push_back((connection, item));
    }

    /// Takes the next item, unless the sent ones have reached a limit. If the item becomes a
    /// frame, the caller must pass it to [`push_sent`](Self::push_sent).
    pub(crate) fn pop_unsent(&mut self, config: &GatewayConfig) -> Option<QueuedItem> {
        let may_send = self.sent.len() < config.max_pending_frames
            && self.sent_bytes < config.max_pending_bytes;
        let next = if may_send { self.unsent.pop_front() } else { None };
        next.inspect(|(_, item)| {
            self.bytes -= item.bytes();
            self.connects -= usize::from(item.is_connect());
            self.reports -= usize::from(matches!(item, Item::Outbox(_)));
        })
    }

    pub(crate) fn push_sent(&mut self, connection: Option<ConnectionNumber>, item: Item) {
        let bytes = item.bytes();
        self.bytes += bytes;
        self.sent_bytes += bytes;
        self.connects += usize::from(item.is_connect());
        self.reports += usize::from(matches!(item, Item::Outbox(_)));
        self.sent.push_back((connection, item));
    }

    pub(crate) fn sent(&self) -> &VecDeque<QueuedItem> {
        &self.sent
    }

    /// For the worker's next agent. Omits the connections whose `closed` is sent, because that
    /// agent would never see their end.
    pub(crate) fn export_connections(&self) -> BTreeSet<ConnectionNumber> {
        let closes = self.sent.iter().filter(|(_, item)| matches!(item, Item::Closed(_)));
        let closed = closes.filter_map(|(number, _)| *number).collect();
        self.connections.difference(&closed).map(|number| number.with_slot(self.slot)).collect()
    }

    pub(crate) fn sent_mut(&mut self) -> impl Iterator<Item = &mut Item> {
        self.sent.iter_mut().map(|(_, item)| item)
    }

    pub(crate) fn unsent(&self) -> impl Iterator<Item = &Item> {
        self.unsent.iter().map(|(_, item)| item)
    }

    /// Takes the oldest sent item, which the worker has now handled.
    pub(crate) fn pop_done(&mut self) -> Option<QueuedItem> {
        let (connection, item) = self.sent.pop_front()?;
        self.bytes -= item.bytes();
        self.sent_bytes -= item.bytes();
        self.connects -= usize::from(item.is_connect());
        self.reports -= usize::from(matches!(item, Item::Outbox(_)));
        Some((connection, item))
    }

    /// Returns the number of removed events. Only [`take_items`](Self::take_items) may follow.
    pub(crate) fn retain_sent_events(&mut self, keeps: impl Fn(SocketNumber) -> bool) -> usize {
        let before = self.sent.len();
        self.sent
            .retain(|(_, item)| !matches!(item, Item::Event { socket, .. } if !keeps(*socket)));
        before - self.sent.len()
    }

    /// Takes all items, the oldest first.
    pub(crate) fn take_items(&mut self) -> impl DoubleEndedIterator<Item = QueuedItem> {
        (self.bytes, self.sent_bytes, self.connects) = (0, 0, 0);
        self.reports = 0;
        take(&mut self.sent).into_iter().chain(take(&mut self.unsent))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn one_frame() -> GatewayConfig {
        GatewayConfig { max_pending_frames: 1, ..GatewayConfig::default() }
    }

    #[test]
    fn item_without_a_frame_leaves_no_bytes_behind() {
        let config = GatewayConfig { max_pending_bytes: 10, ..GatewayConfig::default() };
        let mut queue = WorkerQueue::default();
        let socket = SocketNumber(1024);
        queue.push(None, Item::Connect(socket, super::super::Stage::Admitting, 10));
        assert!(queue.is_full(&config));
        assert!(queue.pop_unsent(&config).is_some() && !queue.is_full(&config));
    }

    #[test]
    fn worker_is_crowded_until_it_has_handled_a_connect() {
        let (mut queue, config) = (WorkerQueue::default(), GatewayConfig::default());
        (0..MAX_CONNECTS).for_each(|_| queue.push(None, Item::Upgraded));
        assert!(!queue.is_crowded());
        drop(queue.take_items());
        let connected = || Item::Connected(SocketNumber(1024));
        (0..MAX_CONNECTS).for_each(|_| queue.push(None, connected()));
        let (connection, item) = queue.pop_unsent(&config).unwrap();
        queue.push_sent(connection, item);
        assert!(queue.is_crowded() && queue.takes_clients(&config));
        queue.pop_done();
        assert!(!queue.is_crowded());
    }

    #[test]
    fn reports_of_outboxes_do_not_fill_the_queue() {
        let mut queue = WorkerQueue::default();
        let config = one_frame();
        (0..9).for_each(|_| queue.push(None, Item::Outbox(SocketNumber(1024))));
        let (connection, item) = queue.pop_unsent(&config).unwrap();
        queue.push_sent(connection, item);
        assert!(queue.takes_clients(&config) && queue.takes_questions(&config));
        queue.pop_done();
        queue.push(None, Item::Upgraded);
        assert!(queue.is_full(&config));
        drop(queue.take_items());
        assert!(!queue.is_full(&config));
    }

    #[test]
    fn item_beyond_the_limit_is_sent_when_an_earlier_one_is_done() {
        let (mut queue, config) = (WorkerQueue::default(), one_frame());
        (0..QUESTION_FACTOR).for_each(|_| queue.push(None, Item::Upgraded));
        let (connection, item) = queue.pop_unsent(&config).unwrap();
        queue.push_sent(connection, item);
        assert!(queue.pop_unsent(&config).is_none() && !queue.takes_questions(&config));
        queue.pop_done();
        assert!(queue.takes_questions(&config) && queue.pop_unsent(&config).is_some());
    }
}
