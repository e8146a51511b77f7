//! Lets sockets wait for the `disconnect` handlers of earlier ones, as `routing/end_order.rs` decides.
//!
//! Queries are repeated until the reply names their sockets or their node. So they may get lost,
//! and the side that replies keeps no state.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep, timeout, timeout_at};
use tracing::warn;

use super::Router;
use super::routing::EndSteps;
use crate::apps::services::gateway::protocol::{
    ChannelId, ConnectionNumber, Ends, Notice, NoticeContent, RecoveredSocket, SocketNumber,
};
use crate::apps::services::gateway::{Gateway, Placement, lock};
use crate::compatibility::Behaviour;
use crate::limits::WarningLimit;
use crate::state::{FeatureLevel, NodeId, SocketId};

/// The pause between two rounds of queries. In a storm, one query has many sockets.
const POLL: Duration = Duration::from_millis(20);

/// How often an idle node notes which peers it hears.
const OBSERVE: Duration = Duration::from_secs(1);

const SOCKETS_PER_QUERY: usize = 1024;

static WARNINGS: WarningLimit = WarningLimit::new();

impl Gateway {
    fn orders_ends(&self) -> bool {
        self.io.cluster().has(Behaviour::EndsComeFirst) && self.level() >= FeatureLevel::EIGHTH
    }

    /// Called for a new socket, whose client may have had a socket at a silent node.
    pub(super) async fn wait_for_silent_nodes(&self) {
        if !self.orders_ends() {
            return;
        }
        let settled = self.ends.outage_settled.notified();
        let deadline = {
            let mut order = lock(&self.ends.order);
            let now = Instant::now();
            order.observe(&self.io.cluster().heard_peers(), now);
            order.begin_wait(now)
        };
        let Some(deadline) = deadline else { return };
        self.ends.wait_begun.notify_one();
        if timeout_at(deadline, settled).await.is_err() {
            warn_of_overdue_outage();
        }
    }

    /// Returns what tells the router whether a recovered socket must wait.
    pub(super) fn recovery_wait(
        &self,
        id: SocketId,
        claimed_at: u64,
    ) -> Option<impl FnOnce(&Router, SocketNumber) -> bool> {
        let socket = RecoveredSocket { id: id.to_bits(), claimed_at };
        self.orders_ends().then_some(move |router: &Router, number| {
            // A worker orders the two connections by itself, if it gets both.
            if router.workers.len() == 1 || router.placement == Some(Placement::Single) {
                return false;
            }
            let mut order = lock(&self.ends.order);
            let now = Instant::now();
            order.observe(&self.io.cluster().heard_peers(), now);
            self.ends.wait_begun.notify_one();
            order.add_recovery(socket, number, router.serves_older(socket), now)
        })
    }

    pub(crate) async fn query_ends(self: Arc<Self>) {
        loop {
            if self.poll_ends() {
                let _ = timeout(OBSERVE, self.ends.wait_begun.notified()).await;
            } else {
                sleep(POLL).await;
            }
        }
    }

    /// Returns whether no socket waits.
    fn poll_ends(&self) -> bool {
        let channels = self.agents_with_sockets();
        let agents: Vec<_> = channels.iter().map(|channel| channel.agent).collect();
        let mut router = self.router();
        let mut order = lock(&self.ends.order);
        let now = Instant::now();
        order.observe(&self.io.cluster().heard_peers(), now);
        let EndSteps { router_queries, agent_queries, released, is_overdue, is_outage_overdue } =
            order.poll(&agents, |socket| router.serves_older(socket), now);
        if order.awaited_since().is_none() {
            self.ends.outage_settled.notify_waiters();
        }
        let is_idle = order.is_idle();
        drop(order);
        released.into_iter().for_each(|number| router.release_recovery(number));
        drop(router);
        if is_outage_overdue {
            warn_of_overdue_outage();
        }
        if is_overdue && WARNINGS.admit("recovery") {
            warn!("a recovery goes on before its old socket has ended in a worker");
        }
        for (node, sockets) in router_queries {
            for part in sockets.chunks(SOCKETS_PER_QUERY) {
                let query = NoticeContent::EndsQuery(Ends::OfSockets(part.to_vec()));
                self.send_about_ends(node, ChannelId { node, agent: 0, slot: 0 }, query);
            }
        }
        for (agent, owner) in agent_queries {
            if let Some(channel) = channels.iter().find(|channel| channel.agent == agent) {
                let query = NoticeContent::EndsQuery(Ends::OfNode(owner));
                self.send_about_ends(channel.node, *channel, query);
            }
        }
        is_idle
    }

