//! Buffers the items of a connection until its worker may get them, and decides when to pause it.

use std::collections::{BTreeSet, VecDeque};

use super::{Item, Stage, WorkerId};
use crate::gateway::GatewayConfig;
use crate::gateway::protocol::SocketNumber;
use crate::protocol::socketio::Payload;

/// An adoption times out at the third periodic check.
const MAX_ADOPTION_CHECKS: u32 = 3;

#[derive(Clone, Copy, Default)]
enum Assignment {
    /// The connection has no worker.
    #[default]
    Waiting,
    /// The worker got a socket that is already connected. Items are buffered until its verdict,
    /// because the socket has no listeners before that.
    Adopting {
        worker: WorkerId,
        socket: SocketNumber,
        checks: u32,
    },
    Forwarding(WorkerId),
}

#[derive(Default)]
pub(crate) struct ConnectionQueue {
    assignment: Assignment,
    /// Further sockets whose verdicts the present adoption waits for.
    also_adopted: BTreeSet<SocketNumber>,
    /// The items that are not yet in the queue of a worker. Pausing the client bounds them.
    buffered: VecDeque<Item>,
    buffered_bytes: usize,
    is_paused: bool,
}

impl ConnectionQueue {
    pub(crate) fn worker(&self) -> Option<WorkerId> {
        match self.assignment {
            Assignment::Waiting => None,
            Assignment::Adopting { worker, .. } | Assignment::Forwarding(worker) => Some(worker),
        }
    }

    /// The socket whose verdict the buffered items wait for.
    pub(crate) fn adopted_socket(&self) -> Option<SocketNumber> {
        match self.assignment {
            Assignment::Adopting { socket, .. } => Some(socket),
            Assignment::Waiting | Assignment::Forwarding(_) => None,
        }
    }

    pub(crate) fn buffered(&self) -> impl Iterator<Item = &Item> {
        self.buffered.iter()
    }

    pub(crate) fn is_paused(&self) -> bool {
        self.is_paused
    }

    pub(crate) fn is_closed_without_worker(&self) -> bool {
        self.worker().is_none() && matches!(self.buffered.back(), Some(Item::Closed(_)))
    }

    pub(crate) fn events(&self) -> impl Iterator<Item = (SocketNumber, &Payload)> {
        self.buffered.iter().filter_map(|item| match item {
            Item::Event { socket, payload, .. } => Some((*socket, payload)),
            _ => None,
        })
    }

    pub(crate) fn has_events_of(&self, number: SocketNumber) -> bool {
        self.events().any(|(socket, _)| socket == number)
    }

    pub(crate) fn assign(&mut self, worker: WorkerId) {
        self.assignment = Assignment::Forwarding(worker);
        self.also_adopted.clear();
    }

    pub(crate) fn push(&mut self, item: Item) {
        self.buffered_bytes += item.bytes();
        self.buffered.push_back(item);
    }

    /// Takes the next item that the worker may get. `announce` replaces or drops each
    /// [`Item::Announce`].
    pub(crate) fn pop(
        &mut self,
        mut announce: impl FnMut(SocketNumber) -> Option<Item>,
    ) -> Option<Item> {
        let Assignment::Forwarding(worker) = self.assignment else { return None };
        loop {
            if let Item::AwaitEnd(_) = self.buffered.front()? {
                return None;
            }
            let item = self.buffered.pop_front()?;
            self.buffered_bytes -= item.bytes();
            let Item::Announce(socket) = item else { return Some(item) };
            let Some(item) = announce(socket) else { continue };
            if let Item::Connect(_, Stage::Connected | Stage::ServedBefore, _) = item {
                self.assignment = Assignment::Adopting { worker, socket, checks: 0 };
            }
            return Some(item);
        }
    }

    pub(crate) fn end_wait(&mut self, number: SocketNumber) {
        self.buffered.retain(|item| !matches!(item, Item::AwaitEnd(socket) if *socket == number));
    }

