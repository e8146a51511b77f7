//! The table of sessions: their values, their lifetimes, and the sockets that use them.
//!
//! There are two kinds of sessions. The session of a connection ends with its last socket. A
//! session with [`keep_ms`](SessionRow::keep_ms) outlives its sockets, so that clients can come back
//! to it. Such a session gets its row with its first socket, or earlier with a
//! [`SessionTouch`](super::Change::SessionTouch).
//!
//! Writes are compare-and-set operations on the session's revision. A node can compute the
//! revision that its own write will produce ([`next_revision`]). It can therefore queue the next
//! write at once. If another node's write comes first, the state refuses all writes that build on
//! the lost revision.

pub(super) mod key_index;
pub(super) mod row;

use std::sync::Arc;

use bytestring::ByteString;
use imbl::{OrdMap, OrdSet};

use super::change::NodeId;
use super::change::feature_level::FeatureLevel;
use super::change::id::{SessionBits, SessionId, SocketBits};
use super::change::outcome::Outcome;
use super::change::session_value::SessionValue;
use super::change::target::SessionFilter;
use key_index::{SessionIndex, SessionKeys};
use row::SessionRow;

/// The expiry time that the session of a connection gets when its node dies: one day, in
/// milliseconds. The leader usually ends it much earlier: see `State::sessions_to_free`.
pub(crate) const SESSION_TTL_MS: u64 = 24 * 60 * 60 * 1000;

/// How long the session of a connection is kept if it was written while it had no socket: one
/// minute, in milliseconds. This happens in middleware, or after the last socket has left.
///
/// An accepted client connects its socket sooner than that. A client that is refused again and
/// again must not leave a row for each attempt.
pub(crate) const SOCKETLESS_SESSION_TTL_MS: u64 = 60 * 1000;

/// An empty session can end early after this time without use. A page needs a moment to connect.
pub(super) const SPARE_AFTER_MS: u64 = 10_000;

impl SessionRow {
    /// Whether the session outlives its sockets, although it has no values.
    fn is_kept_and_empty(&self) -> bool {
        self.keep_ms > 0 && self.text_len() == "{}".len()
    }

    /// Whether such a session, if it has no socket, has been unused for [`SPARE_AFTER_MS`].
    fn is_spare(&self, now_ms: u64) -> bool {
        let used_ms = self.expires_ms.saturating_sub(self.keep_ms);
        self.is_kept_and_empty() && used_ms.saturating_add(SPARE_AFTER_MS) <= now_ms
    }

    /// Restarts the lifetime of the session. `by_socket` tells whether a socket uses the session,
    /// or used it until now.
    fn restart_lifetime(&mut self, stamp_ms: u64, by_socket: bool) {
        let kept_ms = match (self.keep_ms, by_socket) {
            (0, true) => SESSION_TTL_MS,
            (0, false) => SOCKETLESS_SESSION_TTL_MS,
            (keep_ms, _) => keep_ms,
        };
        self.extend_until(stamp_ms.saturating_add(kept_ms));
    }
}

/// Computes the revision that a write produces from the revision `before`. `mark` identifies the
/// write: it is the id of the writing node, XORed with the write's
/// [salt](super::Change::SessionPut).
///
/// A node can compute the new revision before the cluster has accepted the write, and can queue
/// further writes that build on it.
///
/// A simple counter would be unsafe. If the first write fails and another write takes its number,
/// the second queued write would be accepted and would overwrite that other write. The other write
/// can come from another node, or from the same node after the failure.
pub fn next_revision(before: u64, mark: u64) -> u64 {
    let mut mixed = (before ^ mark).wrapping_add(0x9e37_79b9_7f4a_7c15);
    mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    // 0 is the revision of a session without a row.
    (mixed ^ (mixed >> 31)).max(1)
}

#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct SessionTable {
    rows: OrdMap<SessionBits, SessionRow>,
    /// Each socket with its session, also if the session has no row.
    sockets: OrdSet<(SessionBits, SocketBits)>,
    idle: IdleRows,
    index: SessionIndex,
    /// The sum of [`estimated_bytes`] of all rows.
    bytes: u64,
}

