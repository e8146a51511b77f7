//! The keys that verify tokens. A token can choose only among the algorithms of its key's kind.

use std::fmt;

use base64::Engine as _;
use base64::engine::general_purpose::{GeneralPurpose, NO_PAD, URL_SAFE_NO_PAD};
use jsonwebtoken::{Algorithm, AlgorithmFamily, DecodingKey};
use serde_json::Value;

use super::config::AuthConfig;
use super::jwt::{Jwt, algorithm_named};
use super::refusal::TokenRefusal;
use crate::net::public_keys_in;
use crate::util::limits::shorten;

/// A token without a `kid` is tried with at most this many keys of a JWKS.
const MAX_TRIED_KEYS: usize = 8;

/// A JWKS can have thousands of keys. Messages name only this many that were skipped.
const MAX_SKIPPED_KEYS: usize = 16;

/// Backends decode a secret whose last digit has bits to spare.
const SECRET_BASE64: GeneralPurpose =
    GeneralPurpose::new(&base64::alphabet::URL_SAFE, NO_PAD.with_decode_allow_trailing_bits(true));

const FIREBASE_JWKS: &str =
    "https://www.googleapis.com/service_accounts/v1/jwk/securetoken@system.gserviceaccount.com";

const NOT_FOR_SIGNATURES: &str = "its use, key_ops or alg is not for signatures";

struct Key {
    id: Option<String>,
    key: DecodingKey,
    /// `None` allows each algorithm of the key's family.
    algorithm: Option<Algorithm>,
}

/// A key of a JWKS that verifies nothing.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct SkippedKey {
    id: Option<String>,
    reason: &'static str,
}

#[derive(Default)]
pub(super) struct KeySet {
    keys: Vec<Key>,
    /// The secrets, decoded from base64. They only explain a refusal, and admit no token.
    decoded_secrets: Vec<DecodingKey>,
    pub(super) skipped: Vec<SkippedKey>,
}

/// A number of a key. Providers also write it with padding, or in the other alphabet of base64.
fn number(jwk: &Value, name: &str) -> Result<Vec<u8>, &'static str> {
    let text = jwk[name].as_str().ok_or("it lacks n and e, or x and y; x5c alone is not read")?;
    let text = text.trim().trim_end_matches('=').replace('+', "-").replace('/', "_");
    URL_SAFE_NO_PAD.decode(text).map_err(|_| "one of its numbers is not base64url")
}

/// Decodes both alphabets of base64. It skips no other character, because the rest of a secret
/// could be short enough to guess.
fn decoded_secret(secret: &[u8]) -> Option<Vec<u8>> {
    let text = str::from_utf8(secret).ok()?.trim_end_matches('=');
    SECRET_BASE64.decode(text.replace('+', "-").replace('/', "_")).ok()
}

/// Whether this is an object with a certificate in PEM for each `kid`, as Google publishes it.
fn is_map_of_certificates(document: &Value) -> bool {
    let is_certificate =
        |value: &Value| value.as_str().is_some_and(|it| it.starts_with("-----BEGIN CERTIFICATE"));
    document.as_object().is_some_and(|map| !map.is_empty() && map.values().all(is_certificate))
}

/// Providers add sign bytes, and leave out leading zeros.
fn significant(number: &[u8]) -> &[u8] {
    &number[number.iter().take_while(|byte| **byte == 0).count()..]
}

fn rsa_key(jwk: &Value) -> Result<DecodingKey, &'static str> {
    let (n, e) = (number(jwk, "n")?, number(jwk, "e")?);
    if !(2048 / 8..=8192 / 8).contains(&significant(&n).len()) {
        return Err("an RSA key must have 2048 to 8192 bits");
    }
    Ok(DecodingKey::from_rsa_raw_components(significant(&n), significant(&e)))
}

/// `bytes` is the length of a coordinate.
fn curve_key(jwk: &Value, bytes: usize) -> Result<DecodingKey, &'static str> {
    let coordinate = |name| {
        let number = number(jwk, name)?;
        let zeros =
            bytes.checked_sub(significant(&number).len()).ok_or("its x or y is too long")?;
        Ok::<_, &'static str>([&vec![0; zeros], significant(&number)].concat())
    };
    // An uncompressed point (SEC 1, section 2.3.3).
    Ok(DecodingKey::from_ec_der(&[vec![4], coordinate("x")?, coordinate("y")?].concat()))
}

