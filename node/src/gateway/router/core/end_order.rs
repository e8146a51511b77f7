//! Decides how long a socket waits until the workers have handled the ends of earlier sockets.
//!
//! A router keeps a socket until its worker has handled the end. So a recovery asks the routers of
//! all nodes for older connections of its socket. A silent node cannot reply, and its clients may
//! return with new ids. So a new socket then waits until each agent has ended all sockets of that
//! node. A recovery waits only until each agent has ended its own older connection there.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use smallvec::SmallVec;
use tokio::time::Instant;

use crate::gateway::protocol::{RecoveredSocket, SocketNumber};
use crate::state::{NodeId, Owner};

const LONGEST_WAIT: Duration = Duration::from_secs(5);

/// After the lease, a silent node is declared dead. The workers have this long for its sockets.
const LEASE_MARGIN: Duration = Duration::from_secs(1);

/// With a stall grace, the death comes up to this much later after the last renewal than without it,
/// because the leader counts from the last heartbeat.
const GRACE_MARGIN: Duration = Duration::from_millis(500);

/// A node that has ended delays no socket after this time.
const FORGET_AFTER: Duration = Duration::from_secs(30);

pub(crate) struct EndOrder {
    /// The longest wait of a new socket.
    limit: Duration,
    stall_grace: Duration,
    peers: BTreeMap<Owner, Peer>,
    recoveries: BTreeMap<RecoveredSocket, Recovery>,
    /// A silent node has just been declared dead, and its worker may not have learned that yet.
    pub(crate) awaits_worker_of_dead_node: bool,
}

struct Peer {
    listed_at: Instant,
    /// When the peer was first found silent, in this outage or in its last one.
    silent_since: Instant,
    phase: PeerPhase,
}

enum PeerPhase {
    /// `asked_at` is the time of the first query since its last reply.
    Heard { asked_at: Option<Instant> },
    /// No socket has waited for it yet.
    Silent,
    /// `finished` has the agents whose workers have none of its sockets left.
    Awaited { since: Instant, finished: BTreeSet<u64> },
    /// It delays no further socket in this outage.
    Settled,
}

struct Recovery {
    number: SocketNumber,
    since: Instant,
    next_query: Instant,
    /// The nodes that have no older connection of the socket.
    cleared: SmallVec<NodeId, 2>,
    /// The agents that have no older connection of the socket from a silent node.
    cleared_agents: Vec<(u64, Owner)>,
}

/// The results of [`EndOrder::poll`].
#[derive(Debug, Default, PartialEq)]
pub(crate) struct EndSteps {
    pub(crate) router_queries: BTreeMap<NodeId, Vec<RecoveredSocket>>,
    /// For each agent and silent node, the recoveries whose next query is due.
    pub(crate) agent_queries: BTreeMap<(u64, Owner), Vec<RecoveredSocket>>,
    /// These recovered sockets can go to their workers.
    pub(crate) released: Vec<SocketNumber>,
    /// Whether a recovery goes on only because its time is over.
    pub(crate) is_overdue: bool,
    /// The same for new sockets.
    pub(crate) is_outage_overdue: bool,
}

impl EndOrder {
    pub(crate) fn new(lease: Duration, stall_grace: Duration) -> Self {
        let limit = LONGEST_WAIT.min(lease + LEASE_MARGIN);
        Self {
            limit,
            stall_grace,
            peers: BTreeMap::new(),
            recoveries: BTreeMap::new(),
            awaits_worker_of_dead_node: false,
        }
    }

    /// `live` has the other live nodes, and whether this node hears each of them.
    pub(crate) fn observe(&mut self, live: &[(Owner, bool)], now: Instant) {
        for (owner, _) in live {
            let new = Peer { listed_at: now, silent_since: now, phase: PeerPhase::Silent };
            self.peers.entry(*owner).or_insert(new).listed_at = now;
        }
        self.peers.retain(|owner, peer| {
            let was_heard = matches!(peer.phase, PeerPhase::Heard { .. });
            match (was_heard, live.contains(&(*owner, true))) {
                (false, true) => peer.phase = PeerPhase::Heard { asked_at: None },
                (true, false) => {
                    peer.phase = PeerPhase::Silent;
                    peer.silent_since = now;
                }
                _ => {}
            }
            now - peer.listed_at < FORGET_AFTER
        });
    }

