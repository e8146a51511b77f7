//! Checks the file of `auth.jwks` before a node starts, with the code that will load it.

use std::io::Read as _;

use super::config::AuthConfig;
use super::jwks_source::{MAX_BYTES, TOO_LARGE};
use super::key_set::KeySet;
use crate::net::{is_public_key, public_keys_in};

/// The first byte of a key or certificate in DER.
const SEQUENCE: u8 = 0x30;

impl AuthConfig {
    /// Says why the file admits nobody.
    pub(crate) fn key_file_error(&self) -> Option<String> {
        self.keys_of_file()?.err().map(|cause| format!("admits nobody: {cause}"))
    }

    /// Says which key of the file has no effect.
    pub(crate) fn key_file_warning(&self) -> Option<String> {
        self.keys_of_file()?.ok()?.unused_key()
    }

    fn keys_of_file(&self) -> Option<Result<KeySet, String>> {
        let path = self.jwks.as_ref().filter(|_| self.jwks_url().is_none())?;
        // `check` refuses a file that is missing.
        std::path::Path::new(path).is_file().then(|| load(path))
    }
}

fn load(path: &str) -> Result<KeySet, String> {
    let mut bytes = Vec::new();
    std::fs::File::open(path)
        .and_then(|file| file.take(MAX_BYTES as u64 + 1).read_to_end(&mut bytes))
        .map_err(|error| format!("the file cannot be read: {error}"))?;
    if bytes.len() > MAX_BYTES {
        return Err(TOO_LARGE.to_owned());
    }
    KeySet::of_jwks(&bytes).map_err(|error| wrong_format(&bytes).map_or(error, str::to_owned))
}

/// Names the format of a file that is neither PEM nor JSON.
pub(super) fn wrong_format(file: &[u8]) -> Option<&'static str> {
    let text = file.strip_prefix(b"\xEF\xBB\xBF").unwrap_or(file).trim_ascii();
    if text.starts_with(b"{") || !public_keys_in(file).is_ok_and(|keys| keys.is_empty()) {
        return None;
    }
    Some(if text.is_empty() {
        "the file is empty; save the public key in it"
    } else if file[0] == SEQUENCE && str::from_utf8(file).is_err() {
        "the file is in DER; `openssl pkey -pubin -inform DER -in FILE` prints it in PEM"
    } else if text.starts_with(b"ssh-") || text.starts_with(b"ecdsa-sha2-") {
        "the file has an OpenSSH key; `ssh-keygen -e -m PKCS8 -f FILE` prints it in PEM"
    } else if is_public_key(file) {
        "the key is not in PEM; put it between the lines -----BEGIN PUBLIC KEY----- and \
         -----END PUBLIC KEY-----"
    } else {
        "the file has neither a public key in PEM nor a JWKS"
    })
}
