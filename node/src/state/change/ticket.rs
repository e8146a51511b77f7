//! *Tickets*: stand in the log for consecutive packets that travel beside it, in a parcel.
//!
//! A ticket names the recipients of each packet only by hashes. It takes one sequence number and
//! one position for each packet, as the packets themselves would.

use std::sync::LazyLock;

use bytes::Bytes;
use bytestring::ByteString;
use flotilla_proto::raft as proto;
use smallvec::SmallVec;

use super::{Namespace, NodeId};

/// The hash of a room, of a session's value for a key, or of a node. It is part of the log's
/// format. Two names with one hash only make a node fetch a packet that it does not need.
pub(crate) type TargetHash = u32;

pub(crate) fn room_hash(room: &str) -> TargetHash {
    // A new hasher would look at the CPU's features again, for each packet of the log.
    static EMPTY: LazyLock<crc32fast::Hasher> = LazyLock::new(crc32fast::Hasher::new);
    let mut hasher = EMPTY.clone();
    hasher.update(room.as_bytes());
    hasher.finalize()
}

/// The hash of all notices for a node.
pub(crate) fn node_hash(node: NodeId) -> TargetHash {
    crc32fast::hash(&node.to_le_bytes())
}

pub(crate) type Keepers = SmallVec<NodeId, 2>;

#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Ticket {
    pub(crate) namespace: Namespace,
    /// The number of the parcel among those of the proposer's incarnation.
    pub(crate) parcel: u64,
    /// The nodes that have the parcel, beside the proposer.
    pub(crate) keepers: Keepers,
    /// The number of the first packet in the parcel.
    pub(crate) first: u32,
    /// The hashes of all packets, one packet after the other. Never empty.
    pub(crate) hashes: Vec<TargetHash>,
    /// How many hashes each packet has. Empty if each has one.
    pub(crate) counts: Vec<u32>,
    /// The session keys of those hashes that stand for a filter.
    pub(crate) session_keys: Vec<ByteString>,
}

impl Ticket {
    pub(crate) fn packet_count(&self) -> usize {
        if self.counts.is_empty() { self.hashes.len() } else { self.counts.len() }
    }

    /// The hashes of each packet.
    pub(crate) fn packets(&self) -> impl Iterator<Item = &[TargetHash]> {
        let mut rest = &self.hashes[..];
        (0..self.packet_count()).map(move |packet| {
            let count = self.counts.get(packet).map_or(1, |count| *count as usize);
            rest.split_off(..count).expect("the counts add up to the number of hashes")
        })
    }

    pub(crate) fn to_wire(&self) -> proto::Ticket {
        proto::Ticket {
            namespace: self.namespace.as_bytes().clone(),
            parcel: self.parcel,
            keepers: self.keepers.to_vec(),
            first: self.first,
            hashes: self.hashes.clone(),
            counts: self.counts.clone(),
            session_keys: self.session_keys.iter().map(|key| key.as_bytes().clone()).collect(),
        }
    }

    /// `None` if the message is not valid.
    pub(crate) fn from_wire(ticket: proto::Ticket) -> Option<Self> {
        let proto::Ticket { namespace, parcel, keepers, first, hashes, counts, session_keys } =
            ticket;
        let counted: u64 = counts.iter().copied().map(u64::from).sum();
        if hashes.is_empty() || (!counts.is_empty() && counted != hashes.len() as u64) {
            return None;
        }
        let text = |bytes: Bytes| ByteString::try_from(bytes).ok();
        Some(Self {
            namespace: text(namespace)?,
            parcel,
            keepers: keepers.into(),
            first,
            hashes,
            counts,
            session_keys: session_keys.into_iter().map(text).collect::<Option<_>>()?,
        })
    }
}

#[cfg(test)]
impl Ticket {
    /// A ticket of the namespace `/`, with these rooms for each packet.
    pub(crate) fn for_rooms(packets: &[&[&str]]) -> Self {
        Self {
            namespace: "/".into(),
            parcel: 1,
            keepers: SmallVec::from([2]),
            first: 0,
            hashes: packets.concat().into_iter().map(room_hash).collect(),
            counts: packets.iter().map(|rooms| rooms.len() as u32).collect(),
            session_keys: Vec::new(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hashes_are_part_of_the_format() {
        assert_eq!((room_hash("123456789"), node_hash(0)), (0xcbf4_3926, 0x6522_df69));
    }

    #[test]
    fn counts_must_fit_the_hashes() {
        let ticket = Ticket::for_rooms(&[&["a"], &["b", "c"]]);
        assert_eq!(ticket.packets().map(<[_]>::len).collect::<Vec<_>>(), [1, 2]);
        let with = |counts| Ticket::from_wire(proto::Ticket { counts, ..ticket.to_wire() });
        assert_eq!(with(Vec::new()).map(|ticket| ticket.packet_count()), Some(3));
        assert_eq!(with(vec![1, 1]), None);
        assert_eq!(with(vec![u32::MAX, 4]), None);
        assert_eq!(Ticket::from_wire(proto::Ticket::default()), None);
    }
}
