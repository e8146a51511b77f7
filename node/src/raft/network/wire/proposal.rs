//! Encodes proposals as the log stores them, and decodes them.
//!
//! Most changes are joins and leaves. They are written and read directly, without a protobuf
//! message in between. Plain packets are also read directly, and become runs.

use std::time::Duration;

use bytes::Bytes;
use bytestring::ByteString;
use flotilla_proto::raft as proto;
use prost::Message;
use prost::encoding::{self, WireType};
use smallvec::SmallVec;

use super::WireError;
use super::change::{change_from_wire, change_to_wire, socket_id, text};
use crate::raft::base::markers::Marker;
use crate::state::{Change, Proposal, RawPacket, Rooms, RunBuilder, SocketId};

/// The numbers of the fields that this file writes and reads without their messages
/// (`raft.proto`).
mod field {
    pub(super) const NODE: u32 = 1;
    pub(super) const INCARNATION: u32 = 2;
    pub(super) const FIRST_SEQ: u32 = 3;
    pub(super) const STAMP_MS: u32 = 4;
    pub(super) const CHANGES: u32 = 5;
    pub(super) const MARKERS: u32 = 6;
    pub(super) const JOIN: u32 = 6;
    pub(super) const LEAVE: u32 = 7;
    pub(super) const SOCKET: u32 = 1;
    pub(super) const ROOMS: u32 = 2;
    pub(super) const PACKET: u32 = 13;
    pub(super) const NAMESPACE: u32 = 1;
    pub(super) const TARGET: u32 = 2;
    pub(super) const JSON: u32 = 3;
    pub(super) const UNCOMPRESSED: u8 = 6;
    pub(super) const TARGET_ROOMS: u32 = 1;
    pub(super) const TARGET_EXCEPT: u32 = 2;
}

/// A larger packet is not part of a run, because to copy its texts costs more than a run saves.
const MAX_PLAIN_BYTES: usize = 8 << 10;

/// How many bytes are reserved for each change: an id, and a text of some length.
const USUAL_CHANGE_BYTES: usize = 64;

/// Encodes a proposal. The result has exactly the bytes of the message `Proposal` in `raft.proto`.
pub(crate) fn encode_proposal(proposal: &Proposal) -> Bytes {
    encode_with_markers(proposal, &[])
}

pub(crate) fn encode_with_markers(proposal: &Proposal, markers: &[Marker]) -> Bytes {
    let mut out = Vec::with_capacity((proposal.changes.len() + 1) * USUAL_CHANGE_BYTES);
    for (number, value) in [
        (field::NODE, proposal.node),
        (field::INCARNATION, proposal.incarnation),
        (field::FIRST_SEQ, proposal.first_seq),
        (field::STAMP_MS, proposal.stamp_ms),
    ] {
        // protobuf leaves out fields that have their default value.
        if value != 0 {
            encoding::uint64::encode(number, &value, &mut out);
        }
    }
    for change in &proposal.changes {
        match change {
            Change::Join { socket, rooms } => encode_rooms(field::JOIN, socket, rooms, &mut out),
            Change::Leave { socket, rooms } => encode_rooms(field::LEAVE, socket, rooms, &mut out),
            change => {
                encoding::message::encode(field::CHANGES, &change_to_wire(change), &mut out);
            }
        }
    }
    for marker in markers {
        let marker = proto::Marker {
            to: marker.to,
            namespace: marker.namespace.to_string(),
            number: marker.number,
            max_wait_ms: u32::try_from(marker.max_wait.as_millis()).unwrap_or(u32::MAX),
        };
        encoding::message::encode(field::MARKERS, &marker, &mut out);
    }
    out.into()
}

