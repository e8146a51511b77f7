//! The keys that verify tokens. Each key has one algorithm, so a token cannot choose another.

use jsonwebtoken::errors::{Error, ErrorKind};
use jsonwebtoken::jwk::{AlgorithmParameters, EllipticCurve, Jwk, PublicKeyUse};
use jsonwebtoken::{Algorithm, AlgorithmFamily, DecodingKey, Header, Validation};
use serde::Deserialize;
use serde_json::{Map, Value};

use super::TokenRefusal;
use super::config::AuthConfig;

/// How far the clock of a token's signer may be ahead, for `nbf`.
const CLOCK_SKEW_SECONDS: u64 = 30;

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

    pub(super) fn has_key_for(&self, header: &Header) -> bool {
        self.0.iter().any(|key| key.fits(header))
    }

    /// Returns the claims, if a key has signed the token, and its `iss`, `aud` and `nbf` are right.
    pub(super) fn verify(
        &self,
        token: &str,
        header: &Header,
    ) -> Result<Map<String, Value>, TokenRefusal> {
        let max_keys = if header.alg == Algorithm::HS256 { usize::MAX } else { MAX_TRIED_KEYS };
        let mut refusal =
            TokenRefusal::bad("no key of auth.secrets or auth.jwks has its alg and kid");
        for key in self.0.iter().filter(|key| key.fits(header)).take(max_keys) {
            match jsonwebtoken::decode(token, &key.key, &key.validation) {
                Ok(verified) => return Ok(verified.claims),
                Err(error) if *error.kind() == ErrorKind::InvalidSignature => {
                    refusal = explain(&error)
                }
                Err(error) => return Err(explain(&error)),
            }
        }
        Err(refusal)
    }
}

fn explain(error: &Error) -> TokenRefusal {
    match error.kind() {
        ErrorKind::InvalidSignature => {
            TokenRefusal::bad("its signature fits no key of auth.secrets or auth.jwks")
        }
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
