//! One packet in a recovery window.

use std::ops::Range;
use std::sync::OnceLock;

use bytes::Bytes;

use super::channel::Links;
use crate::protocol::socketio::Payload;
use crate::state::change::exclusions::FEW_NAMES;
use crate::state::change::id::{SocketBits, SocketId};
use crate::state::change::log_position::LogPosition;
use crate::state::change::packet_run::PlainPacket;
use crate::state::change::packet_texts::{NameEnds, PacketTexts};
use crate::state::change::target::{BY_ID, SessionFilter, TEXT_BYTES, Target};

/// The size that each packet counts in addition to its texts and attachments. It also limits the
/// number of small packets.
pub const KEPT_PACKET_BYTES: u64 = 320;

/// A packet as the window stores it, with all texts in one buffer. It is a copy, so that it does
/// not keep its log entry in memory.
#[derive(Debug, PartialEq)]
pub(crate) struct WindowPacket {
    pub(crate) position: LogPosition,
    pub(in crate::state) stamp_ms: u64,
    /// These three fields are the [`PacketTexts`].
    texts: Box<str>,
    name_ends: NameEnds,
    room_count: u32,
    marks: TargetMarks,
    rare: Option<Box<RareParts>>,
    /// Empty until the packet is in a window.
    pub(super) links: Links,
}

/// Windows, their clones and backlogs share a packet. Without the second counter of the standard
/// `Arc`, it fits into an allocation of 112 bytes.
pub(crate) type SharedPacket = triomphe::Arc<WindowPacket>;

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
#[derive(Debug, Default, PartialEq)]
struct RareParts {
    filter: Option<SessionFilter>,
    attachments: Vec<Bytes>,
    /// The size that both count.
    bytes: usize,
    order: NameOrder,
}

/// The numbers of a packet's names, with the rooms and the excluded rooms each sorted by name. The
/// first recovery computes it.
#[derive(Debug, Default)]
struct NameOrder(OnceLock<Box<[u32]>>);

impl PartialEq for NameOrder {
    fn eq(&self, _: &Self) -> bool {
        true
    }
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
        let mut name_ends = NameEnds::new();
        for name in rooms.iter().chain(except) {
            texts.push_str(name);
            name_ends.push(texts.len().try_into().expect("a change is far smaller than 4 GiB"));
        }
        texts.push_str(json);
        let is_rare = filter.is_some() || !attachments.is_empty() || name_ends.len() > FEW_NAMES;
        let rare = is_rare.then(|| {
            let bytes = filter.as_ref().map_or(0, SessionFilter::bytes)
                + attachments.iter().map(Bytes::len).sum::<usize>();
            let attachments = attachments.iter().map(|it| Bytes::copy_from_slice(it)).collect();
            let order = NameOrder::default();
            Box::new(RareParts { filter: filter.clone(), attachments, bytes, order })
        });
        Self {
            position,
            stamp_ms,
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

    /// The same as [`new`](Self::new), for a packet of a run.
    pub(super) fn of_plain(position: LogPosition, stamp_ms: u64, packet: PlainPacket<'_>) -> Self {
        let texts = packet.texts();
        let is_by_id = texts.except().next() == Some(BY_ID);
        Self {
            position,
            stamp_ms,
            texts: texts.all.into(),
            name_ends: NameEnds::from(texts.name_ends),
            room_count: texts.room_count,
            marks: TargetMarks {
                is_by_id,
                is_for_worker: false,
                is_first: is_by_id,
                is_last: false,
            },
            rare: (texts.name_ends.len() > FEW_NAMES).then(Box::default),
            links: Links::default(),
        }
    }

    /// The size that the packet counts, with [`Target::bytes`] for its target. It decides which
    /// packets are evicted, so a new formula needs a new feature level.
    pub(crate) fn bytes(&self) -> u64 {
        let texts = self.texts.len() + self.name_ends.len() * TEXT_BYTES;
        KEPT_PACKET_BYTES + (texts + self.rare.as_ref().map_or(0, |rare| rare.bytes)) as u64
    }

    pub(crate) fn texts(&self) -> PacketTexts<'_> {
        PacketTexts { all: &self.texts, name_ends: &self.name_ends, room_count: self.room_count }
    }

    pub(super) fn room_numbers(&self) -> Range<usize> {
        0..self.room_count as usize
    }

    /// The numbers of the [excluded rooms](Target::excluded_rooms).
    pub(super) fn excluded_numbers(&self) -> Range<usize> {
        let start = self.room_count as usize + usize::from(self.marks.is_first);
        start..self.name_ends.len() - usize::from(self.marks.is_last)
    }

    /// Whether one of `rooms` is among the names with these numbers, which are those of
    /// [`room_numbers`](Self::room_numbers) or [`excluded_numbers`](Self::excluded_numbers).
    pub(super) fn names_any<'a>(
        &self,
        numbers: Range<usize>,
        mut rooms: impl Iterator<Item = &'a str>,
    ) -> bool {
        let texts = self.texts();
        let Some(rare) = self.rare.as_ref().filter(|_| numbers.len() > FEW_NAMES) else {
            let is_named = |room| texts.names(numbers.clone()).any(|name| name == room);
            return !numbers.is_empty() && rooms.any(is_named);
        };
        let name = |number: &u32| texts.name(*number as usize);
        let order = rare.order.0.get_or_init(|| {
            let mut order: Box<[u32]> = (0..self.name_ends.len() as u32).collect();
            order[self.room_numbers()].sort_unstable_by_key(name);
            order[self.excluded_numbers()].sort_unstable_by_key(name);
            order
        });
        rooms.any(|room| order[numbers.clone()].binary_search_by(|it| name(it).cmp(room)).is_ok())
    }

    /// The socket that the packet excludes. Only the first excluded socket id counts; rooms in
    /// `except` are ignored.
    pub(super) fn excluded_socket(&self) -> Option<SocketBits> {
        self.texts().except().find_map(|room| Some(room.parse::<SocketId>().ok()?.to_bits()))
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

    pub(in crate::state) fn attachments(&self) -> &[Bytes] {
        self.rare.as_ref().map_or(&[], |rare| &rare.attachments)
    }

    /// Copies the JSON.
    pub(crate) fn to_payload(&self) -> Payload {
        Payload { json: self.texts().json().into(), attachments: self.attachments().to_vec() }
    }
}