/// Encodes a join or a leave: a `SocketRooms` in a `Change`.
fn encode_rooms(kind: u32, socket: &SocketId, rooms: &[ByteString], out: &mut Vec<u8>) {
    let text_len = |number: u32, len: usize| {
        encoding::key_len(number) + encoding::encoded_len_varint(len as u64) + len
    };
    let socket = socket.as_bytes();
    let rooms_len = rooms.iter().map(|room| text_len(field::ROOMS, room.len())).sum::<usize>();
    let inner_len = text_len(field::SOCKET, socket.len()) + rooms_len;
    let mut begin = |number: u32, len: usize, text: &[u8]| {
        encoding::encode_key(number, WireType::LengthDelimited, out);
        encoding::encode_varint(len as u64, out);
        out.extend_from_slice(text);
    };
    begin(field::CHANGES, text_len(kind, inner_len), &[]);
    begin(kind, inner_len, &[]);
    begin(field::SOCKET, socket.len(), socket);
    for room in rooms {
        begin(field::ROOMS, room.len(), room.as_bytes());
    }
}

/// Decodes a proposal. Outside of runs, texts and attachments are slices of `bytes`.
///
/// Unknown fields are skipped. An unknown change is an error: if a node skipped it, its state
/// would differ from that of the other nodes.
pub(crate) fn decode_proposal(bytes: &Bytes) -> Result<Proposal, WireError> {
    decode_with_markers(bytes).map(|(proposal, _markers)| proposal)
}

pub(crate) fn decode_with_markers(bytes: &Bytes) -> Result<(Proposal, Vec<Marker>), WireError> {
    let mut markers = Vec::new();
    let [mut node, mut incarnation, mut first_seq, mut stamp_ms] = [0; 4];
    let mut changes = Vec::with_capacity(bytes.len() / USUAL_CHANGE_BYTES + 1);
    let mut runs = RunBuilder::new(bytes.len());
    let mut rest: &[u8] = bytes;
    while !rest.is_empty() {
        let number = match decode_key(&mut rest)? {
            (field::NODE, WireType::Varint) => &mut node,
            (field::INCARNATION, WireType::Varint) => &mut incarnation,
            (field::FIRST_SEQ, WireType::Varint) => &mut first_seq,
            (field::STAMP_MS, WireType::Varint) => &mut stamp_ms,
            (field::CHANGES, WireType::LengthDelimited) => {
                let change = decode_slice(&mut rest)?;
                changes.push(if let Some(first) = decode_plain_packet(change) {
                    decode_run(&first, &mut rest, &mut runs)?
                } else if let Some(change) = decode_rooms(bytes, change) {
                    change
                } else {
                    decode_change(bytes.slice_ref(change))?
                });
                continue;
            }
            (field::MARKERS, WireType::LengthDelimited) => {
                markers.push(decode_marker(decode_slice(&mut rest)?)?);
                continue;
            }
            (field::NODE..=field::MARKERS, _) => return Err(WireError::Malformed),
            (unknown, wire_type) => {
                let context = encoding::DecodeContext::default();
                encoding::skip_field(wire_type, unknown, &mut rest, context)
                    .map_err(|_| WireError::Malformed)?;
                continue;
            }
        };
        *number = decode_varint(&mut rest)?;
    }
    Ok((Proposal { node, incarnation, first_seq, stamp_ms, changes }, markers))
}

fn decode_marker(bytes: &[u8]) -> Result<Marker, WireError> {
    let proto::Marker { to, namespace, number, max_wait_ms } =
        proto::Marker::decode(bytes).map_err(|_| WireError::Malformed)?;
    let max_wait = Duration::from_millis(max_wait_ms.into());
    Ok(Marker { to, namespace: namespace.into(), number, max_wait })
}

#[inline]
fn decode_varint(rest: &mut &[u8]) -> Result<u64, WireError> {
    match rest.split_first() {
        Some((byte, after)) if *byte < 0x80 => {
            *rest = after;
            Ok(u64::from(*byte))
        }
        _ => encoding::decode_varint(rest).map_err(|_| WireError::Malformed),
    }
}

#[inline]
fn decode_key(rest: &mut &[u8]) -> Result<(u32, WireType), WireError> {
    let key = u32::try_from(decode_varint(rest)?).map_err(|_| WireError::Malformed)?;
    let wire_type = WireType::try_from(u64::from(key & 7)).map_err(|_| WireError::Malformed)?;
    if key < 8 { Err(WireError::Malformed) } else { Ok((key >> 3, wire_type)) }
}

