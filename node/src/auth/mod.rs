//! Verifies the tokens (JWTs) with which clients say who they are, and signs new ones.
//!
//! - `config`: the section `[auth]`
//! - `grant`: what the claims of a token allow
//! - `key_set`: the keys that verify, from the settings and from a JWKS
//! - `jwks`: loads the JWKS again and again
//! - `unknown_keys`: decides whether a key that the JWKS lacks may still come
//! - `ring_provider`: the cryptography for the crate `jsonwebtoken`

mod config;
mod grant;
mod jwks;
mod key_set;
mod ring_provider;
mod secret;
#[cfg(test)]
mod tests;
mod unknown_keys;

use std::borrow::Cow;
use std::time::Duration;

use jsonwebtoken::{Algorithm, EncodingKey, Header};
use serde::Deserialize;
use serde_json::{Map, Value};

use crate::metrics::push_metrics::TokenOutcome;
use grant::now;
use jwks::Jwks;
use key_set::KeySet;

pub use config::AuthConfig;
pub(crate) use grant::{Grant, MayJoin, USER_KEY};
pub use secret::Secret;

const MAX_TOKEN_BYTES: usize = 8 << 10;

/// The namespace of the admin UI has a login of its own.
const ADMIN_NAMESPACE: &str = "/admin";

/// Why a token does not let a client in. No text has any part of the token.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum TokenRefusal {
    #[error("this namespace needs a token; pass it as auth: {{ token }}")]
    Missing,
    #[error("the token is not valid: {0}")]
    Bad(Cow<'static, str>),
    #[error("the token has expired; make the option auth a function that gets a new one")]
    Expired,
    #[error("this connection has a token with another sub; open a new one for this token")]
    OtherUser,
    /// With this and the following causes, the token may be right. The client must try again, so
    /// it gets no answer.
    #[error("the keys of auth.jwks could not be loaded")]
    NoKeys,
    #[error("auth.jwks does not have the token's key yet")]
    UnknownKey,
    #[error("the token's nbf is a little in the future")]
    TooEarly,
}

impl TokenRefusal {
    pub(crate) fn bad(problem: impl Into<Cow<'static, str>>) -> Self {
        Self::Bad(problem.into())
    }

    pub(crate) fn outcome(&self) -> TokenOutcome {
        match self {
            Self::Missing => TokenOutcome::NoToken,
            Self::Bad(_) => TokenOutcome::BadToken,
            Self::Expired => TokenOutcome::TokenExpired,
            Self::OtherUser => TokenOutcome::OtherUser,
            Self::NoKeys => TokenOutcome::NoKeys,
            Self::UnknownKey => TokenOutcome::UnknownKey,
            Self::TooEarly => TokenOutcome::TooEarly,
        }
    }
}

/// Verifies and signs tokens as the section `[auth]` says.
pub(crate) struct Tokens {
    config: AuthConfig,
    has_admin_ui: bool,
    secrets: KeySet,
    jwks: Option<Jwks>,
}

impl Tokens {
    /// The settings must be checked. The caller must run [`keep_keys`](Self::keep_keys).
    pub(crate) fn new(config: AuthConfig, has_admin_ui: bool) -> Self {
        ring_provider::install();
        Self {
            secrets: KeySet::of_secrets(&config),
            jwks: Jwks::new(&config),
            config,
            has_admin_ui,
        }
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

    pub(crate) fn namespaces(&self) -> &[String] {
        &self.config.namespaces
    }

    /// Whether clients of this namespace need a token.
    pub(crate) fn guards(&self, namespace: &str) -> bool {
        let is_admin_ui = self.has_admin_ui && namespace == ADMIN_NAMESPACE;
        let is_named = |name: &String| name == namespace || (name == "*" && !is_admin_ui);
        self.config.namespaces.iter().any(is_named)
    }

    /// Verifies the token in the `auth` of a CONNECT. Waits only if its key may be new.
    pub(crate) async fn verify(&self, auth: Option<&str>) -> Result<Grant, TokenRefusal> {
        let token = token_in(auth)?;
        let token = token.strip_prefix("Bearer ").unwrap_or(&token).trim();
        let header = jsonwebtoken::decode_header(token)
            .map_err(|_| TokenRefusal::bad("it is no JWT, or its alg is none or unknown"))?;
        let claims = match &self.jwks {
            Some(jwks) if header.alg != Algorithm::HS256 => jwks.verify(token, &header).await?,
            _ => self.secrets.verify(token, &header)?,
        };
        Grant::of(claims, &self.config.session_claims, now())
    }

    /// Signs a token with the first secret. The error is a sentence for the caller.
    pub(crate) fn sign(
        &self,
        mut claims: Map<String, Value>,
        lifetime: Duration,
    ) -> Result<String, String> {
        let secret =
            self.config.secrets.first().ok_or("this node has no auth.secrets to sign with")?;
        claims.insert("exp".to_owned(), ((now() + lifetime).as_secs_f64().ceil() as u64).into());
        for (claim, value) in [("iss", &self.config.issuer), ("aud", &self.config.audience)] {
            claims.extend(value.as_deref().map(|value| (claim.to_owned(), value.into())));
        }
        Grant::of(claims.clone(), &[], now()).map_err(|refusal| refusal.to_string())?;
        let token = EncodingKey::from_secret(secret.as_bytes())
            .and_then(|key| jsonwebtoken::encode(&Header::new(Algorithm::HS256), &claims, &key))
            .map_err(|error| error.to_string())?;
        if token.len() > MAX_TOKEN_BYTES {
            return Err(
                "the token would exceed 8 KiB; give it fewer rooms or a smaller session".to_owned()
            );
        }
        Ok(token)
    }
}

fn token_in(auth: Option<&str>) -> Result<Cow<'_, str>, TokenRefusal> {
    #[derive(Deserialize)]
    struct Auth<'a> {
        #[serde(borrow)]
        token: Option<Cow<'a, str>>,
    }
    let auth: Auth<'_> = serde_json::from_str(auth.ok_or(TokenRefusal::Missing)?)
        .map_err(|_| TokenRefusal::bad("auth.token must be a text"))?;
    let token = auth.token.filter(|token| !token.is_empty()).ok_or(TokenRefusal::Missing)?;
    if token.len() > MAX_TOKEN_BYTES {
        return Err(TokenRefusal::bad("it exceeds 8 KiB"));
    }
    Ok(token)
}