impl Key {
    /// The error says why the key verifies nothing.
    fn of_jwk(jwk: &Value) -> Result<Self, &'static str> {
        let is_for_signatures = |operation: &Value| operation == "verify" || operation == "sign";
        let named = jwk["alg"].as_str();
        if jwk["use"].as_str().is_some_and(|purpose| purpose != "sig")
            || jwk["key_ops"].as_array().is_some_and(|all| !all.iter().any(is_for_signatures))
            || named.is_some_and(|name| name.starts_with("RSA") || name.starts_with("ECDH"))
        {
            return Err(NOT_FOR_SIGNATURES);
        }
        let (key, algorithm) = match (jwk["kty"].as_str(), jwk["crv"].as_str()) {
            (Some("RSA"), _) => {
                let rsa = |name| {
                    let known =
                        algorithm_named(name).filter(|it| it.family() == AlgorithmFamily::Rsa);
                    known.ok_or("its alg is none of RS256 to RS512 and PS256 to PS512")
                };
                (rsa_key(jwk)?, named.map(rsa).transpose()?)
            }
            (Some("EC"), Some("P-256")) => (curve_key(jwk, 32)?, Some(Algorithm::ES256)),
            (Some("EC"), Some("P-384")) => (curve_key(jwk, 48)?, Some(Algorithm::ES384)),
            (Some("OKP"), Some("Ed25519")) => {
                (DecodingKey::from_ed_der(&number(jwk, "x")?), Some(Algorithm::EdDSA))
            }
            (Some("EC" | "OKP"), _) => return Err("its crv is none of P-256, P-384 and Ed25519"),
            (Some("oct"), _) => return Err("it is a secret, which belongs in auth.secrets"),
            _ => return Err("its kty is none of RSA, EC and OKP"),
        };
        Ok(Self { id: id_of(jwk), key, algorithm })
    }

    fn fits(&self, jwt: &Jwt<'_>) -> bool {
        self.key.family() == jwt.algorithm.family()
            && self.algorithm.is_none_or(|algorithm| algorithm == jwt.algorithm)
            && (self.id.is_none() || jwt.kid.is_none() || self.id == jwt.kid)
    }
}

fn id_of(jwk: &Value) -> Option<String> {
    jwk["kid"].as_str().map(str::to_owned)
}

impl SkippedKey {
    /// Many providers also publish keys for encryption.
    pub(super) fn is_usual(&self) -> bool {
        self.reason == NOT_FOR_SIGNATURES
    }
}

impl fmt::Display for SkippedKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.id {
            Some(id) => write!(f, "kid {:?}: {}", shorten(id), self.reason),
            None => write!(f, "no kid: {}", self.reason),
        }
    }
}

impl KeySet {
    pub(super) fn of_secrets(config: &AuthConfig) -> Self {
        let secrets = config.secrets.iter();
        let keys = secrets.filter_map(|secret| DecodingKey::from_secret(secret.as_bytes()).ok());
        let keys = keys.map(|key| Key { id: None, key, algorithm: None }).collect();
        // A secret that is not base64 is tried twice, so that a refusal's duration tells nothing.
        let decoded_secrets = config.secrets.iter().filter_map(|secret| {
            let decoded = decoded_secret(secret.as_bytes());
            DecodingKey::from_secret(decoded.as_deref().unwrap_or(secret.as_bytes())).ok()
        });
        Self { keys, decoded_secrets: decoded_secrets.collect(), skipped: Vec::new() }
    }

    /// Reads a JWKS (RFC 7517, section 5), or keys in PEM. Fails if no key can verify tokens.
    pub(super) fn of_jwks(json: &[u8]) -> Result<Self, String> {
        let from_pem = public_keys_in(json)?;
        if !from_pem.is_empty() {
            return Self::of_keys(&from_pem);
        }
        let json = json.strip_prefix(b"\xEF\xBB\xBF").unwrap_or(json);
        let document: Value = serde_json::from_slice(json).unwrap_or_default();
        if is_map_of_certificates(&document) {
            return Err(format!(
                "this is a map of certificates; set the provider's jwks_uri, which for Firebase is \
                 {FIREBASE_JWKS}"
            ));
        }
        let Some(listed) = document["keys"].as_array() else {
            let url = document["jwks_uri"].as_str().map(|url| format!(", {url:?}"));
            return Err(format!(
                "this is not JSON with a `keys` list; set the provider's jwks_uri{}",
                url.unwrap_or_default()
            ));
        };
        Self::of_keys(listed)
    }