    /// Called for a new socket, after [`observe`](Self::observe). Returns the end of its longest
    /// wait, if it must wait.
    ///
    /// The stall grace delays a death, so the waits begin that much later, and are no longer.
    pub(crate) fn begin_login(
        &mut self,
        may_have_crashed: impl Fn(NodeId) -> bool,
        now: Instant,
    ) -> Option<Instant> {
        let is_due = |(owner, peer): (&Owner, &Peer)| {
            let is_dead = peer.listed_at < now;
            matches!(peer.phase, PeerPhase::Silent | PeerPhase::Awaited { .. })
                && (is_dead
                    || may_have_crashed(owner.node)
                    || now >= peer.silent_since + self.stall_grace + GRACE_MARGIN)
        };
        if self.peers.iter().any(is_due) { self.begin_wait(now) } else { None }
    }

    fn begin_wait(&mut self, now: Instant) -> Option<Instant> {
        for peer in self.peers.values_mut().filter(|it| matches!(it.phase, PeerPhase::Silent)) {
            peer.phase = PeerPhase::Awaited { since: now, finished: BTreeSet::new() };
        }
        // Each socket has its own limit, because a leader is declared dead only after an election.
        let end = (now + self.limit).min(self.awaited_since()? + LONGEST_WAIT);
        (now < end).then_some(end)
    }

    /// When the wait for the last silent node began.
    pub(crate) fn awaited_since(&self) -> Option<Instant> {
        let since = |peer: &Peer| match peer.phase {
            PeerPhase::Awaited { since, .. } => Some(since),
            _ => None,
        };
        self.peers.values().filter_map(since).max()
    }

    /// Whether [`poll`](Self::poll) has nothing to do.
    pub(crate) fn is_idle(&self) -> bool {
        self.recoveries.is_empty() && self.awaited_since().is_none()
    }

    /// Returns whether the socket must wait until it is released.
    pub(crate) fn add_recovery(
        &mut self,
        socket: RecoveredSocket,
        number: SocketNumber,
        is_open_here: bool,
        now: Instant,
    ) -> bool {
        // Only connections that have lost their socket again can have the same claim.
        let must_wait =
            (is_open_here || !self.peers.is_empty()) && !self.recoveries.contains_key(&socket);
        if must_wait {
            let recovery = Recovery {
                number,
                since: now,
                next_query: now,
                cleared: SmallVec::new(),
                cleared_agents: Vec::new(),
            };
            self.recoveries.insert(socket, recovery);
        }
        must_wait
    }

    /// The router of `node` has no older connections of `sockets`. Returns the released sockets.
    pub(crate) fn handle_router_reply(
        &mut self,
        node: NodeId,
        sockets: &[RecoveredSocket],
        is_open_here: impl Fn(RecoveredSocket) -> bool,
        now: Instant,
    ) -> Vec<SocketNumber> {
        for (_, peer) in self.peers.iter_mut().filter(|(owner, _)| owner.node == node) {
            if let PeerPhase::Heard { asked_at } = &mut peer.phase {
                *asked_at = None;
            }
        }
        // During an outage, only `poll` knows which agents are missing.
        let is_silent =
            |it: &Peer| matches!(it.phase, PeerPhase::Silent | PeerPhase::Awaited { .. });
        let has_outage = self.awaits_worker_of_dead_node || self.peers.values().any(is_silent);
        let mut released = Vec::new();
        for socket in sockets {
            let Some(recovery) = self.recoveries.get_mut(socket) else { continue };
            if !recovery.cleared.contains(&node) {
                recovery.cleared.push(node);
            }
            if !has_outage && !recovery.awaits_router(&self.peers, now) && !is_open_here(*socket) {
                released.push(recovery.number);
                self.recoveries.remove(socket);
            }
        }
        released
    }

    pub(crate) fn handle_agent_reply(&mut self, agent: u64, owner: Owner) {
        if let Some(peer) = self.peers.get_mut(&owner)
            && let PeerPhase::Awaited { finished, .. } = &mut peer.phase
        {
            finished.insert(agent);
        }
    }

    /// The worker of `agent` has ended the older connections of these sockets at a silent node.
    pub(crate) fn handle_claims_reply(
        &mut self,
        agent: u64,
        at: Owner,
        sockets: &[RecoveredSocket],
    ) {
        for socket in sockets {
            if let Some(recovery) = self.recoveries.get_mut(socket) {
                recovery.cleared_agents.push((agent, at));
            }
        }
    }