/// The session of a connection whose node has died.
pub(super) struct AbandonedSession {
    pub(super) id: SessionId,
    /// When it lost its last socket.
    pub(super) since_ms: u64,
    pub(super) bytes: u64,
}

/// The rows that no socket uses, ordered by their expiry time.
#[derive(Clone, Debug, Default, PartialEq)]
struct IdleRows {
    of_connections: OrdSet<(u64, SessionBits)>,
    kept: OrdSet<(u64, SessionBits)>,
    /// The rows of `kept` that have no values.
    empty: OrdSet<(u64, SessionBits)>,
}

impl IdleRows {
    fn insert(&mut self, id: SessionBits, row: &SessionRow) {
        self.list_of(row).insert((row.expires_ms, id));
        if row.is_kept_and_empty() {
            self.empty.insert((row.expires_ms, id));
        }
    }

    fn remove(&mut self, id: SessionBits, row: &SessionRow) {
        self.list_of(row).remove(&(row.expires_ms, id));
        if row.is_kept_and_empty() {
            self.empty.remove(&(row.expires_ms, id));
        }
    }

    fn list_of(&mut self, row: &SessionRow) -> &mut OrdSet<(u64, SessionBits)> {
        if row.keep_ms == 0 { &mut self.of_connections } else { &mut self.kept }
    }
}

/// About how much memory a session takes: its row, its text, and the parsed object. There, each
/// value costs much more than its text.
///
/// Most rows keep no parsed object. But this number decides outcomes, so it must not change.
fn estimated_bytes(row: &SessionRow) -> u64 {
    let size = row.size();
    (512 + 2 * size.bytes + 128 * size.values) as u64
}

impl SessionTable {
    /// Parses the text of a write, if the session's revision is `expected`.
    pub(super) fn check_put(
        &self,
        id: &SessionBits,
        expected: u64,
        text: &str,
    ) -> Result<SessionValue, Outcome> {
        let revision = self.rows.get(id).map_or(0, |row| row.revision);
        if revision != expected {
            return Err(Outcome::Conflict { revision, value: self.text(id) });
        }
        SessionValue::parse(text)
            .ok_or_else(|| Outcome::UnreadableSession { revision, value: self.text(id) })
    }

    /// Writes a value. `mark` identifies the write, as in [`next_revision`]. Returns the new revision.
    pub(super) fn put(
        &mut self,
        id: SessionBits,
        value: &Arc<SessionValue>,
        mark: u64,
        stamp_ms: u64,
    ) -> u64 {
        let numbers = self.rows.get(&id).map(|row| (row.revision, row.expires_ms, row.keep_ms));
        let (revision, expires_ms, keep_ms) = numbers.unwrap_or_default();
        let revision = next_revision(revision, mark);
        let mut row = SessionRow::new(value, revision);
        (row.expires_ms, row.keep_ms) = (expires_ms, keep_ms);
        row.restart_lifetime(stamp_ms, self.in_use(&id));
        self.insert(id, row);
        revision
    }

    /// Restarts the session's lifetime. If `keep_ms` is not 0, it becomes the session's new
    /// lifetime, and a missing session is created.
    pub(super) fn touch(
        &mut self,
        id: &SessionBits,
        keep_ms: u64,
        writer: NodeId,
        stamp_ms: u64,
    ) -> Outcome {
        let made = || {
            (keep_ms > 0).then(|| SessionRow::new(&SessionValue::empty(), next_revision(0, writer)))
        };
        // An expired session has ended, even if the leader has not removed it yet.
        let is_live = |row: &&SessionRow| row.expires_ms > stamp_ms || self.in_use(id);
        let Some(mut row) = self.rows.get(id).filter(is_live).cloned().or_else(made) else {
            return Outcome::UnknownSession;
        };
        if keep_ms > 0 {
            row.keep_ms = keep_ms;
        }
        row.restart_lifetime(stamp_ms, self.in_use(id));
        self.insert(*id, row);
        Outcome::Applied
    }