/// Reads a length, and returns as many bytes.
#[inline]
fn decode_slice<'a>(rest: &mut &'a [u8]) -> Result<&'a [u8], WireError> {
    let len = usize::try_from(decode_varint(rest)?).map_err(|_| WireError::Malformed)?;
    let (slice, after) = rest.split_at_checked(len).ok_or(WireError::Malformed)?;
    *rest = after;
    Ok(slice)
}

/// Decodes the output of [`encode_rooms`]. `None` for all other changes, for damaged messages, and
/// for messages that were encoded in another way.
fn decode_rooms(bytes: &Bytes, mut change: &[u8]) -> Option<Change> {
    let (kind, WireType::LengthDelimited) = decode_key(&mut change).ok()? else { return None };
    let mut rest = decode_slice(&mut change).ok()?;
    if !change.is_empty()
        || decode_key(&mut rest).ok()? != (field::SOCKET, WireType::LengthDelimited)
    {
        return None;
    }
    let socket = decode_slice(&mut rest).ok()?;
    let mut rooms = Rooms::new();
    while !rest.is_empty() {
        if decode_key(&mut rest).ok()? != (field::ROOMS, WireType::LengthDelimited) {
            return None;
        }
        rooms.push(text(bytes.slice_ref(decode_slice(&mut rest).ok()?)).ok()?);
    }
    let socket = socket_id(socket).ok()?;
    match kind {
        field::JOIN => Some(Change::Join { socket, rooms }),
        field::LEAVE => Some(Change::Leave { socket, rooms }),
        _ => None,
    }
}

/// Adds the next changes of a proposal to `first`, while they are plain packets of its namespace.
fn decode_run(
    first: &RawPacket<'_>,
    rest: &mut &[u8],
    run: &mut RunBuilder,
) -> Result<Change, WireError> {
    run.begin(first);
    let mut after = *rest;
    while let Some(packet) = take_field(&mut after, field::CHANGES).and_then(decode_plain_packet)
        && packet.namespace == first.namespace
    {
        run.push(&packet);
        *rest = after;
    }
    Ok(Change::Packets(Box::new(run.finish().ok_or(WireError::Invalid("text"))?)))
}

/// `None` for all other changes, for damaged messages, and for messages whose fields are not in the
/// order of their numbers.
#[inline(always)]
fn decode_plain_packet(mut change: &[u8]) -> Option<RawPacket<'_>> {
    let mut rest = take_field(&mut change, field::PACKET)?;
    if !change.is_empty() || rest.len() > MAX_PLAIN_BYTES {
        return None;
    }
    let namespace = take_field(&mut rest, field::NAMESPACE)?;
    let mut target = take_field(&mut rest, field::TARGET)?;
    let json = take_field(&mut rest, field::JSON)?;
    let uncompressed = match *rest {
        [] => false,
        [key, 1] if key == field::UNCOMPRESSED << 3 => true,
        _ => return None,
    };
    let mut names = SmallVec::new();
    while let Some(room) = take_field(&mut target, field::TARGET_ROOMS) {
        names.push(room);
    }
    let room_count = names.len();
    while let Some(room) = take_field(&mut target, field::TARGET_EXCEPT) {
        names.push(room);
    }
    let packet = RawPacket { namespace, names, room_count, json, uncompressed };
    (target.is_empty() && packet.is_plain()).then_some(packet)
}

/// Reads the next field, if it is a complete text or message of less than 16 KiB with this number,
/// which must be below 16. Otherwise `rest` stays as it is.
#[inline(always)]
fn take_field<'a>(rest: &mut &'a [u8], number: u32) -> Option<&'a [u8]> {
    let (key, len, after) = match **rest {
        [key, len @ ..0x80, ref after @ ..] => (key, usize::from(len), after),
        [key, low, high @ ..0x80, ref after @ ..] => {
            (key, usize::from(high) << 7 | usize::from(low & 0x7f), after)
        }
        _ => return None,
    };
    if u32::from(key) != number << 3 | WireType::LengthDelimited as u32 {
        return None;
    }
    let (value, after) = after.split_at_checked(len)?;
    *rest = after;
    Some(value)
}

