//! The settings of tokens: the section `[auth]`.

use std::fmt;
use std::net::IpAddr;
use std::time::Duration;

use http::Uri;
use serde::de::value::SeqAccessDeserializer;
use serde::de::{self, SeqAccess, Unexpected, Visitor};
use serde::{Deserialize, Deserializer};

use super::claims::is_template;
use super::key_file::wrong_format;
use super::secret::Secret;
use crate::net::{is_public_key, public_keys_in};
use crate::protocol::engineio::InvalidSetting;
use crate::state::USER_KEY;

/// RFC 7518, section 3.2.
const MIN_SECRET_BYTES: usize = 32;

/// The limit prevents an overflow of the clock. A client with a longer token just reconnects.
pub(super) const LONGEST_LIFETIME: Duration = Duration::from_secs(366 * 24 * 60 * 60);

/// The settings of tokens: the section `[auth]`.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields, default)]
#[non_exhaustive]
pub struct AuthConfig {
    /// The namespaces whose clients need a token. `*` is all but that of the admin UI.
    pub namespaces: Vec<String>,
    /// The secrets for HS256, HS384 and HS512. The first one signs, all of them verify.
    pub secrets: Vec<Secret>,
    /// The URL or the file of an identity provider's public keys, as a JWKS or in PEM.
    pub jwks: Option<String>,
    /// The URL of an HTTP proxy through which `jwks` is loaded.
    pub jwks_proxy: Option<String>,
    /// Whether `jwks` may be loaded from another machine without TLS.
    pub jwks_allow_plain: bool,
    /// Each token must have one of these as its `iss`, unless the list is empty.
    #[serde(deserialize_with = "text_or_list")]
    pub issuer: Vec<String>,
    /// Each token must have one of these audiences. If the list is empty, it must have none.
    #[serde(deserialize_with = "text_or_list")]
    pub audience: Vec<String>,
    /// Values that each token must have, as `claim=value`.
    pub required_claims: Vec<String>,
    /// Claims that become keys of the session, as `claim` or `key=claim`.
    pub session_claims: Vec<String>,
    /// Rooms for each client with a token. `{claim}` stands for each value of that claim.
    pub rooms: Vec<String>,
    /// Rooms that each client with a token may join, written like `rooms`.
    pub may_join: Vec<String>,
    /// Whether the header `Authorization: Bearer` counts for a client without `auth.token`.
    pub bearer_header: bool,
    pub max_token_bytes: usize,
    /// If set, no token may be valid for longer, and revocations are kept for this time.
    #[serde(with = "humantime_serde")]
    pub max_lifetime: Option<Duration>,
    /// How long before the true time the provider dates the `iat` of its tokens.
    #[serde(with = "humantime_serde")]
    pub iat_offset: Duration,
    pub claims: ClaimNames,
}

/// Where a token has what the node reads: the section `[auth.claims]`. A name may be a path with
/// dots. No claim is read for an empty name.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields, default)]
#[non_exhaustive]
pub struct ClaimNames {
    /// The first of these claims that a token has is its audience.
    pub audience: Vec<String>,
    pub user: String,
    pub session: String,
    pub rooms: String,
    pub may_join: String,
    /// The claim that tells the logins of a user apart, so that `revoke` can end one of them.
    pub login: String,
}

impl Default for AuthConfig {
    fn default() -> Self {
        Self {
            namespaces: Vec::new(),
            secrets: Vec::new(),
            jwks: None,
            jwks_proxy: None,
            jwks_allow_plain: false,
            issuer: Vec::new(),
            audience: Vec::new(),
            required_claims: Vec::new(),
            session_claims: Vec::new(),
            rooms: Vec::new(),
            may_join: Vec::new(),
            bearer_header: false,
            // Entra puts up to 200 groups into a token, which then has about 12 KiB.
            max_token_bytes: 16 << 10,
            max_lifetime: None,
            iat_offset: Duration::ZERO,
            claims: ClaimNames::default(),
        }
    }
}

/// Refuses an empty list, which would turn the check off.
fn text_or_list<'de, D: Deserializer<'de>>(given: D) -> Result<Vec<String>, D::Error> {
    struct TextOrList;

    impl<'de> Visitor<'de> for TextOrList {
        type Value = Vec<String>;

        fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
            f.write_str("a string")
        }

        fn visit_str<E: de::Error>(self, text: &str) -> Result<Self::Value, E> {
            Ok(vec![text.to_owned()])
        }

        fn visit_seq<A: SeqAccess<'de>>(self, list: A) -> Result<Self::Value, A::Error> {
            let texts = Vec::deserialize(SeqAccessDeserializer::new(list))?;
            if texts.is_empty() {
                return Err(de::Error::invalid_type(Unexpected::Seq, &self));
            }
            Ok(texts)
        }

        fn visit_unit<E: de::Error>(self) -> Result<Self::Value, E> {
            Ok(Vec::new())
        }
    }

    given.deserialize_any(TextOrList)
}

