//! Opens a connection: checks the handshake, creates the handler and starts the task.

use std::net::SocketAddr;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::{HeaderMap, Request, Response, StatusCode, header};
use http_body_util::Full;
use tokio::sync::mpsc;
use tracing::error;

use super::admission::{refuse_for_now, refuse_rate_limited};
use crate::adapter::{Encoded, Outbox};
use crate::engineio::{Encoding, RequestError, Sid, TransportKind, open_packet};
use crate::transport::connection::ConnectionTask;
use crate::transport::connection::connection_registry::{ConnectionHandle, RegistryGuard};
use crate::transport::connection_handler::{ConnectionHandler, Denied, Handshake};
use crate::transport::embedding::engine_hooks::{EngineHooks, head};
use crate::transport::http::answer::{RefusedRequest, add_headers};
use crate::transport::http::body::RequestBody;
use crate::transport::http::cookie::set_cookie;
use crate::transport::polling::{Polling, PollingCommand, empty};
use crate::transport::websocket::WebSocket;
use crate::transport::{Transport, connection, polling, websocket};
use crate::{metrics, random};

/// The delay between the response to a WebSocket handshake and the open packet. Some clients, such
/// as those of the official test suites, begin to listen only after the handshake. They lose a
/// packet that arrives in the same read, and an open packet without delay nearly always does. The
/// official server sends it a moment later.
const OPEN_DELAY: Duration = Duration::from_millis(1);

impl Transport {
    /// Opens a connection, if the limits and the application allow it.
    pub(super) async fn open(
        self: Arc<Self>,
        mut request: Request<RequestBody>,
        transport: TransportKind,
        encoding: Encoding,
        address: SocketAddr,
        hooks: &EngineHooks,
    ) -> Result<Response<Full<Bytes>>, RefusedRequest> {
        if let Err(refusal) = self.acceptor.ready() {
            return Ok(refuse_for_now(refusal));
        }
        if let Err(exceeded) = self.check_connection_rate(&request, address) {
            return refuse_rate_limited(exceeded);
        }
        if let Some(check) = &hooks.check_handshake {
            let mut copy = Request::from_parts(head(&request), ());
            let extensions = check(self.handshake(self.new_sid(), &mut copy, address)).await?;
            request.extensions_mut().extend(extensions);
        }
        let mut headers = HeaderMap::new();
        if self.acceptor.checks_handshakes() {
            match self.acceptor.admit(head(&request)).await {
                Ok(admitted) => {
                    request.extensions_mut().extend(admitted.extensions);
                    headers = admitted.headers;
                }
                Err(Denied::Forbidden(forbidden, headers)) => {
                    return Err(RefusedRequest::from(forbidden).with_headers(headers));
                }
                Err(Denied::ForNow(refusal)) => return Ok(refuse_for_now(refusal)),
            }
        }
        let mut response = match transport {
            TransportKind::Polling => self.open_polling(request, encoding, address),
            TransportKind::WebSocket => self.open_websocket(request, encoding, address)?,
        };
        add_headers(&mut response, headers);
        Ok(response)
    }

    /// Opens a polling connection. The response is the open packet.
    fn open_polling(
        &self,
        mut request: Request<RequestBody>,
        encoding: Encoding,
        address: SocketAddr,
    ) -> Response<Full<Bytes>> {
        let sid = self.new_sid();
        let handshake = Arc::new(self.handshake(sid, &mut request, address));
        let Some((handler, outbox)) = self.create_handler(handshake, encoding) else {
            return empty(StatusCode::INTERNAL_SERVER_ERROR);
        };
        let (commands, receiver) = mpsc::channel(polling::MAX_QUEUED_COMMANDS);
        let registration = self.register(sid, &outbox, Some(commands));
        let transport =
            connection::ActiveTransport::Polling(Box::new(Polling::new(receiver, encoding)));
        self.spawn_task(transport, handler, outbox, registration, Bytes::new());
        let open = open_packet(sid, TransportKind::Polling, &self.config);
        metrics::PACKETS_SENT.add(1);
        let mut response = polling::packets_response(polling::open_body(open, encoding));
        if let Some(cookie) = &self.config.cookie {
            response.headers_mut().insert(header::SET_COOKIE, set_cookie(cookie, sid));
        }
        response
    }