/// Encodes one change by itself, as a parcel has it.
pub(crate) fn encode_change(change: &Change) -> Bytes {
    change_to_wire(change).encode_to_vec().into()
}

pub(crate) fn decode_change(bytes: Bytes) -> Result<Change, WireError> {
    let change = proto::Change::decode(bytes.clone()).map_err(|_| WireError::Malformed)?;
    match (&change.kind, decode_key(&mut &bytes[..])) {
        // protobuf skips a kind that it does not know. The number of the field tells which kind it
        // is.
        (None, Ok((number, _))) => Err(WireError::UnknownChange(number)),
        _ => change_from_wire(change),
    }
}

#[cfg(test)]
mod tests {
    use std::io;

    use proptest::collection::vec;
    use proptest::prelude::*;
    use smallvec::SmallVec;

    use super::*;
    use crate::protocol::socketio::Payload;
    use crate::raft::network::wire::change::tests::every_change;
    use crate::state::{FeatureLevel, Packet, Target};

    fn packet(namespace: &str, target: Target, edit: fn(&mut Packet)) -> Change {
        let (namespace, payload) = (namespace.into(), Payload::event("ü", "1", Vec::new()));
        let mut packet = Packet { namespace, target, payload, ack: None, uncompressed: false };
        edit(&mut packet);
        Change::Packet(Box::new(packet))
    }

    fn plain_packets() -> Vec<Change> {
        let (rooms, except) =
            (SmallVec::from(["a".into(), "".into(), "ü".into()]), SmallVec::from(["b".into()]));
        vec![
            packet("/", Target::default(), |_| {}),
            packet("/", Target { rooms, except, filter: None }, |_| {}),
            packet("/", Target::by_id(SmallVec::from(["id".into()])), |_| {}),
            packet("/", Target::default(), |packet| packet.uncompressed = true),
            packet("/ü", Target::default(), |_| {}),
            packet("/", Target::default(), |_| {}),
        ]
    }

    fn without_runs(proposal: Proposal) -> Proposal {
        let split = |change| match change {
            Change::Packets(run) => {
                run.packets().map(|it| Change::Packet(it.to_packet())).collect()
            }
            change => vec![change],
        };
        Proposal { changes: proposal.changes.into_iter().flat_map(split).collect(), ..proposal }
    }

    #[test]
    fn only_plain_packets_of_one_namespace_become_a_run() {
        let others: [fn(&mut Packet); 7] = [
            |packet| packet.ack = Some(0),
            |packet| packet.payload.attachments.push(Bytes::new()),
            |packet| packet.payload.json = "x".repeat(MAX_PLAIN_BYTES).into(),
            |packet| packet.target.filter = serde_json::json!({}).try_into().ok(),
            |packet| packet.target.mark_volatile(),
            |packet| packet.target.restrict_to_worker(1),
            |packet| packet.target = Target::of_notice(1),
        ];
        for edit in others {
            let mut changes = plain_packets();
            changes.insert(1, packet("/", Target::default(), edit));
            let proposal = Proposal { node: 1, incarnation: 1, first_seq: 1, stamp_ms: 1, changes };
            let decoded = decode_proposal(&encode_proposal(&proposal)).unwrap();
            assert_eq!(decoded.changes[1], proposal.changes[1]);
            let counts: Vec<_> = decoded.changes.iter().map(Change::seq_count).collect();
            assert_eq!(counts, [1, 1, 3, 1, 1]);
            assert_eq!(without_runs(decoded), proposal);
        }
    }

    #[test]
    fn every_change_survives_its_encoded_form() {
        let proposal = Proposal {
            node: 1 << 47,
            incarnation: 9,
            first_seq: 10,
            stamp_ms: 1_700_000_000_000,
            changes: every_change(),
        };
        let max_wait = Duration::from_millis(2500);
        let markers = vec![Marker { to: 3, namespace: "/game".into(), number: 8, max_wait }];
        let bytes = encode_with_markers(&proposal, &markers);
        assert_eq!(decode_with_markers(&bytes), Ok((proposal, markers)));
    }

