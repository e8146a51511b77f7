//! Verifies the tokens (JWTs) with which clients say who they are, and signs new ones.
//!
//! - `config`: the section `[auth]`
//! - `jwt`, `claims`: the parts of a token, and its claims by their names
//! - `grant`, `refusal`: what the claims of a token allow, or why they allow nothing
//! - `revocations`: which tokens are revoked, and for how long
//! - `key_set`: the keys that verify, from the settings, and from a JWKS or a file in PEM
//! - `jwks`, `jwks_source`: when the JWKS is loaded, and how
//! - `unknown_keys`: decides whether a key that the JWKS lacks may still come
//! - `ring_provider`: the cryptography for the crate `jsonwebtoken`

mod claims;
mod config;
mod grant;
mod jwks;
mod jwks_source;
mod jwt;
mod key_file;
mod key_set;
mod refusal;
mod revocations;
mod ring_provider;
mod secret;
#[cfg(test)]
mod tests;
mod unknown_keys;

use std::borrow::Cow;
use std::sync::{Arc, Once};
use std::time::Duration;

use jsonwebtoken::{Algorithm, AlgorithmFamily, EncodingKey, Header};
use serde::Deserialize;
use serde_json::{Map, Value};
use tracing::warn;

use crate::adapter::Cluster;
use crate::raft::{Clock, system_clock};
use crate::util::limits::WarningLimit;
use claims::Claims;
use jwks::Jwks;
use jwt::Jwt;
use key_set::KeySet;

pub(crate) use crate::state::USER_KEY;
pub use config::{AuthConfig, ClaimNames};
pub(crate) use grant::{Grant, HeldLogin, MAX_TOKEN_ROOMS, MayJoin, Rights};
pub(crate) use jwks::KeysStatus;
pub(crate) use refusal::TokenRefusal;
pub use secret::Secret;

/// The namespace of the admin UI has a login of its own.
pub(crate) const ADMIN_NAMESPACE: &str = "/admin";

static WARNINGS: WarningLimit = WarningLimit::new();

/// The places in which a client can show a token.
#[derive(Clone, Copy)]
pub(crate) struct Credentials<'a> {
    /// The `auth` of a CONNECT, as JSON.
    pub(crate) auth: Option<&'a str>,
    /// The headers of the handshake, with names in lower case.
    pub(crate) headers: &'a [(Box<str>, Box<str>)],
}

impl<'a> Credentials<'a> {
    fn bearer(self) -> Option<&'a str> {
        let (_, value) = self.headers.iter().find(|(name, _)| &**name == "authorization")?;
        let (scheme, token) = value.split_once(' ')?;
        scheme.eq_ignore_ascii_case("Bearer").then_some(token)
    }
}

/// The contents of a valid token: see [`Io::verify_token`](crate::server::Io::verify_token).
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct VerifiedToken {
    /// The claim `sub`, or the claim that `auth.claims.user` names.
    pub user: String,
    /// The values that the token would put into the session of a socket, including `user`.
    pub session: Map<String, Value>,
    /// All claims of the token.
    pub claims: Map<String, Value>,
}

/// Verifies and signs tokens as the section `[auth]` says.
pub(crate) struct Tokens {
    config: AuthConfig,
    has_admin_ui: bool,
    /// For the command `dev`: a client without a token passes, and has no user.
    are_optional: bool,
    secrets: KeySet,
    /// The rules for tokens that are signed with a secret. Beside a provider they have no `iat_offset`.
    secrets_config: AuthConfig,
    jwks: Option<Jwks>,
    clock: Clock,
    /// Warns only once, because some tokens may lack their login on purpose.
    login_warning: Once,
}

impl Tokens {
    /// The settings must be checked. The caller must run [`keep_keys`](Self::keep_keys) and
    /// [`keep_ending_revocations`](Self::keep_ending_revocations).
    pub(crate) fn new(config: AuthConfig, has_admin_ui: bool) -> Self {
        ring_provider::install();
        let jwks = Jwks::new(&config);
        let iat_offset = if jwks.is_some() { Duration::ZERO } else { config.iat_offset };
        Self {
            secrets: KeySet::of_secrets(&config),
            secrets_config: AuthConfig { iat_offset, ..config.clone() },
            jwks,
            config,
            has_admin_ui,
            are_optional: false,
            clock: Arc::new(system_clock),
            login_warning: Once::new(),
        }
    }

