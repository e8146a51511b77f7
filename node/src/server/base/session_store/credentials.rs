//! Finds the session token in the cookies, the query and the `auth` of a client.

use http::{HeaderMap, header};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::Value;

use crate::protocol::engineio::query_parameter;
use crate::transport::{cookie_pairs, decode_cookie};

/// The characters that JavaScript's `encodeURIComponent` does not encode.
const PLAIN: &AsciiSet = &NON_ALPHANUMERIC
    .remove(b'-')
    .remove(b'_')
    .remove(b'.')
    .remove(b'!')
    .remove(b'~')
    .remove(b'*')
    .remove(b'\'')
    .remove(b'(')
    .remove(b')');

/// Encodes the value of a cookie for a header.
pub(in crate::server) fn cookie_value(text: &str) -> String {
    utf8_percent_encode(text, PLAIN).to_string()
}

/// Returns the value of the cookie `name`. If it occurs several times, the first one counts, as
/// with npm's `cookie`.
pub(in crate::server) fn in_cookies(headers: &HeaderMap, name: &str) -> Option<String> {
    let mut headers = headers.get_all(header::COOKIE).into_iter();
    headers.find_map(|value| in_cookie(value.as_bytes(), name))
}

fn in_cookie(header: &[u8], name: &str) -> Option<String> {
    let (_, value) = cookie_pairs(header).find(|(key, _)| *key == name.as_bytes())?;
    Some(decode_cookie(value)).filter(|value| !value.is_empty())
}

/// Returns the token in a query parameter. Its value is the token, or a whole cookie header.
pub(in crate::server) fn in_query(query: &str, parameter: &str, cookie: &str) -> Option<String> {
    let value = query_parameter(query, parameter)?;
    let whole_value = || Some(value.to_string()).filter(|value| !value.is_empty());
    in_cookie(value.as_bytes(), cookie).or_else(whole_value)
}

/// Returns the token in a field of the client's `auth`.
pub(in crate::server) fn in_auth(auth: &str, field: &str) -> Option<String> {
    // Most clients send no token. This check saves parsing their `auth`.
    if !auth.contains(field) {
        return None;
    }
    let mut auth: Value = serde_json::from_str(auth).ok()?;
    match auth.get_mut(field)?.take() {
        Value::String(token) if !token.is_empty() => Some(token),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use http::HeaderValue;

    use super::*;

    fn cookies(values: &[&str]) -> HeaderMap {
        let pairs =
            values.iter().map(|value| (header::COOKIE, HeaderValue::from_bytes(value.as_bytes())));
        pairs.map(|(name, value)| (name, value.unwrap())).collect()
    }

    #[test]
    fn cookie_is_found_among_others_and_decoded() {
        let headers = cookies(&["io=1; sid=s%3Aa.b%2B; sid=second", "other=3"]);
        assert_eq!(in_cookies(&headers, "sid").as_deref(), Some("s:a.b+"));
        assert_eq!(in_cookies(&headers, "other").as_deref(), Some("3"));
        assert_eq!(in_cookies(&headers, "id"), None);
        assert_eq!(in_cookies(&cookies(&["sid=\"x\""]), "sid").as_deref(), Some("x"));
        assert_eq!(in_cookies(&cookies(&["sid=; =; sid; ;"]), "sid"), None);
        assert_eq!(in_cookies(&cookies(&["sid=%ff%"]), "sid").as_deref(), Some("%ff%"));
    }

    #[test]
    fn cookie_is_found_whatever_the_others_contain() {
        for others in [&b"city=M\xc3\xbcnchen; "[..], b"city=M\xfcnchen; ", b"\xff; x=\"; =; "] {
            let value = HeaderValue::from_bytes(&[others, b"sid=s%3Aa.b"].concat()).unwrap();
            let headers = HeaderMap::from_iter([(header::COOKIE, value)]);
            assert_eq!(in_cookies(&headers, "sid").as_deref(), Some("s:a.b"), "{headers:?}");
        }
    }

    #[test]
    fn cookie_value_is_what_express_writes() {
        let token = "s:AbC-_.x+/y";
        assert_eq!(cookie_value(token), "s%3AAbC-_.x%2B%2Fy");
        let headers = cookies(&[&format!("sid={}", cookie_value(token))]);
        assert_eq!(in_cookies(&headers, "sid").as_deref(), Some(token));
    }

    #[test]
    fn query_has_a_token_or_a_cookie_header() {
        let found = |query: &str| in_query(query, "cookie", "connect.sid");
        assert_eq!(found("EIO=4&cookie=s%3Aa.b").as_deref(), Some("s:a.b"));
        let header = "a=1;%20connect.sid=s%253Aa.b";
        assert_eq!(found(&format!("EIO=4&cookie={header}")).as_deref(), Some("s:a.b"));
        assert_eq!(found("EIO=4&cookie="), None);
        assert_eq!(found("EIO=4"), None);
    }

    #[test]
    fn auth_token_is_a_non_empty_string() {
        assert_eq!(in_auth(r#"{"session":"s:a.b"}"#, "session").as_deref(), Some("s:a.b"));
        for auth in [r#"{"session":7}"#, r#"{"session":""}"#, r#"["session"]"#, "session", "{}"] {
            assert_eq!(in_auth(auth, "session"), None, "{auth}");
        }
    }
}
