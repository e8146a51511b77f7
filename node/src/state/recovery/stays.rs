//! Records when a recoverable socket was in which rooms, and the earlier values of its session.
//!
//! The record goes back as far as packets are kept.

use std::sync::Arc;

use super::exclusions::ExclusionIndex;
use crate::state::change::NodeId;
use crate::state::change::log_position::LogPosition;
use crate::state::change::session_value::SessionValue;

/// What a recovery window knows about one socket.
#[derive(Clone, Debug, Default, PartialEq)]
pub(in crate::state) struct KeptSocket {
    /// The connection that has the socket: 0 for the first one, then the key of the last claim.
    pub(in crate::state) claim: u64,
    /// The position from which packets are kept for the socket.
    pub(in crate::state) start: LogPosition,
    /// The time at which the socket lost its connection. None while it is connected.
    pub(in crate::state) detached_ms: Option<u64>,
    /// `socket.data` as a JSON object. Only kept while the socket is detached.
    pub(in crate::state) data: Option<Arc<str>>,
    /// The node that had the socket before it was detached.
    pub(in crate::state) node: NodeId,
    /// The application disconnected the socket, so its client cannot recover it.
    pub(in crate::state) is_disconnected: bool,
    /// The socket cannot be recovered from an earlier position, because the record of older rooms
    /// or session values is gone.
    pub(in crate::state) incomplete_until: LogPosition,
    pub(in crate::state) stays: Vec<Stay>,
    /// The session's earlier values, each with the position at which the next value replaced it.
    pub(in crate::state) versions: Vec<(LogPosition, Option<Arc<SessionValue>>)>,
}

/// The time that a socket spent in one room, as log positions.
#[derive(Clone, Debug, PartialEq)]
pub(in crate::state) struct Stay {
    pub(in crate::state) room: Arc<str>,
    pub(in crate::state) joined: LogPosition,
    /// [`LogPosition::END`] while the socket is in the room.
    pub(in crate::state) left: LogPosition,
    /// The room's last packet before the socket left. The default position if there was none, or
    /// while the socket is in the room.
    pub(in crate::state) last: LogPosition,
}

impl Stay {
    pub(in crate::state) fn is_open(&self) -> bool {
        self.left == LogPosition::END
    }
}

/// The maximum number of past stays, and of earlier session values, for one socket. The socket
/// cannot be recovered from a position before a packet that may depend on a dropped record.
const MAX_PAST: usize = 64;

/// The maximum total length of the earlier session values, in bytes.
const MAX_PAST_BYTES: usize = 256 * 1024;

impl KeptSocket {
    /// The stays that end after `from`.
    pub(in crate::state) fn stays_after(&self, from: LogPosition) -> impl Iterator<Item = &Stay> {
        self.stays.iter().filter(move |stay| stay.left > from)
    }

    pub(in crate::state) fn was_in(&self, room: &str, position: LogPosition) -> bool {
        self.stays
            .iter()
            .any(|stay| stay.joined < position && position < stay.left && *stay.room == *room)
    }

    pub(in crate::state) fn rooms_at(&self, position: LogPosition) -> impl Iterator<Item = &str> {
        let stays =
            self.stays.iter().filter(move |stay| stay.joined < position && position < stay.left);
        stays.map(|stay| &*stay.room)
    }

    pub(in crate::state) fn session_at<'a>(
        &'a self,
        position: LogPosition,
        now: Option<&'a Arc<SessionValue>>,
    ) -> Option<&'a Arc<SessionValue>> {
        match self.versions.iter().find(|(until, _)| *until > position) {
            Some((_, value)) => value.as_ref(),
            None => now,
        }
    }

    /// Records that the socket joined a room. Does nothing if it is already there.
    pub(in crate::state) fn join(&mut self, room: Arc<str>, position: LogPosition) {
        if !self.stays.iter().any(|stay| stay.is_open() && stay.room == room) {
            self.stays.push(Stay {
                room,
                joined: position,
                left: LogPosition::END,
                last: LogPosition::default(),
            });
        }
    }

    /// Records that the socket left a room. Does nothing if it is not there. `last` is the position
    /// of the room's last packet.
    pub(in crate::state) fn leave(&mut self, room: &str, position: LogPosition, last: LogPosition) {
        let stay = self.stays.iter_mut().find(|stay| stay.is_open() && *stay.room == *room);
        if let Some(stay) = stay {
            stay.left = position;
            stay.last = last;
        }
    }

    /// Records that the session changed at `position`. `before` is its previous value.
    pub(in crate::state) fn change_session(
        &mut self,
        position: LogPosition,
        before: Option<Arc<SessionValue>>,
        oldest: LogPosition,
    ) {
        self.versions.retain(|(until, _)| *until > oldest);
        self.versions.push((position, before));
        let len = |(_, value): &(LogPosition, Option<Arc<SessionValue>>)| {
            value.as_ref().map_or(0, |value| value.text.len())
        };
        let mut bytes: usize = self.versions.iter().map(len).sum();
        while self.versions.len() > MAX_PAST || bytes > MAX_PAST_BYTES {
            let version = self.versions.remove(0);
            bytes -= len(&version);
            self.incomplete_until = self.incomplete_until.max(version.0);
        }
    }

    /// Drops stays that ended before the oldest kept packet, and those beyond [`MAX_PAST`].
    /// Moves `incomplete_until` to the last packet that cannot be matched without them: one to the
    /// room, or one that excludes the room.
    pub(super) fn forget_past(&mut self, oldest: LogPosition, exclusions: Option<&ExclusionIndex>) {
        let past = self.stays.iter().filter(|stay| !stay.is_open()).count();
        let mut excess = past.saturating_sub(MAX_PAST);
        let incomplete_until = &mut self.incomplete_until;
        self.stays.retain(|stay| {
            if stay.is_open() || (stay.left > oldest && excess == 0) {
                return true;
            }
            if stay.last > stay.joined {
                *incomplete_until = stay.last.max(*incomplete_until);
            }
            if let Some(exclusions) = exclusions
                && let Some(last) = exclusions.last_in(&stay.room, stay.joined..stay.left)
            {
                *incomplete_until = last.max(*incomplete_until);
            }
            excess = excess.saturating_sub(1);
            false
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(index: u64) -> LogPosition {
        LogPosition { index, position: 0 }
    }

    #[test]
    fn older_sessions_are_bounded_by_their_number_and_their_bytes() {
        let small = SessionValue::empty();
        let mut kept = KeptSocket::default();
        for index in 1..=MAX_PAST as u64 + 1 {
            kept.change_session(at(index), Some(small.clone()), LogPosition::default());
        }
        assert_eq!((kept.versions.len(), kept.incomplete_until), (MAX_PAST, at(1)));

        let text = format!(r#"{{"a":"{}"}}"#, "x".repeat(MAX_PAST_BYTES / 4));
        let large = Arc::new(SessionValue::parse(&text).unwrap());
        let mut kept = KeptSocket::default();
        for index in 1..=3 {
            kept.change_session(at(index), Some(large.clone()), LogPosition::default());
        }
        assert_eq!((kept.versions.len(), kept.incomplete_until), (3, LogPosition::default()));
        kept.change_session(at(4), Some(large.clone()), LogPosition::default());
        assert_eq!(
            (kept.versions.len(), kept.incomplete_until),
            (3, at(1)),
            "before that it is not known"
        );
        assert_eq!(kept.session_at(at(1), None), Some(&large));
    }
}
