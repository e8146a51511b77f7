//! Makes revocations, checks tokens against them, and ends those that this node does not need.

use std::sync::Arc;
use std::time::Duration;

use bytestring::ByteString;
use serde_json::Value;
use tokio::time::sleep;

use super::config::LONGEST_LIFETIME;
use super::grant::{self, Grant};
use super::refusal::TokenRefusal;
use super::{Credentials, Tokens, readable_parts};
use crate::adapter::Cluster;
use crate::state::{Revoke, RevokedLogin, State, TokenLogin, USER_KEY};
use crate::util::errors::ErrorKind;

/// A revocation outlasts its tokens by this time, in case that the clocks of the nodes differ.
const MARGIN: Duration = Duration::from_secs(60);

/// The leader ends revocations at their stored expiry. The other nodes wait for it, so that they
/// propose nothing while the setting stays the same.
const LEADERS_HEAD_START_MS: u64 = 3000;

const INTERVAL: Duration = Duration::from_secs(1);

/// The pause between two changes that end revocations.
const PAUSE: Duration = Duration::from_millis(5);

impl Tokens {
    /// The revocation of the tokens of a user, or of one login, from before this time. The error is
    /// a sentence for the caller.
    pub(crate) fn revocation(
        &self,
        user: ByteString,
        login: Option<&str>,
        before_ms: u64,
    ) -> Result<Revoke, &'static str> {
        let claim = self.config.claims.login.as_str();
        if login.is_some() && claim.is_empty() {
            return Err("needs the setting auth.claims.login, which names its claim in the tokens");
        }
        let login = login.map(|login| RevokedLogin {
            claim: claim.into(),
            hash: TokenLogin::new(claim, &user, Some(login)).hash,
        });
        Ok(Revoke { user, login, before_ms, keep_ms: self.keep_ms() })
    }

    fn keep_ms(&self) -> u64 {
        (self.config.max_lifetime.unwrap_or(LONGEST_LIFETIME) + MARGIN).as_millis() as u64
    }

    /// Refuses a verified token if this node knows of its revocation.
    pub(super) fn check_revocations(
        &self,
        grant: &Grant,
        shown: Credentials<'_>,
        cluster: &Cluster,
    ) -> Result<(), TokenRefusal> {
        if cluster.raft().read_state(|state| state.is_revoked(grant.user, grant.issued_ms)) {
            return Err(TokenRefusal::Revoked);
        }
        if self.is_logged_out(grant, shown, cluster) {
            return Err(TokenRefusal::LoginRevoked);
        }
        Ok(())
    }

    /// Whether the login of a verified token is revoked, also by a claim that only another node or
    /// an earlier value of `auth.claims.login` has named.
    pub(crate) fn is_logged_out(
        &self,
        grant: &Grant,
        shown: Credentials<'_>,
        cluster: &Cluster,
    ) -> bool {
        let is_revoked =
            |state: &State, login: TokenLogin| state.is_login_revoked(login.hash, grant.issued_ms);
        let mut other_claims: Vec<Arc<str>> = Vec::new();
        let by_own_claim = cluster.raft().read_state(|state| {
            let others = state.login_claims().filter(|name| ***name != *self.config.claims.login);
            other_claims.extend(others.cloned());
            grant.login.is_some_and(|login| is_revoked(state, login))
        });
        if by_own_claim || other_claims.is_empty() {
            return by_own_claim;
        }
        let [_, claims] = readable_parts(&self.token_of(shown).unwrap_or_default());
        let claims = claims.unwrap_or_default();
        let user = grant.rights.session.get(USER_KEY).and_then(Value::as_str).unwrap_or_default();
        let mut logins =
            other_claims.iter().filter_map(|name| grant::login(&claims, name, user).ok());
        logins.any(|login| cluster.raft().read_state(|state| is_revoked(state, login)))
    }

    /// Ends the revocations that were made with a higher `auth.max_lifetime`, or without one.
    pub(crate) async fn keep_ending_revocations(&self, cluster: &Cluster) {
        if self.config.max_lifetime.is_none() {
            return;
        }
        loop {
            // After a failure, the next turn proposes the change again.
            let has_ended_some = self.end_old_revocations(cluster).await.unwrap_or(false);
            sleep(if has_ended_some { PAUSE } else { INTERVAL }).await;
        }
    }

    /// Takes one step, and returns whether the tables have become smaller.
    pub(crate) async fn end_old_revocations(&self, cluster: &Cluster) -> Result<bool, ErrorKind> {
        let raft = cluster.raft();
        if !raft.allows_expiry() {
            return Ok(false);
        }
        let rows = |state: &State| state.revocations_len() + state.revoked_logins_len();
        let now_ms = raft.now_ms().saturating_sub(LEADERS_HEAD_START_MS);
        let rows_before = raft.read_state(rows);
        let change = raft.read_state(|state| state.revocations_to_end(now_ms, self.keep_ms()));
        let Some(change) = change else { return Ok(false) };
        raft.proposals().enqueue(change).await?;
        Ok(raft.read_state(rows) < rows_before)
    }
}