    /// Leaves out the workers of dead nodes, and those that have ended their sockets for a new link.
    fn agents_with_sockets(&self) -> Vec<ChannelId> {
        let raft = self.io.cluster().raft();
        let remote = lock(&self.remote_workers);
        let router = self.router();
        let serving =
            router.workers.values().filter(|it| !it.is_released && !it.evidence.has_survived);
        let channels = serving.map(|worker| {
            let own = ChannelId { node: raft.node_id(), agent: worker.agent, slot: 0 };
            remote.keys().find(|channel| channel.agent == worker.agent).copied().unwrap_or(own)
        });
        let mut channels: Vec<_> = channels.collect();
        drop((router, remote));
        raft.read_state(|state| channels.retain(|channel| state.alive(channel.node).is_some()));
        channels
    }

    /// `to` can be this node.
    pub(crate) fn send_about_ends(&self, to: NodeId, channel: ChannelId, content: NoticeContent) {
        if to == self.io.cluster().raft().node_id() {
            self.handle_about_ends(to, Notice::new(channel, 0, content));
        } else {
            self.notify(to, channel, 0, content);
        }
    }

    /// A node replies with each `compatibility`, because that of other nodes may be newer.
    pub(crate) fn handle_about_ends(&self, from: NodeId, notice: Notice) {
        match notice.content {
            NoticeContent::EndsQuery(Ends::OfSockets(mut sockets)) => {
                let router = self.router();
                sockets.retain(|socket| !router.serves_older(*socket));
                drop(router);
                self.notify(
                    from,
                    notice.channel,
                    0,
                    NoticeContent::EndsReply(Ends::OfSockets(sockets)),
                );
            }
            NoticeContent::EndsQuery(Ends::OfNode(_)) => {
                if let Some(agent) = self.agent_queue(notice.channel.agent) {
                    drop(agent.try_send((from, notice)));
                }
            }
            NoticeContent::EndsReply(Ends::OfSockets(sockets)) => {
                let mut router = self.router();
                let is_open_here = |socket| router.serves_older(socket);
                let now = Instant::now();
                let released =
                    lock(&self.ends.order).handle_router_reply(from, &sockets, is_open_here, now);
                released.into_iter().for_each(|number| router.release_recovery(number));
            }
            NoticeContent::EndsReply(Ends::OfNode(owner)) => {
                lock(&self.ends.order).handle_agent_reply(notice.channel.agent, owner);
            }
            _ => {}
        }
    }
}

fn warn_of_overdue_outage() {
    if WARNINGS.admit("outage") {
        warn!("new sockets go on before the sockets of a silent node have ended in the workers");
    }
}

impl Router {
    /// Whether a worker has yet to handle the end of an older connection of the socket.
    fn serves_older(&self, socket: RecoveredSocket) -> bool {
        let id = SocketId::from_bits(socket.id);
        let displaced = self.displaced.range((id, SocketNumber(0))..=(id, SocketNumber(u64::MAX)));
        displaced.map(|(_, number)| number).chain(self.by_id.get(&id)).any(|number| {
            self.sockets.get(number).is_some_and(|old| old.claimed_at < socket.claimed_at)
                && !self.lacks_worker(*number)
        })
    }

    fn release_recovery(&mut self, socket: SocketNumber) {
        // A connection has the number of its first socket, which may have ended.
        let number =
            self.sockets.get(&socket).map_or(ConnectionNumber(socket.0), |it| it.connection);
        let Some(connection) = self.connections.get_mut(&number) else { return };
        connection.queue.end_wait(socket);
        if connection.queue.worker().is_none() {
            self.let_wait(number);
            self.assign_waiting();
        }
        self.forward(number);
        self.announce_checks_beside(socket);
    }
}
