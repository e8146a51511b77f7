//! Ids of sockets and sessions: 120 random bits, written as 20 URL-safe characters.

use std::fmt;
use std::hash::{Hash, Hasher};
use std::str::FromStr;

use crate::util::random;

/// The text is not 20 characters of the URL-safe base64 alphabet.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("an id has 20 characters of A-Z a-z 0-9 - _")]
pub struct InvalidId;

const ALPHABET: &[u8; 64] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_";

/// Stands in [`VALUES`] for a character that is not in the alphabet.
const INVALID: u8 = u8::MAX;

/// The value of each character of the alphabet.
const VALUES: [u8; 256] = {
    let mut values = [INVALID; 256];
    let mut value = 0;
    while value < ALPHABET.len() {
        values[ALPHABET[value] as usize] = value as u8;
        value += 1;
    }
    values
};

/// Encodes an id in URL-safe base64 (RFC 4648, section 5). 15 bytes need no padding.
///
/// Every change of a socket encodes or decodes its id. This function for one fixed length takes a
/// fifth of the time of a general encoder.
fn encode(bits: &[u8; 15]) -> [u8; 20] {
    let mut text = [0; 20];
    for (bits, text) in bits.as_chunks::<3>().0.iter().zip(text.as_chunks_mut::<4>().0) {
        let group = u32::from_be_bytes([0, bits[0], bits[1], bits[2]]);
        for (nth, char) in text.iter_mut().enumerate() {
            *char = ALPHABET[(group >> (18 - 6 * nth)) as usize & 63];
        }
    }
    text
}

/// The inverse of [`encode`].
fn decode(text: &[u8; 20]) -> [u8; 15] {
    let mut bits = [0; 15];
    for (text, bits) in text.as_chunks::<4>().0.iter().zip(bits.as_chunks_mut::<3>().0) {
        let value = |group: u32, char: &u8| group << 6 | u32::from(VALUES[usize::from(*char)]);
        bits.copy_from_slice(&text.iter().fold(0, value).to_be_bytes()[1..]);
    }
    bits
}

macro_rules! id {
    ($(#[$doc:meta])* $name:ident) => {
        $(#[$doc])*
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
        pub struct $name([u8; 20]);

        /// Hashes only the first 16 characters. They are random, because clients cannot choose an
        /// id.
        impl Hash for $name {
            fn hash<H: Hasher>(&self, state: &mut H) {
                let (words, _rest) = self.0.as_chunks::<8>();
                for word in words {
                    state.write_u64(u64::from_ne_bytes(*word));
                }
            }
        }

        impl $name {
            /// Draws a new id: 120 random bits.
            pub fn random() -> Self {
                let mut bits = [0; 15];
                random::fill(&mut bits);
                Self::from_bits(bits)
            }

            /// Encodes 120 bits as 20 characters.
            pub(crate) fn from_bits(bits: [u8; 15]) -> Self {
                Self(encode(&bits))
            }

            /// Decodes the text to its 120 bits. Tables with many ids store the bits, which take
            /// three quarters of the memory.
            pub(crate) fn to_bits(self) -> [u8; 15] {
                decode(&self.0)
            }

            /// The characters as bytes. Unlike [`as_str`](Self::as_str), this does not check for
            /// UTF-8.
            pub fn as_bytes(&self) -> &[u8] {
                &self.0
            }

            pub fn as_str(&self) -> &str {
                std::str::from_utf8(&self.0).expect("all constructors produce ASCII")
            }
        }

        impl FromStr for $name {
            type Err = InvalidId;

            fn from_str(text: &str) -> Result<Self, InvalidId> {
                let bytes: [u8; 20] = text.as_bytes().try_into().map_err(|_| InvalidId)?;
                let is_valid = bytes.iter().all(|char| VALUES[usize::from(*char)] != INVALID);
                if is_valid { Ok(Self(bytes)) } else { Err(InvalidId) }
            }
        }

        impl serde::Serialize for $name {
            fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                serializer.serialize_str(self.as_str())
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str(self.as_str())
            }
        }

        impl fmt::Debug for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str(self.as_str())
            }
        }
    };
}

id! {
    /// A socket's public id. It does not contain the node's id, because the socket keeps it after
    /// a recovery on another node.
    SocketId
}
id! {
    /// The id of a client's session.
    SessionId
}
id! {
    /// A socket's private id. No other client knows it. With this id, a client proves that it may
    /// recover the socket.
    Pid
}

/// A socket's id as 120 bits, as the tables store it.
pub(in crate::state) type SocketBits = [u8; 15];

/// A session's id as 120 bits, as the tables store it.
pub(in crate::state) type SessionBits = [u8; 15];

#[cfg(test)]
mod tests {
    use base64::Engine as _;
    use base64::engine::general_purpose::URL_SAFE_NO_PAD;
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn ids_are_url_safe_base64(bits: [u8; 15]) {
            let text = SocketId::from_bits(bits);
            prop_assert_eq!(text.as_str(), URL_SAFE_NO_PAD.encode(bits));
            prop_assert_eq!(text.to_bits(), bits);
        }
    }

    #[test]
    fn id_survives_its_text_form() {
        let id = SocketId::random();
        assert_eq!(id.as_str().parse(), Ok(id));
    }

    #[test]
    fn id_survives_its_bits() {
        let id = SocketId::random();
        assert_eq!(SocketId::from_bits(id.to_bits()), id);
        let extremes: SocketId = "A-_Zaz09------------".parse().unwrap();
        assert_eq!(SocketId::from_bits(extremes.to_bits()), extremes);
    }

    #[test]
    fn malformed_id_is_refused() {
        assert_eq!("room".parse::<SocketId>(), Err(InvalidId));
        assert_eq!("aaaaaaaaaaaaaaaaaaa/".parse::<SocketId>(), Err(InvalidId));
    }
}
