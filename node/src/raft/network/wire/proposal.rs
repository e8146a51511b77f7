//! Encodes proposals as the log stores them, and decodes them.

use bytes::Bytes;
use flotilla_proto::raft as proto;
use prost::{Message, encoding};

use super::WireError;
use super::change::{change_from_wire, change_to_wire};
use crate::state::Proposal;

/// Encodes a proposal as the message `Proposal` of `raft.proto`.
pub(crate) fn encode_proposal(proposal: &Proposal) -> Bytes {
    let Proposal { node, incarnation, first_seq, stamp_ms, .. } = *proposal;
    let changes = proposal.changes.iter().map(change_to_wire).collect();
    proto::Proposal { node, incarnation, first_seq, stamp_ms, changes }.encode_to_vec().into()
}

/// Decodes a proposal. Texts and attachments are slices of `bytes`.
///
/// Unknown fields are skipped. An unknown change is an error: if a node skipped it, its state would
/// differ from that of the other nodes.
pub(crate) fn decode_proposal(bytes: &Bytes) -> Result<Proposal, WireError> {
    let proto::Proposal { node, incarnation, first_seq, stamp_ms, changes: messages } =
        Message::decode(bytes.clone()).map_err(|_| WireError::Malformed)?;
    let mut changes = Vec::with_capacity(messages.len());
    for message in messages {
        if message.kind.is_none()
            && let Some(number) = kind_number(bytes, changes.len())
        {
            return Err(WireError::UnknownChange(number));
        }
        changes.push(change_from_wire(message)?);
    }
    Ok(Proposal { node, incarnation, first_seq, stamp_ms, changes })
}

/// The changes of a `Proposal`, not decoded.
#[derive(Message)]
struct RawChanges {
    #[prost(bytes = "bytes", repeated, tag = "5")]
    changes: Vec<Bytes>,
}

/// The field number that tells the kind of the change at `position`. protobuf skips a kind that it
/// does not know, so the decoded message lacks this number.
fn kind_number(proposal: &Bytes, position: usize) -> Option<u32> {
    let mut raw = RawChanges::decode(proposal.clone()).ok()?;
    let (number, _wire_type) = encoding::decode_key(raw.changes.get_mut(position)?).ok()?;
    Some(number)
}

#[cfg(test)]
mod tests {
    use std::io;

    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;
    use crate::raft::network::wire::change::tests::every_change;
    use crate::state::{Change, FeatureLevel};

    #[test]
    fn every_change_survives_its_encoded_form() {
        let proposal = Proposal {
            node: 1 << 47,
            incarnation: 9,
            first_seq: 10,
            stamp_ms: 1_700_000_000_000,
            changes: every_change(),
        };
        assert_eq!(decode_proposal(&encode_proposal(&proposal)), Ok(proposal));
    }

    proptest! {
        #[test]
        fn damaged_proposal_is_refused_or_is_a_valid_one(
            first in 0_usize..20,
            damage in vec((any::<prop::sample::Index>(), any::<u8>()), 0..4),
            cut in any::<prop::sample::Index>(),
            is_cut in any::<bool>(),
        ) {
            let mut changes = every_change();
            let first = first % changes.len();
            changes.rotate_left(first);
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
            if let Ok(decoded) = decode_proposal(&bytes) {
                prop_assert_eq!(decode_proposal(&encode_proposal(&decoded)), Ok(decoded));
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
        RawChanges { changes: vec![Bytes::copy_from_slice(change)] }.encode_to_vec().into()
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