    /// `agents` are those whose workers may have sockets of a silent node.
    pub(crate) fn poll(
        &mut self,
        agents: &[u64],
        is_open_here: impl Fn(RecoveredSocket) -> bool,
        now: Instant,
    ) -> EndSteps {
        let mut steps = EndSteps::default();
        if !self.recoveries.is_empty() {
            self.begin_wait(now);
        }
        self.poll_silent_nodes(agents, now, &mut steps);
        self.recoveries.retain(|socket, recovery| {
            let age = now - recovery.since;
            let is_due = now >= recovery.next_query;
            let mut awaits_agent = self.awaits_worker_of_dead_node;
            for (agent, sockets) in &mut steps.agent_queries {
                if !recovery.cleared_agents.contains(agent) {
                    awaits_agent = true;
                    sockets.extend(is_due.then_some(*socket));
                }
            }
            if is_due {
                // The queries for the sockets of a busy worker become rarer.
                recovery.next_query = now + age / 4;
                for (Owner { node, .. }, peer) in &mut self.peers {
                    if let PeerPhase::Heard { asked_at } = &mut peer.phase
                        && !recovery.cleared.contains(node)
                    {
                        asked_at.get_or_insert(now);
                        steps.router_queries.entry(*node).or_default().push(*socket);
                    }
                }
            }
            let must_wait =
                awaits_agent || recovery.awaits_router(&self.peers, now) || is_open_here(*socket);
            if must_wait && age < LONGEST_WAIT {
                return true;
            }
            steps.is_overdue |= age >= LONGEST_WAIT;
            steps.released.push(recovery.number);
            false
        });
        steps
    }

    fn poll_silent_nodes(&mut self, agents: &[u64], now: Instant, steps: &mut EndSteps) {
        for (owner, peer) in &mut self.peers {
            let PeerPhase::Awaited { since, finished } = &peer.phase else { continue };
            let mut open = agents.iter().filter(|agent| !finished.contains(agent)).peekable();
            if open.peek().is_some() && now - *since < LONGEST_WAIT {
                steps.agent_queries.extend(open.map(|agent| ((*agent, *owner), Vec::new())));
            } else {
                steps.is_outage_overdue |= open.peek().is_some();
                steps.is_overdue |= open.peek().is_some() && !self.recoveries.is_empty();
                peer.phase = PeerPhase::Settled;
            }
        }
    }
}

