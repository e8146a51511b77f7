//! The table of users whose older tokens are revoked.

use imbl::{OrdMap, OrdSet};

use super::change::login::UserHash;

/// A node proposes no further user while the table has this many. The state takes those that are
/// on their way, because a batch must not happen in part.
pub(crate) const MAX_REVOCATIONS: usize = 300_000;

/// One change removes up to this many expired rows, so that none takes long.
const REMOVED_AT_ONCE: usize = 1000;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Revocation {
    /// Tokens that were issued before this time are revoked.
    pub(super) before_ms: u64,
    /// When none of these tokens is valid any more.
    pub(super) expires_ms: u64,
}

#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Revocations {
    rows: OrdMap<UserHash, Revocation>,
    by_expiry: OrdSet<(u64, UserHash)>,
}

impl Revocations {
    /// A later revocation takes nothing back, even if the clock of its node is behind.
    pub(super) fn insert(&mut self, user: UserHash, new: Revocation) {
        let old = self.get(user).unwrap_or_default();
        self.by_expiry.remove(&(old.expires_ms, user));
        let (before_ms, expires_ms) =
            (old.before_ms.max(new.before_ms), old.expires_ms.max(new.expires_ms));
        self.rows.insert(user, Revocation { before_ms, expires_ms });
        self.by_expiry.insert((expires_ms, user));
    }

    pub(super) fn get(&self, user: UserHash) -> Option<Revocation> {
        self.rows.get(&user).copied()
    }

    pub(super) fn has_expired(&self, now_ms: u64) -> bool {
        self.by_expiry.get_min().is_some_and(|(expires_ms, _)| *expires_ms <= now_ms)
    }

    pub(super) fn expire(&mut self, now_ms: u64) {
        for _ in 0..REMOVED_AT_ONCE {
            if self.has_expired(now_ms)
                && let Some((_, user)) = self.by_expiry.remove_min()
            {
                self.rows.remove(&user);
            }
        }
    }

    pub(super) fn iter(&self) -> impl ExactSizeIterator<Item = (&UserHash, &Revocation)> {
        self.rows.iter()
    }
}