    fn of_keys(listed: &[Value]) -> Result<Self, String> {
        let mut set = Self::default();
        for jwk in listed {
            match Key::of_jwk(jwk) {
                Ok(key) => set.keys.push(key),
                Err(reason) => set.skipped.push(SkippedKey { id: id_of(jwk), reason }),
            }
        }
        set.skipped.truncate(MAX_SKIPPED_KEYS);
        if set.keys.is_empty() {
            let skipped: Vec<_> = set.skipped.iter().map(ToString::to_string).collect();
            return Err(format!("no key can verify tokens [{}]", skipped.join("; ")));
        }
        Ok(set)
    }

    pub(super) fn len(&self) -> usize {
        self.keys.len()
    }

    /// Describes a key that is meant for signatures, but verifies no token.
    pub(super) fn unused_key(&self) -> Option<String> {
        if let Some(key) = self.skipped.iter().find(|key| !key.is_usual()) {
            return Some(format!("a key is skipped [{key}]"));
        }
        let unnamed = || self.keys.iter().filter(|key| key.id.is_none());
        let kind = |key: &Key| (key.key.family(), key.algorithm);
        let count_like = |key: &Key| unnamed().filter(|other| kind(other) == kind(key)).count();
        let count = unnamed().map(count_like).find(|count| *count > MAX_TRIED_KEYS)?;
        Some(format!(
            "has {count} keys of one kind without a kid, but only the first {MAX_TRIED_KEYS} \
             verify tokens; remove old keys"
        ))
    }

    /// Whether one of the keys has the `kid` of a token. No other key can then have signed it.
    pub(super) fn names_key_of(&self, jwt: &Jwt<'_>) -> bool {
        jwt.kid.is_some() && self.keys.iter().any(|key| key.id == jwt.kid)
    }

    pub(super) fn skips_key_of(&self, jwt: &Jwt<'_>) -> bool {
        jwt.kid.is_some() && self.skipped.iter().any(|key| key.id == jwt.kid)
    }

    pub(super) fn has_signed(&self, jwt: &Jwt<'_>) -> bool {
        let is_secret = jwt.algorithm.family() == AlgorithmFamily::Hmac;
        let max_keys = if is_secret { usize::MAX } else { MAX_TRIED_KEYS };
        let mut keys = self.keys.iter().filter(|key| key.fits(jwt)).take(max_keys);
        keys.any(|key| jwt.is_signed_by(&key.key))
    }

    /// Succeeds if one of the keys has signed the token.
    pub(super) fn verify(&self, jwt: &Jwt<'_>) -> Result<(), TokenRefusal> {
        if self.has_signed(jwt) {
            return Ok(());
        }
        let is_secret = jwt.algorithm.family() == AlgorithmFamily::Hmac;
        // Only a signer that has the whole secret gets this message.
        if is_secret && self.decoded_secrets.iter().any(|key| jwt.is_signed_by(key)) {
            return Err(TokenRefusal::bad(
                "its signer has decoded the secret from base64; sign with the secret as it is \
                 written, in UTF-8",
            ));
        }
        let (setting, algorithm) =
            (if is_secret { "auth.secrets" } else { "auth.jwks" }, jwt.algorithm);
        let skipped = self.skipped.iter().find(|key| key.id.is_some() && key.id == jwt.kid);
        Err(TokenRefusal::bad(if self.keys.iter().any(|key| key.fits(jwt)) {
            jwt.damage()
                .map_or_else(|| format!("its signature fits no key of {setting}"), Into::into)
        } else if self.names_key_of(jwt) {
            format!("the key with its kid in auth.jwks is not for its alg {algorithm:?}")
        } else if let Some(SkippedKey { reason, .. }) = skipped {
            format!("the key with its kid in auth.jwks is skipped, because {reason}")
        } else if is_secret || self.keys.is_empty() {
            format!("its alg {algorithm:?} needs {setting}, which is not set")
        } else {
            "no key of auth.jwks has its alg and kid; is this the JWKS of its issuer?".to_owned()
        }))
    }
}
