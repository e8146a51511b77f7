//! Detaches a socket whose connection is lost, and recovers it when its client claims it.

use std::sync::Arc;

use super::claim::Claim;
use crate::adapter::local::connecting::Connecting;
use crate::adapter::local::phase::Phase;
use crate::adapter::local::recipient::Recipient;
use crate::adapter::local::socket_rules::{AcceptTime, may_recover};
use crate::adapter::namespace::Adapter;
use crate::adapter::namespace::fan_out::OutgoingEvents;
use crate::engineio::ServerCause;
use crate::metrics;
use crate::raft::Receipt;
use crate::socketio::Payload;
use crate::state::{Change, ClaimKey, NodeId, Recovered, SocketClaim, SocketId};

impl Adapter {
    /// Reads which socket a client wants to recover from the payload of its CONNECT.
    pub fn claim_of(&self, auth: &str) -> Option<Claim> {
        self.recovery.as_ref()?;
        Claim::parse(auth, self.stamper().cluster_id())
    }

    /// Adds an offset to an event that middleware sends before the CONNECT, if the event needs
    /// one.
    pub fn stamped_early(&self, payload: Payload, auth: Option<&str>) -> Payload {
        self.stamper().stamp_early(payload, auth)
    }

    /// The node that has the claimed socket, according to this node's view. `None` if the socket
    /// is detached or does not belong to the client.
    pub fn owner_of(&self, claim: &Claim) -> Option<NodeId> {
        let view = self.view();
        let socket = view.socket(claim.socket)?;
        let is_owned_by_client =
            socket.pid() == claim.stored_pid() && *socket.namespace() == self.name;
        (is_owned_by_client && !socket.is_detached()).then(|| socket.owner().node)
    }

    /// Proposes to recover a socket. When the claim is committed, the delivery task queues the
    /// missed packets and the CONNECT, and moves the socket to [`Phase::Connected`].
    pub fn claim(&self, recipient: Arc<Recipient>, claim: &Claim) -> Receipt {
        let change = SocketClaim {
            socket: claim.socket,
            pid: claim.stored_pid(),
            namespace: self.name.clone(),
            offset: claim.offset,
            key: claim.key,
            renews: false,
        };
        let Claim { pid, partial_packet, .. } = *claim;
        let kept_data = self.cluster.raft.read_state(|state| state.data_kept_for(&change));
        let connecting = Connecting { recipient, pid, partial_packet, kept_data, session: None };
        self.propose_connecting(
            connecting,
            Change::SocketClaim(Box::new(change)),
            AcceptTime::AfterCommit,
        )
    }

    /// The cluster has refused the recovery. Returns false if the client has left.
    pub fn refuse_claim(&self, recipient: &Recipient) -> bool {
        metrics::RECOVERIES.refused.add(1);
        self.connecting().remove(&(recipient.id, recipient.claim));
        recipient.advance(Phase::NotRecovered)
    }

    /// Handles the loss of a socket's connection. With recovery, the socket is detached together
    /// with its `socket.data`, and its client can come back. Otherwise the socket ends.
    pub fn lose_connection(&self, recipient: &Recipient) {
        let (socket, claim) = (recipient.id, recipient.claim);
        if self.recovery.is_none()
            || !may_recover(recipient.phase(), claim, recipient.outbox.revision())
        {
            return self.leave_namespace(recipient);
        }
        if recipient.phase() == Phase::Connecting {
            self.restore_data_early(recipient);
        }
        let data = recipient.handler().and_then(|handler| handler.data()).map(Into::into);
        self.end(recipient, Change::SocketDetached { socket, claim, data });
    }

    /// Restores `socket.data` for a connection that is lost before its claim is delivered. The
    /// claim takes the data out of the replicated state, so the `SocketDetached` must put it back.
    fn restore_data_early(&self, recipient: &Recipient) {
        let Some(handler) = recipient.handler() else { return };
        if let Some(socket) = self.connecting().get(&(recipient.id, recipient.claim)) {
            handler.restore(socket.kept_data.as_deref());
        }
    }

    /// Another connection has claimed the socket. Closes the old connection, which `claim`
    /// identifies. It is probably broken already.
    pub(in crate::adapter) fn handle_taken(&self, socket: &SocketId, claim: ClaimKey) {
        let Some(recipient) = self.local.get(socket) else { return };
        if recipient.claim == claim {
            self.local.remove_recipient(&recipient);
            tracing::debug!(%socket, "another connection has recovered the socket");
            recipient.outbox.close_because(ServerCause::SocketRecovered);
        }
    }

    /// Connects a recovered socket: queues the missed packets, then the CONNECT. The client
    /// expects this order, which is that of the official server.
    pub(in crate::adapter) fn complete_recovery(&self, recovered: Recovered) -> OutgoingEvents {
        // The lock is held, so that the end of the connection is handled either before or after
        // all of this.
        let mut connecting = self.connecting();
        let Some(socket) = connecting.remove(&(recovered.socket, recovered.claim)) else {
            drop(connecting);
            // Either this node reclaims a socket that is still connected, or the client's new
            // connection has ended and has proposed that already.
            return self.complete_reclaim(recovered);
        };
        let Recovered { rooms, session, value, data, backlog, .. } = recovered;
        let recipient = &socket.recipient;
        // An old connection of this node may still have the socket, from before the cluster
        // declared the node dead.
        if let Some(before) = self.local.remove(&recipient.id) {
            tracing::debug!(socket = %before.id, "another connection has recovered the socket");
            before.outbox.close_because(ServerCause::SocketRecovered);
        }
        metrics::RECOVERIES.recovered.add(1);
        let events = self.replay(recipient, &backlog, socket.partial_packet);
        recipient.set_session(session);
        if let Some(handler) = recipient.handler() {
            handler.restore(data.as_deref());
        }
        let connect = self.connect_packet(&socket);
        self.local.insert(socket.recipient, &rooms, value, |recipient| {
            recipient.advance(Phase::Connected);
            recipient.outbox.push_and_nudge(connect);
        });
        events
    }
}