impl Default for ClaimNames {
    fn default() -> Self {
        let [audience, user, session, rooms, may_join] =
            ["aud", "sub", "session", "rooms", "may_join"].map(str::to_owned);
        Self { audience: vec![audience], user, session, rooms, may_join, login: String::new() }
    }
}

impl AuthConfig {
    pub(crate) fn is_on(&self) -> bool {
        !self.namespaces.is_empty()
    }

    /// Each item of `required_claims` as a claim and its value.
    pub(super) fn required_values(&self) -> impl Iterator<Item = (&str, &str)> {
        self.required_claims.iter().filter_map(|item| assignment(item))
    }

    /// `jwks` as a URL. `None` if it is a file, or is not set.
    pub(super) fn jwks_url(&self) -> Option<Result<Uri, http::uri::InvalidUri>> {
        self.jwks.as_ref().filter(|jwks| jwks.contains("://")).map(|url| url.parse())
    }

    pub(crate) fn check(&self) -> Result<(), InvalidSetting> {
        let is_name = |name: &String| name == "*" || (name.starts_with('/') && !name.contains(','));
        let problem = "must be names that start with a slash, such as \"/chat\", or \"*\" for all";
        require(self.namespaces.iter().all(is_name), "namespaces", problem)?;
        let problem = "contains a pattern, but accepts only names, so the namespaces that it \
                       matches would need no token; list each name, or write \"*\" for all";
        require(!self.namespaces.iter().any(|name| is_pattern(name)), "namespaces", problem)?;
        let problem = "contains a public key, with which anybody could sign tokens; save it as a \
                       PEM file, and name that file in auth.jwks";
        require(!self.secrets.iter().any(|it| is_public_key(it.as_bytes())), "secrets", problem)?;
        let is_long = |secret: &Secret| secret.as_bytes().len() >= MIN_SECRET_BYTES;
        let problem = "a secret must have at least 32 characters; `flotilla secret` prints one";
        require(self.secrets.iter().all(is_long), "secrets", problem)?;
        self.check_jwks()?;
        self.check_claims()?;
        let is_size = (1 << 10..=256 << 10).contains(&self.max_token_bytes);
        require(is_size, "max_token_bytes", "must be from 1 KiB to 256 KiB")?;
        let lifetimes = Duration::from_secs(1)..=LONGEST_LIFETIME;
        let is_lifetime = self.max_lifetime.is_none_or(|it| lifetimes.contains(&it));
        require(is_lifetime, "max_lifetime", "must be from 1s to 366 days")?;
        let is_offset = self.iat_offset.as_secs() <= 3600 && self.iat_offset.subsec_nanos() == 0;
        require(is_offset, "iat_offset", "must be whole seconds, up to 1h")?;
        let has_keys = !self.secrets.is_empty() || self.jwks.is_some();
        require(has_keys || !self.is_on(), "namespaces", "needs auth.secrets or auth.jwks")?;
        let problem = "is empty, so no client would need a token; set it to [\"/\"] or [\"*\"]";
        require(self.is_on() || *self == Self::default(), "namespaces", problem)
    }

    fn check_jwks(&self) -> Result<(), InvalidSetting> {
        if let Some(proxy) = &self.jwks_proxy {
            let is_url = proxy.parse().is_ok_and(|url: Uri| url.scheme_str() == Some("http"));
            require(is_url, "jwks_proxy", "must be a URL such as http://proxy.example.com:3128")?;
            require(self.jwks_url().is_some(), "jwks_proxy", "needs a URL in auth.jwks")?;
        }
        let Some(jwks) = &self.jwks else { return Ok(()) };
        let is_usable = match self.jwks_url() {
            Some(url) => url.is_ok_and(|url| matches!(url.scheme_str(), Some("http" | "https"))),
            None => std::path::Path::new(jwks).is_file(),
        };
        require(is_usable, "jwks", "must be a URL that begins with https://, or a file")?;
        let problem = "is loaded without TLS, so anybody on the network path can replace the keys \
                       and log in as any user; use https://, or set auth.jwks_allow_plain if you \
                       trust this network";
        require(self.jwks_allow_plain || !self.is_jwks_exposed(), "jwks", problem)?;
        if self.has_pem_file()? {
            return Ok(());
        }
        let problem = "is needed with auth.jwks: a provider signs tokens for other applications, \
                       too. Only a PEM file does not need it";
        require(!self.issuer.is_empty(), "issuer", problem)?;
        let problem = "is needed with auth.jwks: a provider signs tokens for other applications, \
                       too. If its tokens have no aud, name another claim in auth.claims.audience";
        require(!self.audience.is_empty(), "audience", problem)
    }

