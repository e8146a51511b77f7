//! Sends and receives *notices*: messages for the gateway of one node, such as the acks of a
//! worker. A notice can keep its order among the packets of a namespace.
//!
//! `state/change/notice.rs` describes its payload.

use bytestring::ByteString;

use crate::adapter::cluster::Cluster;
use crate::adapter::peers::{Broadcast, Message};
use crate::protocol::socketio::Payload;
use crate::raft::{Persistence, Receipt};
use crate::state::{AddressedNotice, Change, Namespace, NodeId, Owner, Target};

/// No namespace has a comma in its name. So a notice with this name waits for no delivery task.
pub(in crate::adapter) const NO_NAMESPACE: &str = ",";

impl Cluster {
    /// Sets the function that gets the notices for this node. Only the first call has an effect.
    pub(crate) fn on_notice(&self, handler: impl Fn(NodeId, &Payload) + Send + Sync + 'static) {
        self.notice_handler.get_or_init(|| Box::new(handler));
    }

    /// Sends a notice to another node, at most once. With `behind`, the notice follows all packets
    /// of that namespace that this node has applied or sent directly.
    pub(crate) fn send_notice(&self, to: NodeId, behind: Option<Namespace>, payload: Payload) {
        let broadcast = Broadcast {
            namespace: behind.unwrap_or_else(|| ByteString::from_static(NO_NAMESPACE)),
            applied: self.raft.applied_index(),
            target: Target::of_notice(to),
            payload,
            volatile: false,
            ack: None,
            uncompressed: false,
        };
        // `send` counts a refused message. The channel repeats it, and ends if that does not help.
        let _ = self.peers.send(to, Message::Broadcast(broadcast));
    }

    /// Each other live node, and whether notices pass in both directions.
    pub(crate) fn heard_peers(&self) -> Vec<(Owner, bool)> {
        self.peers.heard()
    }

    pub(crate) fn is_refused_by(&self, node: NodeId) -> bool {
        self.peers.is_refused_by(node)
    }

    pub(crate) fn may_have_crashed(&self, node: NodeId) -> bool {
        self.peers.may_have_crashed(node)
    }

    pub(crate) async fn next_refusal(&self) {
        self.peers.next_refusal().await
    }

    /// Sends a notice through the log. A node that has the namespace handles the notice between
    /// the changes that were proposed before and after it.
    pub(crate) fn propose_notice(
        &self,
        to: NodeId,
        namespace: Namespace,
        payload: Payload,
        persistence: Option<Persistence>,
    ) -> Receipt {
        let message =
            AddressedNotice::message_of(&payload).expect("a notice has a message").clone();
        let notice = AddressedNotice { to, namespace, message };
        let change = Change::Notice(Box::new(notice));
        self.raft.proposals().enqueue_as(change, Receipt::pending(), persistence)
    }

    pub(in crate::adapter) fn handle_notice(&self, from: NodeId, to: NodeId, payload: &Payload) {
        if to == self.raft.node_id()
            && let Some(handler) = self.notice_handler.get()
        {
            handler(from, payload);
        }
    }
}
