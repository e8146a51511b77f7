//! Reads and writes cookies in the format of the npm package `cookie`, among them the cookie that
//! names a connection.

use std::borrow::Cow;
use std::fmt::Write as _;

use http::HeaderValue;
use percent_encoding::percent_decode;

use crate::protocol::engineio::{CookieConfig, CookiePriority, SameSite, Sid};

/// The `Set-Cookie` header in the response to a polling handshake. A WebSocket needs none, because
/// it sends no more requests.
pub(crate) fn set_cookie(config: &CookieConfig, sid: Sid) -> HeaderValue {
    // A sid has no characters that need escaping.
    write_cookie(config, sid.as_str())
}

/// Writes a cookie with the attributes in `config`. `value` must be ASCII, with special characters
/// already escaped.
pub(crate) fn write_cookie(config: &CookieConfig, value: &str) -> HeaderValue {
    let mut cookie = format!("{}={value}", config.name);
    let mut attribute = |name: &str, value: &dyn std::fmt::Display| {
        write!(cookie, "; {name}={value}").expect("writing to a string does not fail");
    };
    if let Some(max_age) = config.max_age {
        attribute("Max-Age", &max_age.as_secs());
    }
    if let Some(domain) = &config.domain {
        attribute("Domain", domain);
    }
    if !config.path.is_empty() {
        attribute("Path", &config.path);
    }
    for (name, is_set) in [
        ("; HttpOnly", config.http_only),
        ("; Secure", config.secure),
        ("; Partitioned", config.partitioned),
    ] {
        if is_set {
            cookie.push_str(name);
        }
    }
    cookie.push_str(match config.priority {
        None => "",
        Some(CookiePriority::Low) => "; Priority=Low",
        Some(CookiePriority::Medium) => "; Priority=Medium",
        Some(CookiePriority::High) => "; Priority=High",
    });
    cookie.push_str(match config.same_site {
        SameSite::Lax => "; SameSite=Lax",
        SameSite::Strict => "; SameSite=Strict",
        SameSite::None => "; SameSite=None",
        SameSite::Unset => "",
    });
    HeaderValue::try_from(cookie).expect("the settings allow ASCII only")
}

/// Returns the names and the values in a `Cookie` header. A browser sends all cookies of a domain,
/// and some may have bytes that are not ASCII. So the values are not decoded yet.
pub(crate) fn cookie_pairs(header: &[u8]) -> impl Iterator<Item = (&[u8], &[u8])> {
    header.split(|byte| *byte == b';').filter_map(|pair| {
        let at = pair.iter().position(|byte| *byte == b'=')?;
        let (name, value) = (pair[..at].trim_ascii(), pair[at + 1..].trim_ascii());
        let quoted = value.strip_prefix(b"\"").and_then(|value| value.strip_suffix(b"\""));
        Some((name, quoted.unwrap_or(value)))
    })
}

/// Decodes the percent-encoding of a cookie's value. The value stays as it is if the result is not
/// UTF-8.
pub(crate) fn decode_cookie(value: &[u8]) -> String {
    let decoded = percent_decode(value).decode_utf8();
    decoded.unwrap_or_else(|_| header_text(value)).into_owned()
}

/// Returns the value of a header as text. Browsers write letters beyond ASCII as UTF-8. A value
/// that is not UTF-8 is read as Latin-1, as Node.js reads all headers, so that no byte is lost.
pub(crate) fn header_text(value: &[u8]) -> Cow<'_, str> {
    match str::from_utf8(value) {
        Ok(text) => Cow::Borrowed(text),
        Err(_) => Cow::Owned(value.iter().map(|byte| char::from(*byte)).collect()),
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    fn cookie(config: &CookieConfig) -> String {
        let sid = Sid::new(7, *b"ninebytes");
        let cookie = set_cookie(config, sid).to_str().unwrap().to_owned();
        cookie.replace(&sid.to_string(), "SID")
    }

    #[test]
    fn defaults_are_the_official_ones() {
        let config = CookieConfig::default();
        assert_eq!(cookie(&config), "io=SID; Path=/; HttpOnly; SameSite=Lax");
    }

    #[test]
    fn all_attributes_come_in_the_order_of_npm_cookie() {
        let config = CookieConfig {
            name: "affinity".to_owned(),
            path: "/chat".to_owned(),
            domain: Some("example.com".to_owned()),
            max_age: Some(Duration::from_secs(3600)),
            http_only: true,
            secure: true,
            partitioned: true,
            priority: Some(CookiePriority::High),
            same_site: SameSite::None,
        };
        assert_eq!(
            cookie(&config),
            "affinity=SID; Max-Age=3600; Domain=example.com; Path=/chat; HttpOnly; Secure; Partitioned; \
             Priority=High; SameSite=None"
        );
    }

    #[test]
    fn cookies_are_found_beside_any_others() {
        let header = b"city=M\xfcnchen; a = 1 ;b=\"x=y\";\xc3\xbc=1;;none; c=;d=%C3%BC%20x; e=%FF";
        let pairs = cookie_pairs(header).map(|(name, value)| (header_text(name), value));
        let pairs = pairs.map(|(name, value)| format!("{name}={}", decode_cookie(value)));
        let expected = ["city=München", "a=1", "b=x=y", "ü=1", "c=", "d=ü x", "e=%FF"];
        assert_eq!(pairs.collect::<Vec<_>>(), expected);
    }

    #[test]
    fn attributes_can_be_left_out() {
        let config = CookieConfig {
            path: String::new(),
            http_only: false,
            same_site: SameSite::Unset,
            ..CookieConfig::default()
        };
        assert_eq!(cookie(&config), "io=SID");
    }
}
