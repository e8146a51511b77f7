//! The keys with which workers and callers of push prove who they are.

use sha2::{Digest as _, Sha256};

/// Keys are compared by their hashes, so that the time of a comparison tells nothing about a key.
pub(crate) type KeyHash = [u8; 32];

const HASH_PREFIX: &[u8] = b"sha256:";
const MIN_KEY_BYTES: usize = 16;

pub(crate) fn hash(key: &[u8]) -> KeyHash {
    Sha256::digest(key).into()
}

/// Reads a key of the settings: the key itself, or `sha256:` and its hash. The error is the reason
/// why it cannot be used.
pub(crate) fn read(configured: &[u8]) -> Result<KeyHash, &'static str> {
    if configured.len() < MIN_KEY_BYTES || !configured.iter().all(u8::is_ascii_graphic) {
        return Err("a key must have at least 16 ASCII characters, without spaces");
    }
    let Some(digits) = configured.strip_prefix(HASH_PREFIX) else { return Ok(hash(configured)) };
    let digit = |digit: &u8| char::from(*digit).to_digit(16);
    let byte = |pair: &[u8]| Some((digit(&pair[0])? << 4 | digit(pair.get(1)?)?) as u8);
    let bytes: Option<Vec<u8>> = digits.chunks(2).map(byte).collect();
    let hash = bytes.and_then(|bytes| bytes.try_into().ok());
    hash.ok_or("sha256: must be followed by 64 hexadecimal digits")
}
