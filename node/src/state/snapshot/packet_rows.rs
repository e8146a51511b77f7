//! Writes the packets of a recovery window as `KeptPacket` messages, and reads them.
//!
//! Packets can be most of a snapshot. So they are written directly, without a message in between.

use bytes::Bytes;
use bytestring::ByteString;
use flotilla_proto::state as proto;
use prost::Message;
use prost::encoding::{self, WireType, encode_key, encode_varint, encoded_len_varint, key_len};

use super::DecodeError;
use super::fields::PACKETS;
use super::kept_packets::{decode_filter, decode_position, encode_filter, encode_position};
use crate::protocol::socketio::Payload;
use crate::state::change::target::{SessionFilter, Target};
use crate::state::recovery::window_packet::WindowPacket;

// The numbers of fields of `KeptPacket`.
const PLACE: u32 = 1;
const STAMP_MS: u32 = 2;
const ROOMS: u32 = 3;
const EXCEPT: u32 = 4;
const FILTER: u32 = 5;
const JSON: u32 = 6;
const ATTACHMENTS: u32 = 7;
const EXACT_FILTER: u32 = 8;
const USER_TWIN: u32 = 9;

/// One packet in the list of a window. Like protobuf, it leaves out a single field that has its
/// default value.
pub(super) struct PacketRow<'a> {
    packet: &'a WindowPacket,
    place: proto::Place,
    stamp_ms: Option<u64>,
    filter: Option<String>,
}

impl<'a> PacketRow<'a> {
    pub(super) fn new(packet: &'a WindowPacket) -> Self {
        Self {
            packet,
            place: encode_position(packet.position),
            stamp_ms: Some(packet.stamp_ms).filter(|stamp_ms| *stamp_ms != 0),
            filter: packet.filter().map(encode_filter),
        }
    }

    /// How many bytes [`write`](Self::write) appends.
    pub(super) fn len(&self) -> usize {
        field_len(PACKETS, self.message_len())
    }

    pub(super) fn write(&self, out: &mut Vec<u8>) {
        begin_field(PACKETS, self.message_len(), out);
        encoding::message::encode(PLACE, &self.place, out);
        self.stamp_ms.inspect(|it| encoding::uint64::encode(STAMP_MS, it, out));
        self.each_text(|field, text| {
            begin_field(field, text.len(), out);
            out.extend_from_slice(text);
        });
        self.set_flags().for_each(|field| encoding::bool::encode(field, &true, out));
    }

    fn message_len(&self) -> usize {
        let mut len = encoding::message::encoded_len(PLACE, &self.place)
            + self.stamp_ms.map_or(0, |it| encoding::uint64::encoded_len(STAMP_MS, &it))
            + self
                .set_flags()
                .map(|field| encoding::bool::encoded_len(field, &true))
                .sum::<usize>();
        self.each_text(|field, text| len += field_len(field, text.len()));
        len
    }

    /// The boolean fields that are true.
    fn set_flags(&self) -> impl Iterator<Item = u32> {
        let flags =
            |it: &SessionFilter| [(EXACT_FILTER, it.is_exact()), (USER_TWIN, it.has_user_twin())];
        let flags = self.packet.filter().into_iter().flat_map(flags);
        flags.filter_map(|(field, is_set)| is_set.then_some(field))
    }

    /// Visits the texts and attachments, in the order of their fields.
    fn each_text(&self, mut visit: impl FnMut(u32, &[u8])) {
        let packet = self.packet;
        packet.texts().rooms().for_each(|room| visit(ROOMS, room.as_bytes()));
        packet.texts().except().for_each(|room| visit(EXCEPT, room.as_bytes()));
        if let Some(filter) = &self.filter {
            visit(FILTER, filter.as_bytes());
        }
        if !packet.texts().json().is_empty() {
            visit(JSON, packet.texts().json().as_bytes());
        }
        packet.attachments().iter().for_each(|attachment| visit(ATTACHMENTS, attachment));
    }
}

fn field_len(field: u32, len: usize) -> usize {
    key_len(field) + encoded_len_varint(len as u64) + len
}

fn begin_field(field: u32, len: usize, out: &mut Vec<u8>) {
    encode_key(field, WireType::LengthDelimited, out);
    encode_varint(len as u64, out);
}

pub(super) fn decode_packet(row: Bytes) -> Result<WindowPacket, DecodeError> {
    let packet = proto::KeptPacket::decode(row)?;
    let target = Target {
        rooms: packet.rooms.into_iter().map(ByteString::from).collect(),
        except: packet.except.into_iter().map(ByteString::from).collect(),
        filter: packet
            .filter
            .map(|text| decode_filter(&text, packet.exact_filter, packet.user_twin))
            .transpose()?,
    };
    let payload = Payload { json: packet.json.into(), attachments: packet.attachments };
    // This copies the attachments. Otherwise the whole snapshot would stay in memory.
    Ok(WindowPacket::new(decode_position(packet.place), packet.stamp_ms, &target, &payload))
}
