//! Sends an ack before the close that the calls of the same response cause.
//!
//! The ack must follow the commit of the calls, but the delivery task closes the connection before
//! it reports that commit. So the ack waits here, and the delivery task sends it. Another caller
//! may have ordered the close, so the idempotency key of the calls must be in the state.

use std::collections::HashMap;
use std::sync::{Arc, Mutex};

use crate::adapter::Recipient;
use crate::protocol::socketio::Payload;
use crate::server::{Ack, Socket};
use crate::util::lock::Lock as _;

/// By connection, because a close through one socket ends the others too.
#[derive(Default)]
pub(super) struct ClosingAcks(Mutex<HashMap<usize, Vec<ClosingAck>>>);

pub(super) struct ClosingAck {
    pub(super) socket: Socket,
    pub(super) key: [u8; 16],
    pub(super) ack: Ack,
    pub(super) payload: Payload,
}

impl ClosingAcks {
    pub(super) fn hold(&self, ack: ClosingAck) {
        self.0.locked().entry(connection_of(ack.socket.recipient())).or_default().push(ack);
    }

    /// The delivery task is about to disconnect this socket, or to close its connection.
    pub(super) fn handle_close(&self, recipient: &Recipient) {
        let is_committed = |held: &mut ClosingAck| {
            held.socket.cluster().raft().read_state(|state| state.has_once_key(&held.key))
        };
        self.remove(recipient, is_committed, true);
    }

    /// Sends or drops the ack of this socket, if it still waits.
    pub(super) fn finish(&self, socket: &Socket, is_committed: bool) {
        let is_own =
            |held: &mut ClosingAck| Arc::ptr_eq(held.socket.recipient(), socket.recipient());
        self.remove(socket.recipient(), is_own, is_committed);
    }

    /// Sends under the lock, so that no close overtakes an ack that was just removed.
    fn remove(
        &self,
        recipient: &Recipient,
        selects: impl FnMut(&mut ClosingAck) -> bool,
        must_send: bool,
    ) {
        let mut connections = self.0.locked();
        let Some(acks) = connections.get_mut(&connection_of(recipient)) else { return };
        for held in acks.extract_if(.., selects).filter(|_| must_send) {
            held.ack.send_now(&held.payload);
        }
        if acks.is_empty() {
            connections.remove(&connection_of(recipient));
        }
    }
}

/// A held ack keeps its outbox alive, so no other connection can get this address.
fn connection_of(recipient: &Recipient) -> usize {
    Arc::as_ptr(&recipient.outbox).addr()
}
