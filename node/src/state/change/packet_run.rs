//! *Runs*: consecutive plain packets of one namespace in a log entry, as one change.
//!
//! Every node applies every packet of the log, but most nodes have no recipient for it. So a node
//! reads only the texts, and builds a [`Packet`] when it has a recipient. A run takes one sequence
//! number and one position for each packet, as the packets themselves would. It is never proposed,
//! and is not part of any format.
//!
//! A *plain* packet has no filter, attachment or ack. It is no notice, is not volatile, and is not
//! restricted to a worker.

use std::mem;
use std::ops::Range;

use bytes::BytesMut;
use bytestring::ByteString;
use smallvec::SmallVec;

use super::log_position::LogPosition;
use super::packet_texts::{NameEnds, PacketTexts};
use super::target::Target;
use super::{Namespace, Packet, notice};
use crate::protocol::socketio::Payload;

/// A packet without a filter, attachment or ack, as slices of its log entry. Its texts are not
/// checked yet.
#[derive(Debug)]
pub(crate) struct RawPacket<'a> {
    pub(crate) namespace: &'a [u8],
    /// The target's `rooms`, and then its `except`.
    pub(crate) names: SmallVec<&'a [u8], 4>,
    pub(crate) room_count: usize,
    pub(crate) json: &'a [u8],
    pub(crate) uncompressed: bool,
}

impl RawPacket<'_> {
    pub(crate) fn is_plain(&self) -> bool {
        let is_special =
            |name: &&[u8]| *name == notice::ROOM.as_bytes() || Target::prevents_replay(name);
        !self.names[self.room_count..].iter().any(is_special)
    }
}

#[derive(Clone, Debug, PartialEq)]
pub(crate) struct PacketRun {
    pub(crate) namespace: Namespace,
    /// The namespace, and the texts of all packets.
    texts: ByteString,
    /// Never empty.
    packets: Vec<PacketLayout>,
}

#[derive(Clone, Debug, PartialEq)]
struct PacketLayout {
    /// The packet's part of the run's texts.
    range: Range<usize>,
    name_ends: NameEnds,
    room_count: u32,
    uncompressed: bool,
}

/// Collects the texts of the runs of one log entry. To copy them and check them together is faster
/// than to check each one in its place.
#[derive(Debug)]
pub(crate) struct RunBuilder {
    /// What the first run reserves. All runs share that buffer, so it never has to grow.
    entry_len: usize,
    namespace_len: usize,
    texts: BytesMut,
    packets: Vec<PacketLayout>,
}

impl RunBuilder {
    pub(crate) fn new(entry_len: usize) -> Self {
        Self { entry_len, namespace_len: 0, texts: BytesMut::new(), packets: Vec::new() }
    }

    /// All packets of the run must be plain, and have the namespace of the first one.
    pub(crate) fn begin(&mut self, first: &RawPacket<'_>) {
        self.texts.reserve(mem::take(&mut self.entry_len));
        self.texts.extend_from_slice(first.namespace);
        self.namespace_len = first.namespace.len();
        self.push(first);
    }

    #[inline]
    pub(crate) fn push(&mut self, packet: &RawPacket<'_>) {
        let start = self.texts.len();
        let mut name_ends = NameEnds::new();
        for name in &packet.names {
            self.texts.extend_from_slice(name);
            name_ends.push((self.texts.len() - start) as u32);
        }
        self.texts.extend_from_slice(packet.json);
        self.packets.push(PacketLayout {
            range: start..self.texts.len(),
            name_ends,
            room_count: packet.room_count as u32,
            uncompressed: packet.uncompressed,
        });
    }

    /// `None` if a text is not UTF-8.
    pub(crate) fn finish(&mut self) -> Option<PacketRun> {
        let packets = mem::take(&mut self.packets);
        let texts = ByteString::try_from(self.texts.split()).ok()?;
        // Two invalid texts can be valid together, if they share a character.
        let begins_characters = |PacketLayout { range, name_ends, .. }: &PacketLayout| {
            texts.is_char_boundary(range.start)
                && name_ends.iter().all(|end| texts.is_char_boundary(range.start + *end as usize))
        };
        if !packets.iter().all(begins_characters) {
            return None;
        }
        let namespace = texts.slice_ref(&texts[..self.namespace_len]);
        Some(PacketRun { namespace, texts, packets })
    }
}