    /// Removes a session, even if sockets use it. Returns the removed row.
    pub(super) fn destroy(&mut self, id: &SessionBits) -> Option<SessionRow> {
        let row = self.rows.remove(id)?;
        self.bytes -= estimated_bytes(&row);
        self.idle.remove(*id, &row);
        self.index.change(*id, Some(&row), None);
        Some(row)
    }

    /// The only function that adds or replaces rows. It updates `idle`, `index` and `bytes`.
    fn insert(&mut self, id: SessionBits, row: SessionRow) {
        let is_idle = !self.in_use(&id);
        if is_idle {
            self.rows.get(&id).into_iter().for_each(|before| self.idle.remove(id, before));
            self.idle.insert(id, &row);
        }
        let before = self.rows.insert(id, row.clone());
        if before.as_ref().is_none_or(|before| !before.shares_value_with(&row)) {
            self.bytes += estimated_bytes(&row);
            self.bytes -= before.as_ref().map_or(0, estimated_bytes);
            self.index.change(id, before.as_ref(), Some(&row));
        }
    }

    fn text(&self, id: &SessionBits) -> ByteString {
        self.rows.get(id).map_or(ByteString::from_static("{}"), SessionRow::shared_text)
    }

    pub(super) fn expire(
        &mut self,
        id: &SessionBits,
        revision: u64,
        stamp_ms: u64,
        level: FeatureLevel,
    ) {
        let Some(row) = self.rows.get(id) else { return };
        let may_end =
            row.expires_ms <= stamp_ms || (level >= FeatureLevel::SIXTH && row.is_spare(stamp_ms));
        if row.revision == revision && may_end && !self.in_use(id) {
            self.destroy(id);
        }
    }

    /// The empty sessions that [`expire`](Self::expire) would end early, with their revisions and
    /// sizes, in the order of their expiry.
    pub(super) fn spare(&self, now_ms: u64) -> impl Iterator<Item = (&SessionBits, u64, u64)> {
        self.idle.empty.iter().filter_map(move |(_, id)| {
            let row = self.rows.get(id).filter(|row| row.is_spare(now_ms))?;
            Some((id, row.revision, estimated_bytes(row)))
        })
    }

    /// The expired sessions that no socket uses, the oldest first.
    pub(super) fn expired(&self, now_ms: u64) -> impl Iterator<Item = (&SessionBits, &SessionRow)> {
        let last = (now_ms, [u8::MAX; 15]);
        let mut one = self.idle.of_connections.range(..=last).peekable();
        let mut other = self.idle.kept.range(..=last).peekable();
        let expired = std::iter::from_fn(move || {
            let older = one.next_if(|row| other.peek().is_none_or(|next| row < next));
            older.or_else(|| other.next())
        });
        expired.filter_map(|(_, id)| Some((id, self.rows.get(id)?)))
    }

    /// The sessions that [`abandon`](Self::abandon) has left, the oldest first.
    /// Other unused sessions of connections expire within a minute. The second minute is for
    /// clocks that differ.
    pub(super) fn abandoned(&self, now_ms: u64) -> impl Iterator<Item = AbandonedSession> {
        let from = (now_ms.saturating_add(2 * SOCKETLESS_SESSION_TTL_MS), [0; 15]);
        let rows = self.idle.of_connections.range(from..);
        rows.filter_map(|(expires_ms, id)| {
            Some(AbandonedSession {
                id: SessionId::from_bits(*id),
                since_ms: expires_ms.saturating_sub(SESSION_TTL_MS),
                bytes: estimated_bytes(self.rows.get(id)?),
            })
        })
    }

    /// An upper bound of their number, which is found without visiting them.
    pub(super) fn max_abandoned(&self, now_ms: u64) -> usize {
        self.abandoned(now_ms).next().map_or(0, |_| self.idle.of_connections.len())
    }

