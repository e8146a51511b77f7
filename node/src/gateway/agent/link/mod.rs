//! The state of a worker's link that all parts of its agent share.

pub(super) mod cleared_presence;
pub(super) mod metered_stream;
pub(super) mod option_check;
pub(super) mod worker_port;
pub(super) mod worker_stream;

use std::sync::Arc;

use tokio::time::Instant;

use super::calls::pending_changes::PendingChanges;
use super::calls::session::ClientSession;
use super::calls::used_namespace::UsedNamespace;
use super::cores::link_phase::LinkPhase;
use super::cores::outage::Outage;
use super::cores::outgoing::Outgoing;
use super::cores::sockets::Sockets;
use super::cores::waiting_calls::WaitingCalls;
use crate::adapter::Cluster;
use crate::gateway::Gateway;
use crate::gateway::placement::{Placement, hash_of};
use crate::gateway::protocol::{Hello, WorkerCommand};
use crate::gateway::router::WorkerId;
use crate::raft::Status;
use worker_stream::StreamEnd;

pub(super) struct Link {
    pub(super) gateway: Arc<Gateway>,
    pub(super) cluster: Arc<Cluster>,
    /// The agent's id. Random, so that a restarted node does not use it again. A move keeps it.
    pub(super) id: u64,
    /// Names the worker's process across its links. Random if its hello has no `calls`.
    pub(super) process: u64,
    pub(super) hello: Hello,
    /// The id of the worker in the router of this node.
    pub(super) worker: WorkerId,
    pub(super) phase: LinkPhase,
    pub(super) outage: Outage,
    pub(super) sockets: Sockets<UsedNamespace>,
    pub(super) outgoing: Outgoing,
    pub(super) pending: PendingChanges,
    pub(super) waiting: WaitingCalls,
    pub(super) session: ClientSession,
    /// Set if the agent must carry out no further frame, although its node lives.
    pub(super) end: Option<StreamEnd>,
}

impl Link {
    pub(super) fn new(gateway: Arc<Gateway>, hello: Hello) -> Self {
        let cluster = gateway.io.cluster().clone();
        let id = crate::util::random::number();
        Self {
            // No incarnation has the number 0, so the agent then ends at once.
            outage: Outage::new(cluster.raft().incarnation().unwrap_or(0), gateway.node.lease)
                .with_stall_grace(gateway.stall_grace()),
            gateway,
            cluster,
            id,
            process: hash_of(&hello.calls.process),
            hello,
            worker: WorkerId::NONE,
            phase: LinkPhase::default(),
            sockets: Sockets::new(),
            outgoing: Outgoing::default(),
            pending: PendingChanges::default(),
            waiting: WaitingCalls::default(),
            session: ClientSession::default(),
            end: None,
        }
    }

    /// Without a quorum, sets the new calls aside. Returns whether any call waits for the quorum.
    pub(super) fn park_calls(&mut self) -> bool {
        if self.outage.waits_for_quorum() {
            return false;
        }
        let had_parked = self.pending.has_parked();
        self.pending.park(&mut self.waiting);
        if self.pending.has_parked() && !had_parked {
            self.warn_of_lost_quorum();
        }
        self.pending.has_parked()
    }

    /// A worker that only emits has no keys, and is no standby.
    pub(super) fn placement(&self) -> Option<&Placement> {
        self.gateway.config.placement.as_ref().filter(|_| !self.hello.only_emits)
    }

    pub(super) fn pings_until_lost(&self) -> u32 {
        self.gateway.config.pings_until_lost(&self.hello)
    }

    pub(super) fn tell_own_router(&self, command: WorkerCommand) {
        self.gateway.route(|router, facts| router.handle_command(self.worker, command, facts));
    }

    pub(super) fn has_node_ended(&mut self) -> bool {
        self.outage.handle_incarnation(self.cluster.raft().incarnation());
        self.outage.has_node_ended()
    }

    /// After a long pause, the node reads events whose clients may have recovered elsewhere. These
    /// events wait until the node knows whether it was declared dead.
    pub(super) fn holds_old_events(&mut self) -> bool {
        self.sockets.uses_recovery
            && self.outgoing.message().count > 0
            && self.hello.abilities().is_replaced_by_reconnect()
            && self.outage.is_resuming(Instant::now())
    }

    /// With placement, a node without a lease gives its workers no events. Their keys may belong
    /// to other workers already.
    pub(super) fn may_write(&self) -> bool {
        let status = || self.cluster.raft().current_status();
        self.placement().is_none() || !matches!(status(), Status::Fenced | Status::Down)
    }
}
