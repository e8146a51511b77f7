//! The keys that verify tokens. Each key has one algorithm, so a token cannot choose another.

use jsonwebtoken::errors::{Error, ErrorKind};
use jsonwebtoken::jwk::{AlgorithmParameters, EllipticCurve, Jwk, PublicKeyUse};
use jsonwebtoken::{Algorithm, AlgorithmFamily, DecodingKey, Header, Validation};
use serde::Deserialize;
use serde_json::{Map, Value};

use super::TokenRefusal;
use super::config::AuthConfig;
use super::grant::now;

/// How far the clock of a token's signer may be ahead, for `nbf`.
const CLOCK_SKEW_SECONDS: u64 = 30;

/// A token that becomes valid within this time makes its client try again. A later one is refused.
const MAX_EARLY_SECONDS: f64 = 300.0;

/// A token without a `kid` is tried with at most this many keys of a JWKS.
const MAX_TRIED_KEYS: usize = 8;

struct Key {
    id: Option<String>,
    key: DecodingKey,
    validation: Validation,
}

#[derive(Default)]
pub(super) struct KeySet(Vec<Key>);

impl Key {
    fn new(
        id: Option<String>,
        key: DecodingKey,
        algorithm: Algorithm,
        config: &AuthConfig,
    ) -> Self {
        let mut validation = Validation::new(algorithm);
        // `Grant` checks `exp`, without leeway.
        validation.required_spec_claims.clear();
        (validation.validate_exp, validation.validate_nbf) = (false, true);
        validation.leeway = CLOCK_SKEW_SECONDS;
        if let Some(issuer) = &config.issuer {
            validation.set_issuer(&[issuer]);
            validation.required_spec_claims.insert("iss".to_owned());
        }
        if let Some(audience) = &config.audience {
            validation.set_audience(&[audience]);
            validation.required_spec_claims.insert("aud".to_owned());
        }
        Self { id, key, validation }
    }

    /// `None` for a key that is not for signatures, is secret, or is of an unknown kind.
    fn of_jwk(jwk: Value, config: &AuthConfig) -> Option<Self> {
        let jwk: Jwk = serde_json::from_value(jwk).ok()?;
        let usual = match &jwk.algorithm {
            AlgorithmParameters::RSA(_) => Algorithm::RS256,
            AlgorithmParameters::EllipticCurve(key) if key.curve == EllipticCurve::P256 => {
                Algorithm::ES256
            }
            AlgorithmParameters::EllipticCurve(key) if key.curve == EllipticCurve::P384 => {
                Algorithm::ES384
            }
            AlgorithmParameters::OctetKeyPair(key) if key.curve == EllipticCurve::Ed25519 => {
                Algorithm::EdDSA
            }
            _ => return None,
        };
        let algorithm = match jwk.common.key_algorithm {
            Some(named) if usual.family() == AlgorithmFamily::Rsa => named.try_into().ok()?,
            _ => usual,
        };
        let signs = matches!(jwk.common.public_key_use, None | Some(PublicKeyUse::Signature));
        let key = DecodingKey::from_jwk(&jwk).ok()?;
        (signs && algorithm.family() == usual.family())
            .then(|| Self::new(jwk.common.key_id, key, algorithm, config))
    }

    fn fits(&self, header: &Header) -> bool {
        self.validation.algorithms == [header.alg]
            && (self.id.is_none() || header.kid.is_none() || self.id == header.kid)
    }
}

impl KeySet {
    pub(super) fn of_secrets(config: &AuthConfig) -> Self {
        let keys = config
            .secrets
            .iter()
            .filter_map(|secret| DecodingKey::from_secret(secret.as_bytes()).ok());
        Self(keys.map(|key| Key::new(None, key, Algorithm::HS256, config)).collect())
    }

    /// Reads a JWKS (RFC 7517, section 5). Leaves out the keys that it cannot use.
    pub(super) fn of_jwks(json: &[u8], config: &AuthConfig) -> Result<Self, &'static str> {
        #[derive(Deserialize)]
        struct Document {
            keys: Vec<Value>,
        }
        let json = json.strip_prefix(b"\xEF\xBB\xBF").unwrap_or(json);
        let document: Document = serde_json::from_slice(json)
            .map_err(|_| "this is no JSON with a list `keys`; set the provider's jwks_uri")?;
        let keys: Vec<_> =
            document.keys.into_iter().filter_map(|jwk| Key::of_jwk(jwk, config)).collect();
        if keys.is_empty() {
            return Err("no key is for signatures with RSA, P-256, P-384 or Ed25519");
        }
        Ok(Self(keys))
    }

    /// Whether one of the keys has the `kid` of a token. No other key can then have signed it.
    pub(super) fn names_key_of(&self, header: &Header) -> bool {
        header.kid.is_some() && self.0.iter().any(|key| key.id == header.kid)
    }

    /// Returns the claims, if a key has signed the token, and its `iss`, `aud` and `nbf` are right.
    pub(super) fn verify(
        &self,
        token: &str,
        header: &Header,
    ) -> Result<Map<String, Value>, TokenRefusal> {
        self.verify_if_signed(token, header).unwrap_or_else(|| {
            Err(TokenRefusal::bad(if self.0.iter().any(|key| key.fits(header)) {
                "its signature fits no key of auth.secrets or auth.jwks"
            } else {
                "no key of auth.secrets or auth.jwks has its alg and kid"
            }))
        })
    }

    /// Like [`verify`](Self::verify). `None` if none of the keys has signed the token.
    pub(super) fn verify_if_signed(
        &self,
        token: &str,
        header: &Header,
    ) -> Option<Result<Map<String, Value>, TokenRefusal>> {
        let max_keys = if header.alg == Algorithm::HS256 { usize::MAX } else { MAX_TRIED_KEYS };
        let mut keys = self.0.iter().filter(|key| key.fits(header)).take(max_keys);
        keys.find_map(|key| match jsonwebtoken::decode(token, &key.key, &key.validation) {
            Ok(verified) => Some(Ok(verified.claims)),
            Err(error) if *error.kind() == ErrorKind::InvalidSignature => None,
            Err(error) if *error.kind() == ErrorKind::ImmatureSignature && begins_soon(token) => {
                Some(Err(TokenRefusal::TooEarly))
            }
            Err(error) => Some(Err(explain(&error))),
        })
    }
}

/// The claims of a token, which nobody has verified. They may only choose among refusals.
pub(super) fn unverified_claims(token: &str) -> Result<Map<String, Value>, TokenRefusal> {
    jsonwebtoken::dangerous::insecure_decode_claims(token).map_err(|error| explain(&error))
}

fn begins_soon(token: &str) -> bool {
    let begin = unverified_claims(token).ok().and_then(|claims| claims.get("nbf")?.as_f64());
    begin.is_some_and(|begin| begin - now().as_secs_f64() <= MAX_EARLY_SECONDS)
}

fn explain(error: &Error) -> TokenRefusal {
    match error.kind() {
        ErrorKind::InvalidIssuer => TokenRefusal::bad("its iss is not auth.issuer"),
        ErrorKind::InvalidAudience => TokenRefusal::bad("its aud is not auth.audience"),
        ErrorKind::ImmatureSignature => {
            TokenRefusal::bad("its nbf is in the future; check the clocks")
        }
        ErrorKind::MissingRequiredClaim(claim) => {
            TokenRefusal::bad(format!("it needs {claim}, as [auth] has it"))
        }
        ErrorKind::InvalidClaimFormat(claim) => {
            TokenRefusal::bad(format!("its {claim} has the wrong type"))
        }
        _ => TokenRefusal::bad("it is no well-formed JWT"),
    }
}
