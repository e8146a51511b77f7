//! Reads certificates and keys from the files that a setting names.

use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer};

use super::pem_text::{sections, text_of};
use super::x509;

/// The labels of a certificate (RFC 7468, section 5.1), and that of OpenSSL's `-trustout`.
const CERTIFICATES: [&str; 3] = ["CERTIFICATE", "X509 CERTIFICATE", "TRUSTED CERTIFICATE"];

/// A file that cannot be used, with the setting that names it.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{setting}: {problem}")]
pub(crate) struct FileError {
    pub(crate) setting: &'static str,
    pub(crate) problem: String,
}

/// A file in PEM.
#[derive(Clone)]
pub(in crate::net) struct PemFile {
    pub(super) setting: &'static str,
    path: PathBuf,
}

impl PemFile {
    pub(in crate::net) fn new(setting: &'static str, path: &Path) -> Self {
        Self { setting, path: path.to_owned() }
    }

    pub(super) fn path(&self) -> PathBuf {
        self.path.clone()
    }

    /// Returns all certificates in the file, at least one.
    pub(in crate::net) fn certificates(&self) -> Result<Vec<CertificateDer<'static>>, FileError> {
        let text = text_of(&self.read()?);
        let sections = sections(&text);
        let wanted = sections.iter().filter(|section| CERTIFICATES.contains(&section.label));
        let mut found = Vec::new();
        for (number, section) in (1..).zip(wanted) {
            let damaged = |problem: &str| {
                self.error(&format!("is damaged: certificate {number} {problem}; copy it again"))
            };
            let der = section.decode().map_err(|problem| damaged(&problem))?;
            let (certificate, trust) = x509::split(&der).ok_or_else(|| damaged("is incomplete"))?;
            if !x509::is_distrusted(trust) {
                found.push(CertificateDer::from(certificate.to_vec()));
            }
        }
        if found.is_empty() {
            let problem = "has no certificate in PEM (-----BEGIN CERTIFICATE-----)";
            let conversion = "openssl x509 -inform DER -in FILE";
            return Err(self.error(&format!("{problem}: {}", content(&text, conversion))));
        }
        Ok(found)
    }

    /// Returns the first private key in the file.
    pub(super) fn private_key(&self) -> Result<PrivateKeyDer<'static>, FileError> {
        let text = text_of(&self.read()?);
        for section in sections(&text) {
            if section.is_encrypted() {
                let fix = "`openssl pkey -in FILE` prints it without one";
                return Err(self.error(&format!("has a key with a passphrase; {fix}")));
            }
            let key_of: fn(Vec<u8>) -> PrivateKeyDer<'static> = match section.label {
                "PRIVATE KEY" => |der| PrivateKeyDer::Pkcs8(der.into()),
                "RSA PRIVATE KEY" => |der| PrivateKeyDer::Pkcs1(der.into()),
                "EC PRIVATE KEY" => |der| PrivateKeyDer::Sec1(der.into()),
                _ => continue,
            };
            let damaged =
                |problem| self.error(&format!("is damaged: the key {problem}; copy it again"));
            return section.decode().map(key_of).map_err(damaged);
        }
        let problem = "has no private key in PEM (-----BEGIN PRIVATE KEY-----)";
        let conversion = "openssl pkey -inform DER -in FILE";
        Err(self.error(&format!("{problem}: {}", content(&text, conversion))))
    }

    /// Returns an error that names the setting, the file and the `problem`.
    pub(super) fn error(&self, problem: &str) -> FileError {
        let problem = format!("{} {problem}", self.path.display());
        FileError { setting: self.setting, problem }
    }

    fn read(&self) -> Result<Vec<u8>, FileError> {
        if self.path.as_os_str().is_empty() {
            let problem = "must name a file in PEM".to_owned();
            return Err(FileError { setting: self.setting, problem });
        }
        // An error with this path would put a key into the log.
        if self.path.to_string_lossy().contains("-----BEGIN") {
            let problem = "must be the path of a file, not its content".to_owned();
            return Err(FileError { setting: self.setting, problem });
        }
        fs::read(&self.path).map_err(|error| {
            let fix = match error.kind() {
                ErrorKind::PermissionDenied => "; let a group of the node's user read it",
                _ => "",
            };
            self.error(&format!("cannot be read: {error}{fix}"))
        })
    }
}

/// Says what a file has in place of what its setting needs. `conversion` turns DER into PEM.
fn content(text: &str, conversion: &str) -> String {
    let sections = sections(text);
    let Some(label) = sections.first().map(|section| section.label) else {
        return match text.trim() {
            "" => "it is empty".to_owned(),
            // "-----BEGIN" in Base64, as a Secret of Kubernetes shows it.
            text if text.starts_with("LS0tLS1CRUdJT") => {
                "it is Base64-encoded a second time; `base64 -d FILE` decodes it".to_owned()
            }
            text if text.contains('\0') || text.contains('\u{2}') => format!(
                "it is binary; `{conversion}` converts DER, and `openssl pkcs12 -nodes -in FILE` \
                 converts PKCS#12"
            ),
            _ => "no line begins with five hyphens and BEGIN".to_owned(),
        };
    };
    let fix = match label {
        "PKCS7" => "`openssl pkcs7 -print_certs -in FILE` prints its certificates",
        "OPENSSH PRIVATE KEY" => "`ssh-keygen -p -m PKCS8 -f FILE` converts it",
        "DSA PRIVATE KEY" => x509::SUPPORTED_KEYS,
        "TRUSTED CERTIFICATE" => "check that this is the right file, and that it is not distrusted",
        _ if label.ends_with("REQUEST") => "set the certificate that the CA has issued for it",
        _ => "check that this is the right file",
    };
    format!("it has the section {label}; {fix}")
}