    /// Uses `clock` in place of this machine's.
    pub(crate) fn with_clock(self, clock: Clock) -> Self {
        Self { clock, ..self }
    }

    /// The time since the Unix epoch.
    fn now(&self) -> Duration {
        Duration::from_millis((self.clock)())
    }

    pub(crate) fn optional(self, are_optional: bool) -> Self {
        Self { are_optional, ..self }
    }

    /// Loads the JWKS, now and whenever it is due.
    pub(crate) async fn keep_keys(&self) {
        if let Some(jwks) = &self.jwks {
            jwks.keep_loading().await;
        }
    }

    /// Loads the JWKS now.
    pub(crate) async fn reload_keys(&self) {
        if let Some(jwks) = &self.jwks {
            jwks.reload().await;
        }
    }

    pub(crate) fn keys_status(&self) -> KeysStatus {
        self.jwks.as_ref().map(Jwks::status).unwrap_or_default()
    }

    pub(crate) fn namespaces(&self) -> &[String] {
        &self.config.namespaces
    }

    /// Whether clients of this namespace need a token.
    pub(crate) fn guards(&self, namespace: &str) -> bool {
        let is_admin_ui = self.has_admin_ui && namespace == ADMIN_NAMESPACE;
        let is_named = |name: &String| name == namespace || (name == "*" && !is_admin_ui);
        self.config.namespaces.iter().any(is_named)
    }

    /// Whether a CONNECT with these credentials must pass [`admit`](Self::admit).
    pub(crate) fn checks(&self, namespace: &str, shown: Credentials<'_>) -> bool {
        let is_spared = || self.are_optional && self.token_of(shown) == Err(TokenRefusal::Missing);
        self.guards(namespace) && !is_spared()
    }

