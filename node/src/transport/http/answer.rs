//! Completes the responses of Engine.IO: compression, headers, and the answers to refused
//! requests.

use std::net::SocketAddr;

use bytes::Bytes;
use http::request::Parts;
use http::{HeaderMap, HeaderValue, Request, Response, StatusCode, header};
use http_body_util::Full;
use tracing::debug;

use super::compression::{ContentEncoding, compress_response};
use super::cookie::header_text;
use crate::metrics;
use crate::protocol::engineio::{CompressionConfig, RequestError, Sid, query_parameter};
use crate::transport::Transport;
use crate::transport::connection::connection_registry::Connections;
use crate::transport::embedding::engine_hooks::{
    ConnectionError, EngineHooks, ErrorContext, Forbidden, head,
};
use crate::transport::polling::Uncompressed;

/// The parts of a request that are needed to complete its response.
pub(crate) struct RequestInfo {
    /// The other end of the stream, which may be a proxy.
    peer: SocketAddr,
    sid: Option<Sid>,
    is_upgrade: bool,
    /// Whether this is the first request of a connection, provided that it is accepted.
    is_initial: bool,
    encoding: Option<ContentEncoding>,
    is_internet_explorer: bool,
    /// Set only if a hook needs it.
    head: Option<Parts>,
}

impl RequestInfo {
    pub(crate) fn new<B>(
        request: &Request<B>,
        peer: SocketAddr,
        is_upgrade: bool,
        hooks: &EngineHooks,
    ) -> Self {
        let query = request.uri().query().unwrap_or_default();
        let agent = request.headers().get(header::USER_AGENT);
        let agent = agent.map(|agent| header_text(agent.as_bytes())).unwrap_or_default();
        let sid = query_parameter(query, "sid");
        Self {
            peer,
            sid: sid.as_deref().and_then(Sid::parse),
            is_upgrade,
            is_initial: sid.is_none_or(|sid| sid.is_empty()),
            encoding: ContentEncoding::choose(request.headers()),
            is_internet_explorer: agent.contains(";MSIE") || agent.contains("Trident/"),
            head: hooks.want_head().then(|| head(request)),
        }
    }
}

impl Transport {
    /// Completes the response to a request that was served.
    pub(in crate::transport) async fn complete(
        mut response: Response<Full<Bytes>>,
        compression: Option<CompressionConfig>,
        info: &RequestInfo,
        hooks: &EngineHooks,
    ) -> Response<Full<Bytes>> {
        match response.status() {
            StatusCode::OK => {}
            StatusCode::SWITCHING_PROTOCOLS => {
                info.edit_headers(&mut response, hooks);
                return response;
            }
            _ => return response,
        }
        if info.is_internet_explorer {
            // Otherwise Internet Explorer may treat packets as a cross-site scripting attack.
            response.headers_mut().insert(header::X_XSS_PROTECTION, HeaderValue::from_static("0"));
        }
        let is_compressible = response.extensions().get::<Uncompressed>().is_none();
        if let (Some(config), Some(encoding)) = (compression, info.encoding)
            && is_compressible
        {
            response = compress_response(config, encoding, response).await;
        }
        info.edit_headers(&mut response, hooks);
        response
    }

    /// Answers a request that cannot be served, and calls the application's hooks.
    pub(in crate::transport) fn refuse(
        &self,
        refused: RefusedRequest,
        info: &RequestInfo,
        hooks: &EngineHooks,
    ) -> Response<Full<Bytes>> {
        let RefusedRequest { code, context, headers } = refused;
        count(code);
        debug!(sid = info.sid.map(display), address = %info.peer, error = %code, "request refused");
        let message = match &context {
            Some(ErrorContext::Forbidden { message }) => message.clone(),
            _ => None,
        };
        if let Some(request) = info.head.clone().filter(|_| hooks.want_errors()) {
            let context =
                context.unwrap_or_else(|| ErrorContext::of(code, &request, &self.connections));
            hooks.call_error_hooks(&ConnectionError {
                request,
                code,
                message: code.to_string(),
                context,
            });
        }
        let message = message.filter(|message| !message.is_empty());
        let mut response = refusal(code, message, info.is_upgrade);
        response.headers_mut().extend(headers);
        response
    }
}

fn count(code: RequestError) {
    let errors = &metrics::PROTOCOL_ERRORS;
    let counter = match code {
        RequestError::UnknownTransport => &errors.unknown_transport,
        RequestError::UnknownSid => &errors.unknown_sid,
        RequestError::BadHandshakeMethod => &errors.bad_handshake_method,
        RequestError::BadRequest => &errors.bad_request,
        RequestError::Forbidden => &errors.forbidden,
        RequestError::UnsupportedProtocolVersion => &errors.unsupported_version,
    };
    counter.add(1);
}

/// Why a request is refused.
pub(crate) struct RefusedRequest {
    code: RequestError,
    /// Details that the request itself does not show.
    context: Option<ErrorContext>,
    /// Additional headers for the response.
    headers: HeaderMap,
}

impl From<RequestError> for RefusedRequest {
    fn from(code: RequestError) -> Self {
        Self { code, context: None, headers: HeaderMap::new() }
    }
}

