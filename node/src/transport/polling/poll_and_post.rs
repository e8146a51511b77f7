//! Serves a GET or a POST in the task of its HTTP request, by a command to the connection's task.

use bytes::Bytes;
use http::{HeaderMap, HeaderValue, Response, StatusCode, header};
use http_body_util::{BodyExt, Full};
use tokio::sync::{mpsc, oneshot};

use super::{PacketsBody, PollAnswer, PollingCommand, Post, PostAnswer, ProbeSender, Uncompressed};
use crate::metrics;
use crate::protocol::engineio::v3::{Form, Piece};
use crate::protocol::engineio::{CloseCause, Encoding, EngineConfig, RequestError, Revision, v3};
use crate::transport::http::body::RequestBody;

/// A body that holds only the open packet.
pub(crate) fn open_body(open: String, encoding: Encoding) -> Vec<u8> {
    if encoding.revision() == Revision::V4 {
        return open.into_bytes();
    }
    let mut body = Vec::with_capacity(open.len() + 4);
    v3::append(Piece::Text(open.as_bytes()), Form::Text, &mut body);
    body
}

/// Answers a GET once there are packets. Returns `None` if the connection does not use polling any
/// more.
pub(crate) async fn serve_poll(
    commands: &mpsc::Sender<PollingCommand>,
) -> Option<Response<Full<Bytes>>> {
    let (answer, answered) = oneshot::channel();
    commands.send(PollingCommand::Poll(answer)).await.ok()?;
    Some(match answered.await.ok()? {
        PollAnswer::Packets(PacketsBody { bytes, is_compressible }) => {
            let mut response = packets_response(bytes);
            if !is_compressible {
                response.extensions_mut().insert(Uncompressed);
            }
            response
        }
        PollAnswer::Overlap => empty(StatusCode::BAD_REQUEST),
        // The answer that any later poll gets. A 5xx would count against the node at a balancer.
        PollAnswer::Ended => {
            let mut response = Response::new(Full::from(RequestError::UnknownSid.to_json()));
            *response.status_mut() = StatusCode::BAD_REQUEST;
            response.headers_mut().insert(header::CONTENT_TYPE, JSON);
            response
        }
    })
}

/// Announces a WebSocket to its connection. Returns `None` if the connection does not want it.
pub(crate) async fn announce(commands: &mpsc::Sender<PollingCommand>) -> Option<ProbeSender> {
    let (answer, answered) = oneshot::channel();
    commands.send(PollingCommand::WebSocket(answer)).await.ok()?;
    answered.await.ok()
}

/// A response whose body is one or more packets.
pub(crate) fn packets_response(body: impl Into<Bytes>) -> Response<Full<Bytes>> {
    let body = body.into();
    // Only the binary format of revision 3 begins with a byte that is not text.
    let is_bytes = body.first().is_some_and(|byte| *byte <= 1);
    let content_type = if is_bytes { OCTET_STREAM } else { TEXT_PLAIN };
    let mut response = Response::new(Full::new(body));
    response.headers_mut().insert(header::CONTENT_TYPE, content_type);
    response.headers_mut().insert(header::CACHE_CONTROL, NO_STORE);
    response
}

const TEXT_PLAIN: HeaderValue = HeaderValue::from_static("text/plain; charset=UTF-8");
const OCTET_STREAM: HeaderValue = HeaderValue::from_static("application/octet-stream");
const TEXT_HTML: HeaderValue = HeaderValue::from_static("text/html");
const JSON: HeaderValue = HeaderValue::from_static("application/json");
const NO_STORE: HeaderValue = HeaderValue::from_static("no-store");

pub(crate) fn empty(status: StatusCode) -> Response<Full<Bytes>> {
    let mut response = Response::new(Full::default());
    *response.status_mut() = status;
    response
}

