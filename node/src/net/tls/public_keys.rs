//! Reads public keys in PEM, and returns them as JSON Web Keys (RFC 7518, section 6).

use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD_NO_PAD, URL_SAFE_NO_PAD};
use serde_json::{Value, json};
use x509_parser::prelude::{FromDer as _, SubjectPublicKeyInfo};
use x509_parser::public_key::{PublicKey, RSAPublicKey};

use super::pem_text::{Section, sections, text_of};
use super::x509::{Certificate, curve_of, values};

/// One key for each public key or certificate of a file. Empty if the file is not in PEM.
pub(crate) fn public_keys_in(file: &[u8]) -> Result<Vec<Value>, &'static str> {
    let text = text_of(file);
    // A JWKS can have PEM in its strings.
    let sections = if text.trim_start().starts_with('{') { Vec::new() } else { sections(&text) };
    if sections.iter().any(is_private) {
        return Err(
            "the file has a private key; `openssl pkey -pubout -in FILE` prints its public key",
        );
    }
    let keys = sections.iter().map(|section| jwk_of(&section.decode().ok()?));
    keys.collect::<Option<_>>().ok_or(
        "a key in the file is damaged, or is not an RSA, P-256, P-384 or Ed25519 key; copy it \
         again",
    )
}

/// Whether this is a public key or a certificate, in one of the forms that providers show: PEM,
/// PEM or DER in Base64, a JSON Web Key, or a line of OpenSSH.
pub(crate) fn is_public_key(bytes: &[u8]) -> bool {
    let is_public_pem = |text: &str| {
        let sections = sections(text);
        let is_public =
            |it: &Section<'_>| it.label.contains("PUBLIC") || it.label.contains("CERTIFICATE");
        sections.iter().any(is_public) && !sections.iter().any(is_private)
    };
    let text = text_of(bytes);
    let digits: String = text.split_whitespace().collect();
    let decoded = STANDARD_NO_PAD.decode(digits.trim_end_matches('=')).unwrap_or_default();
    let has_member = |name| digits.contains(&format!("\"{name}\":"));
    is_public_pem(&text)
        || is_public_pem(&text_of(&decoded))
        || jwk_of(&decoded).is_some()
        || (has_member("kty") && !has_member("k") && !has_member("d"))
        || ["ssh-rsa ", "ssh-ed25519 ", "ecdsa-sha2-"].iter().any(|kind| text.starts_with(kind))
}

fn is_private(section: &Section<'_>) -> bool {
    section.label.contains("PRIVATE")
}

/// Reads a certificate, a `SubjectPublicKeyInfo` (RFC 5280), or an `RSAPublicKey` (RFC 8017).
fn jwk_of(der: &[u8]) -> Option<Value> {
    if let Some(certificate) = Certificate::parse(der) {
        return jwk_of_info(certificate.public_key());
    }
    if let Ok(([], info)) = SubjectPublicKeyInfo::from_der(der) {
        return jwk_of_info(&info);
    }
    let Ok(([], key)) = RSAPublicKey::from_der(der) else { return None };
    // The parser ignores further numbers, which a private key or the parameters of DSA have.
    let numbers = values(der).flat_map(|sequence| values(sequence.data));
    (numbers.count() == 2).then(|| rsa_jwk(&key))
}

fn jwk_of_info(info: &SubjectPublicKeyInfo<'_>) -> Option<Value> {
    if let Ok(PublicKey::RSA(key)) = info.parsed() {
        return Some(rsa_jwk(&key));
    }
    let key = &*info.subject_public_key.data;
    match curve_of(info)? {
        "Ed25519" => Some(json!({"kty": "OKP", "crv": "Ed25519", "x": encoded(key)})),
        curve @ ("P-256" | "P-384") => {
            // An uncompressed point (SEC 1, section 2.3.3).
            let point = key.strip_prefix(&[4])?;
            let (x, y) = point.split_at(point.len() / 2);
            Some(json!({"kty": "EC", "crv": curve, "x": encoded(x), "y": encoded(y)}))
        }
        _ => None,
    }
}

fn rsa_jwk(key: &RSAPublicKey<'_>) -> Value {
    json!({"kty": "RSA", "n": encoded(key.modulus), "e": encoded(key.exponent)})
}

fn encoded(number: &[u8]) -> String {
    URL_SAFE_NO_PAD.encode(number)
}
