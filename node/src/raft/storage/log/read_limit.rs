//! Limits the bytes that one read of the log returns.

use crate::raft::base::types::Entry;

/// Takes entries until they have `max_bytes`. The last one may exceed this, so there is at least
/// one.
pub(super) fn take_bytes<E>(
    entries: impl Iterator<Item = Result<Entry, E>>,
    max_bytes: usize,
) -> Result<Vec<Entry>, E> {
    let mut bytes = 0;
    let mut taken = Vec::new();
    for entry in entries {
        let entry = entry?;
        bytes += entry_len(&entry);
        taken.push(entry);
        if bytes >= max_bytes {
            break;
        }
    }
    Ok(taken)
}

pub(in crate::raft) fn entry_len(entry: &Entry) -> usize {
    match &entry.payload {
        openraft::EntryPayload::Normal(data) => data.0.len(),
        openraft::EntryPayload::Blank | openraft::EntryPayload::Membership(_) => 0,
    }
}
