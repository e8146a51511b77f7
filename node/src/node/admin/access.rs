//! Decides who may change something through the admin port.

use std::net::IpAddr;

use http::HeaderMap;

use crate::config::AdminToken;
use crate::net::{bearer, relay_header};

/// Where a connection comes from.
#[derive(Clone, Copy, Debug)]
pub(super) enum Source {
    Direct(IpAddr),
    /// It began with a header of the PROXY protocol.
    Proxy,
}

fn has_token(headers: &HeaderMap, token: &AdminToken) -> bool {
    let offered = bearer(headers).and_then(|offered| str::from_utf8(offered).ok());
    offered.is_some_and(|offered| token.matches(offered))
}

/// Why a request may not change anything.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum AccessDenied {
    #[error("send the header `Authorization: Bearer` with the value of admin.token")]
    NoToken,
    #[error("send this request from the node's own machine, or set admin.token")]
    NotLocal,
    #[error(
        "a request with the header {0} comes from a browser or through a proxy, and needs a token; set admin.token"
    )]
    Relayed(&'static str),
}

/// Checks a request that changes something. Without a token, it must come from this machine, and
/// not from a web page or a proxy.
pub(super) fn check(
    token: Option<&AdminToken>,
    headers: &HeaderMap,
    from: Source,
) -> Result<(), AccessDenied> {
    if let Some(token) = token {
        return if has_token(headers, token) { Ok(()) } else { Err(AccessDenied::NoToken) };
    }
    match (from, relay_header(headers)) {
        (_, Some(header)) => Err(AccessDenied::Relayed(header)),
        (Source::Proxy, None) => Err(AccessDenied::Relayed("PROXY")),
        (Source::Direct(address), None) if address.to_canonical().is_loopback() => Ok(()),
        (Source::Direct(_), None) => Err(AccessDenied::NotLocal),
    }
}

#[cfg(test)]
mod tests {
    use http::header::{AUTHORIZATION, ORIGIN};
    use http::{HeaderName, HeaderValue};

    use super::*;

    const TOKEN: &str = "a-token-of-an-operator";

    fn headers(name: HeaderName, value: &'static str) -> HeaderMap {
        HeaderMap::from_iter([(name, HeaderValue::from_static(value))])
    }

    fn ip(address: &str) -> Source {
        Source::Direct(address.parse().unwrap())
    }

    #[test]
    fn token_is_needed_from_everywhere_once_it_is_set() {
        let token = AdminToken::from(TOKEN);
        let check = |headers: &HeaderMap| check(Some(&token), headers, ip("127.0.0.1"));
        for value in ["Bearer a-token-of-an-operator", "bearer  a-token-of-an-operator "] {
            assert_eq!(check(&headers(AUTHORIZATION, value)), Ok(()), "{value}");
        }
        for value in ["", TOKEN, "Basic a-token-of-an-operator", "Bearer a-token"] {
            assert_eq!(
                check(&headers(AUTHORIZATION, value)),
                Err(AccessDenied::NoToken),
                "{value}"
            );
        }
        assert_eq!(check(&HeaderMap::new()), Err(AccessDenied::NoToken));
    }

    #[test]
    fn without_a_token_changes_must_come_from_this_machine() {
        let none = HeaderMap::new();
        for address in ["127.0.0.1", "127.8.0.1", "::1", "::ffff:127.0.0.1"] {
            assert_eq!(check(None, &none, ip(address)), Ok(()), "{address}");
        }
        for address in ["10.0.0.1", "::", "0.0.0.0", "::ffff:10.0.0.1", "2001:db8::1"] {
            assert_eq!(check(None, &none, ip(address)), Err(AccessDenied::NotLocal), "{address}");
        }
        let page = headers(ORIGIN, "http://example.com");
        assert_eq!(check(None, &page, ip("127.0.0.1")), Err(AccessDenied::Relayed("origin")));
        assert_eq!(check(None, &none, Source::Proxy), Err(AccessDenied::Relayed("PROXY")));
    }

    #[test]
    fn weak_tokens_are_refused_and_debug_hides_tokens() {
        assert!(AdminToken::from(TOKEN).is_usable());
        let long = "x".repeat(257);
        for token in
            ["", "short", "with spaces between words", "mit-großen-Buchstaben", long.as_str()]
        {
            assert!(!AdminToken::from(token).is_usable(), "{token}");
        }
        assert!(!format!("{:?}", AdminToken::from(TOKEN)).contains("operator"));
    }
}
