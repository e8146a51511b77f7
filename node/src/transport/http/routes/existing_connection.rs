//! Passes a poll, a POST or an upgrade to the task of an existing connection.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::{Method, Request, Response, StatusCode};
use http_body_util::Full;
use tokio::sync::mpsc;
use tokio::time::Instant;

use crate::engineio::{Encoding, RequestError, Sid, TransportKind};
use crate::transport::connection::connection_registry::ConnectionHandle;
use crate::transport::http::body::RequestBody;
use crate::transport::polling::{PollingCommand, empty};
use crate::transport::{Transport, polling, websocket};

/// The delay before the node refuses a request or another WebSocket of a connection that has
/// already upgraded. The refusal takes another path than the packets on the connection's
/// WebSocket, and must not overtake them at a load balancer or another node. Some clients, such as
/// the official test suites, begin to listen on the WebSocket when they get the refusal, and would
/// take an older packet for a new one.
const REFUSAL_DELAY: Duration = Duration::from_millis(100);

impl Transport {
    /// Serves a request of an existing connection.
    pub(super) async fn continue_connection(
        self: Arc<Self>,
        request: Request<RequestBody>,
        is_upgrade: bool,
        sid: Sid,
        transport: TransportKind,
        encoding: Encoding,
    ) -> Result<Response<Full<Bytes>>, RequestError> {
        let ConnectionHandle { commands, outbox } =
            self.connections.get(sid).ok_or(RequestError::UnknownSid)?;
        let is_websocket = transport == TransportKind::WebSocket;
        let is_same_revision = encoding.revision() == outbox.revision();
        if !is_same_revision || is_upgrade != is_websocket {
            return Err(RequestError::BadRequest);
        }
        if is_upgrade {
            return self.upgrade(sid, request, encoding, commands).await;
        }
        let response = match (commands, request.method()) {
            (None, _) => None,
            (Some(commands), &Method::GET) => polling::serve_poll(&commands).await,
            (Some(commands), &Method::POST) => {
                let (head, body) = request.into_parts();
                let revision = outbox.revision();
                polling::serve_post(&commands, &head.headers, body, revision, &self.config).await
            }
            // The official server responds to other methods with this status.
            (Some(_), _) => Some(empty(StatusCode::INTERNAL_SERVER_ERROR)),
        };
        if let Some(response) = response {
            return Ok(response);
        }
        // The connection has ended, or it has upgraded, perhaps while this request waited.
        if self.connections.get(sid).is_none() {
            return Err(RequestError::UnknownSid);
        }
        tokio::time::sleep(REFUSAL_DELAY).await;
        Err(RequestError::BadRequest)
    }

    /// Passes a WebSocket to a polling connection. If the connection does not want it, the
    /// WebSocket is accepted and then closed, as with the official server.
    ///
    /// The connection is told before the client gets its response, because the client's next
    /// request may take another path.
    async fn upgrade(
        self: Arc<Self>,
        sid: Sid,
        request: Request<RequestBody>,
        encoding: Encoding,
        commands: Option<mpsc::Sender<PollingCommand>>,
    ) -> Result<Response<Full<Bytes>>, RequestError> {
        let response = websocket::accept(&request).ok_or(RequestError::BadRequest)?;
        let probe_sender = match commands {
            Some(commands) => polling::announce(&commands).await,
            None => None,
        };
        let transport = Arc::clone(&self);
        self.tasks.spawn(async move {
            let upgraded = transport.upgraded(sid, request, encoding).await;
            let Some((websocket, read_ahead)) = upgraded else { return };
            let opened = (Box::new(websocket), read_ahead);
            let unwanted = match probe_sender {
                Some(probe_sender) => probe_sender.send(opened).err(),
                None => Some(opened),
            };
            if let Some((websocket, _)) = unwanted {
                let phases = &transport.connections.phases;
                phases.until_draining(tokio::time::sleep(REFUSAL_DELAY)).await;
                let flush_by = Instant::now() + transport.config.ping_timeout;
                phases.until_cut_off(websocket.close(None, flush_by)).await;
            }
        });
        Ok(response)
    }
}
