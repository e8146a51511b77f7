//! Parses a worker's verdict on an HTTP request: what the application's own server has responded.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use http::{HeaderMap, HeaderName, HeaderValue, Response, StatusCode, header};
use serde::Deserialize;
use serde_json::Value;

use crate::transport::{Admission, Answer, ApplicationResponse, ConnectionOptions, Forbidden};

/// The limit for the headers of a response, and that for its body.
const MAX_BYTES: usize = 64 << 10;

/// These describe the worker's imaginary connection to the client, and not the node's real one.
const CONNECTION_HEADERS: [&str; 8] = [
    "connection",
    "content-length",
    "date",
    "keep-alive",
    "proxy-connection",
    "trailer",
    "transfer-encoding",
    "upgrade",
];

#[derive(Deserialize)]
#[serde(untagged)]
enum Form {
    Allowed(()),
    Forbidden(String),
    Response(Fields),
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Fields {
    keeps_request: bool,
    status: u16,
    headers: Vec<(String, String)>,
    /// In base64.
    body: String,
    options: Value,
    all_namespaces: bool,
}

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum InvalidVerdict {
    #[error("the verdict does not have the form that the worker protocol defines")]
    Malformed,
    #[error("the response has an invalid header")]
    InvalidHeader,
    #[error("the headers or the body of the response exceed 64 KiB")]
    TooLarge,
}

/// Also returns whether the worker keeps the request. `link` is that of the worker.
pub(crate) fn parse_http_verdict(json: &str, link: u64) -> Result<(Answer, bool), InvalidVerdict> {
    let fields = match serde_json::from_str(json).map_err(|_| InvalidVerdict::Malformed)? {
        Form::Allowed(()) => return Ok((Answer::Admitted(Box::default()), false)),
        Form::Forbidden(message) => {
            let message = Some(message).filter(|message| !message.is_empty());
            return Ok((Answer::Forbidden(Forbidden { message }), false));
        }
        Form::Response(fields) => fields,
    };
    let mut headers = headers(&fields.headers)?;
    let options = ConnectionOptions::from_json(&fields.options);
    if fields.keeps_request {
        // The node writes the body.
        headers.remove(header::CONTENT_TYPE);
        headers.remove(header::CONTENT_ENCODING);
        let admission = Admission { headers, options, ..Admission::default() };
        return Ok((Answer::Admitted(Box::new(admission)), true));
    }
    let body = STANDARD.decode(&fields.body).map_err(|_| InvalidVerdict::Malformed)?;
    if body.len() > MAX_BYTES {
        return Err(InvalidVerdict::TooLarge);
    }
    let status = StatusCode::from_u16(fields.status).map_err(|_| InvalidVerdict::Malformed)?;
    let mut response = Response::new(Bytes::from(body));
    // Status 101 means that other code of the application has taken the WebSocket for itself.
    *response.status_mut() =
        if status.is_informational() { StatusCode::BAD_REQUEST } else { status };
    *response.headers_mut() = headers;
    let is_for_all_namespaces = fields.all_namespaces;
    let answer = ApplicationResponse { response, options, is_for_all_namespaces, link };
    Ok((Answer::Responded(Box::new(answer)), false))
}

fn headers(pairs: &[(String, String)]) -> Result<HeaderMap, InvalidVerdict> {
    // Each line also has a colon, a space and a line break. So `HeaderMap` cannot become full.
    if pairs.iter().map(|(name, value)| name.len() + value.len() + 4).sum::<usize>() > MAX_BYTES {
        return Err(InvalidVerdict::TooLarge);
    }
    let mut headers = HeaderMap::with_capacity(pairs.len());
    for (name, value) in pairs {
        let name = HeaderName::from_bytes(name.as_bytes()).ok();
        let latin1: Option<Vec<u8>> = value.chars().map(|it| u8::try_from(it).ok()).collect();
        let value = latin1.and_then(|bytes| HeaderValue::from_bytes(&bytes).ok());
        let (name, value) = name.zip(value).ok_or(InvalidVerdict::InvalidHeader)?;
        if !CONNECTION_HEADERS.contains(&name.as_str())
            && !name.as_str().starts_with("sec-websocket-")
        {
            headers.append(name, value);
        }
    }
    Ok(headers)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn parse(verdict: &Value) -> Result<Answer, InvalidVerdict> {
        parse_http_verdict(&verdict.to_string(), 7).map(|(answer, _)| answer)
    }

    #[test]
    fn admission_keeps_only_the_headers_that_do_not_describe_the_body_or_the_connection() {
        let headers = json!([
            ["Set-Cookie", "a=1"],
            ["set-cookie", "city=München"],
            ["Content-Length", "5"],
            ["Content-Encoding", "gzip"],
            ["Transfer-Encoding", "chunked"],
            ["Sec-WebSocket-Accept", "x"],
        ]);
        let Ok(Answer::Admitted(admission)) =
            parse(&json!({"keeps_request": true, "headers": headers}))
        else {
            panic!("the verdict admits");
        };
        let values: Vec<_> = admission.headers.values().map(HeaderValue::as_bytes).collect();
        assert_eq!(values, [&b"a=1"[..], b"city=M\xfcnchen"]);
    }

    #[test]
    fn refusal_has_its_status_and_the_bytes_of_its_body() {
        for (status, expected) in [(401, 401), (302, 302), (101, 400)] {
            let verdict = json!({"status": status, "body": "/wA=", "later_field": 1});
            let Ok(Answer::Responded(answer)) = parse(&verdict) else { panic!("{verdict}") };
            assert_eq!(answer.response.status(), expected);
            assert_eq!(answer.response.body(), &b"\xff\0"[..]);
        }
    }

    #[test]
    fn invalid_verdict_names_its_fault() {
        let with_header =
            |name: &str, value: &str| json!({"status": 401, "headers": [[name, value]]});
        let many = vec![["a", ""]; 40_000];
        for (verdict, fault) in [
            (json!(7), InvalidVerdict::Malformed),
            (json!({}), InvalidVerdict::Malformed),
            (json!({"status": 401, "body": "?"}), InvalidVerdict::Malformed),
            (with_header("a", "b\r\nc: d"), InvalidVerdict::InvalidHeader),
            (with_header("a b", "c"), InvalidVerdict::InvalidHeader),
            (with_header("a", "€"), InvalidVerdict::InvalidHeader),
            (json!({"status": 401, "headers": many}), InvalidVerdict::TooLarge),
            (json!({"status": 401, "body": "A".repeat(100_000)}), InvalidVerdict::TooLarge),
        ] {
            assert_eq!(parse(&verdict).err(), Some(fault));
        }
    }
}
