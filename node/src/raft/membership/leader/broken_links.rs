//! Chooses the end of a broken link that goes out of service. It does no I/O, and time is an
//! argument.
//!
//! Both ends of such a link hold their leases, but their clients and workers cannot work together.
//! Nodes report their links with each renewal. If a link stays broken, the leader takes one end
//! out, so that the clients and workers of that node move.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::Duration;

use flotilla_proto::raft::LinkReport;
use tokio::time::Instant;

use crate::state::NodeId;

/// What a node that serves has told the leader, and what it would cost to take it out.
#[derive(Clone, Debug, Default)]
pub(super) struct Renewal {
    pub(super) links: LinkReport,
    pub(super) has_workers: bool,
    pub(super) sockets: usize,
}

/// The two ends, the smaller id first. A link is broken if one direction is.
type Link = [NodeId; 2];

#[derive(Debug)]
struct TakenOut {
    /// The other ends.
    peers: Vec<NodeId>,
    last_broken: Instant,
}

#[derive(Debug, Default)]
pub(crate) struct BrokenLinks {
    lease: Duration,
    /// The nodes that have renewed within one lease. Other nodes are declared dead instead.
    nodes: BTreeMap<NodeId, (Renewal, Instant)>,
    /// Since when each link is broken.
    outages: BTreeMap<Link, Instant>,
    taken_out: BTreeMap<NodeId, TakenOut>,
}

impl BrokenLinks {
    pub(super) fn new(lease: Duration) -> Self {
        Self { lease, ..Self::default() }
    }

    pub(super) fn note(&mut self, node: NodeId, renewal: Renewal, leader: NodeId, now: Instant) {
        self.nodes.retain(|_, (_, renewed)| now < *renewed + self.lease);
        // After a pause of all nodes, each link has to show again that it is broken.
        self.outages.retain(|link, _| link.iter().all(|end| self.nodes.contains_key(end)));
        self.taken_out.retain(|node, _| self.nodes.contains_key(node));
        let report = renewal.links.clone();
        if self.nodes.insert(node, (renewal, now)).is_none() && !report.taken_out_for.is_empty() {
            // An earlier leader has decided this.
            self.taken_out.insert(node, TakenOut { peers: report.taken_out_for, last_broken: now });
        }
        self.update_outages(now);
        self.return_to_service(now);
        while let Some(end) = self.next_to_take_out(leader, now) {
            self.taken_out
                .insert(end, TakenOut { peers: self.cut_off_from(end), last_broken: now });
        }
    }

    /// The peers because of which `node` is out of service. Empty if it is in service.
    pub(super) fn taken_out_for(&self, node: NodeId) -> Vec<NodeId> {
        self.taken_out.get(&node).map_or_else(Vec::new, |row| row.peers.clone())
    }

    /// The peers that are out of service because of their links with `node`.
    pub(super) fn peers_taken_out(&self, node: NodeId) -> Vec<NodeId> {
        let rows = self.taken_out.iter().filter(|(_, row)| row.peers.contains(&node));
        rows.map(|(peer, _)| *peer).collect()
    }

    fn update_outages(&mut self, now: Instant) {
        let mut outages = BTreeMap::new();
        for (node, (renewal, _)) in &self.nodes {
            let broken = renewal.links.broken.iter();
            for peer in broken.filter(|peer| self.nodes.contains_key(peer)) {
                let link = link(*node, *peer);
                outages.insert(link, self.outages.get(&link).copied().unwrap_or(now));
            }
        }
        self.outages = outages;
    }

    /// A node returns one lease after its last broken link, so that a new leader has all reports.
    fn return_to_service(&mut self, now: Instant) {
        for node in self.taken_out.keys().copied().collect::<Vec<_>>() {
            let peers = self.cut_off_from(node);
            if !peers.is_empty() {
                self.taken_out.insert(node, TakenOut { peers, last_broken: now });
            }
        }
        self.taken_out.retain(|_, row| now < row.last_broken + self.lease);
    }

    /// The end with the most broken links. Of equal ones, that whose loss disturbs least.
    fn next_to_take_out(&self, leader: NodeId, now: Instant) -> Option<NodeId> {
        if (self.taken_out.len() + 1) * 2 >= self.nodes.len() {
            return None;
        }
        // A node that has died stops renewing well before this.
        let patience = self.lease * 5 / 3;
        let is_due = |(link, since): &(&Link, &Instant)| {
            now >= **since + patience && link.iter().all(|end| !self.taken_out.contains_key(end))
        };
        let ends = self.outages.iter().filter(is_due).flat_map(|(link, _)| *link);
        let renewal = |node: &NodeId| &self.nodes[node].0;
        ends.filter(|end| *end != leader).min_by_key(|end| {
            let Renewal { has_workers, sockets, .. } = renewal(end);
            (Reverse(self.cut_off_from(*end).len()), *has_workers, *sockets)
        })
    }

