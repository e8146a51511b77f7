//! Bounds the size of a change in a log entry, without encoding it.

use bytestring::ByteString;
use prost::Message as _;

use crate::state::{Change, FIELD_HEADER_BYTES, NewData, WorkerStep};

/// The maximum size of a change without its [`variable_bytes`].
const CHANGE_BYTES: usize = 96;

/// The maximum size of the recovery terms of a new socket.
const TERMS_BYTES: usize = 24;

/// The maximum size of an empty span.
const SPAN_BYTES: usize = 36;

/// The maximum size of an item of a step of presence, without its texts.
const PRESENCE_ITEM_BYTES: usize = 5 * FIELD_HEADER_BYTES + 11;

/// An upper bound of the bytes that a change adds to a proposal. It must never be too low: an
/// entry that does not fit into a message stops replication.
pub(crate) fn max_change_wire_bytes(change: &Change) -> usize {
    CHANGE_BYTES + variable_bytes(change)
}

/// The size of the texts, attachments and recovery terms that a change carries.
fn variable_bytes(change: &Change) -> usize {
    let field = |bytes: usize| bytes + FIELD_HEADER_BYTES;
    let text = |text: &ByteString| field(text.len());
    let texts = |texts: &[ByteString]| texts.iter().map(text).sum::<usize>();
    match change {
        Change::NodeDraining
        | Change::NodeDown { .. }
        | Change::SocketGone { .. }
        | Change::SessionExpired { .. }
        | Change::SessionTouch { .. }
        | Change::SessionDestroy { .. }
        | Change::HearDeparted
        | Change::DepartedTold { .. }
        | Change::RaiseFeatureLevel { .. }
        | Change::DropEndedSockets { .. }
        | Change::NextSlice { .. }
        | Change::Once(_)
        | Change::CallerUp(_)
        | Change::Calls(_)
        | Change::RevocationsExpired { .. }
        | Change::PresenceTold { .. }
        | Change::Worker { step: WorkerStep::Draining | WorkerStep::Gone { .. }, .. }
        | Change::PlaceBucket(_) => 0,
        Change::NodeUp(up) => text(&up.name) + text(&up.address) + text(&up.version),
        Change::SocketDetached { data, .. } => data.as_ref().map_or(0, text),
        Change::CopyData(write) => match &write.data {
            NewData::Whole(whole) | NewData::Last(whole) => text(whole),
            NewData::Patch { patch, .. } => field(patch.max_bytes()),
            NewData::Dropped => 0,
        },
        Change::SocketUp(up) | Change::SharedSocketUp(up) => {
            let parent = if up.parent == 0 { 0 } else { field(size_of::<u64>()) };
            text(&up.namespace) + texts(&up.rooms) + up.recovery.map_or(0, |_| TERMS_BYTES) + parent
        }
        Change::SocketClaim(claim) => text(&claim.namespace),
        Change::WindowExpired { namespace } => text(namespace),
        Change::Join { rooms, .. } | Change::Leave { rooms, .. } => texts(rooms),
        Change::JoinMatching { namespace, target, rooms }
        | Change::LeaveMatching { namespace, target, rooms } => {
            text(namespace) + target.max_wire_bytes() + texts(rooms)
        }
        Change::DisconnectMatching { namespace, target, .. }
        | Change::ReconnectMatching { namespace, target, .. } => {
            text(namespace) + target.max_wire_bytes()
        }
        Change::SessionPut { value, .. } => text(value),
        Change::Packet(packet) => {
            let attachments = packet.payload.attachments.iter();
            text(&packet.namespace)
                + text(&packet.payload.json)
                + attachments.map(|bytes| field(bytes.len())).sum::<usize>()
                + packet.target.max_wire_bytes()
        }
        Change::Packets(_) => unreachable!("only the decoder makes runs, and nobody proposes them"),
        Change::Notice(notice) => text(&notice.namespace) + field(notice.message.len()),
        Change::SessionMerge(merge) => {
            text(&merge.namespace)
                + merge.target.max_wire_bytes()
                + field(merge.edit.set_text().len())
                + merge.edit.remove.iter().map(|key| field(key.len())).sum::<usize>()
        }
        Change::Worker { step: WorkerStep::Up { application, program, profile, .. }, .. } => {
            // `process`, `after_tenure` and the two flags take up to 24 bytes.
            let channel = profile.as_ref().map_or(0, |profile| text(&profile.channel));
            text(application) + text(program) + channel + 24
        }
        Change::Ticket(ticket) => ticket.to_wire().encoded_len(),
        // A varint of 16 bits takes up to three bytes.
        Change::ReleaseBuckets { buckets, .. } => field(3 * buckets.len()),
        Change::Sliced(call) => max_change_wire_bytes(&Change::unsliced(call)),
        Change::WindowKeys(keys) => texts(keys),
        Change::EmptySpans { spans, .. } => spans.len() * SPAN_BYTES,
        Change::Login(login) => {
            field(size_of_val(&*login.rights))
                + login.changes.iter().map(max_change_wire_bytes).sum::<usize>()
        }
        Change::Revoke(revoke) => {
            text(&revoke.user) + revoke.login.as_ref().map_or(0, |login| text(&login.claim))
        }
        Change::PresenceStep(step) => {
            let set = step.set.iter().map(|(key, info)| key.bytes() + info.len());
            let remove = step.remove.iter().chain(&step.absences).map(|(key, _)| key.bytes());
            let items = set.chain(remove).chain(step.counts.iter().map(|room| room.bytes()));
            items.map(|bytes| bytes + PRESENCE_ITEM_BYTES).sum()
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use serde_json::{Value, json};

    use super::*;
    use crate::raft::network::wire::change::tests::every_change;
    use crate::raft::network::wire::encode_proposal;
    use crate::state::Proposal;
    use crate::state::{LogPosition, PatchPiece, RecoveryTerms, SessionFilter, Target};

    fn a_text() -> impl Strategy<Value = ByteString> {
        (r#"[\x00-\x1f"\\aü]{0,4}"#, 0..100_usize).prop_map(|(text, n)| text.repeat(n).into())
    }

    fn a_target() -> impl Strategy<Value = Target> {
        let scalar = prop_oneof![a_text().prop_map(|text| json!(*text)), Just(json!(f64::MIN))];
        let pairs = prop::collection::vec((a_text(), scalar), 0..30);
        (prop::collection::vec(a_text(), 0..4), pairs).prop_map(|(rooms, pairs)| {
            let object: Value =
                pairs.into_iter().map(|(key, value)| (key.to_string(), value)).collect();
            let filter = Some(SessionFilter::try_from(object).unwrap());
            Target { rooms: rooms.clone().into(), except: rooms.into(), filter }
        })
    }

    /// Puts `text`, `to` and the largest numbers into a change.
    fn fill(change: &mut Change, text: ByteString, to: Target) {
        match change {
            Change::NodeUp(up) => {
                (up.name, up.address, up.version) = (text.clone(), text.clone(), text)
            }
            Change::SocketUp(up) | Change::SharedSocketUp(up) => {
                (up.namespace, up.rooms, up.keep_session_ms) = (text, to.rooms, u64::MAX);
                up.recovery = Some(RecoveryTerms { max_age_ms: u64::MAX, max_bytes: u64::MAX });
            }
            Change::Join { rooms, .. } | Change::Leave { rooms, .. } => *rooms = to.rooms,
            Change::JoinMatching { namespace, target, .. }
            | Change::LeaveMatching { namespace, target, .. }
            | Change::ReconnectMatching { namespace, target, .. }
            | Change::DisconnectMatching { namespace, target, .. } => {
                (*namespace, **target) = (text, to)
            }
            Change::SessionPut { value, .. } => *value = text,
            Change::Packet(packet) => {
                packet.payload.attachments = vec![text.as_bytes().clone(); 100];
                (packet.namespace, packet.payload.json, packet.target) = (text.clone(), text, to);
            }
            Change::SocketDetached { data, .. } => *data = Some(text),
            Change::CopyData(write) => match &mut write.data {
                NewData::Patch { patch, .. } => {
                    patch.0 = vec![PatchPiece(text.to_string(), u32::MAX, u32::MAX); 20]
                }
                data => *data = NewData::Whole(text),
            },
            Change::SocketClaim(claim) => {
                (claim.namespace, claim.offset, claim.key) = (text, LogPosition::END, u64::MAX)
            }
            Change::WindowExpired { namespace } => *namespace = text,
            Change::Notice(notice) => {
                (notice.message, notice.namespace) = (text.as_bytes().clone(), text)
            }
            Change::SessionMerge(merge) => {
                merge.edit.set.insert(text.to_string(), json!(*text));
                merge.edit.remove = vec![text.to_string(); 100];
                (merge.namespace, merge.target, merge.max_bytes) = (text, to, u64::MAX);
            }
            Change::Worker {
                step: WorkerStep::Up { application, program, profile, .. }, ..
            } => {
                *profile = crate::state::Profile::unless_plain(text.clone(), true, false);
                (*application, *program) = (text.clone(), text)
            }
            Change::Ticket(ticket) => ticket.namespace = text,
            Change::WindowKeys(keys) => *keys = vec![text; 64],
            Change::Sliced(call) => {
                let mut whole = Change::unsliced(call);
                fill(&mut whole, text, to);
                *change = whole.in_slices(call.key);
            }
            Change::Login(login) => fill(&mut login.changes[0], text, to),
            Change::Revoke(revoke) => {
                revoke.login.iter_mut().for_each(|login| login.claim = text.clone());
                revoke.user = text;
            }
            Change::PresenceStep(step) => {
                let key = crate::state::RoomKey::new(&text, &text).member(&text);
                step.set = vec![(key.clone(), (*text).into()); 100];
                step.counts = vec![key.room.clone(); 100];
                step.remove = vec![(key, u64::MAX); 100];
                step.absences = step.remove.clone();
            }
            Change::NodeDraining
            | Change::Packets(_)
            | Change::NodeDown { .. }
            | Change::SocketGone { .. }
            | Change::SessionExpired { .. }
            | Change::SessionTouch { .. }
            | Change::SessionDestroy { .. }
            | Change::HearDeparted
            | Change::DepartedTold { .. }
            | Change::RaiseFeatureLevel { .. }
            | Change::DropEndedSockets { .. }
            | Change::NextSlice { .. }
            | Change::Once(_)
            | Change::CallerUp(_)
            | Change::Calls(_)
            | Change::Worker { .. }
            | Change::EmptySpans { .. }
            | Change::RevocationsExpired { .. }
            | Change::PresenceTold { .. }
            | Change::ReleaseBuckets { .. }
            | Change::PlaceBucket(_) => {}
        }
    }

    fn encoded_bytes(change: Change) -> usize {
        let changes = vec![change];
        encode_proposal(&Proposal { node: 0, incarnation: 0, first_seq: 0, stamp_ms: 0, changes })
            .len()
    }

    proptest! {
        #[test]
        fn estimate_bounds_the_encoded_size(text in a_text(), target in a_target()) {
            let mut too_low = Vec::new();
            for mut change in every_change() {
                fill(&mut change, text.clone(), target.clone());
                let kind = change.kind_name();
                if max_change_wire_bytes(&change) < encoded_bytes(change) {
                    too_low.push(kind);
                }
            }
            prop_assert!(too_low.is_empty(), "{too_low:?}");
        }
    }
}