/// One packet of a run.
#[derive(Clone, Copy)]
pub(crate) struct PlainPacket<'a> {
    run: &'a PacketRun,
    layout: &'a PacketLayout,
}

impl PacketRun {
    pub(crate) fn packet_count(&self) -> usize {
        self.packets.len()
    }

    pub(crate) fn packets(&self) -> impl DoubleEndedIterator<Item = PlainPacket<'_>> {
        self.packets.iter().map(|layout| PlainPacket { run: self, layout })
    }

    /// The packets with their positions. `last` is the position of the run, which is that of its
    /// last packet.
    pub(crate) fn packets_at(
        &self,
        last: LogPosition,
    ) -> impl Iterator<Item = (LogPosition, PlainPacket<'_>)> {
        let first = last.position - (self.packets.len() as u32 - 1);
        (first..).map(move |position| LogPosition { position, ..last }).zip(self.packets())
    }
}

impl<'a> PlainPacket<'a> {
    pub(crate) fn texts(self) -> PacketTexts<'a> {
        let PacketLayout { range, name_ends, room_count, .. } = self.layout;
        PacketTexts { all: &self.run.texts[range.clone()], name_ends, room_count: *room_count }
    }

    /// The texts of the result are slices of the run's.
    pub(crate) fn to_packet(self) -> Box<Packet> {
        let texts = self.texts();
        let slice = |text| self.run.texts.slice_ref(text);
        Box::new(Packet {
            namespace: self.run.namespace.clone(),
            target: Target {
                rooms: texts.rooms().map(slice).collect(),
                except: texts.except().map(slice).collect(),
                filter: None,
            },
            payload: Payload { json: slice(texts.json()), attachments: Vec::new() },
            ack: None,
            uncompressed: self.layout.uncompressed,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::change::Change;

    fn raw(change: &Change) -> Option<RawPacket<'_>> {
        let Change::Packet(packet) = change else { return None };
        let Packet { namespace, target, payload, ack, uncompressed } = &**packet;
        let raw = RawPacket {
            namespace: namespace.as_bytes(),
            names: target.rooms.iter().chain(&target.except).map(|it| &it.as_bytes()[..]).collect(),
            room_count: target.rooms.len(),
            json: payload.json.as_bytes(),
            uncompressed: *uncompressed,
        };
        let has_more = ack.is_some() || target.filter.is_some() || !payload.attachments.is_empty();
        (!has_more && raw.is_plain()).then_some(raw)
    }

    impl Change {
        /// Joins the plain packets, as the decoder of log entries does.
        pub(crate) fn into_runs(changes: Vec<Self>) -> Vec<Self> {
            let is_same_run = |a: &Self, b: &Self| {
                raw(a).zip(raw(b)).is_some_and(|(a, b)| a.namespace == b.namespace)
            };
            let join = |chunk: &[Self]| {
                let Some(first) = raw(&chunk[0]) else { return chunk[0].clone() };
                let mut run = RunBuilder::new(0);
                run.begin(&first);
                chunk[1..].iter().for_each(|change| run.push(&raw(change).unwrap()));
                Self::Packets(Box::new(run.finish().unwrap()))
            };
            changes.chunk_by(is_same_run).map(join).collect()
        }
    }

    #[test]
    fn texts_cannot_share_a_character() {
        let texts: [&[u8]; 6] = [b"/", b"room", b"except", b"[]", b"room", b"[]"];
        let finish = |[namespace, room, except, json, next_room, next_json]: [&[u8]; 6]| {
            let names = SmallVec::from([room, except]);
            let first = RawPacket { namespace, names, room_count: 1, json, uncompressed: false };
            let mut run = RunBuilder::new(0);
            run.begin(&first);
            let names = SmallVec::from([next_room]);
            run.push(&RawPacket { names, json: next_json, ..first });
            run.finish()
        };
        assert!(finish(texts).is_some());
        for second in 1..texts.len() {
            let mut cut = texts;
            (cut[second - 1], cut[second]) = "ü".as_bytes().split_at(1);
            assert_eq!(finish(cut), None, "{cut:?}");
        }
    }
}