    fn token_of<'a>(&self, shown: Credentials<'a>) -> Result<Cow<'a, str>, TokenRefusal> {
        match token_in(shown.auth) {
            Err(TokenRefusal::Missing) if self.config.bearer_header => {
                shown.bearer().map(Cow::Borrowed).ok_or(TokenRefusal::Missing)
            }
            found => found,
        }
    }

    /// Verifies the token of a CONNECT. Also refuses it if this node knows of its revocation.
    pub(crate) async fn admit(
        &self,
        shown: Credentials<'_>,
        cluster: &Cluster,
    ) -> Result<Grant, TokenRefusal> {
        let grant = self.verify(&self.token_of(shown)?).await.map_err(|refusal| match refusal {
            TokenRefusal::Bad(problem) if self.are_optional => TokenRefusal::bad(format!(
                "{problem}. If your application checks its own tokens, start flotilla dev with \
                 --no-tokens"
            )),
            refusal => refusal,
        })?;
        if grant.lacks_offset && WARNINGS.admit("iat_offset") {
            warn!(
                "a token is not backdated by auth.iat_offset, so revoke can miss it; remove the setting"
            );
        }
        if grant.login.is_some_and(|login| login.hash == 0) {
            self.login_warning.call_once(|| {
                warn!(
                    claim = self.config.claims.login,
                    "a token lacks the claim of auth.claims.login, so revoke with login misses it"
                );
            });
        }
        self.check_revocations(&grant, shown, cluster)?;
        Ok(grant)
    }

    /// Waits only if the token's key may be new.
    pub(crate) async fn verify(&self, token: &str) -> Result<Grant, TokenRefusal> {
        let token = jwt::bare(token);
        self.check_size(token)?;
        let jwt = Jwt::parse(token)?;
        let config = match &self.jwks {
            Some(jwks) if jwt.algorithm.family() != AlgorithmFamily::Hmac => {
                jwks.verify(&jwt, self.now()).await?;
                &self.config
            }
            _ => self.secrets.verify(&jwt).map(|()| &self.secrets_config)?,
        };
        Grant::of(&jwt.claims, config, self.now())
    }

    fn check_size(&self, token: &str) -> Result<(), TokenRefusal> {
        let (bytes, max) = (token.len(), self.config.max_token_bytes);
        if bytes > max {
            let problem = format!("it has {bytes} bytes, and auth.max_token_bytes is {max}");
            return Err(TokenRefusal::bad(problem));
        }
        Ok(())
    }

    /// Signs a token with the first secret. `given` has the usual names of the claims. The error is
    /// a sentence for the caller.
    pub(crate) fn sign(&self, given: Claims, lifetime: Duration) -> Result<String, String> {
        let AuthConfig { secrets, issuer, audience, claims: names, .. } = &self.config;
        let secret = secrets.first().ok_or("this node has no auth.secrets to sign with")?;
        let mut claims = Map::new();
        for (usual, value) in given {
            let name = match usual.as_str() {
                "session" => &names.session,
                "rooms" => &names.rooms,
                "may_join" => &names.may_join,
                "login" => &names.login,
                _ => &names.user,
            };
            if name.is_empty() {
                return Err(format!("no token can have {usual}: auth.claims.{usual} is empty"));
            }
            claims.insert(name.clone(), value);
        }
        let (now, config) = (self.now(), &self.secrets_config);
        claims.insert("iat".to_owned(), now.saturating_sub(config.iat_offset).as_secs().into());
        claims.insert("exp".to_owned(), ((now + lifetime).as_secs_f64().ceil() as u64).into());
        let issuer = issuer.first().map(|issuer| ("iss", issuer.as_str()));
        let audience =
            names.audience.first().map(String::as_str).zip(audience.first().map(String::as_str));
        for (claim, value) in
            issuer.into_iter().chain(audience).chain(self.config.required_values())
        {
            claims.entry(claim).or_insert_with(|| value.into());
        }
        let token = EncodingKey::from_secret(secret.as_bytes())
            .and_then(|key| jsonwebtoken::encode(&Header::new(Algorithm::HS256), &claims, &key))
            .map_err(|error| error.to_string())?;
        let checked = Grant::of(&claims, config, now).and_then(|_| self.check_size(&token));
        checked.map(|()| token).map_err(|refusal| refusal.to_string())
    }

    /// Waits until the next second begins, and returns that time in milliseconds. An `iat` is in
    /// whole seconds, so only such a time divides the tokens before it from those after it.
    pub(crate) async fn next_second(&self) -> u64 {
        let now = self.now();
        let second = Duration::from_secs(now.as_secs() + 1);
        tokio::time::sleep(second.saturating_sub(now)).await;
        second.as_millis() as u64
    }

    /// The claims that the settings name for the session, rooms or login, and that a token lacks.
    pub(crate) fn missing_claims(&self, claims: &Claims) -> Vec<&str> {
        let AuthConfig { session_claims, rooms, may_join, .. } = &self.config;
        let of_session = session_claims.iter().map(|item| grant::session_claim(item, claims).1);
        let of_rooms = rooms.iter().chain(may_join).flat_map(|room| claims::named_in(room));
        let of_login = Some(&*self.config.claims.login).filter(|name| !name.is_empty());
        let named = of_session.chain(of_rooms).chain(of_login);
        let mut missing: Vec<_> = named.filter(|it| claims::find(claims, it).is_none()).collect();
        missing.sort_unstable();
        missing.dedup();
        missing
    }
}

/// The header and the claims of a token, to show them to its owner. Nobody has verified them.
pub(crate) fn readable_parts(token: &str) -> [Option<Map<String, Value>>; 2] {
    let mut parts = jwt::bare(token).split('.').map(jwt::object);
    [parts.next().flatten(), parts.next().flatten()]
}

fn token_in(auth: Option<&str>) -> Result<Cow<'_, str>, TokenRefusal> {
    #[derive(Deserialize)]
    struct Auth<'a> {
        #[serde(borrow)]
        token: Option<Cow<'a, str>>,
    }
    let auth: Auth<'_> = serde_json::from_str(auth.ok_or(TokenRefusal::Missing)?)
        .map_err(|_| TokenRefusal::bad("auth.token must be a text (a string)"))?;
    auth.token.filter(|token| !token.is_empty()).ok_or(TokenRefusal::Missing)
}