    /// During an adoption, takes the next announcement ahead of the buffered events, if `announce`
    /// gives an item for it. It passes no end of a socket, which may have had the same namespace.
    pub(crate) fn adopt_next(
        &mut self,
        announce: impl FnOnce(SocketNumber) -> Option<Item>,
    ) -> Option<Item> {
        self.adopted_socket()?;
        let is_barrier = |item: &Item| {
            matches!(item, Item::AwaitEnd(_) | Item::Announce(_) | Item::Disconnected(..))
        };
        let index = self.buffered.iter().position(is_barrier)?;
        let Item::Announce(socket) = self.buffered[index] else { return None };
        let item = announce(socket)?;
        self.buffered.remove(index);
        self.also_adopted.insert(socket);
        Some(item)
    }

    /// A client is paused while this queue or that of its worker is full. Returns whether
    /// [`is_paused`](Self::is_paused) has changed.
    pub(crate) fn update_pause(&mut self, is_worker_full: bool, config: &GatewayConfig) -> bool {
        let must_pause = is_worker_full
            || self.buffered.len() >= config.max_waiting_events
            || self.buffered_bytes >= config.max_waiting_bytes;
        std::mem::replace(&mut self.is_paused, must_pause) != must_pause
    }

    /// Ends the adoption, if it waits only for the verdict on this socket.
    pub(crate) fn handle_verdict(&mut self, decided: SocketNumber) {
        self.also_adopted.remove(&decided);
        if let Assignment::Adopting { worker, socket, .. } = self.assignment
            && socket == decided
        {
            self.assignment = match self.also_adopted.pop_first() {
                Some(socket) => Assignment::Adopting { worker, socket, checks: 0 },
                None => Assignment::Forwarding(worker),
            };
        }
    }

    /// Counts a periodic check. If the adoption has timed out, ends it and returns its socket.
    pub(crate) fn check_adoption(&mut self) -> Option<SocketNumber> {
        let Assignment::Adopting { worker, socket, ref mut checks } = self.assignment else {
            return None;
        };
        *checks += 1;
        if *checks < MAX_ADOPTION_CHECKS {
            return None;
        }
        self.assign(worker);
        Some(socket)
    }

    /// Removes and returns the announcement, the events and the end of a socket.
    pub(crate) fn withdraw(&mut self, number: SocketNumber) -> VecDeque<Item> {
        let (own, others) = self.buffered.drain(..).partition(|item| match *item {
            Item::AwaitEnd(socket)
            | Item::Announce(socket)
            | Item::Event { socket, .. }
            | Item::Disconnected(socket, _) => socket == number,
            _ => false,
        });
        self.set_buffered(others);
        own
    }

    /// Removes and returns the events of a socket.
    pub(crate) fn take_events_of(&mut self, number: SocketNumber) -> VecDeque<Item> {
        let is_own = |item: &Item| matches!(item, Item::Event { socket, .. } if *socket == number);
        let (own, others) = self.buffered.drain(..).partition(is_own);
        self.set_buffered(others);
        own
    }

    pub(crate) fn take_first(&mut self) -> Option<Item> {
        self.buffered.pop_front().inspect(|item| self.buffered_bytes -= item.bytes())
    }

    /// Puts an unhandled item of the previous worker in front of the buffered items.
    pub(crate) fn put_back(&mut self, item: Item) {
        let item = match item {
            Item::Connect(socket, ..) | Item::Connected(socket) => Item::Announce(socket),
            item => item,
        };
        self.buffered_bytes += item.bytes();
        self.buffered.push_front(item);
    }

    /// Prepares the items for a worker that knows nothing of the connection. `sockets` has each
    /// socket of the connection, with its events that must be delivered again.
    pub(crate) fn unassign(
        &mut self,
        sockets: impl IntoIterator<Item = (SocketNumber, Vec<Item>)>,
    ) {
        let mut announced = BTreeSet::new();
        self.buffered.retain(|item| match item {
            Item::Announce(socket) => announced.insert(*socket),
            // The next `connect` frame has the rooms, the session and the transport.
            Item::Room(..) | Item::Rooms(_) | Item::Session(_) | Item::Upgraded => false,
            _ => true,
        });
        let mut items = VecDeque::new();
        for (socket, redelivered) in sockets {
            if !announced.contains(&socket) {
                items.push_back(Item::Announce(socket));
            }
            items.extend(redelivered);
        }
        items.append(&mut self.buffered);
        self.set_buffered(items);
        self.assignment = Assignment::Waiting;
    }

