//! An HTTP request as a route sees it: its limits, its path parameters and its response.

use std::sync::Mutex;
use std::time::Duration;

use bytes::Bytes;
use http::header::{CONTENT_TYPE, HeaderValue};
use http::request::Parts;
use http::{Response, StatusCode};
use http_body_util::Full;
use tokio::sync::oneshot;

use super::Routes;
use super::route_error::{ErrorBody, RouteError};
use crate::protocol::socketio::Payload;
use crate::util::lock::Lock as _;

/// Limits for requests that come by HTTP.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HttpLimits {
    /// The time until the request is answered, counted from its arrival. If the body is not
    /// complete by then, the status is 408. If the route has not responded by then, the status is
    /// 504.
    pub timeout: Duration,
    /// The maximum length of a body. A longer one is answered with 413.
    pub max_body_bytes: usize,
}

impl Default for HttpLimits {
    /// 30 seconds, and 1,000,000 bytes, which is also the default limit for packets of Socket.IO.
    fn default() -> Self {
        Self { timeout: Duration::from_secs(30), max_body_bytes: 1_000_000 }
    }
}

/// The named parts of the path of an HTTP request. A [`ForwardLayer`](super::ForwardLayer) puts
/// them into the extensions of the request. Do the same before you call [`Routes::forward`], if
/// the route needs them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Params(Vec<(String, String)>);

impl Params {
    pub fn get(&self, name: &str) -> Option<&str> {
        self.0.iter().find_map(|(known, value)| (known == name).then_some(&**value))
    }
}

impl<K: Into<String>, V: Into<String>> FromIterator<(K, V)> for Params {
    fn from_iter<I: IntoIterator<Item = (K, V)>>(params: I) -> Self {
        Self(params.into_iter().map(|(name, value)| (name.into(), value.into())).collect())
    }
}

impl From<&matchit::Params<'_, '_>> for Params {
    fn from(params: &matchit::Params<'_, '_>) -> Self {
        params.iter().map(|(name, value)| (name, decode_part(value))).collect()
    }
}

/// Decodes the percent-encoding of a part of a path. Returns the part unchanged if the result is
/// not UTF-8.
pub(super) fn decode_part(part: &str) -> String {
    let decoded = percent_encoding::percent_decode_str(part).decode_utf8();
    decoded.map_or_else(|_| part.to_owned(), |decoded| decoded.into_owned())
}

/// An HTTP request for which a route runs, and the channel for its response.
pub(super) struct HttpCall {
    pub(super) routes: Routes,
    pub(super) parts: Parts,
    /// `None` after the request has been answered.
    pub(super) answer: Mutex<Option<oneshot::Sender<JsonResponse>>>,
}

impl HttpCall {
    /// Answers the request like `res.json` of Express 3.
    pub(super) fn respond(&self, args: &Payload) -> Result<(), RouteError> {
        let response = json_response(args)?;
        self.answer(response);
        Ok(())
    }

    pub(super) fn fail(&self, status: StatusCode, message: &str) {
        self.answer(failure(status, message));
    }

    /// Sends the response. Does nothing if there was an earlier one, or if the client has left.
    fn answer(&self, answer: JsonResponse) {
        let waiting = self.answer.locked_despite_panics().take();
        if let Some(waiting) = waiting {
            let _ = waiting.send(answer);
        }
    }
}

type JsonResponse = Response<Full<Bytes>>;

/// Converts the arguments of `respond` to a response:
///
/// | Arguments | Response |
/// | --- | --- |
/// | none | `null` |
/// | one | the argument |
/// | two | body and status if the second is a number, otherwise status and body |
/// | more | the first argument; the others are ignored |
fn json_response(args: &Payload) -> Result<JsonResponse, RouteError> {
    if !args.attachments.is_empty() {
        return Err(RouteError::Response);
    }
    let elements: Vec<&str> = args.elements().collect();
    match elements[..] {
        [body, status] if status.parse::<f64>().is_ok() => Ok(answer(code(status)?, body)),
        [status, body] => Ok(answer(code(status)?, body)),
        [] => Ok(answer(StatusCode::OK, "null")),
        [body, ..] => Ok(answer(StatusCode::OK, body)),
    }
}

/// Parses a status. Refuses the informational ones (1xx), which only the HTTP server can send.
fn code(status: &str) -> Result<StatusCode, RouteError> {
    let code = status.parse().ok().and_then(|code: u16| StatusCode::from_u16(code).ok());
    code.filter(|code| !code.is_informational()).ok_or(RouteError::Response)
}

pub(super) fn failure(status: StatusCode, message: &str) -> JsonResponse {
    answer(status, &serde_json::to_string(&ErrorBody::new(message)).expect("text is JSON"))
}

fn answer(status: StatusCode, json: &str) -> JsonResponse {
    let is_bodiless = [StatusCode::NO_CONTENT, StatusCode::RESET_CONTENT, StatusCode::NOT_MODIFIED]
        .contains(&status);
    let body = if is_bodiless { Bytes::new() } else { Bytes::copy_from_slice(json.as_bytes()) };
    let mut response = Response::new(Full::new(body));
    *response.status_mut() = status;
    if !is_bodiless {
        let json = HeaderValue::from_static("application/json; charset=utf-8");
        response.headers_mut().insert(CONTENT_TYPE, json);
    }
    response
}

#[cfg(test)]
mod tests {
    use http_body_util::BodyExt as _;
    use serde_json::json;

    use super::*;
    use crate::protocol::socketio::{Binary, to_payload};

    async fn response(args: impl serde::Serialize) -> Result<(u16, String), RouteError> {
        let response = json_response(&to_payload(None, &args).unwrap())?;
        let status = response.status().as_u16();
        let body = response.into_body().collect().await.unwrap().to_bytes();
        Ok((status, String::from_utf8(body.to_vec()).unwrap()))
    }

    #[tokio::test]
    async fn responses_are_those_of_express_3() {
        assert_eq!(response(json!({"a": 1})).await.unwrap(), (200, r#"{"a":1}"#.to_owned()));
        assert_eq!(response(()).await.unwrap(), (200, "null".to_owned()));
        assert_eq!(response((201, "made")).await.unwrap(), (201, r#""made""#.to_owned()));
        assert_eq!(response(("made", 201)).await.unwrap(), (201, r#""made""#.to_owned()));
        assert_eq!(response((7, 404)).await.unwrap(), (404, "7".to_owned()));
        assert_eq!(response((1, 2, 3)).await.unwrap(), (200, "1".to_owned()));
        assert_eq!(response((204, "")).await.unwrap(), (204, String::new()));
    }

    #[tokio::test]
    async fn arguments_that_make_no_response_are_an_error() {
        assert!(response(("a", "b")).await.is_err());
        assert!(response((99, "b")).await.is_err());
        assert!(response((101, "b")).await.is_err());
        assert!(response((20.5, "b")).await.is_err());
        assert!(response((Binary(Bytes::from_static(b"x")),)).await.is_err());
    }
}
