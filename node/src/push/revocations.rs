//! Prepares the calls of `revoke`: their time, and room in the tables.

use bytestring::ByteString;

use super::Push;
use super::call_error::CallError;
use super::calls::{Recipients, Write};
use crate::metrics::push_metrics::ErrorCode;
use crate::server::Io;
use crate::server::auth::Tokens;
use crate::state::{Change, LoginHash, MAX_REVOCATIONS, State, UserHash, user_hash};

/// The rows that a call writes.
#[derive(Default)]
struct Rows {
    users: Vec<UserHash>,
    logins: Vec<LoginHash>,
}

impl Rows {
    fn of(changes: &[Change]) -> Self {
        let mut rows = Self::default();
        for change in changes {
            let Change::Revoke(revoke) = change else { continue };
            match &revoke.login {
                Some(login) => rows.logins.push(login.hash),
                None => rows.users.push(user_hash(&revoke.user)),
            }
        }
        rows
    }

    /// What the table has that cannot take its new rows.
    fn full_table(&self, state: &State) -> Option<&'static str> {
        let users = self.users.iter().filter(|user| state.revoked_before(**user) == 0);
        let logins = self.logins.iter().filter(|login| state.login_revoked_before(**login) == 0);
        let tables = [
            ("users", state.revocations_len(), users.count()),
            ("logins", state.revoked_logins_len(), logins.count()),
        ];
        let full = tables.into_iter().find(|(_, len, new)| *new > 0 && len + new > MAX_REVOCATIONS);
        full.map(|(entries, ..)| entries)
    }
}

impl Push {
    /// Returns the time before which these writes revoke tokens, once it has come.
    pub(super) async fn revocation_time(&self, writes: &[(Recipients, Write)]) -> u64 {
        let revokes = writes.iter().any(|(_, write)| matches!(write, Write::Revoke { .. }));
        match self.io.tokens().filter(|_| revokes) {
            Some(tokens) => tokens.next_second().await,
            None => 0,
        }
    }
}

pub(super) fn tokens_of(io: &Io) -> Result<&Tokens, CallError> {
    Ok(io.tokens().ok_or_else(|| CallError::bad("this node has no section [auth]"))?)
}

pub(super) fn change(
    io: &Io,
    user: ByteString,
    login: Option<&str>,
    before_ms: u64,
) -> Result<Change, CallError> {
    let revoke = tokens_of(io)?.revocation(user, login, before_ms);
    Ok(Change::Revoke(Box::new(revoke.map_err(|problem| CallError::bad(problem).within("login"))?)))
}

/// Fails if a table stays full without the revocations that this node does not need.
pub(super) async fn make_room(io: &Io, changes: &[Change]) -> Result<(), CallError> {
    let rows = Rows::of(changes);
    let revokes = !rows.users.is_empty() || !rows.logins.is_empty();
    let Some(tokens) = io.tokens().filter(|_| revokes) else { return Ok(()) };
    let cluster = io.cluster();
    let mut can_shrink = true;
    while let Some(entries) = cluster.raft().read_state(|state| rows.full_table(state)) {
        if !can_shrink {
            let first = if cluster.raft().allows_expiry() {
                ""
            } else {
                "wait five minutes, because a clock has jumped, and "
            };
            let problem = format!(
                "the cluster has revocations of {MAX_REVOCATIONS} {entries}; {first}set \
                 auth.max_lifetime, or lower it: a revocation expires a minute after that time"
            );
            return Err(CallError::new(ErrorCode::TooManyRevocations, problem));
        }
        can_shrink = tokens.end_old_revocations(cluster).await?;
    }
    Ok(())
}
