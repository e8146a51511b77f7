//! Decides who may change something through the admin port.

use std::net::IpAddr;

use http::header::{AUTHORIZATION, FORWARDED, ORIGIN};
use http::{HeaderMap, HeaderName};

use crate::config::AdminToken;

/// Headers that browsers and proxies add. Such a request does not come from an operator on this
/// machine, even if its connection does.
const PROXY_AND_BROWSER_HEADERS: [HeaderName; 3] =
    [FORWARDED, ORIGIN, HeaderName::from_static("x-forwarded-for")];

fn has_token(headers: &HeaderMap, token: &AdminToken) -> bool {
    let value = headers.get(AUTHORIZATION).and_then(|value| value.to_str().ok());
    value.and_then(|value| value.split_once(' ')).is_some_and(|(scheme, offered)| {
        scheme.eq_ignore_ascii_case("bearer") && token.matches(offered.trim())
    })
}

/// Why a request may not change anything.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum AccessDenied {
    #[error("send the header `Authorization: Bearer` with the token of admin.token")]
    NoToken,
    #[error("send this request from the machine of the node, or set admin.token")]
    NotLocal,
}

/// Checks a request that changes something.
///
/// If no token is configured, the request must come from this machine, unless its path
/// `is_open_by_default`. Only `/drain` is, for compatibility with version 0.1.0.
pub(super) fn check(
    token: Option<&AdminToken>,
    headers: &HeaderMap,
    from: IpAddr,
    is_open_by_default: bool,
) -> Result<(), AccessDenied> {
    if let Some(token) = token {
        return if has_token(headers, token) { Ok(()) } else { Err(AccessDenied::NoToken) };
    }
    let is_local = from.to_canonical().is_loopback()
        && !PROXY_AND_BROWSER_HEADERS.iter().any(|name| headers.contains_key(name));
    if is_open_by_default || is_local { Ok(()) } else { Err(AccessDenied::NotLocal) }
}

#[cfg(test)]
mod tests {
    use http::HeaderValue;

    use super::*;

    const TOKEN: &str = "a-token-of-an-operator";

    fn headers(name: HeaderName, value: &'static str) -> HeaderMap {
        HeaderMap::from_iter([(name, HeaderValue::from_static(value))])
    }

    fn ip(address: &str) -> IpAddr {
        address.parse().unwrap()
    }

    #[test]
    fn token_is_needed_from_everywhere_once_it_is_set() {
        let token = AdminToken::from(TOKEN);
        let check = |headers: &HeaderMap| check(Some(&token), headers, ip("127.0.0.1"), true);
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
    fn without_a_token_new_changes_must_come_from_this_machine() {
        let none = HeaderMap::new();
        for address in ["127.0.0.1", "127.8.0.1", "::1", "::ffff:127.0.0.1"] {
            assert_eq!(check(None, &none, ip(address), false), Ok(()), "{address}");
        }
        for address in ["10.0.0.1", "::", "0.0.0.0", "::ffff:10.0.0.1", "2001:db8::1"] {
            assert_eq!(
                check(None, &none, ip(address), false),
                Err(AccessDenied::NotLocal),
                "{address}"
            );
            assert_eq!(check(None, &none, ip(address), true), Ok(()), "{address}");
        }
        let page = headers(ORIGIN, "http://example.com");
        assert_eq!(check(None, &page, ip("127.0.0.1"), false), Err(AccessDenied::NotLocal));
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
