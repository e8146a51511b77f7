//! Reads a certificate with its key, and names the cause if TLS cannot use them.

use std::sync::Arc;

use tokio_rustls::rustls::crypto::ring::sign::any_supported_type;
use tokio_rustls::rustls::pki_types::CertificateDer;
use tokio_rustls::rustls::server::ParsedCertificate;
use tokio_rustls::rustls::sign::{CertifiedKey, SigningKey, SingleCertAndKey};

use super::FileError;
use super::pem_file::PemFile;
use super::x509::{Certificate, SUPPORTED_KEYS};

/// A chain of certificates, and the private key of the first one.
pub(super) struct Identity(Arc<CertifiedKey>);

impl Identity {
    pub(super) fn read(certificate: &PemFile, key: &PemFile) -> Result<Self, FileError> {
        let chain = certificate.certificates()?;
        let own = Certificate::parse(&chain[0]);
        let signer = any_supported_type(&key.private_key()?).map_err(|_| {
            match own.as_ref().and_then(Certificate::unsupported_key) {
                Some(kind) => certificate.error(&format!(
                    "is for a key of {kind}, which is not supported; {SUPPORTED_KEYS}"
                )),
                None => key.error(&format!(
                    "has a key that is damaged, lacks its public half, or is of a different type \
                     than the certificate; {SUPPORTED_KEYS}"
                )),
            }
        })?;
        match position_of_key(&chain, &*signer) {
            Some(0) => {}
            Some(index) => {
                return Err(certificate.error(&format!(
                    "has the key's certificate at position {}; put it first, and then its issuers",
                    index + 1
                )));
            }
            None if own.is_none() => {
                return Err(
                    certificate.error("is damaged: certificate 1 is not X.509; copy it again")
                );
            }
            None => {
                return Err(key.error(&format!(
                    "does not match the certificate in {}; set the key for which it was issued",
                    certificate.path().display()
                )));
            }
        }
        if own.is_some_and(|own| own.is_version_1()) {
            return Err(certificate.error(
                "has a certificate of X.509 version 1, and version 3 is needed; issue it again with \
                 an extension such as subjectAltName (`openssl x509 -req -extfile FILE`)",
            ));
        }
        if let Err(error) = ParsedCertificate::try_from(&chain[0]) {
            let problem = format!("has a certificate that TLS rejects ({error}); issue it again");
            return Err(certificate.error(&problem));
        }
        Ok(Self(Arc::new(CertifiedKey::new(chain, signer))))
    }

    /// Has at least one certificate.
    pub(super) fn chain(&self) -> &[CertificateDer<'static>] {
        &self.0.cert
    }

    pub(super) fn resolver(&self) -> Arc<SingleCertAndKey> {
        Arc::new(self.0.clone().into())
    }
}

fn position_of_key(chain: &[CertificateDer<'_>], key: &dyn SigningKey) -> Option<usize> {
    let public_key = key.public_key()?;
    let mut certificates = chain.iter().map(|der| Certificate::parse(der));
    certificates
        .position(|parsed| parsed.is_some_and(|parsed| parsed.public_key().raw == &*public_key))
}
