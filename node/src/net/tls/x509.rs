//! Reads the fields of a certificate that messages to operators need. Nothing here verifies a
//! certificate: rustls does that.

use std::ops::RangeInclusive;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use x509_parser::asn1_rs::{Any, Class, Tag, oid};
use x509_parser::oid_registry::{
    OID_EC_P256, OID_KEY_TYPE_EC_PUBLIC_KEY, OID_NIST_EC_P384, OID_NIST_EC_P521,
    OID_PKCS1_RSASSAPSS, OID_SIG_ED448, OID_SIG_ED25519,
};
use x509_parser::prelude::{
    ASN1Time, ExtendedKeyUsage, FromDer as _, SubjectPublicKeyInfo, X509Certificate, X509Version,
};
use x509_parser::public_key::PublicKey;

/// The fix for a key of another kind.
pub(super) const SUPPORTED_KEYS: &str =
    "use an ECDSA P-256 or P-384 key, an Ed25519 key, or an RSA key with 2048, 3072 or 4096 bits";

/// A value of the extension "extended key usage".
#[derive(Clone, Copy)]
pub(super) struct Usage {
    pub(super) name: &'static str,
    is_in: fn(&ExtendedKeyUsage<'_>) -> bool,
}

pub(super) const SERVER_AUTH: Usage = Usage { name: "serverAuth", is_in: |all| all.server_auth };
pub(super) const CLIENT_AUTH: Usage = Usage { name: "clientAuth", is_in: |all| all.client_auth };

pub(super) struct Certificate<'a>(X509Certificate<'a>);

impl<'a> Certificate<'a> {
    pub(super) fn parse(der: &'a [u8]) -> Option<Self> {
        let Ok(([], certificate)) = X509Certificate::from_der(der) else { return None };
        Some(Self(certificate))
    }

    pub(super) fn is_version_1(&self) -> bool {
        self.0.version() == X509Version::V1
    }

    pub(super) fn public_key(&self) -> &SubjectPublicKeyInfo<'_> {
        self.0.public_key()
    }

    /// A date before 1970 counts as that year.
    pub(super) fn validity(&self) -> RangeInclusive<SystemTime> {
        let time = |it: ASN1Time| UNIX_EPOCH + Duration::from_secs(it.timestamp().max(0) as u64);
        time(self.0.validity().not_before)..=time(self.0.validity().not_after)
    }

    /// A certificate without the extension allows every usage.
    pub(super) fn allows(&self, usage: Usage) -> bool {
        let listed = self.0.extended_key_usage();
        listed.is_ok_and(|listed| listed.is_none_or(|it| (usage.is_in)(it.value)))
    }

    /// Names the kind of the key, if ring cannot sign with such a key.
    pub(super) fn unsupported_key(&self) -> Option<String> {
        let info = self.public_key();
        if let Ok(PublicKey::RSA(key)) = info.parsed() {
            let bits = 8 * key.modulus.strip_prefix(&[0]).unwrap_or(key.modulus).len();
            return (![2048, 3072, 4096].contains(&bits)).then(|| format!("RSA with {bits} bits"));
        }
        let algorithm = &info.algorithm.algorithm;
        let parameters = info.algorithm.parameters.as_ref().map(Any::tag);
        let kind = match curve_of(info) {
            Some("P-521") => "ECDSA P-521",
            Some(_) => return None,
            None if *algorithm == OID_PKCS1_RSASSAPSS => "RSA-PSS",
            None if *algorithm == OID_SIG_ED448 => "Ed448",
            None if *algorithm != OID_KEY_TYPE_EC_PUBLIC_KEY => "another algorithm, such as DSA",
            None if parameters == Some(Tag::Sequence) => {
                "ECDSA with explicit parameters in place of a named curve"
            }
            None => "ECDSA on another curve, such as secp256k1",
        };
        Some(kind.to_owned())
    }
}

/// The name of a key's curve in a JSON Web Key.
pub(super) fn curve_of(key: &SubjectPublicKeyInfo<'_>) -> Option<&'static str> {
    if key.algorithm.algorithm == OID_SIG_ED25519 {
        return Some("Ed25519");
    }
    if key.algorithm.algorithm != OID_KEY_TYPE_EC_PUBLIC_KEY {
        return None;
    }
    let curve = key.algorithm.parameters.as_ref()?.as_oid().ok()?;
    let names = [(OID_EC_P256, "P-256"), (OID_NIST_EC_P384, "P-384"), (OID_NIST_EC_P521, "P-521")];
    names.into_iter().find_map(|(known, name)| (known == curve).then_some(name))
}

/// Splits a certificate from the trust settings that OpenSSL may have put behind it.
pub(super) fn split(der: &[u8]) -> Option<(&[u8], &[u8])> {
    let (trust, _certificate) = Any::from_der(der).ok()?;
    Some(der.split_at(der.len() - trust.len()))
}

/// Whether trust settings of OpenSSL reject their certificate for TLS, or for everything.
pub(super) fn is_distrusted(trust: &[u8]) -> bool {
    // Any usage, serverAuth and clientAuth.
    let usages = [oid!(2.5.29.37.0), oid!(1.3.6.1.5.5.7.3.1), oid!(1.3.6.1.5.5.7.3.2)];
    let settings = values(trust).flat_map(|settings| values(settings.data));
    let rejected = settings.filter(|it| (it.class(), it.tag()) == (Class::ContextSpecific, Tag(0)));
    rejected
        .flat_map(|list| values(list.data))
        .any(|it| it.as_oid().is_ok_and(|it| usages.contains(&it)))
}

/// Consecutive values in DER, up to the first one that is malformed.
pub(super) fn values(mut der: &[u8]) -> impl Iterator<Item = Any<'_>> {
    std::iter::from_fn(move || {
        let (rest, value) = Any::from_der(der).ok()?;
        der = rest;
        Some(value)
    })
}
