//! Remembers the nodes to which direct packets may still be on their way. It does no I/O, and time
//! is an argument.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::Instant;

use crate::state::{Namespace, NodeId};

/// After this time, a packet has arrived or is lost.
pub(super) const MAX_TRAVEL_TIME: Duration = Duration::from_secs(30);

/// A wait is slow if it takes longer than a round trip between continents.
pub(super) const SLOW_WAIT: Duration = Duration::from_millis(500);

/// After so many slow waits in a row, a node is overdue.
const MAX_SLOW_WAITS: u8 = 4;

#[derive(Debug, Default)]
pub(super) struct UnconfirmedPackets {
    /// When the last packet of each namespace was sent to each node.
    sent: BTreeMap<Namespace, BTreeMap<NodeId, Instant>>,
    /// When the last packet with a session filter was sent.
    filtered: Option<Instant>,
    /// How many of the last waits for each node were slow.
    slow_waits: BTreeMap<NodeId, u8>,
    /// No change waits for these nodes.
    overdue: Vec<NodeId>,
    last_marker: u64,
}

impl UnconfirmedPackets {
    pub(super) fn is_empty(&self) -> bool {
        self.sent.is_empty()
    }

    /// Each proposal raises the applied index, so these numbers also grow across a restart.
    pub(super) fn next_marker(&mut self, applied_index: u64) -> u64 {
        self.last_marker = applied_index.max(self.last_marker + 1);
        self.last_marker
    }

    pub(super) fn note_filter(&mut self, now: Instant) {
        self.filtered = Some(now);
    }

    /// Whether a session write could change the recipients of a packet.
    pub(super) fn has_filter(&self, now: Instant) -> bool {
        self.filtered.is_some_and(|at| now < at + MAX_TRAVEL_TIME)
    }

    pub(super) fn note_sent(&mut self, namespace: &Namespace, nodes: &[NodeId], now: Instant) {
        let times = nodes.iter().map(|node| (*node, now));
        if let Some(sent) = self.sent.get_mut(namespace) {
            return sent.extend(times);
        }
        // Namespaces come and go. This spreads the cost of their removal over the new ones.
        if self.sent.len().is_power_of_two() {
            self.sent.retain(|_, sent| sent.values().any(|at| now < *at + MAX_TRAVEL_TIME));
        }
        // A copy, because the name may be a slice of a large message.
        self.sent.insert(Namespace::from(&**namespace), times.collect());
    }

    /// Returns what must be confirmed of a namespace, or of all, for the nodes that `is_meant`
    /// selects. Forgets these packets.
    pub(super) fn take(
        &mut self,
        namespace: Option<&Namespace>,
        is_meant: impl Fn(NodeId) -> bool,
        now: Instant,
    ) -> Vec<(Namespace, NodeId)> {
        let names: Vec<Namespace> = match namespace {
            Some(name) => vec![name.clone()],
            None => self.sent.keys().cloned().collect(),
        };
        let mut taken = Vec::new();
        for name in names {
            let Some(sent) = self.sent.get_mut(&name) else { continue };
            sent.retain(|node, at| {
                let is_recent = now < *at + MAX_TRAVEL_TIME;
                let is_taken = is_recent && is_meant(*node) && !self.overdue.contains(node);
                taken.extend(is_taken.then(|| (name.clone(), *node)));
                is_recent && !is_taken
            });
            if sent.is_empty() {
                self.sent.remove(&name);
            }
        }
        taken
    }

    /// Returns whether this wait makes the node overdue.
    pub(super) fn note_wait(&mut self, node: NodeId, is_confirmed: bool, is_slow: bool) -> bool {
        let slow_waits = self.slow_waits.remove(&node).unwrap_or(0) + 1;
        if self.overdue.contains(&node) {
            return false;
        }
        let is_overdue = !is_confirmed || (is_slow && slow_waits == MAX_SLOW_WAITS);
        if is_overdue {
            self.overdue.push(node);
        } else if is_slow {
            self.slow_waits.insert(node, slow_waits);
        }
        is_overdue
    }

    pub(super) fn note_recovered(&mut self, node: NodeId) {
        self.overdue.retain(|other| *other != node);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const CHAT: Namespace = Namespace::from_static("/chat");
    const GAME: Namespace = Namespace::from_static("/game");

    #[test]
    fn change_waits_once_and_only_for_its_namespace_and_nodes() {
        let mut packets = UnconfirmedPackets::default();
        let now = Instant::now();
        packets.note_sent(&GAME, &[2, 3], now);
        assert_eq!(packets.take(Some(&CHAT), |_| true, now), []);
        assert_eq!(packets.take(Some(&GAME), |node| node == 3, now), [(GAME, 3)]);
        assert_eq!(packets.take(None, |_| true, now), [(GAME, 2)]);
        assert!(packets.is_empty());
    }

    #[test]
    fn overdue_node_delays_no_change_until_it_recovers() {
        let mut packets = UnconfirmedPackets::default();
        let now = Instant::now();
        assert!(packets.note_wait(2, false, false));
        packets.note_sent(&GAME, &[2, 3], now);
        assert_eq!(packets.take(None, |_| true, now), [(GAME, 3)]);
        packets.note_recovered(2);
        assert_eq!(packets.take(None, |_| true, now), [(GAME, 2)]);
    }

    #[test]
    fn only_slow_waits_in_a_row_make_a_node_overdue() {
        let mut packets = UnconfirmedPackets::default();
        let is_slow = [true, true, true, false, true, true, true, true, true];
        let verdicts = is_slow.map(|is_slow| packets.note_wait(2, true, is_slow));
        assert_eq!(verdicts, [false, false, false, false, false, false, false, true, false]);
    }

    #[test]
    fn namespaces_that_come_and_go_do_not_pile_up() {
        let mut packets = UnconfirmedPackets::default();
        let start = Instant::now();
        for second in 0..1000 {
            let now = start + Duration::from_secs(second);
            packets.note_sent(&format!("/{second}").into(), &[2], now);
            assert!(packets.sent.len() <= 64);
        }
    }
}
