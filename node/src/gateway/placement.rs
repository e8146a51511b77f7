//! The setting `gateway.placement`, and the key that it gives to a client.

use std::borrow::Cow;

use percent_encoding::percent_decode_str;
use serde::Deserialize;
use sha2::{Digest as _, Sha256};

use crate::transport::{Handshake, cookie_pairs, decode_cookie};

/// Which clients must have the same worker: the setting `gateway.placement`.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(try_from = "String")]
#[non_exhaustive]
pub enum Placement {
    /// All clients. The other workers are standbys.
    Single,
    /// The sockets of one namespace.
    Namespace,
    /// The clients with one value of this query parameter.
    Query(String),
    /// The clients with one value of this cookie.
    Cookie(String),
}

impl TryFrom<String> for Placement {
    type Error = &'static str;

    fn try_from(text: String) -> Result<Self, &'static str> {
        match text.split_once(':').map(|(kind, name)| (kind, name.trim())) {
            None if text == "single" => Ok(Self::Single),
            None if text == "namespace" => Ok(Self::Namespace),
            Some(("query", name)) if !name.is_empty() => Ok(Self::Query(name.to_owned())),
            Some(("cookie", name)) if !name.is_empty() => Ok(Self::Cookie(name.to_owned())),
            _ => Err("must be single, namespace, query:NAME or cookie:NAME"),
        }
    }
}

/// The key of all clients with [`Placement::Single`].
pub(super) const SINGLE_KEY: u64 = 0;

impl Placement {
    /// The word for it in the worker protocol.
    pub(super) fn kind(&self) -> &'static str {
        match self {
            Self::Single => "single",
            Self::Namespace => "namespace",
            Self::Query(_) => "query",
            Self::Cookie(_) => "cookie",
        }
    }

    /// The hash of a client's key. `None` if the client has none, so that any worker may serve it.
    pub(super) fn key_of(&self, namespace: &str, handshake: &Handshake) -> Option<u64> {
        match self {
            Self::Namespace => Some(hash_of(namespace)),
            _ => self.key_of_handshake(handshake),
        }
    }

    /// Like [`key_of`](Self::key_of), before the client has named a namespace.
    pub(super) fn key_of_handshake(&self, handshake: &Handshake) -> Option<u64> {
        let key: Cow<'_, str> = match self {
            Self::Single => return Some(SINGLE_KEY),
            Self::Namespace => return None,
            Self::Query(name) => query_value(&handshake.url, name)?.into(),
            Self::Cookie(name) => {
                let cookies = handshake.headers.iter().filter(|(header, _)| &**header == "cookie");
                let mut pairs = cookies.flat_map(|(_, text)| cookie_pairs(text.as_bytes()));
                decode_cookie(pairs.find(|(cookie, _)| *cookie == name.as_bytes())?.1).into()
            }
        };
        (!key.is_empty()).then(|| hash_of(&key))
    }
}

fn query_value(url: &str, name: &str) -> Option<String> {
    let decode =
        |text: &str| percent_decode_str(&text.replace('+', " ")).decode_utf8_lossy().into_owned();
    let mut pairs = url.split_once('?')?.1.split('&').filter_map(|pair| pair.split_once('='));
    pairs.find(|(parameter, _)| decode(parameter) == name).map(|(_, value)| decode(value))
}

/// The hash of a key, or of the name of a worker. The replicated state has such hashes, so the
/// function must never change.
pub(super) fn hash_of(text: &str) -> u64 {
    u64::from_be_bytes(*Sha256::digest(text).first_chunk().expect("the hash has 32 bytes"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(placement: &str, url: &str, cookie: &str) -> Option<u64> {
        let handshake = Handshake {
            sid: "sid".into(),
            address: ([127, 0, 0, 1], 1).into(),
            secure: false,
            issued_ms: 0,
            url: url.into(),
            headers: [("cookie".into(), cookie.into())].into(),
            extensions: http::Extensions::new(),
        };
        Placement::try_from(placement.to_owned()).unwrap().key_of("/", &handshake)
    }

    #[test]
    fn all_spellings_of_a_value_are_one_key_and_an_empty_one_is_none() {
        let wanted = Some(hash_of("a b"));
        assert_eq!(key("query:doc", "/?xdoc=1&doc=a+b", ""), wanted);
        assert_eq!(key("query:doc", "/?d%6Fc=a%20b&EIO=4", ""), wanted);
        assert_eq!(key("cookie:doc", "/", "x=1; doc=a%20b"), wanted);
        assert_eq!(
            [key("query:doc", "/?doc=", ""), key("cookie:doc", "/?doc=1", "x=1")],
            [None; 2]
        );
    }

    #[test]
    fn hash_is_the_start_of_sha256() {
        assert_eq!(hash_of("abc"), 0xba78_16bf_8f01_cfea);
    }
}
