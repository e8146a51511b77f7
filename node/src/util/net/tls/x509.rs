//! Reads the fields of a certificate (RFC 5280, section 4.1) that messages to operators need, and
//! its public key. Nothing here verifies a certificate: rustls does that.

use std::ops::RangeInclusive;
use std::time::{SystemTime, UNIX_EPOCH};

use der::asn1::{AnyRef, GeneralizedTime, UtcTime};
use der::{Decode as _, Tag, Tagged as _};

/// The fix for a key of another kind.
pub(super) const SUPPORTED_KEYS: &str =
    "use a key of ECDSA P-256 or P-384, Ed25519, or RSA with 2048, 3072 or 4096 bits";

// Object identifiers, as DER encodes them.
const EXTENDED_KEY_USAGE: &[u8] = &[0x55, 0x1D, 0x25];
pub(super) const RSA: &[u8] = &[0x2A, 0x86, 0x48, 0x86, 0xF7, 0x0D, 1, 1, 1];
const RSA_PSS: &[u8] = &[0x2A, 0x86, 0x48, 0x86, 0xF7, 0x0D, 1, 1, 10];
pub(super) const ECDSA: &[u8] = &[0x2A, 0x86, 0x48, 0xCE, 0x3D, 2, 1];
pub(super) const P256: &[u8] = &[0x2A, 0x86, 0x48, 0xCE, 0x3D, 3, 1, 7];
pub(super) const P384: &[u8] = &[0x2B, 0x81, 4, 0, 34];
const P521: &[u8] = &[0x2B, 0x81, 4, 0, 35];
pub(super) const ED25519: &[u8] = &[0x2B, 0x65, 0x70];
const ED448: &[u8] = &[0x2B, 0x65, 0x71];

/// A value of the extension "extended key usage".
#[derive(Clone, Copy)]
pub(super) struct Usage {
    pub(super) name: &'static str,
    identifier: &'static [u8],
}

pub(super) const SERVER_AUTH: Usage =
    Usage { name: "serverAuth", identifier: &[0x2B, 6, 1, 5, 5, 7, 3, 1] };
pub(super) const CLIENT_AUTH: Usage =
    Usage { name: "clientAuth", identifier: &[0x2B, 6, 1, 5, 5, 7, 3, 2] };

pub(super) struct Certificate<'a> {
    pub(super) is_version_1: bool,
    validity: AnyRef<'a>,
    pub(super) public_key: AnyRef<'a>,
    extensions: Vec<AnyRef<'a>>,
}

impl<'a> Certificate<'a> {
    pub(super) fn parse(der: &'a [u8]) -> Option<Self> {
        let fields = parts(*parts(AnyRef::from_der(der).ok()?).first()?);
        let is_version_1 = !has_number(*fields.first()?, 0);
        let [_serial, _algorithm, _issuer, validity, _subject, public_key, optional @ ..] =
            &fields[usize::from(!is_version_1)..]
        else {
            return None;
        };
        let lists = optional.iter().copied().filter(|field| has_number(*field, 3)).flat_map(parts);
        let extensions = lists.flat_map(parts).collect();
        Some(Self { is_version_1, validity: *validity, public_key: *public_key, extensions })
    }

    pub(super) fn validity(&self) -> Option<RangeInclusive<SystemTime>> {
        let [from, until] = parts(self.validity)[..] else { return None };
        // The only dates that `der` refuses, and clients accept, are those before 1970.
        Some(time(from).unwrap_or(UNIX_EPOCH)..=time(until)?)
    }

    /// A certificate without the extension allows every usage.
    pub(super) fn allows(&self, usage: Usage) -> bool {
        self.extensions.iter().all(|extension| match parts(*extension)[..] {
            [name, .., value] if name.value() == EXTENDED_KEY_USAGE => {
                let mut usages = parts(value).into_iter().flat_map(parts);
                usages.any(|allowed| allowed.value() == usage.identifier)
            }
            _ => true,
        })
    }

    /// Whether the certificate is for this `SubjectPublicKeyInfo`.
    pub(super) fn has_public_key(&self, der: &[u8]) -> bool {
        AnyRef::from_der(der).is_ok_and(|key| key == self.public_key)
    }

    /// Names the kind of the key, if ring cannot sign with such a key.
    pub(super) fn unsupported_key(&self) -> Option<String> {
        let [algorithm, key] = parts(self.public_key)[..] else { return None };
        let algorithm = parts(algorithm);
        let parameters = algorithm.get(1).copied().unwrap_or(AnyRef::NULL);
        let kind = match (algorithm.first()?.value(), parameters.value()) {
            (ECDSA, P256 | P384) | (ED25519, _) => return None,
            (RSA, _) => {
                let bits = rsa_bits(key)?;
                return (![2048, 3072, 4096].contains(&bits))
                    .then(|| format!("RSA with {bits} bits"));
            }
            (ECDSA, P521) => "ECDSA P-521",
            (ECDSA, _) if parameters.tag() == Tag::Sequence => {
                "ECDSA with explicit parameters in place of a named curve"
            }
            (ECDSA, _) => "ECDSA on another curve, such as secp256k1",
            (RSA_PSS, _) => "RSA-PSS",
            (ED448, _) => "Ed448",
            _ => "another algorithm, such as DSA",
        };
        Some(kind.to_owned())
    }
}

/// Splits a certificate from the trust settings that OpenSSL may have put behind it.
pub(super) fn split(der: &[u8]) -> Option<(&[u8], &[u8])> {
    let (_certificate, trust) = AnyRef::from_der_partial(der).ok()?;
    Some(der.split_at(der.len() - trust.len()))
}

/// Whether trust settings of OpenSSL reject their certificate for TLS, or for everything.
pub(super) fn is_distrusted(trust: &[u8]) -> bool {
    const ANY_USAGE: &[u8] = &[0x55, 0x1D, 0x25, 0];
    let settings = AnyRef::from_der(trust).map(parts).unwrap_or_default();
    let mut rejected = settings.into_iter().filter(|part| has_number(*part, 0)).flat_map(parts);
    let usages = [ANY_USAGE, SERVER_AUTH.identifier, CLIENT_AUTH.identifier];
    rejected.any(|usage| usages.contains(&usage.value()))
}

/// The values inside of a value, up to the first one that is malformed.
pub(super) fn parts(value: AnyRef<'_>) -> Vec<AnyRef<'_>> {
    let (mut parts, mut rest) = (Vec::new(), value.value());
    while let Ok((part, behind)) = AnyRef::from_der_partial(rest) {
        parts.push(part);
        rest = behind;
    }
    parts
}

/// Whether this is the optional field `[number]`.
fn has_number(value: AnyRef<'_>, number: u32) -> bool {
    value.tag().is_context_specific() && value.tag().number().value() == number
}

fn time(value: AnyRef<'_>) -> Option<SystemTime> {
    let since_epoch = match value.tag() {
        Tag::UtcTime => value.decode_as::<UtcTime>().ok()?.to_unix_duration(),
        _ => value.decode_as::<GeneralizedTime>().ok()?.to_unix_duration(),
    };
    Some(UNIX_EPOCH + since_epoch)
}

fn rsa_bits(key: AnyRef<'_>) -> Option<usize> {
    // A BIT STRING begins with the number of its unused bits.
    let numbers = parts(AnyRef::from_der(key.value().get(1..)?).ok()?);
    let modulus = numbers.first()?.value();
    Some(8 * modulus.strip_prefix(&[0]).unwrap_or(modulus).len())
}
