//! The settings of tokens: the section `[auth]`.

use http::Uri;
use serde::Deserialize;

use super::secret::Secret;
use crate::engineio::InvalidSetting;

/// RFC 7518, section 3.2.
const MIN_SECRET_BYTES: usize = 32;

/// The settings of tokens: the section `[auth]`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields, default)]
#[non_exhaustive]
pub struct AuthConfig {
    /// The namespaces whose clients need a token. `*` is all but that of the admin UI.
    pub namespaces: Vec<String>,
    /// The secrets for HS256. The first one signs, all of them verify.
    pub secrets: Vec<Secret>,
    /// The URL or the file of an identity provider's public keys.
    pub jwks: Option<String>,
    /// If set, each token must have this `iss`.
    pub issuer: Option<String>,
    /// If set, each token must have this `aud`. Otherwise it must have none.
    pub audience: Option<String>,
    /// Claims that become keys of the session, for providers that cannot nest claims.
    pub session_claims: Vec<String>,
}

impl AuthConfig {
    pub(crate) fn is_on(&self) -> bool {
        !self.namespaces.is_empty()
    }

    /// `jwks` as a URL. `None` if it is a file, or is not set.
    pub(super) fn jwks_url(&self) -> Option<Result<Uri, http::uri::InvalidUri>> {
        self.jwks.as_ref().filter(|jwks| jwks.contains("://")).map(|url| url.parse())
    }

    pub(crate) fn check(&self) -> Result<(), InvalidSetting> {
        let require = |holds: bool, key, reason| {
            if holds { Ok(()) } else { Err(InvalidSetting { key, reason }) }
        };
        let is_name = |name: &String| name == "*" || (name.starts_with('/') && !name.contains(','));
        let problem = "must be names with a slash, such as \"/chat\", or \"*\" for all";
        require(self.namespaces.iter().all(is_name), "namespaces", problem)?;
        let is_long = |secret: &Secret| secret.as_bytes().len() >= MIN_SECRET_BYTES;
        let problem = "a secret has at least 32 characters; `flotilla secret` prints one";
        require(self.secrets.iter().all(is_long), "secrets", problem)?;
        if let Some(jwks) = &self.jwks {
            let is_usable = match self.jwks_url() {
                Some(url) => {
                    url.is_ok_and(|url| matches!(url.scheme_str(), Some("http" | "https")))
                }
                None => std::path::Path::new(jwks).is_file(),
            };
            require(is_usable, "jwks", "must be a URL that begins with https://, or a file")?;
            let problem = "is needed with auth.jwks: a provider signs tokens for others, too";
            require(self.issuer.is_some(), "issuer", problem)?;
            require(self.audience.is_some(), "audience", problem)?;
        }
        require(self.issuer.as_deref() != Some(""), "issuer", "must not be empty")?;
        require(self.audience.as_deref() != Some(""), "audience", "must not be empty")?;
        let has_keys = !self.secrets.is_empty() || self.jwks.is_some();
        require(has_keys || !self.is_on(), "namespaces", "needs auth.secrets or auth.jwks")?;
        let problem = "is empty, so no client would need a token; set it to [\"/\"] or [\"*\"]";
        require(self.is_on() || *self == Self::default(), "namespaces", problem)
    }
}
