//! Reads the long lists of a snapshot row by row, so that only one row at a time is a message.

use bytes::Bytes;
use prost::encoding::{DecodeContext, decode_key, skip_field};
use prost::{DecodeError, Message};

// The numbers of fields of `Snapshot`.
pub(super) const SOCKETS: u32 = 5;
pub(super) const SESSIONS: u32 = 6;
pub(super) const WINDOWS: u32 = 8;
pub(super) const ONCE_KEYS: u32 = 12;

// The numbers of fields of `Window`.
pub(super) const PACKETS: u32 = 6;
pub(super) const HISTORIES: u32 = 7;
pub(super) const VALUE_CHANNELS: u32 = 11;

/// Decodes a message, and leaves the fields `skipped` empty.
pub(super) fn decode_without<M: Message + Default>(
    bytes: &Bytes,
    skipped: &[u32],
) -> Result<M, DecodeError> {
    let (mut message, mut rest) = (M::default(), bytes.clone());
    while !rest.is_empty() {
        let (field, kind) = decode_key(&mut rest)?;
        if skipped.contains(&field) {
            skip_field(kind, field, &mut rest, DecodeContext::default())?;
        } else {
            message.merge_field(field, kind, &mut rest, DecodeContext::default())?;
        }
    }
    Ok(message)
}

/// Calls `read` with the bytes of each message in the repeated field `list`.
pub(super) fn for_each_row<E: From<DecodeError>>(
    bytes: &Bytes,
    list: u32,
    mut read: impl FnMut(Bytes) -> Result<(), E>,
) -> Result<(), E> {
    let mut rest = bytes.clone();
    while !rest.is_empty() {
        let (field, kind) = decode_key(&mut rest)?;
        if field == list {
            let mut row = Bytes::new();
            prost::encoding::bytes::merge(kind, &mut row, &mut rest, DecodeContext::default())?;
            read(row)?;
        } else {
            skip_field(kind, field, &mut rest, DecodeContext::default())?;
        }
    }
    Ok(())
}
