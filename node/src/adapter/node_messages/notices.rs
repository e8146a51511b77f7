//! Sends and receives *notices*: messages for the gateway of one node, such as the acks of a
//! worker. A notice can keep its order among the packets of a namespace.
//!
//! A notice is a packet whose target names one room and also excludes that room. So it reaches no
//! socket, even on a node whose version does not know notices. Its first element is an object,
//! while an event begins with its name.

use bytestring::ByteString;
use smallvec::smallvec;

use crate::adapter::cluster::Cluster;
use crate::peers::{Broadcast, Message};
use crate::raft::Receipt;
use crate::socketio::Payload;
use crate::state::{Change, Namespace, NodeId, Packet, Target};

const ROOM: &str = "flotilla:notice";

/// No namespace has a comma in its name. So a notice with this name waits for no delivery task.
const NO_NAMESPACE: &str = ",";

fn target(to: NodeId) -> Target {
    let room = ByteString::from_static(ROOM);
    Target {
        rooms: smallvec![room.clone()],
        except: smallvec![room, to.to_string().into()],
        ..Target::default()
    }
}

/// The node that a notice is for. `None` for any other packet.
fn receiver(target: &Target, payload: &Payload) -> Option<NodeId> {
    match &target.except[..] {
        [room, node] if *room == ROOM && payload.json.starts_with("[{") => node.parse().ok(),
        _ => None,
    }
}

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
            target: target(to),
            payload,
            volatile: false,
            ack: None,
            uncompressed: false,
        };
        // If the queue for the peer is full, `send` counts the refused message.
        let _ = self.peers.send(to, Message::Broadcast(broadcast));
    }

    /// Sends a notice through the log. A node that has the namespace handles the notice between
    /// the changes that were proposed before and after it.
    pub(crate) fn propose_notice(
        &self,
        to: NodeId,
        namespace: Namespace,
        payload: Payload,
    ) -> Receipt {
        let packet =
            Packet { namespace, target: target(to), payload, ack: None, uncompressed: false };
        self.raft.proposals().propose(Change::Packet(Box::new(packet)))
    }

    /// Returns false if the packet is not a notice.
    pub(in crate::adapter) fn handle_notice(
        &self,
        from: NodeId,
        target: &Target,
        payload: &Payload,
    ) -> bool {
        let Some(to) = receiver(target, payload) else { return false };
        if to == self.raft.node_id()
            && let Some(handler) = self.notice_handler.get()
        {
            handler(from, payload);
        }
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn event_is_no_notice_whatever_its_target() {
        assert_eq!(receiver(&target(7), &Payload::ack("{}", Vec::new())), Some(7));
        assert_eq!(receiver(&target(7), &Payload::event("{", "{}", Vec::new())), None);
    }
}