    /// The nodes in service with which `node` has a broken link.
    fn cut_off_from(&self, node: NodeId) -> Vec<NodeId> {
        let ends = self.outages.keys().filter(|link| link.contains(&node)).flatten().copied();
        ends.filter(|end| *end != node && !self.taken_out.contains_key(end)).collect()
    }
}

fn link(one: NodeId, other: NodeId) -> Link {
    [one.min(other), one.max(other)]
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    /// Node 1 leads. A node has as many sockets as its id says.
    struct Cluster {
        links: BrokenLinks,
        now: Instant,
        nodes: BTreeMap<NodeId, Renewal>,
    }

    impl Cluster {
        fn of(count: NodeId) -> Self {
            let links = LinkReport::default();
            let renewal =
                |node| Renewal { links: links.clone(), has_workers: false, sockets: node as usize };
            let nodes = (1..=count).map(|node| (node, renewal(node))).collect();
            Self { links: BrokenLinks::new(3 * SECOND), now: Instant::now(), nodes }
        }

        fn renewal(&mut self, node: NodeId) -> &mut Renewal {
            self.nodes.get_mut(&node).unwrap()
        }

        fn report(&mut self, node: NodeId) -> &mut LinkReport {
            &mut self.renewal(node).links
        }

        fn cut(&mut self, from: NodeId, to: NodeId) {
            self.report(from).broken.push(to);
        }

        /// The nodes that are out of service after this time.
        fn after(&mut self, seconds: u32) -> Vec<NodeId> {
            for _ in 0..seconds {
                self.now += SECOND;
                for (node, renewal) in &mut self.nodes {
                    self.links.note(*node, renewal.clone(), 1, self.now);
                    renewal.links.taken_out_for = self.links.taken_out_for(*node);
                }
            }
            self.links.taken_out.keys().copied().collect()
        }
    }

    #[test]
    fn one_end_is_out_from_five_seconds_after_the_cut_until_after_the_repair() {
        let mut cluster = Cluster::of(3);
        cluster.cut(3, 2);
        assert_eq!(cluster.after(5), [0; 0]);
        assert_eq!(cluster.after(1), [2]);
        assert_eq!(cluster.links.taken_out_for(2), [3]);
        assert_eq!(cluster.links.peers_taken_out(3), [2]);
        assert_eq!(cluster.after(60), [2]);
        cluster.report(3).broken.clear();
        assert_eq!(cluster.after(4), [0; 0]);
    }

    #[test]
    fn leader_and_nodes_with_workers_are_spared() {
        let out = |from, prepare: fn(&mut Renewal)| {
            let mut cluster = Cluster::of(3);
            prepare(cluster.renewal(2));
            cluster.cut(from, if from == 1 { 3 } else { 2 });
            cluster.after(10)
        };
        assert_eq!(out(1, |_| {}), [3]);
        assert_eq!(out(3, |node| node.has_workers = true), [3]);
    }

    #[test]
    fn node_with_most_broken_links_goes_and_never_more_than_a_minority() {
        let mut cluster = Cluster::of(5);
        (2..=4).for_each(|node| cluster.cut(node, 5));
        assert_eq!(cluster.after(10), [5]);
        [(2, 3), (2, 4), (3, 4)].into_iter().for_each(|(from, to)| cluster.cut(from, to));
        assert_eq!(cluster.after(60), [2, 5]);

        let mut pair = Cluster::of(2);
        pair.cut(1, 2);
        assert_eq!(pair.after(60), [0; 0]);
    }

    #[test]
    fn dead_node_and_pause_of_all_nodes_take_nobody_out() {
        let mut cluster = Cluster::of(5);
        cluster.after(1);
        cluster.nodes.remove(&5);
        cluster.cut(2, 5);
        assert_eq!(cluster.after(60), [0; 0]);
        cluster.cut(2, 3);
        cluster.after(1);
        cluster.now += 12 * SECOND;
        assert_eq!(cluster.after(2), [0; 0]);
    }

    #[test]
    fn new_leader_keeps_the_same_end_out() {
        let mut cluster = Cluster::of(3);
        cluster.cut(3, 2);
        assert_eq!(cluster.after(10), [2]);
        cluster.links = BrokenLinks::new(3 * SECOND);
        cluster.renewal(2).has_workers = true;
        assert!((0..20).all(|_| cluster.after(1) == [2]));
    }
}