impl From<Forbidden> for RefusedRequest {
    fn from(forbidden: Forbidden) -> Self {
        let context = ErrorContext::Forbidden { message: forbidden.message };
        Self { code: RequestError::Forbidden, context: Some(context), headers: HeaderMap::new() }
    }
}

impl RefusedRequest {
    pub(crate) fn middleware_failure() -> Self {
        let context = Some(ErrorContext::MiddlewareFailure);
        Self { code: RequestError::BadRequest, context, headers: HeaderMap::new() }
    }

    /// The reason, unless the request itself is invalid.
    pub(crate) fn denial(&self) -> Option<&str> {
        match self.context.as_ref()? {
            ErrorContext::Forbidden { message } => Some(message.as_deref().unwrap_or("Forbidden")),
            ErrorContext::MiddlewareFailure => Some("an Engine.IO middleware has failed"),
            _ => None,
        }
    }

    /// Sets additional headers for the response.
    pub(crate) fn with_headers(self, headers: HeaderMap) -> Self {
        Self { headers, ..self }
    }
}

impl RequestInfo {
    fn edit_headers(&self, response: &mut Response<Full<Bytes>>, hooks: &EngineHooks) {
        if let Some(head) = &self.head {
            hooks.edit(response.headers_mut(), head, self.is_initial);
        }
    }
}

impl ErrorContext {
    /// Finds out from the request why it failed.
    fn of(code: RequestError, request: &Parts, connections: &Connections) -> Self {
        let query = request.uri.query().unwrap_or_default();
        let parameter = |name| query_parameter(query, name).map(|value| value.into_owned());
        let protocol = if parameter("EIO").as_deref() == Some("4") { 4 } else { 3 };
        match code {
            RequestError::UnknownTransport => {
                Self::UnknownTransport { transport: parameter("transport") }
            }
            RequestError::UnknownSid => {
                Self::UnknownSid { sid: parameter("sid").unwrap_or_default() }
            }
            RequestError::BadHandshakeMethod => {
                Self::BadHandshakeMethod { method: request.method.to_string() }
            }
            RequestError::BadRequest => {
                let sid = parameter("sid").filter(|sid| !sid.is_empty());
                let transport = parameter("transport").unwrap_or_default();
                match sid.and_then(|sid| connections.transport_of(&sid)) {
                    None => Self::TransportHandshakeError,
                    Some((previous, _)) if previous.as_str() != transport => {
                        Self::TransportMismatch { transport, previous_transport: previous.as_str() }
                    }
                    Some((_, revision)) => match u8::from(revision) {
                        same if same == protocol => Self::TransportHandshakeError,
                        previous_protocol => Self::ProtocolMismatch { protocol, previous_protocol },
                    },
                }
            }
            RequestError::Forbidden => Self::Forbidden { message: None },
            RequestError::UnsupportedProtocolVersion => Self::UnsupportedProtocol { protocol },
        }
    }
}

/// The official server's response to a refused request: JSON, or plain text if the request asked
/// for a WebSocket.
pub(crate) fn refusal(
    error: RequestError,
    message: Option<String>,
    is_upgrade: bool,
) -> Response<Full<Bytes>> {
    let status = match error {
        RequestError::Forbidden if !is_upgrade => StatusCode::FORBIDDEN,
        _ => StatusCode::BAD_REQUEST,
    };
    let (body, content_type) = match message {
        None if is_upgrade => (error.to_string(), "text/html"),
        None => (error.to_json(), "application/json"),
        Some(message) if is_upgrade => (message, "text/html"),
        Some(message) => {
            let body = serde_json::json!({"code": error as u8, "message": message});
            (body.to_string(), "application/json")
        }
    };
    let mut response = Response::new(Full::from(body));
    *response.status_mut() = status;
    let headers = response.headers_mut();
    headers.insert(header::CONTENT_TYPE, HeaderValue::from_static(content_type));
    if is_upgrade {
        headers.insert(header::CONNECTION, HeaderValue::from_static("close"));
    }
    response
}

/// A response with status 503.
pub(super) fn unavailable(reason: String) -> Response<Full<Bytes>> {
    let mut response = Response::new(Full::from(reason));
    *response.status_mut() = StatusCode::SERVICE_UNAVAILABLE;
    let headers = response.headers_mut();
    headers.insert(header::CONTENT_TYPE, HeaderValue::from_static("text/plain; charset=UTF-8"));
    headers.insert(header::CONNECTION, HeaderValue::from_static("close"));
    response
}

/// Adds headers to a response. The response keeps the headers that it has. Only lists, which are
/// `Vary` and `Set-Cookie`, are extended.
pub(crate) fn add_headers(response: &mut Response<Full<Bytes>>, headers: HeaderMap) {
    let own = response.headers_mut();
    if own.is_empty() {
        *own = headers;
        return;
    }
    for name in headers.keys() {
        let is_list = *name == header::VARY || *name == header::SET_COOKIE;
        if is_list || !own.contains_key(name) {
            for value in headers.get_all(name) {
                own.append(name, value.clone());
            }
        }
    }
}
