//! Serves a recovered socket while a worker checks its client.
//!
//! The check follows the claim. So it sees the restored socket, and runs only once if the recovery
//! fails. Until the verdict, the socket is [provisional](Phase::Provisional): its connection holds
//! the client's events, and `local/held_packets.rs` holds the packets for the client.

use std::sync::Arc;

use crate::adapter::acks::ack_collectors::AnswersFuture;
use crate::adapter::acks::{AckReport, Requester};
use crate::adapter::local::phase::Phase;
use crate::adapter::local::recipient::Recipient;
use crate::adapter::namespace::Adapter;
use crate::protocol::socketio::Payload;
use crate::protocol::socketio::codec::Kind;

impl Adapter {
    /// Whether the namespace has recovery with `skip_middlewares = false`.
    pub(crate) fn requires_check(&self) -> bool {
        self.recovery.as_ref().is_some_and(|recovery| !recovery.config.skip_middlewares)
    }

    /// Whether the claim in `auth` would get the last packets of a disconnected socket.
    pub(crate) fn has_missed_disconnect(&self, auth: &str) -> bool {
        self.claim_of(auth).is_some_and(|claim| {
            self.view().has_missed_disconnect(&self.name, claim.socket, claim.offset)
        })
    }

    /// Holds an event of the check itself in its place: behind the missed packets, and before later
    /// ones. The events of the check pass the held packets only at a refusal, or if one wants an
    /// ack, for which the check may wait. They have no offset, because the client must then still
    /// ask for the held packets if it loses the connection.
    pub(crate) fn emit_from_check(
        &self,
        recipient: &Arc<Recipient>,
        event: Payload,
        wants_ack: bool,
    ) -> Option<AnswersFuture> {
        if !recipient.phase().is_accepted() {
            return None;
        }
        let (ack_id, answers) = wants_ack.then(|| self.expect_ack_of(recipient)).unzip();
        let event = if wants_ack { event } else { self.stamper().with_null_offset(event) };
        let packet = self.encode(Kind::Event, ack_id, &event);
        let outbox = &recipient.outbox;
        let Some(mut held) = recipient.held_packets() else {
            recipient.push_own(packet);
            return answers;
        };
        held.push_from_check(packet, outbox);
        if wants_ack {
            // A client handles events only after its CONNECT, but then takes no CONNECT_ERROR.
            held.send_connect(outbox);
            held.send_from_check(outbox);
        }
        answers
    }

    /// Returns the id for the packet, and the client's future answer.
    fn expect_ack_of(&self, recipient: &Arc<Recipient>) -> (u64, AnswersFuture) {
        let (key, answers) = self.cluster.ack_collectors.open();
        let requester = Requester { node: self.node_id(), key };
        let id = self.new_ack_id();
        let mut forgotten = Vec::new();
        self.cluster.ack_collectors.feed(key, |collector| collector.handle_asked([requester.node]));
        self.cluster.ack_budget.add(recipient, id, requester, &mut forgotten);
        for requester in forgotten {
            self.cluster.report_ack(requester, AckReport::Dropped);
        }
        // A socket that has just ended has reported its pending acks without this one.
        let has_ended =
            recipient.phase() == Phase::Gone && recipient.take_pending_ack(id).is_some();
        self.cluster.report_ack(requester, AckReport::Count(u32::from(!has_ended)));
        (id, answers)
    }

    /// Refuses the client of a held socket: with the CONNECT_ERROR `error` if the check is
    /// required, and otherwise with a DISCONNECT. The connection's task then ends the socket.
    ///
    /// A disconnect through the log would be kept, and the next claim would get the held packets.
    pub(crate) fn refuse_held(&self, recipient: &Recipient, error: String) {
        let Some(mut held) = recipient.held_packets() else { return };
        if !recipient.advance(Phase::Disconnected) {
            return;
        }
        held.may_claim_again = self.requires_check() && held.has_connect();
        let refusal = if held.may_claim_again {
            let payload = Payload { json: error.into(), attachments: Vec::new() };
            self.encode(Kind::ConnectError, None, &payload)
        } else {
            held.send_connect(&recipient.outbox);
            self.encode(Kind::Disconnect, None, &Payload::default())
        };
        held.send_from_check(&recipient.outbox);
        recipient.outbox.push_and_nudge(refusal);
    }
}
