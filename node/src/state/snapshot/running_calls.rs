//! Encodes and decodes the calls for many sockets that have not ended yet.

use std::sync::Arc;

use bytes::Bytes;
use bytestring::ByteString;
use flotilla_proto::state as proto;
use proto::running_call::Action;

use super::kept_packets::{decode_filter, decode_position, encode_filter, encode_position};
use super::{DecodeError, bits};
use crate::state::change::Rooms;
use crate::state::change::outcome::Outcome;
use crate::state::change::session_merge::{SessionEdit, SessionMerge};
use crate::state::change::sliced_call::{CallKey, SlicedCall, SlicedChange};
use crate::state::change::target::{SessionFilter, Target};
use crate::state::sliced_calls::RunningCall;

const INVALID: DecodeError = DecodeError::Invalid("a running call is not valid");

pub(super) fn encode(running: &RunningCall) -> proto::RunningCall {
    let texts = |texts: &[ByteString]| texts.iter().map(ByteString::to_string).collect();
    let (namespace, target) = running.call.selection();
    let action = match &running.call.change {
        SlicedChange::Join { rooms, .. } => Action::Join(proto::CallRooms { rooms: texts(rooms) }),
        SlicedChange::Leave { rooms, .. } => {
            Action::Leave(proto::CallRooms { rooms: texts(rooms) })
        }
        &SlicedChange::Disconnect { close, .. } => {
            Action::Disconnect(proto::CallDisconnect { close })
        }
        SlicedChange::SessionMerge(merge) => Action::Merge(proto::CallMerge {
            set: merge.edit.set_text(),
            remove: merge.edit.remove.clone(),
            salt: merge.salt,
            max_bytes: merge.max_bytes,
            max_total_bytes: merge.max_total_bytes,
        }),
    };
    proto::RunningCall {
        began: Some(encode_position(running.began)),
        namespace: namespace.to_string(),
        rooms: texts(&target.rooms),
        except: texts(&target.except),
        filter: target.filter.as_ref().map(encode_filter),
        exact_filter: target.filter.as_ref().is_some_and(SessionFilter::is_exact),
        user_twin: target.filter.as_ref().is_some_and(SessionFilter::has_user_twin),
        action: Some(action),
        key: running.call.key.map(|key| Bytes::copy_from_slice(&key.0)),
        after: running.after.map(|id| Bytes::copy_from_slice(&id)),
        written: running.written.iter().map(|id| Bytes::copy_from_slice(id)).collect(),
        has_large_session: running.outcome == Outcome::SessionTooLarge,
        are_sessions_full: running.outcome == Outcome::SessionsFull,
    }
}

pub(super) fn decode(row: proto::RunningCall) -> Result<RunningCall, DecodeError> {
    let names = |names: Vec<String>| names.into_iter().map(ByteString::from).collect::<Rooms>();
    let namespace = row.namespace.into();
    let target = Box::new(Target {
        rooms: names(row.rooms),
        except: names(row.except),
        filter: row
            .filter
            .map(|text| decode_filter(&text, row.exact_filter, row.user_twin))
            .transpose()?,
    });
    let change = match row.action.ok_or(INVALID)? {
        Action::Join(join) => SlicedChange::Join { namespace, target, rooms: names(join.rooms) },
        Action::Leave(leave) => {
            SlicedChange::Leave { namespace, target, rooms: names(leave.rooms) }
        }
        Action::Disconnect(proto::CallDisconnect { close }) => {
            SlicedChange::Disconnect { namespace, target, close }
        }
        Action::Merge(proto::CallMerge { set, remove, salt, max_bytes, max_total_bytes }) => {
            SlicedChange::SessionMerge(Box::new(SessionMerge {
                namespace,
                target: *target,
                edit: SessionEdit { set: serde_json::from_str(&set).map_err(|_| INVALID)?, remove },
                salt,
                max_bytes,
                max_total_bytes,
            }))
        }
    };
    let key =
        row.key.map(|key| key[..].try_into().map(CallKey)).transpose().map_err(|_| INVALID)?;
    Ok(RunningCall {
        began: decode_position(row.began),
        call: Arc::new(SlicedCall { change, key }),
        after: row.after.as_deref().map(bits).transpose()?,
        written: row.written.iter().map(|id| bits(id)).collect::<Result<_, _>>()?,
        outcome: match (row.has_large_session, row.are_sessions_full) {
            (true, _) => Outcome::SessionTooLarge,
            (_, true) => Outcome::SessionsFull,
            _ => Outcome::Applied,
        },
    })
}
