//! The differences of Socket.IO v4, which clients of Engine.IO 3 use.

use bytestring::ByteString;
use serde_json::{Map, Value};

use crate::protocol::engineio::decode;

/// The client's `auth` data from a CONNECT, as a JSON object of strings. In v4 a CONNECT has no
/// payload, so clients send a query after the namespace's name (`0/chat?token=x`). If a key occurs
/// twice, the last value counts, as in the official server.
pub(super) fn auth(namespace: &str) -> Option<ByteString> {
    let (_name, query) = namespace.split_once('?')?;
    let pairs = query.split('&').filter(|pair| !pair.is_empty());
    let auth: Map<String, Value> = pairs
        .map(|pair| pair.split_once('=').unwrap_or((pair, "")))
        .map(|(name, value)| (decode(name).into_owned(), decode(value).into_owned().into()))
        .collect();
    Some(Value::Object(auth).to_string().into())
}

/// The namespace's name without its query.
pub(super) fn name(namespace: &ByteString) -> ByteString {
    match namespace.split_once('?') {
        Some(("/", _query)) => ByteString::from_static("/"),
        Some((name, _query)) => name.into(),
        None => namespace.clone(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn query_is_no_part_of_the_name() {
        assert_eq!(name(&"/chat?token=x".into()), "/chat");
        assert_eq!(name(&"/?token=x".into()), "/");
        assert_eq!(name(&"/chat".into()), "/chat");
    }

    #[test]
    fn query_of_a_namespace_is_the_auth() {
        let auth = |namespace| auth(namespace).map(|auth| auth.to_string());
        assert_eq!(auth("/chat?tok=xyz").as_deref(), Some(r#"{"tok":"xyz"}"#));
        assert_eq!(
            auth("/chat?a=1&a=2&b&c=%22%C3%A9+%3D%22&d=x=y").as_deref(),
            Some(r#"{"a":"2","b":"","c":"\"é =\"","d":"x=y"}"#)
        );
        assert_eq!(auth("/chat?").as_deref(), Some("{}"));
        assert_eq!(auth("/chat"), None);
        assert_eq!(auth("/"), None);
    }
}
