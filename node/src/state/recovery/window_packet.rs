//! One packet in a recovery window.

use std::ops::Range;

use bytes::Bytes;
use bytestring::ByteString;
use smallvec::SmallVec;

use super::channel::Links;
use crate::socketio::Payload;
use crate::state::change::id::{SocketBits, SocketId};
use crate::state::change::log_position::LogPosition;
use crate::state::change::target::{SessionFilter, Target};

/// The size that each packet counts in addition to its texts and attachments. It also limits the
/// number of small packets.
pub const KEPT_PACKET_BYTES: u64 = 320;

/// A copy of a packet in a window, as programs get it.
#[derive(Clone, Debug, PartialEq)]
pub struct KeptPacket {
    /// The packet's position in the log.
    pub place: LogPosition,
    pub target: Target,
    pub payload: Payload,
    stamp_ms: u64,
}

/// A packet as the window stores it, with all texts in one buffer. It is a copy, so that it does
/// not keep its log entry in memory.
#[derive(Debug, PartialEq)]
pub(crate) struct WindowPacket {
    pub(crate) position: LogPosition,
    pub(in crate::state) stamp_ms: u64,
    /// The size that the packet counts. It decides which packets are evicted, so a new formula
    /// needs a new feature level.
    pub(crate) bytes: u64,
    /// The names of the target's `rooms`, those of its `except`, and the JSON.
    texts: Box<str>,
    /// Where each name ends in `texts`.
    name_ends: SmallVec<[u32; 4]>,
    room_count: u32,
    marks: TargetMarks,
    rare: Option<Box<RareParts>>,
    /// Empty until the packet is in a window.
    pub(super) links: Links,
}

/// What the reserved names in a target's `except` say.
#[derive(Debug, PartialEq)]
struct TargetMarks {
    is_by_id: bool,
    is_for_worker: bool,
    /// Whether the first and the last name are reserved ones.
    is_first: bool,
    is_last: bool,
}

/// The parts that most packets do not have.
#[derive(Debug, PartialEq)]
struct RareParts {
    filter: Option<SessionFilter>,
    attachments: Vec<Bytes>,
}

impl WindowPacket {
    pub(in crate::state) fn new(
        position: LogPosition,
        stamp_ms: u64,
        target: &Target,
        payload: &Payload,
    ) -> Self {
        let Target { rooms, except, filter } = target;
        let Payload { json, attachments } = payload;
        let names_len: usize = rooms.iter().chain(except).map(|name| name.len()).sum();
        let mut texts = String::with_capacity(names_len + json.len());
        let mut name_ends = SmallVec::new();
        for name in rooms.iter().chain(except) {
            texts.push_str(name);
            name_ends.push(texts.len().try_into().expect("a change is far smaller than 4 GiB"));
        }
        texts.push_str(json);
        let rare = (filter.is_some() || !attachments.is_empty()).then(|| {
            let attachments = attachments.iter().map(|it| Bytes::copy_from_slice(it)).collect();
            Box::new(RareParts { filter: filter.clone(), attachments })
        });
        let bytes = target.bytes() + json.len() + attachments.iter().map(Bytes::len).sum::<usize>();
        Self {
            position,
            stamp_ms,
            bytes: KEPT_PACKET_BYTES + bytes as u64,
            texts: texts.into(),
            name_ends,
            room_count: rooms.len() as u32,
            marks: TargetMarks {
                is_by_id: target.is_by_id(),
                is_for_worker: target.worker().is_some(),
                is_first: target.begins_with_marker(),
                is_last: target.is_volatile(),
            },
            rare,
            links: Links::default(),
        }
    }

    pub(crate) fn rooms(&self) -> impl ExactSizeIterator<Item = &str> {
        self.names(0..self.room_count as usize)
    }

    pub(in crate::state) fn except(&self) -> impl Iterator<Item = &str> {
        self.names(self.room_count as usize..self.name_ends.len())
    }

    /// See [`Target::excluded_rooms`].
    pub(super) fn excluded_rooms(&self) -> impl Iterator<Item = &str> {
        let start = self.room_count as usize + usize::from(self.marks.is_first);
        self.names(start..self.name_ends.len() - usize::from(self.marks.is_last))
    }

    /// The socket that the packet excludes. Only the first excluded socket id counts; rooms in
    /// `except` are ignored.
    pub(super) fn excluded_socket(&self) -> Option<SocketBits> {
        self.except().find_map(|room| Some(room.parse::<SocketId>().ok()?.to_bits()))
    }

    pub(super) fn is_by_id(&self) -> bool {
        self.marks.is_by_id
    }

    pub(super) fn is_for_worker(&self) -> bool {
        self.marks.is_for_worker
    }

    pub(in crate::state) fn filter(&self) -> Option<&SessionFilter> {
        self.rare.as_ref()?.filter.as_ref()
    }

    pub(in crate::state) fn json(&self) -> &str {
        &self.texts[self.start_of(self.name_ends.len())..]
    }

    pub(in crate::state) fn attachments(&self) -> &[Bytes] {
        self.rare.as_ref().map_or(&[], |rare| &rare.attachments)
    }

    /// Copies the JSON.
    pub(crate) fn to_payload(&self) -> Payload {
        Payload { json: self.json().into(), attachments: self.attachments().to_vec() }
    }

    pub(super) fn to_kept(&self) -> KeptPacket {
        let target = Target {
            rooms: self.rooms().map(ByteString::from).collect(),
            except: self.except().map(ByteString::from).collect(),
            filter: self.filter().cloned(),
        };
        let Self { position: place, stamp_ms, .. } = *self;
        KeptPacket { place, target, payload: self.to_payload(), stamp_ms }
    }

    fn names(&self, numbers: Range<usize>) -> impl ExactSizeIterator<Item = &str> {
        numbers.map(|number| &self.texts[self.start_of(number)..self.name_ends[number] as usize])
    }

    /// Where a text begins, by its number.
    fn start_of(&self, number: usize) -> usize {
        number.checked_sub(1).map_or(0, |previous| self.name_ends[previous] as usize)
    }
}