    fn set_buffered(&mut self, items: VecDeque<Item>) {
        self.buffered_bytes = items.iter().map(Item::bytes).sum();
        self.buffered = items;
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::Instant;

    use super::*;

    const SOCKET: SocketNumber = SocketNumber(1024);

    fn event(ack: u64) -> Item {
        let payload = Payload::event("a", "1", Vec::new());
        Item::Event { socket: SOCKET, payload, ack, read_at: Instant::now(), losses: 0 }
    }

    /// Describes the items that the worker gets now.
    fn forwarded(queue: &mut ConnectionQueue) -> Vec<String> {
        let announce = |socket| Some(Item::Connect(socket, Stage::ServedBefore, 0));
        let describe = |item| match item {
            Item::Connect(..) => "connect".to_owned(),
            Item::Event { ack, .. } => format!("event {ack}"),
            _ => "other".to_owned(),
        };
        std::iter::from_fn(|| queue.pop(announce)).map(describe).collect()
    }

    #[test]
    fn next_worker_gets_the_events_in_order_after_its_verdict() {
        let mut queue = ConnectionQueue::default();
        queue.assign(WorkerId(1));
        queue.push(event(3));
        queue.put_back(Item::Upgraded);
        queue.put_back(event(2));
        queue.unassign([(SOCKET, vec![event(1)])]);
        assert!(forwarded(&mut queue).is_empty());
        queue.assign(WorkerId(2));
        assert_eq!(forwarded(&mut queue), ["connect"]);
        queue.handle_verdict(SocketNumber(2048));
        assert!(forwarded(&mut queue).is_empty());
        queue.handle_verdict(SOCKET);
        assert_eq!(forwarded(&mut queue), ["event 1", "event 2", "event 3"]);
        assert_eq!(queue.buffered_bytes, 0);
    }

    #[test]
    fn recovered_socket_keeps_waiting_for_its_old_end_at_the_next_worker() {
        let mut queue = ConnectionQueue::default();
        queue.push(Item::AwaitEnd(SOCKET));
        queue.push(Item::Announce(SOCKET));
        queue.unassign([(SOCKET, Vec::new())]);
        queue.assign(WorkerId(2));
        assert!(forwarded(&mut queue).is_empty());
        queue.end_wait(SOCKET);
        assert_eq!(forwarded(&mut queue), ["connect"]);
    }

    #[test]
    fn socket_is_announced_once_after_a_handover() {
        let mut queue = ConnectionQueue::default();
        queue.put_back(Item::Connected(SOCKET));
        queue.put_back(Item::Connect(SOCKET, Stage::Admitting, 100));
        queue.unassign([(SOCKET, Vec::new())]);
        assert!(matches!(queue.buffered.make_contiguous(), [Item::Announce(SOCKET)]));
    }

    #[test]
    fn adoption_without_a_verdict_ends_at_the_third_check() {
        let mut queue = ConnectionQueue::default();
        queue.assign(WorkerId(1));
        queue.push(Item::Announce(SOCKET));
        queue.push(event(1));
        assert_eq!(forwarded(&mut queue), ["connect"]);
        assert_eq!([(); 4].map(|()| queue.check_adoption()), [None, None, Some(SOCKET), None]);
        assert_eq!(forwarded(&mut queue), ["event 1"]);
    }

    #[test]
    fn client_is_paused_while_its_own_queue_or_that_of_its_worker_is_full() {
        for config in [
            GatewayConfig { max_waiting_events: 2, ..GatewayConfig::default() },
            GatewayConfig { max_waiting_bytes: 2 * event(1).bytes(), ..GatewayConfig::default() },
        ] {
            let mut queue = ConnectionQueue::default();
            queue.push(event(1));
            assert!(!queue.update_pause(false, &config));
            queue.push(event(2));
            assert!(queue.update_pause(false, &config) && queue.is_paused());
            queue.withdraw(SOCKET);
            assert!(!queue.update_pause(true, &config) && queue.is_paused());
            assert!(queue.update_pause(false, &config) && !queue.is_paused());
        }
    }
}