    #[test]
    fn encoded_proposal_equals_its_message() {
        let long = ByteString::from("r".repeat(300));
        for first_seq in [0, 1, u64::MAX] {
            let (node, incarnation, stamp_ms) = (1 << 47, 0, 1_700_000_000_000);
            let mut changes = every_change();
            let rooms = SmallVec::from([long.clone(), "".into(), long.clone()]);
            changes.push(Change::Leave { socket: SocketId::random(), rooms });
            changes.push(Change::Join { socket: SocketId::random(), rooms: SmallVec::new() });
            let message = proto::Proposal {
                node,
                incarnation,
                first_seq,
                stamp_ms,
                changes: changes.iter().map(change_to_wire).collect(),
                markers: Vec::new(),
            };
            let proposal = Proposal { node, incarnation, first_seq, stamp_ms, changes };
            assert_eq!(encode_proposal(&proposal), message.encode_to_vec());
        }
    }

    fn decode_as_message(bytes: &Bytes) -> Result<Proposal, WireError> {
        let message = proto::Proposal::decode(bytes.clone()).map_err(|_| WireError::Malformed)?;
        let changes = message.changes.into_iter().map(change_from_wire);
        Ok(Proposal {
            node: message.node,
            incarnation: message.incarnation,
            first_seq: message.first_seq,
            stamp_ms: message.stamp_ms,
            changes: changes.collect::<Result<_, _>>()?,
        })
    }

    proptest! {
        #[test]
        fn damaged_proposal_is_decoded_like_its_message(
            first in 0_usize..20,
            damage in vec((any::<prop::sample::Index>(), any::<u8>()), 0..4),
            cut in any::<prop::sample::Index>(),
            is_cut in any::<bool>(),
            has_only_packets in any::<bool>(),
        ) {
            let mut changes = every_change();
            let joins = changes.clone().into_iter().filter(|change| matches!(change.kind(), 5 | 6));
            changes.extend(joins.collect::<Vec<_>>());
            changes.rotate_left(first);
            if has_only_packets {
                changes.clear();
            }
            changes.extend(plain_packets());
            let (node, incarnation, first_seq, stamp_ms) = (1 << 47, 300, 1, 2);
            let proposal = Proposal { node, incarnation, first_seq, stamp_ms, changes };
            let mut bytes = encode_proposal(&proposal).to_vec();
            for (at, byte) in damage {
                let at = at.index(bytes.len());
                bytes[at] = byte;
            }
            if is_cut {
                bytes.truncate(cut.index(bytes.len()));
            }
            let bytes = Bytes::from(bytes);
            match (decode_proposal(&bytes).map(without_runs), decode_as_message(&bytes)) {
                // The two decoders may find different errors first.
                (Err(_), Err(_)) => {}
                (own, as_message) => prop_assert_eq!(own, as_message),
            }
        }
    }

    #[test]
    fn unknown_change_is_refused_not_skipped() {
        let message = proto::Proposal {
            changes: vec![proto::Change { kind: None }],
            ..proto::Proposal::default()
        };
        let decoded = decode_proposal(&message.encode_to_vec().into());
        assert_eq!(decoded, Err(WireError::Missing("change")));
    }

    /// A proposal with one change, which is given as bytes.
    fn with_change(change: &[u8]) -> Bytes {
        let mut bytes = Vec::new();
        encoding::bytes::encode(field::CHANGES, &change.to_vec(), &mut bytes);
        bytes.into()
    }

    #[test]
    fn change_of_a_later_version_is_reported_as_unsupported() {
        let mut change = Vec::new();
        encoding::bytes::encode(99, &b"new".to_vec(), &mut change);
        let error = decode_proposal(&with_change(&change)).unwrap_err();
        assert_eq!(error, WireError::UnknownChange(99));
        assert_eq!(io::Error::from(error).kind(), io::ErrorKind::Unsupported);

        let level = FeatureLevel::from_number(FeatureLevel::LATEST.number() + 1);
        let raise = change_to_wire(&Change::RaiseFeatureLevel { level }).encode_to_vec();
        let error = decode_proposal(&with_change(&raise)).unwrap_err();
        assert_eq!(error, WireError::FeatureLevel(level));
        assert_eq!(io::Error::from(error).kind(), io::ErrorKind::Unsupported);
    }
}
