//! *Notices*: messages for the gateway of one node, which keep their order among packets.
//!
//! From feature level 3 on, a notice in the log is an [`AddressedNotice`]. Below that level, it is a
//! packet whose target names one room and also excludes it, so it reaches no socket. A direct notice
//! has such a target, too, because it waits in one queue with the direct packets.
//!
//! The gateway gets the payload. From level 3 on, that has no text, and the message as its only
//! attachment. Below, its first element is an object, while an event begins with its name.

use bytes::Bytes;
use bytestring::ByteString;
use smallvec::smallvec;

use super::target::Target;
use super::{Namespace, NodeId};
use crate::socketio::Payload;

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
            rooms: smallvec![room.clone()],
            except: smallvec![room, to.to_string().into()],
            filter: None,
        }
    }

    /// The node that a notice is for. `None` for any other packet.
    pub(crate) fn notice_receiver(&self, payload: &Payload) -> Option<NodeId> {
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
