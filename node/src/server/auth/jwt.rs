//! Splits a token into its parts (RFC 7515, section 7.1). Nothing here is verified yet.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use jsonwebtoken::{Algorithm, DecodingKey};
use serde_json::Value;

use super::claims::{Claims, present};
use super::refusal::TokenRefusal;

pub(super) struct Jwt<'a> {
    pub(super) algorithm: Algorithm,
    pub(super) kid: Option<String>,
    pub(super) claims: Claims,
    /// The header and the claims as they were signed.
    message: &'a str,
    pub(super) signature: &'a str,
}

/// Also knows the name that RFC 9864 gives to EdDSA.
pub(super) fn algorithm_named(name: &str) -> Option<Algorithm> {
    if name == "Ed25519" { Some(Algorithm::EdDSA) } else { name.parse().ok() }
}

/// Names the fix for the URIs of RFC 6931, which .NET writes for `HmacSha256Signature` and the like.
fn unknown_algorithm(name: Option<&str>) -> String {
    let uri = name.and_then(|it| it.strip_prefix("http://www.w3.org/2001/04/xmldsig-more#"));
    let (algorithm, constant) = match uri {
        Some("hmac-sha256") => ("HS256", "HmacSha256"),
        Some("hmac-sha384") => ("HS384", "HmacSha384"),
        Some("hmac-sha512") => ("HS512", "HmacSha512"),
        Some("rsa-sha256") => ("RS256", "RsaSha256"),
        Some("rsa-sha384") => ("RS384", "RsaSha384"),
        Some("rsa-sha512") => ("RS512", "RsaSha512"),
        Some("ecdsa-sha256") => ("ES256", "EcdsaSha256"),
        Some("ecdsa-sha384") => ("ES384", "EcdsaSha384"),
        _ => return "its alg is none or unknown".to_owned(),
    };
    format!("its alg is a URI; write {algorithm}, which in .NET is SecurityAlgorithms.{constant}")
}

/// Removes what people copy together with a token.
pub(super) fn bare(token: &str) -> &str {
    let token = token.trim_start_matches('\u{feff}').trim();
    let scheme = token.split_once(' ').filter(|(scheme, _)| scheme.eq_ignore_ascii_case("Bearer"));
    scheme.map_or(token, |(_, token)| token.trim_start())
}

/// Decodes the header or the claims.
pub(super) fn object(part: &str) -> Option<Claims> {
    serde_json::from_slice(&URL_SAFE_NO_PAD.decode(part).ok()?).ok()
}

impl<'a> Jwt<'a> {
    pub(super) fn parse(token: &'a str) -> Result<Self, TokenRefusal> {
        if token.starts_with(['"', '\'']) {
            return Err(TokenRefusal::bad("it is no JWT: remove the quotes around it"));
        }
        let malformed = || {
            TokenRefusal::bad("it is no JWT: expected three base64url parts with dots between them")
        };
        let parts: Vec<&str> = token.splitn(6, '.').collect();
        let [header, claims, signature] = parts[..] else {
            let encrypted = "it is encrypted; get a signed JWT from the provider";
            return Err(if parts.len() == 5 { TokenRefusal::bad(encrypted) } else { malformed() });
        };
        let message = &token[..header.len() + 1 + claims.len()];
        let (header, claims) = object(header).zip(object(claims)).ok_or_else(malformed)?;
        let algorithm = match header.get("alg").and_then(Value::as_str) {
            Some(name @ ("ES512" | "ES256K" | "Ed448")) => Err(format!(
                "its alg {name} is not supported; let the provider sign with ES256, ES384 or RS256"
            )),
            name => name.and_then(algorithm_named).ok_or_else(|| unknown_algorithm(name)),
        };
        if present(&header, "crit").is_some() {
            return Err(TokenRefusal::bad("its header has crit, and no extension is supported"));
        }
        let kid = header.get("kid").and_then(Value::as_str).map(str::to_owned);
        Ok(Self {
            algorithm: algorithm.map_err(TokenRefusal::bad)?,
            kid,
            claims,
            message,
            signature,
        })
    }

    /// Says why no key at all can have made the signature, as after a mistake in copying.
    pub(super) fn damage(&self) -> Option<&'static str> {
        let is_digit = |byte: u8| byte.is_ascii_alphanumeric() || b"-_".contains(&byte);
        if !self.signature.bytes().all(is_digit) {
            return Some(
                "its signature is not base64url; remove characters such as %, ; or = from its end",
            );
        }
        let bytes = self.signature.len() * 3 / 4;
        let is_whole = match self.algorithm {
            Algorithm::HS256 => bytes == 32,
            Algorithm::HS384 => bytes == 48,
            Algorithm::HS512 | Algorithm::ES256 | Algorithm::EdDSA => bytes == 64,
            Algorithm::ES384 => bytes == 96,
            // The usual sizes of RSA keys.
            _ => bytes >= 256 && bytes.is_multiple_of(32),
        };
        (!is_whole)
            .then_some("its signature has the wrong length for its alg; copy the whole token")
    }

    /// The caller must check that the key is meant for the token's algorithm.
    pub(super) fn is_signed_by(&self, key: &DecodingKey) -> bool {
        jsonwebtoken::crypto::verify(self.signature, self.message.as_bytes(), key, self.algorithm)
            .unwrap_or(false)
    }
}
