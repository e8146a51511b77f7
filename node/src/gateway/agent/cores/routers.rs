//! Gives each router of a worker a slot, and keeps the channels to those of other nodes.

use std::collections::{BTreeMap, BTreeSet};

use super::router_channel::{MovedRouter, RouterChannel};
use crate::gateway::protocol::{AgentUpdate, ChannelId, ConnectionNumber, RouterSlot, SLOTS};
use crate::state::{Incarnation, NodeId};

#[derive(Default)]
pub(crate) struct Routers {
    channels: BTreeMap<RouterSlot, RouterChannel>,
    /// The slot of this node's router.
    own_slot: RouterSlot,
    last_slot: RouterSlot,
    /// The lost routers, each with the number of its notices that the worker has got.
    given_up: BTreeMap<RouterSlot, (NodeId, u64)>,
    /// The number of the worker's connections at its last report to the routers.
    reported: usize,
}

impl Routers {
    /// `own` has the node and the id of the agent. The channels are not open yet.
    pub(crate) fn import(own: ChannelId, routers: Vec<MovedRouter>, last_slot: RouterSlot) -> Self {
        let mut new = Self { last_slot, ..Self::default() };
        for moved @ MovedRouter { slot, node, .. } in routers {
            if node == own.node {
                new.own_slot = slot;
            } else {
                new.channels.insert(slot, RouterChannel::import(ChannelId { slot, ..own }, moved));
            }
        }
        new
    }

    /// How many connections the worker has from other nodes.
    pub(crate) fn connections(&self) -> usize {
        self.iter().map(|channel| channel.connections.len()).sum()
    }

    /// Whether `total` differs so much from the last report that routers would choose wrongly.
    pub(crate) fn is_report_due(&self, total: usize) -> bool {
        total.abs_diff(self.reported) > 1 + self.reported / 32
    }

    /// Each open channel, with the number of connections that other routers add to `total`.
    pub(crate) fn report(&mut self, total: usize) -> impl Iterator<Item = (&RouterChannel, usize)> {
        self.reported = total;
        self.iter().filter(|it| it.is_open()).map(move |it| (it, total - it.connections.len()))
    }

    pub(crate) fn own_slot(&self) -> RouterSlot {
        self.own_slot
    }

    pub(crate) fn last_slot(&self) -> RouterSlot {
        self.last_slot
    }

    pub(crate) fn get(&mut self, slot: RouterSlot) -> Option<&mut RouterChannel> {
        self.channels.get_mut(&slot)
    }

    pub(crate) fn iter(&self) -> impl ExactSizeIterator<Item = &RouterChannel> {
        self.channels.values()
    }

    pub(crate) fn iter_mut(&mut self) -> impl Iterator<Item = &mut RouterChannel> {
        self.channels.values_mut()
    }

    /// Adds a channel to a node that has none.
    pub(crate) fn add(&mut self, own: ChannelId, node: NodeId, incarnation: Incarnation) {
        // Slots are used in turn, because the worker may still name sockets of a lost router.
        let mut slots = (self.last_slot + 1..SLOTS).chain(1..self.last_slot);
        let is_free = |slot: &_| *slot != self.own_slot && !self.channels.contains_key(slot);
        if self.iter().all(|channel| channel.node() != node)
            && let Some(slot) = slots.find(is_free)
        {
            self.last_slot = slot;
            self.given_up.remove(&slot);
            let id = ChannelId { slot, ..own };
            self.channels.insert(slot, RouterChannel::new(id, node, incarnation));
        }
    }

    /// Withdraws the unanswered offers. Returns the slots of all routers that know the worker.
    pub(crate) fn withdraw_offers(&mut self) -> Vec<RouterSlot> {
        self.channels.retain(|_, channel| channel.is_open());
        self.channels.keys().copied().chain([self.own_slot]).collect()
    }

    /// Returns the router's connections. With `gives_up`, the worker still handles its frames.
    pub(crate) fn remove(
        &mut self,
        slot: RouterSlot,
        gives_up: bool,
    ) -> BTreeSet<ConnectionNumber> {
        let Some(channel) = self.channels.remove(&slot) else { return BTreeSet::new() };
        self.given_up.extend(gives_up.then(|| (slot, (channel.node(), channel.received()))));
        channel.connections
    }

    /// The `received` of the `Closed` notice for a router without a channel.
    pub(crate) fn last_received(&self, slot: RouterSlot, from: NodeId) -> u64 {
        self.given_up.get(&slot).filter(|(node, _)| *node == from).map_or(0, |(_, count)| *count)
    }

    /// The worker is gone, so it handles no further frame of a lost router.
    pub(crate) fn forget_lost(&mut self) {
        self.given_up.clear();
    }

    /// Keeps the list of a router's connections up to date.
    pub(crate) fn handle_update(&mut self, slot: RouterSlot, update: &AgentUpdate) {
        if let AgentUpdate::Socket { connection, .. } = update
            && let Some(channel) = self.get(slot)
        {
            channel.connections.insert(*connection);
        } else if let AgentUpdate::Closed(connection) = update
            && let Some(channel) = self.get(slot)
        {
            channel.connections.remove(connection);
        }
    }

    /// Whether the next notices to the routers with clients say that actions have failed.
    pub(crate) fn set_failed(&mut self, has_failed: bool) {
        let told = self.iter_mut().filter(|it| !has_failed || !it.connections.is_empty());
        told.for_each(|channel| channel.has_failed = has_failed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::gateway::protocol::{FIRST_SLOT, Notice, NoticeContent};

    const OWN: ChannelId = ChannelId { node: 1, agent: 9, slot: FIRST_SLOT };

    fn slots(routers: &Routers) -> Vec<(RouterSlot, NodeId)> {
        routers.iter().map(|channel| (channel.id().slot, channel.node())).collect()
    }

    #[test]
    fn lost_router_learns_what_the_worker_has_got_and_returns_in_a_new_slot() {
        let mut routers = Routers::default();
        [2, 3, 2].into_iter().for_each(|node| routers.add(OWN, node, 7));
        let frames = NoticeContent::Frames { number: 0, count: 1, updates: Vec::new(), losses: 0 };
        let channel = routers.get(1).unwrap();
        channel.handle_notice(Notice::new(OWN, 0, frames));
        assert!(channel.next_batch(|_| {}).is_some());
        assert_eq!(routers.withdraw_offers(), [1, FIRST_SLOT]);
        routers.remove(1, true);
        routers.add(OWN, 2, 8);
        assert_eq!(slots(&routers), [(3, 2)]);
        assert_eq!([2, 3].map(|node| routers.last_received(1, node)), [1, 0]);
    }

    #[test]
    fn move_keeps_all_slots() {
        let mut old = Routers::default();
        [2, 3].into_iter().for_each(|node| old.add(OWN, node, 7));
        let moved = old.iter_mut().map(RouterChannel::export).collect();
        let mut new = Routers::import(ChannelId { node: 3, ..OWN }, moved, old.last_slot());
        assert!(new.own_slot() == 2 && new.iter().all(RouterChannel::awaits_resume));
        new.add(OWN, 4, 7);
        assert_eq!(slots(&new), [(1, 2), (3, 4)]);
    }
}