/// Passes the packets of a POST to the connection. Returns `None` if the connection does not use
/// polling any more.
pub(crate) async fn serve_post(
    commands: &mpsc::Sender<PollingCommand>,
    headers: &HeaderMap,
    body: RequestBody,
    revision: Revision,
    config: &EngineConfig,
) -> Option<Response<Full<Bytes>>> {
    let (body_sender, body_receiver) = oneshot::channel();
    let (answer, answered) = oneshot::channel();
    commands.send(PollingCommand::Post(Post { body: body_receiver, answer })).await.ok()?;
    match receive_body(headers, body, revision, config).await {
        Ok(body) => {
            metrics::RECEIVED_BYTES.add(body.len() as u64);
            let _ = body_sender.send(Ok(body));
        }
        Err((status, cause)) => {
            let _ = body_sender.send(Err(cause));
            return Some(empty(status));
        }
    }
    Some(match answered.await.ok()? {
        PostAnswer::Taken => post_response(),
        PostAnswer::Refused => empty(StatusCode::BAD_REQUEST),
    })
}

/// Reads the body of a POST within the limits. An error has the status of the response, and ends
/// the connection.
async fn receive_body(
    headers: &HeaderMap,
    body: RequestBody,
    revision: Revision,
    config: &EngineConfig,
) -> Result<Bytes, (StatusCode, CloseCause)> {
    // In revision 4, binary data is sent as base64 text (Engine.IO v4, "Payload").
    let is_bytes = headers.get(header::CONTENT_TYPE).is_some_and(|kind| kind == OCTET_STREAM);
    if is_bytes && revision == Revision::V4 {
        metrics::PROTOCOL_ERRORS.packet.add(1);
        return Err((StatusCode::BAD_REQUEST, CloseCause::BinaryPost));
    }
    // A slower client would miss its heartbeat anyway.
    let timeout = config.ping_interval + config.ping_timeout;
    match tokio::time::timeout(timeout, read_body(headers, body, config.max_payload_bytes)).await {
        Ok(Ok(body)) => Ok(body),
        Ok(Err(BodyError::TooLong)) => {
            metrics::PROTOCOL_ERRORS.too_long.add(1);
            metrics::DROPS_EVENT_REFUSED.add(1);
            Err((StatusCode::PAYLOAD_TOO_LARGE, CloseCause::PostTooLong))
        }
        Ok(Err(BodyError::Lost)) => Err((StatusCode::BAD_REQUEST, CloseCause::PostAborted)),
        Err(_elapsed) => {
            metrics::PROTOCOL_ERRORS.slow_request.add(1);
            Err((StatusCode::REQUEST_TIMEOUT, CloseCause::PostTooSlow))
        }
    }
}

/// The official server's response to a POST. With other content types, some browsers offer a
/// download.
fn post_response() -> Response<Full<Bytes>> {
    let mut response = Response::new(Full::from("ok"));
    response.headers_mut().insert(header::CONTENT_TYPE, TEXT_HTML);
    response.headers_mut().insert(header::CACHE_CONTROL, NO_STORE);
    response
}

enum BodyError {
    TooLong,
    Lost,
}

async fn read_body(
    headers: &HeaderMap,
    mut body: RequestBody,
    max_bytes: usize,
) -> Result<Bytes, BodyError> {
    let announced = headers.get(header::CONTENT_LENGTH).and_then(|len| len.to_str().ok());
    if announced.and_then(|len| len.parse::<usize>().ok()).is_some_and(|len| len > max_bytes) {
        discard(body, max_bytes).await;
        return Err(BodyError::TooLong);
    }
    let mut bytes = Vec::new();
    while let Some(frame) = body.frame().await {
        let frame = frame.map_err(|_| BodyError::Lost)?;
        let Ok(data) = frame.into_data() else { continue };
        if bytes.len() + data.len() > max_bytes {
            discard(body, max_bytes).await;
            return Err(BodyError::TooLong);
        }
        bytes.extend_from_slice(&data);
    }
    Ok(bytes.into())
}

/// Reads and drops about `max_bytes` more of the body. A client may not see the response if the
/// server closes the stream while the client still sends.
async fn discard(mut body: RequestBody, max_bytes: usize) {
    let mut discarded = 0;
    while let Some(Ok(frame)) = body.frame().await
        && discarded <= max_bytes
    {
        discarded += frame.data_ref().map_or(0, Bytes::len);
    }
}