impl Recovery {
    fn awaits_router(&self, peers: &BTreeMap<Owner, Peer>, now: Instant) -> bool {
        peers.iter().any(|(owner, peer)| match peer.phase {
            PeerPhase::Heard { .. } if self.cleared.contains(&owner.node) => false,
            // A node that never replies must not delay every recovery.
            PeerPhase::Heard { asked_at } => asked_at.is_none_or(|at| now - at < LONGEST_WAIT),
            PeerPhase::Silent | PeerPhase::Awaited { .. } | PeerPhase::Settled => false,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);
    const PEER: Owner = Owner { node: 2, incarnation: 7 };
    const SOCKET: RecoveredSocket = RecoveredSocket { id: [1; 15], claimed_at: 9 };
    const NUMBER: SocketNumber = SocketNumber(1024);

    fn with_peer(is_heard: bool) -> (EndOrder, Instant) {
        let mut order = EndOrder::new(3 * SECOND, 2 * SECOND);
        let now = Instant::now();
        order.observe(&[(PEER, is_heard)], now);
        (order, now)
    }

    #[test]
    fn new_sockets_wait_for_a_silent_node_only_after_the_stall_grace_or_its_end() {
        for (silence, is_live, is_refused, waits) in [
            (2, true, false, false),
            (3, true, false, true),
            (1, true, true, true),
            (1, false, false, true),
        ] {
            let (mut order, start) = with_peer(true);
            let silent_since = start + 9 * SECOND;
            order.observe(&[(PEER, false)], silent_since);
            // The wait of a recovery must not hold up new sockets.
            order.add_recovery(SOCKET, NUMBER, false, silent_since);
            order.poll(&[1], |_| false, silent_since);
            let now = silent_since + silence * SECOND;
            order.observe(is_live.then_some((PEER, false)).as_slice(), now);
            assert_eq!(order.begin_login(|_| is_refused, now).is_some(), waits, "{silence}");
        }
    }

    #[test]
    fn recovery_waits_until_no_router_has_an_older_connection() {
        let (mut order, now) = with_peer(true);
        assert!(order.add_recovery(SOCKET, NUMBER, true, now));
        for _ in 0..2 {
            assert_eq!(order.poll(&[], |_| false, now).router_queries[&PEER.node], [SOCKET]);
            assert_eq!(order.handle_router_reply(PEER.node, &[], |_| false, now), []);
        }
        assert_eq!(order.handle_router_reply(PEER.node, &[SOCKET], |_| true, now), []);
        assert_eq!(order.poll(&[], |_| true, now), EndSteps::default());
        let steps = order.poll(&[], |_| false, now);
        assert!(steps.released == [NUMBER] && !steps.is_overdue && order.is_idle());
    }

    #[test]
    fn node_that_does_not_reply_delays_recoveries_only_once() {
        let (mut order, now) = with_peer(true);
        order.add_recovery(SOCKET, NUMBER, false, now);
        order.poll(&[], |_| false, now);
        let now = now + LONGEST_WAIT;
        for is_overdue in [true, false] {
            let steps = order.poll(&[], |_| false, now);
            assert_eq!((steps.released, steps.is_overdue), (vec![NUMBER], is_overdue));
            order.add_recovery(SOCKET, NUMBER, false, now);
        }
        order.handle_router_reply(PEER.node, &[], |_| false, now);
        assert_eq!(order.poll(&[], |_| false, now).released, []);
    }

    #[test]
    fn sockets_wait_for_each_agent_even_if_the_node_has_restarted() {
        let (mut order, now) = with_peer(true);
        assert_eq!(order.begin_wait(now), None);
        order.observe(&[(Owner { incarnation: 8, ..PEER }, true)], now);
        order.add_recovery(SOCKET, NUMBER, false, now);
        assert_eq!(order.handle_router_reply(PEER.node, &[SOCKET], |_| false, now), []);
        assert_eq!(order.begin_wait(now), Some(now + 4 * SECOND));
        assert_eq!(order.begin_wait(now + 2 * SECOND), Some(now + LONGEST_WAIT));
        order.handle_agent_reply(10, PEER);
        assert_eq!(
            order.poll(&[10, 11], |_| false, now).agent_queries,
            [((11, PEER), vec![SOCKET])].into()
        );
        order.handle_agent_reply(11, PEER);
        assert_eq!(order.poll(&[10, 11], |_| false, now).released, [NUMBER]);
        assert_eq!(order.begin_wait(now), None);
    }

    #[test]
    fn recovery_waits_only_for_the_end_of_its_own_socket_at_a_silent_node() {
        let (mut order, now) = with_peer(false);
        order.add_recovery(SOCKET, NUMBER, false, now);
        for agent in [10, 11] {
            assert_eq!(order.poll(&[10, 11], |_| false, now).released, []);
            order.handle_claims_reply(agent, PEER, &[SOCKET]);
        }
        assert_eq!(order.poll(&[10, 11], |_| false, now).released, [NUMBER]);
        assert!(order.begin_wait(now).is_some(), "a new socket still waits");
    }

    #[test]
    fn new_sockets_wait_once_for_each_outage_and_only_while_it_lasts() {
        let (mut order, mut now) = with_peer(false);
        assert!(order.begin_wait(now).is_some());
        for _ in 0..20 {
            now += LONGEST_WAIT;
            order.observe(&[(PEER, false)], now);
            order.poll(&[10], |_| false, now);
            assert_eq!(order.begin_wait(now), None);
        }
        for is_heard in [true, false, true] {
            order.observe(&[(PEER, is_heard)], now);
            assert_eq!(order.begin_wait(now).is_none(), is_heard);
        }
        assert_eq!(EndOrder::new(20 * SECOND, SECOND).limit, LONGEST_WAIT);
    }

    #[test]
    fn ended_node_is_forgotten_and_a_single_node_asks_nobody() {
        let (mut order, now) = with_peer(true);
        order.observe(&[], now + FORGET_AFTER);
        assert!(!order.add_recovery(SOCKET, NUMBER, false, now));
    }
}