    /// Whether the keys cross a network without TLS.
    fn is_jwks_exposed(&self) -> bool {
        let Some(Ok(url)) = self.jwks_url() else { return false };
        let proxy = self.jwks_proxy.as_ref().and_then(|proxy| proxy.parse::<Uri>().ok());
        let is_local = is_loopback(&url) && proxy.as_ref().is_none_or(is_loopback);
        url.scheme_str() == Some("http") && !is_local
    }

    /// Such a file has the keys of the operator's own backend, whose tokens often have no `iss`.
    fn has_pem_file(&self) -> Result<bool, InvalidSetting> {
        let path = self.jwks.as_ref().filter(|_| self.jwks_url().is_none());
        let keys = match path.map(std::fs::read) {
            Some(Ok(file)) => match wrong_format(&file) {
                // Otherwise the error would ask for these settings, and hide the cause.
                Some(cause) if self.issuer.is_empty() || self.audience.is_empty() => Err(cause),
                _ => public_keys_in(&file),
            },
            Some(Err(_)) if self.issuer.is_empty() => Err("the file cannot be read"),
            // The node reports an unreadable JWKS when it loads the keys.
            Some(Err(_)) | None => return Ok(false),
        };
        keys.map(|keys| !keys.is_empty()).map_err(|reason| InvalidSetting { key: "jwks", reason })
    }

    fn check_claims(&self) -> Result<(), InvalidSetting> {
        require(!self.issuer.iter().any(String::is_empty), "issuer", "must not be empty")?;
        require(!self.audience.iter().any(String::is_empty), "audience", "must not be empty")?;
        let ClaimNames { audience, user, session, rooms, may_join, login } = &self.claims;
        let has_audience = !audience.is_empty() && !audience.iter().any(String::is_empty);
        require(has_audience, "claims.audience", "must name a claim, as in [\"azp\"]")?;
        require(!user.is_empty(), "claims.user", "must name a claim, such as sub")?;
        if !login.is_empty() {
            let is_own = ![user, session, rooms, may_join].contains(&login);
            require(is_own, "claims.login", "must name a claim of its own, such as sid")?;
            let problem = "needs auth.max_lifetime, such as \"1h\", which sets how long the \
                           cluster keeps each logout";
            require(self.max_lifetime.is_some(), "claims.login", problem)?;
        }
        let are_assignments = self.required_values().count() == self.required_claims.len();
        let problem = "must be claims with their values, as in [\"token_type=access\"]";
        require(are_assignments, "required_claims", problem)?;
        let sets_user = |item: &String| assignment(item).is_some_and(|(key, _)| key == USER_KEY);
        let problem = "cannot set the key user; name its claim in auth.claims.user";
        require(!self.session_claims.iter().any(sets_user), "session_claims", problem)?;
        let problem = "must be names, in which braces enclose a claim, as in \"team:{groups}\"";
        require(self.rooms.iter().all(|room| is_template(room)), "rooms", problem)?;
        require(self.may_join.iter().all(|room| is_template(room)), "may_join", problem)
    }

    /// The keys and problems of values that are probably mistakes.
    pub(crate) fn warnings(&self) -> impl Iterator<Item = (&'static str, &'static str)> + use<> {
        let has_comma = |texts: &[String]| matches!(texts, [text] if text.contains(','));
        let one_text = "has a comma, but is treated as one string; write a list as [\"a\", \"b\"]";
        let warnings = [
            (has_comma(&self.issuer), "auth.issuer", one_text),
            (has_comma(&self.audience), "auth.audience", one_text),
        ];
        warnings.into_iter().filter_map(|(holds, key, problem)| holds.then_some((key, problem)))
    }
}

/// Finds globs, regular expressions and route templates. `/c++` and `/$system` are names.
fn is_pattern(name: &str) -> bool {
    let has_operator = name.contains(['*', '?', '^', '|', '(', '[', '{', '\\']);
    name != "*"
        && (has_operator || name.contains(".+") || name.contains("/:") || name.ends_with('$'))
}

fn is_loopback(url: &Uri) -> bool {
    let host = url.host().unwrap_or_default();
    let address = host.trim_matches(['[', ']']).parse::<IpAddr>();
    host.eq_ignore_ascii_case("localhost")
        || address.is_ok_and(|it| it.to_canonical().is_loopback())
}

/// Splits `name=value`.
pub(super) fn assignment(item: &str) -> Option<(&str, &str)> {
    let (name, value) = item.split_once('=')?;
    Some((name.trim(), value.trim())).filter(|(name, value)| !name.is_empty() && !value.is_empty())
}

fn require(holds: bool, key: &'static str, reason: &'static str) -> Result<(), InvalidSetting> {
    if holds { Ok(()) } else { Err(InvalidSetting { key, reason }) }
}