    /// Records that a socket uses the session.
    pub(super) fn enter(&mut self, id: SessionBits, socket: SocketBits, stamp_ms: u64) {
        if let Some(row) = self.rows.get(&id) {
            self.idle.remove(id, row);
        }
        self.sockets.insert((id, socket));
        self.extend_expiry(&id, stamp_ms);
    }

    /// Records that a socket has left. If it was the last one, the session of a connection ends,
    /// and any other session starts to expire.
    pub(super) fn leave(&mut self, id: SessionBits, socket: SocketBits, stamp_ms: u64) {
        self.sockets.remove(&(id, socket));
        if self.in_use(&id) {
            return;
        }
        match self.rows.get(&id) {
            Some(row) if row.keep_ms > 0 => self.start_expiry(id, stamp_ms),
            Some(_) => drop(self.destroy(&id)),
            None => {}
        }
    }

    /// Records that a socket's node died. The session is kept, because a hook may read it, and the
    /// client may come back to it.
    pub(super) fn abandon(&mut self, id: SessionBits, socket: SocketBits, stamp_ms: u64) {
        self.sockets.remove(&(id, socket));
        self.start_expiry(id, stamp_ms);
    }

    /// Restarts the session's lifetime. Lets it expire if no other socket uses it.
    fn start_expiry(&mut self, id: SessionBits, stamp_ms: u64) {
        self.extend_expiry(&id, stamp_ms);
        if let Some(row) = self.rows.get(&id)
            && !self.in_use(&id)
        {
            self.idle.insert(id, row);
        }
    }

    /// Restarts the lifetime of a session that a socket uses, or used until now.
    fn extend_expiry(&mut self, id: &SessionBits, stamp_ms: u64) {
        // Most sessions have no row. `get_mut` copies a part of the tree, so it is called only if
        // there is a row.
        if self.rows.contains_key(id)
            && let Some(row) = self.rows.get_mut(id)
        {
            row.restart_lifetime(stamp_ms, true);
        }
    }

    pub(super) fn restore(&mut self, id: SessionBits, session: SessionRow) {
        self.insert(id, session);
    }

    /// A table without rows, in which these sockets use these sessions.
    pub(super) fn with_uses(mut uses: Vec<(SessionBits, SocketBits)>) -> Self {
        // Sorted, so that each insertion is close to the previous one in memory.
        uses.sort_unstable();
        Self { sockets: uses.into_iter().collect(), ..Self::default() }
    }

    pub(super) fn keys(&self) -> &SessionKeys {
        self.index.keys()
    }

    pub(super) fn index_by(&mut self, keys: SessionKeys) {
        self.index = SessionIndex::new(keys, self.rows.iter());
    }

    /// The sessions that a filter may match. None if the index cannot answer.
    pub(super) fn indexed(
        &self,
        filter: &SessionFilter,
    ) -> Option<impl Iterator<Item = &SessionBits>> {
        self.index.candidates(filter)
    }

    /// Whether the index proves that no socket that `counts` has a session that matches the filter.
    pub(super) fn lacks_match(
        &self,
        filter: &SessionFilter,
        counts: impl Fn(&SocketBits) -> bool,
    ) -> bool {
        self.index.lacks_match(filter, |id| self.sockets_of(id).any(&counts))
    }

    pub(super) fn get(&self, id: &SessionBits) -> Option<&SessionRow> {
        self.rows.get(id)
    }

    pub(super) fn in_use(&self, id: &SessionBits) -> bool {
        self.sockets_of(id).next().is_some()
    }

    pub(super) fn sockets_of(&self, id: &SessionBits) -> impl Iterator<Item = &SocketBits> {
        self.sockets.range((*id, [0; 15])..=(*id, [u8::MAX; 15])).map(|(_session, socket)| socket)
    }

    pub(super) fn rows(&self) -> &OrdMap<SessionBits, SessionRow> {
        &self.rows
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (&SessionBits, &SessionRow)> {
        self.rows.iter()
    }

    pub(super) fn bytes(&self) -> u64 {
        self.bytes
    }

    pub(super) fn len(&self) -> usize {
        self.rows.len()
    }
}