    /// Opens a connection that uses a WebSocket.
    fn open_websocket(
        self: &Arc<Self>,
        mut request: Request<RequestBody>,
        encoding: Encoding,
        address: SocketAddr,
    ) -> Result<Response<Full<Bytes>>, RequestError> {
        let response = websocket::accept(&request).ok_or(RequestError::BadRequest)?;
        let sid = self.new_sid();
        let handshake = Arc::new(self.handshake(sid, &mut request, address));
        let transport = Arc::clone(self);
        self.tasks.spawn(async move {
            let upgraded = transport.upgraded(sid, request, encoding).await;
            let Some((websocket, read_ahead)) = upgraded else { return };
            tokio::time::sleep(OPEN_DELAY).await;
            transport.start_websocket(sid, handshake, websocket, read_ahead);
        });
        Ok(response)
    }

    fn start_websocket(
        &self,
        sid: Sid,
        handshake: Arc<Handshake>,
        mut websocket: WebSocket,
        read_ahead: Bytes,
    ) {
        let Some((handler, outbox)) = self.create_handler(handshake, websocket.encoding()) else {
            return websocket.abort();
        };
        let open = open_packet(sid, TransportKind::WebSocket, &self.config);
        websocket.writer.pending.push_back(Encoded::engine_text(&open));
        let registration = self.register(sid, &outbox, None);
        let transport = connection::ActiveTransport::WebSocket(websocket);
        self.spawn_task(transport, handler, outbox, registration, read_ahead);
    }

    fn new_sid(&self) -> Sid {
        let mut bytes = [0; Sid::RANDOM_BYTES];
        random::fill(&mut bytes);
        Sid::new(self.node, bytes)
    }

    /// Creates the handler and the outbox of a connection. Returns `None` if that panicked, which
    /// ends only this connection.
    fn create_handler(
        &self,
        handshake: Arc<Handshake>,
        encoding: Encoding,
    ) -> Option<(Box<dyn ConnectionHandler>, Arc<Outbox>)> {
        let outbox = Arc::new(Outbox::for_revision(encoding.revision(), self.limits));
        let create = || {
            let handler = self.acceptor.accept(Arc::clone(&handshake), Arc::clone(&outbox));
            self.engine.hooks().call_connection_hooks(&handshake);
            handler
        };
        match catch_unwind(AssertUnwindSafe(create)) {
            Ok(handler) => Some((handler, outbox)),
            Err(_panic) => {
                error!(sid = %handshake.sid, "application panicked while accepting a connection");
                None
            }
        }
    }

    fn register(
        &self,
        sid: Sid,
        outbox: &Arc<Outbox>,
        commands: Option<mpsc::Sender<PollingCommand>>,
    ) -> RegistryGuard {
        let handle = ConnectionHandle { outbox: Arc::clone(outbox), commands };
        let registration = self.connections.register(sid, handle);
        // The other connections may have been asked to end before this one was registered.
        if self.connections.phases.is_draining() {
            outbox.end_when_answered();
        }
        registration
    }

    /// Starts the task that owns the connection. This is a new task, so that no memory of the
    /// request remains in use.
    fn spawn_task(
        &self,
        transport: connection::ActiveTransport,
        handler: Box<dyn ConnectionHandler>,
        outbox: Arc<Outbox>,
        registration: RegistryGuard,
        read_ahead: Bytes,
    ) {
        let config = Arc::clone(&self.config);
        let tasks = self.tasks.clone();
        let task = ConnectionTask::new(transport, handler, outbox, registration, config, tasks);
        self.tasks.spawn(Box::new(task).run(read_ahead));
    }
}
