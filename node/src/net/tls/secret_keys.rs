//! Turns the texts of `cluster.secret` into keys with which nodes recognise each other.
//!
//! Each secret gives one Ed25519 key pair, which is the same on all nodes. In the handshake of
//! TLS, both sides present the public key in place of a certificate (RFC 7250), and sign with the
//! private one. Each side accepts only the keys of its own secrets.
//!
//! A node has two secrets while one of them is replaced. So each side also tells the other which
//! keys it accepts, in the field for the names of accepted CAs. The other side then presents one
//! that both know.

use std::sync::Arc;

use hmac::{Hmac, KeyInit as _, Mac};
use sha2::Sha256;
use tokio_rustls::rustls::client::ResolvesClientCert;
use tokio_rustls::rustls::client::danger::{
    HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier,
};
use tokio_rustls::rustls::crypto::{ring, verify_tls13_signature_with_raw_key};
use tokio_rustls::rustls::pki_types::{
    CertificateDer, PrivatePkcs8KeyDer, ServerName, SubjectPublicKeyInfoDer, UnixTime,
};
use tokio_rustls::rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use tokio_rustls::rustls::server::{ClientHello, ResolvesServerCert};
use tokio_rustls::rustls::sign::CertifiedKey;
use tokio_rustls::rustls::{
    CertificateError, DigitallySignedStruct, DistinguishedName, Error, SignatureScheme,
};

use super::ClusterSecret;
use super::provider::provider;

/// Keeps the key apart from all other uses of the same secret.
const PURPOSE: &[u8] = b"flotilla: the key between nodes, version 1";

/// The prefix before the 32 bytes of an Ed25519 key in PKCS #8 (RFC 8410, section 7).
const PKCS8_START: [u8; 16] = [
    0x30, 0x2e, 0x02, 0x01, 0x00, 0x30, 0x05, 0x06, 0x03, 0x2b, 0x65, 0x70, 0x04, 0x22, 0x04, 0x20,
];

/// The keys of a node's secrets.
#[derive(Debug)]
pub(super) struct SecretKeys {
    keys: Vec<Arc<CertifiedKey>>,
    /// The public keys, in the form of CA names for the handshake.
    names: Vec<DistinguishedName>,
}

impl SecretKeys {
    pub(super) fn new(secrets: &[ClusterSecret]) -> Self {
        let keys: Vec<_> = secrets.iter().map(|secret| Arc::new(key_pair(secret))).collect();
        let names = keys.iter().map(|key| DistinguishedName::from(public_key(key).to_vec()));
        Self { names: names.collect(), keys }
    }

    /// Returns a key that the other side accepts. If there is none, returns the first key, so that
    /// the other side can see the difference and log it.
    fn choose(&self, accepted: &[&[u8]]) -> Option<Arc<CertifiedKey>> {
        let shared = self.keys.iter().find(|key| accepted.contains(&public_key(key)));
        shared.or_else(|| self.keys.first()).cloned()
    }

    fn check(&self, presented: &CertificateDer<'_>) -> Result<(), Error> {
        if self.keys.iter().any(|key| *public_key(key) == presented[..]) {
            Ok(())
        } else {
            Err(Error::InvalidCertificate(CertificateError::ApplicationVerificationFailure))
        }
    }
}

fn key_pair(secret: &ClusterSecret) -> CertifiedKey {
    let mac = Hmac::<Sha256>::new_from_slice(secret.text().as_bytes());
    let mac = mac.expect("HMAC takes keys of any length").chain_update(PURPOSE);
    let der = [&PKCS8_START[..], &mac.finalize().into_bytes()[..]].concat();
    let key = ring::sign::any_eddsa_type(&PrivatePkcs8KeyDer::from(der));
    let key = key.expect("any 32 bytes are an Ed25519 key");
    let public = key.public_key().expect("an Ed25519 key pair has a public key").to_vec();
    CertifiedKey::new(vec![CertificateDer::from(public)], key)
}

fn public_key(key: &CertifiedKey) -> &[u8] {
    &key.cert[0]
}

fn verify(
    message: &[u8],
    key: &CertificateDer<'_>,
    signature: &DigitallySignedStruct,
) -> Result<HandshakeSignatureValid, Error> {
    let key = SubjectPublicKeyInfoDer::from(&key[..]);
    let algorithms = provider().signature_verification_algorithms;
    verify_tls13_signature_with_raw_key(message, &key, signature, &algorithms)
}

/// Nodes speak TLS 1.3 only, so nobody asks to verify a signature of TLS 1.2.
fn refuse_tls12() -> Result<HandshakeSignatureValid, Error> {
    Err(Error::General("nodes need TLS 1.3".to_owned()))
}

impl ResolvesServerCert for SecretKeys {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        let accepted = hello.certificate_authorities().unwrap_or_default();
        let accepted: Vec<&[u8]> = accepted.iter().map(|name| name.as_ref()).collect();
        self.choose(&accepted)
    }

    fn only_raw_public_keys(&self) -> bool {
        true
    }
}

impl ResolvesClientCert for SecretKeys {
    fn resolve(
        &self,
        accepted: &[&[u8]],
        _schemes: &[SignatureScheme],
    ) -> Option<Arc<CertifiedKey>> {
        self.choose(accepted)
    }

    fn only_raw_public_keys(&self) -> bool {
        true
    }

    fn has_certs(&self) -> bool {
        true
    }
}

impl ServerCertVerifier for SecretKeys {
    fn verify_server_cert(
        &self,
        presented: &CertificateDer<'_>,
        _intermediates: &[CertificateDer<'_>],
        _name: &ServerName<'_>,
        _ocsp_response: &[u8],
        _now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        self.check(presented).map(|()| ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _message: &[u8],
        _key: &CertificateDer<'_>,
        _signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        refuse_tls12()
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        key: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify(message, key, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        vec![SignatureScheme::ED25519]
    }

    fn requires_raw_public_keys(&self) -> bool {
        true
    }

    fn root_hint_subjects(&self) -> Option<&[DistinguishedName]> {
        Some(&self.names)
    }
}

impl ClientCertVerifier for SecretKeys {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &self.names
    }

    fn verify_client_cert(
        &self,
        presented: &CertificateDer<'_>,
        _intermediates: &[CertificateDer<'_>],
        _now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        self.check(presented).map(|()| ClientCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _message: &[u8],
        _key: &CertificateDer<'_>,
        _signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        refuse_tls12()
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        key: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify(message, key, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        vec![SignatureScheme::ED25519]
    }

    fn requires_raw_public_keys(&self) -> bool {
        true
    }
}
