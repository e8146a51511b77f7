//! *Notices*: messages for the gateway of one node, which keep their order among packets.
//!
//! A notice in the log is an [`AddressedNotice`]. A direct notice waits in one queue with the
//! direct packets. So it is a packet whose target names one room and also excludes it, and reaches
//! no socket. The gateway gets the payload: no text, and the message as its only attachment.

use bytes::Bytes;
use bytestring::ByteString;
use smallvec::SmallVec;

use super::target::Target;
use super::{Namespace, NodeId};
use crate::protocol::socketio::Payload;

pub(super) const ROOM: &str = "flotilla:notice";

#[derive(Clone, Debug, PartialEq)]
pub(crate) struct AddressedNotice {
    pub(crate) to: NodeId,
    /// The notice follows the earlier packets of this namespace.
    pub(crate) namespace: Namespace,
    pub(crate) message: Bytes,
}

impl AddressedNotice {
    pub(crate) fn payload(message: Bytes) -> Payload {
        Payload { json: ByteString::new(), attachments: vec![message] }
    }

    /// The message in a result of [`payload`](Self::payload). `None` for any other payload.
    pub(crate) fn message_of(payload: &Payload) -> Option<&Bytes> {
        payload.attachments.first().filter(|_| payload.json.is_empty())
    }
}

impl Target {
    pub(crate) fn of_notice(to: NodeId) -> Self {
        let room = ByteString::from_static(ROOM);
        Self {
            rooms: SmallVec::from([room.clone()]),
            except: SmallVec::from([room, to.to_string().into()]),
            filter: None,
        }
    }

    /// The node that a notice is for. `None` for any other packet.
    pub(crate) fn notice_receiver(&self, payload: &Payload) -> Option<NodeId> {
        // Stored logs from below feature level 3 have notices as packets that begin with an object.
        // Their replay must not keep them for recovery.
        let is_notice = payload.json.is_empty() || payload.json.starts_with("[{");
        match &self.except[..] {
            [room, node] if is_notice && *room == ROOM => node.parse().ok(),
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn event_is_no_notice_whatever_its_target() {
        let receiver = |payload| Target::of_notice(7).notice_receiver(&payload);
        assert_eq!(receiver(Payload::ack("{}", Vec::new())), Some(7));
        assert_eq!(receiver(AddressedNotice::payload(Bytes::new())), Some(7));
        assert_eq!(receiver(Payload::event("{", "{}", Vec::new())), None);
    }
}
