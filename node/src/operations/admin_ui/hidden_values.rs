//! Hides the parts of a handshake that prove who a client is. With them, an admin could act as the
//! client.

use serde_json::Value;

use crate::protocol::engineio::decode;
use crate::server::HandshakeDetails;

pub(crate) const HIDDEN: &str = "(hidden)";

/// A header or a parameter is hidden if its name has one of these texts, in any case.
const SECRET_NAMES: [&str; 14] = [
    "auth",
    "bearer",
    "cookie",
    "credential",
    "jwt",
    "key",
    "pass",
    "pwd",
    "secret",
    "sess",
    "sid",
    "sig",
    "ticket",
    "token",
];

/// How the header of a JSON Web Token begins: `{"` and a letter, in Base64.
const JWT_START: &str = "eyJ";

pub(crate) fn is_secret_name(name: &str) -> bool {
    let lower_case = name.to_ascii_lowercase();
    SECRET_NAMES.iter().any(|part| lower_case.contains(part))
}

/// `session_parameter` is the setting `session.query_parameter`, if the node has sessions.
pub(super) fn hide_credentials(handshake: &mut HandshakeDetails, session_parameter: Option<&str>) {
    let is_secret = |name: &str, value: &str| {
        session_parameter == Some(name) || is_secret_name(name) || value.contains(JWT_START)
    };
    handshake.auth = Value::Null;
    handshake.url = hide_in_url(&handshake.url, is_secret);
    for (name, value) in handshake.headers.iter_mut().chain(&mut handshake.query) {
        // `referer`, and headers of proxies such as `x-original-uri`, have a query too.
        if let Value::String(text) = value {
            *text = hide_in_url(text, is_secret);
        }
        // Browsers cannot set other headers for a WebSocket, so tokens travel in this one.
        if name == "sec-websocket-protocol" || is_secret(name, &value.to_string()) {
            *value = Value::from(HIDDEN);
        }
    }
}

fn hide_in_url(url: &str, is_secret: impl Fn(&str, &str) -> bool) -> String {
    let Some((path, query)) = url.split_once('?') else { return url.to_owned() };
    let pairs = query.split('&').map(|pair| match pair.split_once('=') {
        Some((name, value)) if is_secret(&decode(name), value) => format!("{name}={HIDDEN}"),
        _ => pair.to_owned(),
    });
    format!("{path}?{}", pairs.collect::<Vec<_>>().join("&"))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn credentials_are_hidden_in_query_url_and_headers() {
        let object = |value: Value| value.as_object().unwrap().clone();
        let mut handshake = HandshakeDetails {
            headers: object(json!({
                "cookie": "a=XX", "x-api-key": "XX", "sec-websocket-protocol": "XX", "host": "a",
                "referer": "https://a/?page=2&access_token=XX",
            })),
            url: "/io/?EIO=4&s=XX&%73=XX&apiKey=XX&id=eyJXX&room=7".to_owned(),
            query: object(json!({"s": ["XX", "XX"], "apiKey": "XX", "id": "eyJXX", "room": "7"})),
            auth: json!({"a": "XX"}),
            time: String::new(),
            address: String::new(),
            xdomain: false,
            secure: false,
            issued: 0,
        };
        hide_credentials(&mut handshake, Some("s"));
        assert!(!json!(handshake).to_string().contains("XX"), "{}", json!(handshake));
        let url = "/io/?EIO=4&s=(hidden)&%73=(hidden)&apiKey=(hidden)&id=(hidden)&room=7";
        assert_eq!(handshake.url, url);
        assert_eq!(handshake.headers["referer"], "https://a/?page=2&access_token=(hidden)");
        assert_eq!([&handshake.headers["host"], &handshake.query["room"]], ["a", "7"]);
    }
}
