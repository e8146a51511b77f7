//! Reclaims the open sockets of this node after the cluster has declared the node dead.
//!
//! The node registers again with a new incarnation, which owns no sockets. In a namespace with
//! recovery, the cluster has kept the sockets. They are *orphaned* until the node has reclaimed
//! them: replicated packets skip them, and direct packets still reach them. When a claim is
//! committed, the node queues the packets that the socket has missed, so the client notices
//! nothing. In other namespaces, the node closes the connections.
//!
//! The node proposes its claims before anything that the application proposes under the new
//! incarnation. So a join that is called then finds the socket owned by this node again, and an
//! ack still follows the emits that its handler awaited. There is one exception: the node waits
//! for the claims of a namespace for at most one renewal interval of the lease. If the namespace's
//! delivery task needs longer, its claims come later.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use tracing::{info, warn};

use crate::adapter::cluster::PROPOSE_RETRY;
use crate::adapter::local::phase::Phase;
use crate::adapter::local::recipient::Recipient;
use crate::adapter::namespace::Adapter;
use crate::adapter::namespace::fan_out::OutgoingEvents;
use crate::engineio::ServerCause;
use crate::metrics;
use crate::raft::{ChangeResult, ProposeError, Receipt};
use crate::state::{Change, LogPosition, Outcome, Recovered, SocketClaim, State, Target};

impl Adapter {
    /// The node has registered with a new incarnation. The delivery task calls this in log order.
    /// Marks the sockets as orphaned, or closes them if the namespace has no recovery.
    pub(in crate::adapter) fn handle_new_incarnation(&self) {
        if let Some(recovery) = &self.recovery {
            // The lock is held, because the offsets in direct packets change when there are
            // orphaned sockets.
            let delivered = recovery.delivered();
            return self.local.orphan_all(*delivered);
        }
        let lost = self.local_recipients(&Target::default());
        if !lost.is_empty() {
            let sockets = lost.len();
            warn!(namespace = %self.name, sockets, "closing sockets: this node was declared dead");
        }
        for recipient in lost {
            self.close_lost(&recipient);
        }
    }

    /// Proposes a claim for each orphaned socket.
    pub(in crate::adapter) fn reclaim_sockets(self: &Arc<Self>) {
        if !self.local.has_orphaned() {
            return;
        }
        let orphaned = self.local.orphaned();
        info!(namespace = %self.name, sockets = orphaned.len(), "reclaiming orphaned sockets");
        let view = self.view();
        for (recipient, delivered) in orphaned {
            self.propose_reclaim(&view, recipient, delivered);
        }
    }

    fn propose_reclaim(
        self: &Arc<Self>,
        view: &State,
        recipient: Arc<Recipient>,
        delivered: LogPosition,
    ) {
        let row = view.socket(recipient.id).filter(|row| *row.namespace() == self.name);
        let Some(row) = row else { return self.close_lost(&recipient) };
        let claim = SocketClaim {
            socket: recipient.id,
            pid: row.pid(),
            namespace: self.name.clone(),
            offset: delivered,
            key: recipient.claim,
            renews: true,
        };
        let (waiter, _receipt) = Receipt::pending();
        let (adapter, orphaned) = (self.clone(), recipient.clone());
        let waiter =
            waiter.before_answer(move |answer| adapter.handle_reclaim_answer(&orphaned, answer));
        // The lock is held. So either the phase shows that the connection has ended, or its end is
        // proposed after the claim.
        let _connecting = self.connecting();
        if recipient.phase() == Phase::Connected {
            let change = Change::SocketClaim(Box::new(claim));
            self.cluster.raft.proposals().propose_while_fenced(change, waiter);
        }
    }

    /// Handles refusals only. The delivery task acts on a committed claim, in order with the
    /// packets.
    fn handle_reclaim_answer(self: &Arc<Self>, recipient: &Recipient, answer: &ChangeResult) {
        match answer {
            Ok(Outcome::UnknownSocket | Outcome::Lost) => self.close_lost(recipient),
            Err(ProposeError::NoQuorum | ProposeError::Overloaded) => self.schedule_reclaim_retry(),
            // After a timeout, the claim may still be committed, or this incarnation has ended
            // too.
            Ok(_) | Err(ProposeError::Timeout | ProposeError::Draining) => {}
        }
    }

    /// Schedules one retry for all claims that were refused. It does no harm to claim a socket
    /// twice.
    fn schedule_reclaim_retry(self: &Arc<Self>) {
        let Some(recovery) = &self.recovery else { return };
        if recovery.is_retry_scheduled.swap(true, Ordering::AcqRel) {
            return;
        }
        let adapter = self.clone();
        self.cluster.spawn(async move {
            tokio::time::sleep(PROPOSE_RETRY).await;
            if let Some(recovery) = &adapter.recovery {
                recovery.is_retry_scheduled.store(false, Ordering::Release);
            }
            adapter.reclaim_sockets();
        });
    }

    /// The socket has ended, or another connection has claimed it. Closes the connection, so that
    /// the client connects again.
    fn close_lost(&self, recipient: &Recipient) {
        self.local.remove_recipient(recipient);
        tracing::debug!(socket = %recipient.id, "socket was lost while this node counted as dead");
        recipient.outbox.close_because(ServerCause::SocketLost);
    }

    /// The cluster has assigned an orphaned socket to this node again. Queues the packets that it
    /// has missed.
    pub(in crate::adapter) fn complete_reclaim(&self, recovered: Recovered) -> OutgoingEvents {
        let Recovered { socket, claim, rooms, value, backlog, .. } = recovered;
        let Some(recipient) = self.local.get_orphaned(&socket, claim) else {
            return OutgoingEvents::default();
        };
        metrics::RECOVERIES.renewed.add(1);
        let events = self.replay(&recipient, &backlog, None);
        self.local.reclaim(&socket, &rooms, value);
        events
    }
}
