//! Runs routes for HTTP requests of the application that embeds the node.

use std::error::Error;
use std::sync::Mutex;

use bytes::Bytes;
use http::header::CONTENT_TYPE;
use http::{HeaderMap, Response, StatusCode};
use http_body::Body;
use http_body_util::{BodyExt as _, Full, LengthLimitError, Limited};
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout_at};

use super::Routes;
use super::http_call::{HttpCall, HttpLimits, failure};
use super::request::Request;
use super::route_error::RouteError;
use crate::protocol::socketio::Payload;

impl Routes {
    /// Runs a route for an HTTP request. Returns the response that the route makes with
    /// [`respond`](super::RequestIo::respond).
    ///
    /// The route gets the JSON of the body as its data, or `{}` if there is no body. Its session
    /// is the one in the extensions of the request.
    ///
    /// These responses have the body `{"error": {"message"}}`:
    ///
    /// | Status | Reason |
    /// | --- | --- |
    /// | 400 | the body is not JSON, or was cut off |
    /// | 404 | there is no route with this name |
    /// | 408 | the body did not arrive in time |
    /// | 413 | the body is too long |
    /// | 415 | the content type of the body is not JSON |
    /// | 500, or [`RouteError::status`] | the route failed |
    /// | 504 | the route did not respond in time, or ended without a response |
    ///
    /// The route continues to run after its client has left or got a response.
    pub async fn forward<B>(&self, request: http::Request<B>, route: &str) -> Response<Full<Bytes>>
    where
        B: Body<Data = Bytes, Error: Into<Box<dyn Error + Send + Sync>>>,
    {
        let Some(found) = self.state.router.find(route) else {
            let missing = RouteError::Missing(route.to_owned());
            return failure(missing.status(), &missing.to_string());
        };
        let limits = self.state.limits;
        let deadline = Instant::now() + limits.timeout;
        let (parts, body) = request.into_parts();
        let event = match timeout_at(deadline, read(&parts.headers, body, limits)).await {
            Ok(Ok(event)) => event,
            Ok(Err((status, message))) => return failure(status, message),
            Err(_elapsed) => {
                return failure(StatusCode::REQUEST_TIMEOUT, "the body did not arrive in time");
            }
        };
        let (answer, answered) = oneshot::channel();
        let call = HttpCall { routes: self.clone(), parts, answer: Mutex::new(Some(answer)) };
        let request = Request::of_http(self.state.clone(), route, event, call);
        self.io.cluster().spawn_handler(request.serve(found));
        match timeout_at(deadline, answered).await {
            Ok(Ok(response)) => response,
            // The route has ended and no clone of the request is left, so no response can follow.
            Ok(Err(_dropped)) => {
                failure(StatusCode::GATEWAY_TIMEOUT, "the route ended without a response")
            }
            Err(_elapsed) => {
                failure(StatusCode::GATEWAY_TIMEOUT, "the route did not respond in time")
            }
        }
    }
}

type BodyError = (StatusCode, &'static str);

/// Reads a body, and converts its JSON to the only argument of an event.
async fn read<B>(headers: &HeaderMap, body: B, limits: HttpLimits) -> Result<Payload, BodyError>
where
    B: Body<Data = Bytes, Error: Into<Box<dyn Error + Send + Sync>>>,
{
    let limited = Limited::new(body, limits.max_body_bytes);
    let body = limited.collect().await.map_err(|error| {
        if error.is::<LengthLimitError>() {
            (StatusCode::PAYLOAD_TOO_LARGE, "the body is too long")
        } else {
            (StatusCode::BAD_REQUEST, "the body broke off")
        }
    })?;
    let body = body.to_bytes();
    if body.is_empty() {
        return Ok(Payload::event("", "{}", Vec::new()));
    }
    // Browsers let a page of another origin send other content types without a CORS preflight.
    if !is_json(headers) {
        return Err((StatusCode::UNSUPPORTED_MEDIA_TYPE, "the body should be application/json"));
    }
    one_argument(&body).ok_or((StatusCode::BAD_REQUEST, "the body is not valid JSON"))
}

/// Parses the body with the rules for packets, because a route can forward the data to clients
/// unchanged.
fn one_argument(body: &[u8]) -> Option<Payload> {
    let text = std::str::from_utf8(body).ok()?;
    let event = Payload::parse(format!(r#"["",{text}]"#).into(), Vec::new()).ok()?;
    // The body could be several values with commas between them, which is not JSON.
    (event.args().count() == 1).then_some(event)
}

/// Returns whether the content type is `application/json` or ends in `+json`.
fn is_json(headers: &HeaderMap) -> bool {
    let content_type = headers.get(CONTENT_TYPE).and_then(|value| value.to_str().ok());
    let essence = content_type.and_then(|value| value.split(';').next()).unwrap_or_default();
    let essence = essence.trim().to_ascii_lowercase();
    essence == "application/json"
        || essence.starts_with("application/") && essence.ends_with("+json")
}

#[cfg(test)]
mod tests {
    use super::*;

    async fn body(content_type: &str, body: &'static str) -> Result<String, u16> {
        let mut headers = HeaderMap::new();
        if !content_type.is_empty() {
            headers.insert(CONTENT_TYPE, content_type.parse().unwrap());
        }
        let limits = HttpLimits { max_body_bytes: 20, ..HttpLimits::default() };
        let read = read(&headers, Full::new(Bytes::from_static(body.as_bytes())), limits).await;
        read.map(|event| event.args().text().to_owned()).map_err(|(status, _)| status.as_u16())
    }

    #[tokio::test]
    async fn bodies_are_json_or_refused() {
        assert_eq!(body("application/json", r#"{"a":1}"#).await, Ok(r#"{"a":1}"#.to_owned()));
        assert_eq!(body("Application/problem+json; x=y", "[1]").await, Ok("[1]".to_owned()));
        assert_eq!(body("", "").await, Ok("{}".to_owned()));
        assert_eq!(body("", "{}").await, Err(415));
        assert_eq!(body("text/plain", "{}").await, Err(415));
        assert_eq!(body("application/json", "{").await, Err(400));
        for no_json in ["1,2", " ", "1]", "],[1", "\u{feff}1", "[1,]"] {
            assert_eq!(body("application/json", no_json).await, Err(400), "{no_json:?}");
        }
        let deep = |depth: usize| "[".repeat(depth) + &"]".repeat(depth);
        assert!(one_argument(deep(126).as_bytes()).is_some());
        assert!(one_argument(deep(127).as_bytes()).is_none(), "deeper than any packet");
        assert_eq!(body("application/json", "\"more than twenty bytes\"").await, Err(413));
    }
}
