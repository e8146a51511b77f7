//! Reads certificates and keys from the files that a setting names.

use std::fs;
use std::path::{Path, PathBuf};

use tokio_rustls::rustls::pki_types::pem::PemObject;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer};

/// A file that cannot be used, with the setting that names it.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{setting}: {problem}")]
pub(crate) struct FileError {
    pub(crate) setting: &'static str,
    pub(crate) problem: String,
}

/// A file in PEM.
pub(super) struct PemFile {
    setting: &'static str,
    path: PathBuf,
}

impl PemFile {
    pub(super) fn new(setting: &'static str, path: &Path) -> Self {
        Self { setting, path: path.to_owned() }
    }

    pub(super) fn path(&self) -> PathBuf {
        self.path.clone()
    }

    /// Returns all certificates in the file, at least one.
    pub(super) fn certificates(&self) -> Result<Vec<CertificateDer<'static>>, FileError> {
        let bytes = self.read()?;
        let found: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(&bytes).collect();
        match found {
            Ok(found) if !found.is_empty() => Ok(found),
            _ => Err(self.error("has no certificate in PEM (-----BEGIN CERTIFICATE-----)")),
        }
    }

    /// Returns the first private key in the file.
    pub(super) fn private_key(&self) -> Result<PrivateKeyDer<'static>, FileError> {
        let bytes = self.read()?;
        let problem = "has no private key in PEM without passphrase (-----BEGIN PRIVATE KEY-----)";
        PrivateKeyDer::from_pem_slice(&bytes).map_err(|_| self.error(problem))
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
        fs::read(&self.path).map_err(|error| self.error(&format!("cannot be read: {error}")))
    }
}
