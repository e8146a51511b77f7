//! Lets sockets wait for the `disconnect` handlers of earlier ones, as `core/end_order.rs` decides.
//!
//! Queries are repeated until the reply names their sockets or their node. So they may get lost,
//! and the side that replies keeps no state.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{sleep, timeout, timeout_at};
use tracing::warn;

use super::remote_workers::RemoteWorker;
use crate::gateway::Gateway;
#[cfg(feature = "planted-bugs")]
use crate::gateway::planted::GatewayBug;
use crate::gateway::protocol::{ChannelId, Ends, Notice, NoticeContent};
use crate::state::NodeId;
use crate::util::limits::WarningLimit;
use crate::util::lock::Lock as _;

/// The pause between two rounds of queries. In a storm, one query has many sockets.
const POLL: Duration = Duration::from_millis(20);

/// How often an idle node notes which peers it hears.
const OBSERVE: Duration = Duration::from_secs(1);

const SOCKETS_PER_QUERY: usize = 1024;

static WARNINGS: WarningLimit = WarningLimit::new();

impl Gateway {
    /// Called for a new socket, whose client may have had a socket at a silent node.
    pub(super) async fn wait_for_silent_nodes(&self) {
        #[cfg(feature = "planted-bugs")]
        if GatewayBug::ConnectsOvertakeEnds.is_planted() {
            return;
        }
        let settled = self.signals.outage_settled.notified();
        let deadline = self.route(|router, facts| {
            let now = facts.now();
            router.ends.observe(&self.io.cluster().heard_peers(), now);
            router.ends.begin_login(|node| self.io.cluster().may_have_crashed(node), now)
        });
        let Some(deadline) = deadline else { return };
        self.signals.end_query_due.notify_one();
        if timeout_at(deadline, settled).await.is_err() {
            warn_of_overdue_outage();
        }
    }

    pub(crate) async fn query_ends(self: Arc<Self>) {
        loop {
            if self.poll_ends() {
                let _ = timeout(OBSERVE, self.signals.end_query_due.notified()).await;
            } else {
                sleep(POLL).await;
            }
        }
    }

    /// Returns whether no socket waits.
    fn poll_ends(&self) -> bool {
        let (channels, has_dead_node) = self.agents_with_sockets();
        let agents: Vec<_> = channels.iter().map(|channel| channel.agent).collect();
        let (steps, is_idle) = self.route(|router, facts| {
            let now = facts.now();
            router.ends.observe(&self.io.cluster().heard_peers(), now);
            router.ends.awaits_worker_of_dead_node = has_dead_node;
            let steps = router.ends.poll(&agents, |socket| router.table.serves_older(socket), now);
            if router.ends.awaited_since().is_none() {
                self.signals.outage_settled.notify_waiters();
            }
            steps.released.iter().for_each(|number| router.release_recovery(*number, facts));
            (steps, router.ends.is_idle())
        });
        if steps.is_outage_overdue {
            warn_of_overdue_outage();
        }
        if steps.is_overdue && WARNINGS.admit("recovery") {
            warn!("a recovery goes on before its old socket has ended in a worker");
        }
        for (node, sockets) in steps.router_queries {
            for part in sockets.chunks(SOCKETS_PER_QUERY) {
                let query = NoticeContent::EndsQuery(Ends::OfSockets(part.to_vec()));
                self.send_about_ends(node, ChannelId { node, agent: 0, slot: 0 }, query);
            }
        }
        for ((agent, owner), sockets) in steps.agent_queries {
            let Some(channel) = channels.iter().find(|it| it.agent == agent) else { continue };
            let claims =
                sockets.chunks(SOCKETS_PER_QUERY).map(|it| Ends::Claimed(owner, it.into()));
            for ends in claims.chain(sockets.is_empty().then_some(Ends::OfNode(owner))) {
                self.send_about_ends(channel.node, *channel, NoticeContent::EndsQuery(ends));
            }
        }
        is_idle
    }

    /// Leaves out the workers of dead nodes, and those that have ended their sockets for a new link.
    /// Also returns whether a worker may not have noticed the death of its node yet.
    fn agents_with_sockets(&self) -> (Vec<ChannelId>, bool) {
        let raft = self.io.cluster().raft();
        let remote = self.remote_workers.locked();
        let router = self.router();
        let serving = router.workers.unreleased().filter(|it| !it.loss.has_survived);
        let workers = serving.map(|worker| {
            let own = ChannelId { node: raft.node_id(), agent: worker.agent, slot: 0 };
            let channel = remote.keys().find(|channel| channel.agent == worker.agent);
            (channel.copied().unwrap_or(own), worker.loss.is_refused)
        });
        let workers: Vec<_> = workers.collect();
        drop((router, remote));
        let (live, dead): (Vec<_>, Vec<_>) = raft.read_state(|state| {
            workers.into_iter().partition(|(channel, _)| state.alive(channel.node).is_some())
        });
        let is_unaware = dead.iter().any(|(_, is_refused)| !is_refused);
        (live.into_iter().map(|(channel, _)| channel).collect(), is_unaware)
    }

    /// `to` can be this node.
    pub(crate) fn send_about_ends(&self, to: NodeId, channel: ChannelId, content: NoticeContent) {
        if to == self.io.cluster().raft().node_id() {
            self.handle_about_ends(to, Notice::new(channel, 0, content));
        } else {
            self.notify(to, channel, 0, content);
        }
    }

    pub(crate) fn handle_about_ends(&self, from: NodeId, notice: Notice) {
        match notice.content {
            NoticeContent::EndsQuery(Ends::OfSockets(mut sockets)) => {
                if self.remote_workers.locked().values().any(RemoteWorker::is_unaware_of_close) {
                    return;
                }
                let router = self.router();
                sockets.retain(|socket| !router.table.serves_older(*socket));
                drop(router);
                let reply = NoticeContent::EndsReply(Ends::OfSockets(sockets));
                self.notify(from, notice.channel, 0, reply);
            }
            NoticeContent::EndsQuery(Ends::OfNode(_) | Ends::Claimed(..)) => {
                if let Some(agent) = self.agent_queue(notice.channel.agent) {
                    drop(agent.try_send((from, notice)));
                }
            }
            NoticeContent::EndsReply(Ends::OfSockets(sockets)) => self.route(|router, facts| {
                let is_open = |socket| router.table.serves_older(socket);
                for number in router.ends.handle_router_reply(from, &sockets, is_open, facts.now())
                {
                    router.release_recovery(number, facts);
                }
            }),
            NoticeContent::EndsReply(Ends::OfNode(owner)) => {
                self.route(|router, _| router.ends.handle_agent_reply(notice.channel.agent, owner))
            }
            NoticeContent::EndsReply(Ends::Claimed(owner, sockets)) => self.route(|router, _| {
                router.ends.handle_claims_reply(notice.channel.agent, owner, &sockets)
            }),
            _ => {}
        }
    }
}

fn warn_of_overdue_outage() {
    if WARNINGS.admit("outage") {
        warn!("new sockets go on before the sockets of a silent node have ended in the workers");
    }
}
