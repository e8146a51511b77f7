//! Ends sockets, because their client has left or the application disconnects them.

use std::sync::Arc;

use super::Adapter;
use crate::adapter::cluster::{AckReport, EndUrgency};
use crate::adapter::local::phase::Phase;
use crate::adapter::local::recipient::Recipient;
use crate::adapter::local::room_membership::Plane;
use crate::adapter::local::socket_rules::{EndStep, end_step};
use crate::raft::{Receipt, Waiter};
use crate::socketio::Payload;
use crate::socketio::codec::Kind;
use crate::state::{Change, NO_CLAIM, SocketId, Target};

impl Adapter {
    /// Ends a socket of this node. Its client cannot recover it.
    pub fn leave_namespace(&self, recipient: &Recipient) {
        let socket = recipient.id;
        self.end(recipient, Change::SocketGone { socket, claim: recipient.claim });
    }

    /// Removes a socket from this node, and proposes `end`, the change that ends or detaches it.
    pub(in crate::adapter) fn end(&self, recipient: &Recipient, end: Change) {
        let mut connecting = self.connecting();
        let is_proposed = connecting.remove(&(recipient.id, recipient.claim)).is_some();
        let step = end_step(recipient.phase(), is_proposed);
        recipient.advance(Phase::Gone);
        let must_propose = match step {
            EndStep::Nothing => false,
            EndStep::Propose => true,
            EndStep::WithdrawOrPropose => !self.withdraw_socket(recipient.id),
        };
        if must_propose {
            // With recovery, the cluster must know at once that the socket has ended or is
            // detached.
            let urgency =
                if self.recovery.is_some() { EndUrgency::Urgent } else { EndUrgency::Deferrable };
            self.cluster.propose_socket_end(end, urgency);
        }
        drop(connecting);
        self.local.remove_recipient(recipient);
        self.set_outgoing_listeners(recipient, false);
        for requester in recipient.take_pending_acks() {
            self.cluster.report_ack(requester, AckReport::Answer(None));
        }
    }

    /// Removes a deferred `SocketUp` from the proposal queue. Returns false if the queue does not
    /// find it among its newest changes.
    fn withdraw_socket(&self, id: SocketId) -> bool {
        self.accepts_early() && self.cluster.raft.proposals().withdraw(id)
    }

    /// Disconnects all sockets that match `target`, in order with the packets. If the change is
    /// refused or times out, this node still disconnects its own sockets.
    pub fn disconnect_matching(self: &Arc<Self>, target: Target, close: bool) -> Receipt {
        let (waiter, receipt) = self.disconnect_waiter(&target, close);
        let change = Change::DisconnectMatching {
            namespace: self.name.clone(),
            target: target.into(),
            close,
        };
        self.cluster.raft.proposals().propose_with(change, waiter);
        receipt
    }

    /// A waiter that disconnects local sockets itself. If the change fails, it disconnects all
    /// matching sockets. Otherwise it disconnects the matching sockets that the cluster has not
    /// committed yet.
    pub(super) fn disconnect_waiter(
        self: &Arc<Self>,
        target: &Target,
        close: bool,
    ) -> (Waiter, Receipt) {
        let (waiter, receipt) = Receipt::pending();
        let adapter = self.clone();
        // The answer may take seconds. Sockets that connect or join meanwhile stay connected.
        let matching = self.local.matching(target, Plane::Direct);
        let uncommitted = self.uncommitted_sockets(target);
        let waiter = waiter.before_answer(move |answer| {
            // After a timeout the change may still be committed, but only once there is a quorum.
            if answer.is_err() {
                for id in matching {
                    adapter.disconnect_local(&id, close);
                }
                return;
            }
            for id in uncommitted {
                if adapter.connecting().contains_key(&(id, NO_CLAIM)) {
                    adapter.disconnect_local(&id, close);
                }
            }
        });
        (waiter, receipt)
    }

    /// Disconnects a socket of this node, whichever connection has it.
    pub fn disconnect_local(&self, id: &SocketId, close: bool) {
        if let Some(recipient) = self.local.remove(id) {
            self.send_disconnect(
                &recipient,
                if close { Phase::Closed } else { Phase::Disconnected },
            );
        }
    }

    /// Disconnects a socket of one connection. Does nothing if another connection has recovered
    /// it.
    pub fn disconnect_recipient(&self, recipient: &Recipient) {
        if let Some(recipient) = self.local.take_recipient(recipient) {
            self.send_disconnect(&recipient, Phase::Disconnected);
        }
    }

    /// Queues the DISCONNECT. The connection's task does the rest when it wakes up.
    fn send_disconnect(&self, recipient: &Recipient, phase: Phase) {
        // The phase first: the client may connect again as soon as it gets the packet.
        if recipient.advance(phase) {
            let packet = self.encode(Kind::Disconnect, None, &Payload::default());
            recipient.outbox.push_and_nudge(packet);
        }
    }
}
