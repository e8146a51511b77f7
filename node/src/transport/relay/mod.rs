//! Relays requests to the node that owns the connection.
//!
//! This node passes on HTTP requests and the bytes of WebSockets, and does not parse the packets
//! in them. The owner serves the relayed stream like one of its own, with the same timeouts,
//! limits, errors and headers.
//!
//! 1. The sid of a request names the owner. A request is not relayed if it has no sid, if this
//!    node is the owner, or if another node has relayed it already.
//! 2. This node opens a tunnel to the owner (`peers/tunnels.rs`): one gRPC call for each
//!    request, on an HTTP/2 connection beside the link between the nodes. If the owner does not
//!    answer before it is declared dead, this node answers as for an unknown sid. If this node is
//!    cut off itself, it answers 503 instead.
//! 3. This node speaks HTTP/1.1 through the tunnel, as a client would.
//! 4. After the handshake of a WebSocket, `splice.rs` passes bytes on in both directions. Bytes
//!    that a slow client does not read fill the flow-control window of the gRPC call, then the
//!    outbox at the owner, which may disconnect the client.
//!
//! When this node stops, it tells the owners through the tunnels. An owner then answers the open
//! poll, so that the next poll comes through another node, and ends the connections of relayed
//! WebSockets.

mod splice;

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::{BoxFuture, Fuse, FusedFuture};
use http::{Method, Request, Response, StatusCode, Version, header};
use http_body_util::{BodyExt, Full};
use hyper::client::conn::http1;
use hyper::upgrade::{OnUpgrade, Upgraded};
use hyper_util::rt::TokioIo;
use tracing::debug;

use super::connection::connection_registry::ConnectionHandle;
use super::http::body::RequestBody;
use super::http::stream::{HttpStream, Stream, StreamSource};
use super::polling::PollingCommand;
use super::shutdown::{STEP, end_relayed};
use super::{Transport, websocket};
use crate::adapter::peers::{Accepted, OpenError, StopNotifier, Tunnel, Tunnels};
use crate::metrics;
use crate::metrics::Counter;
use crate::protocol::engineio;
use crate::protocol::engineio::{EngineConfig, Sid, TransportKind};
use splice::Splice;

/// The result of the attempt to relay a request.
pub(super) enum Relayed {
    Answered(Response<Full<Bytes>>),
    /// This node must answer the request. Either it owns the connection, or the owner cannot be
    /// reached. In that case the answer is the one for an unknown sid, because this node does not
    /// know the connection either.
    AnswerHere(Request<RequestBody>),
    /// This node cannot reach the owner, but another node may. The owner has not got the request,
    /// so a load balancer can safely repeat even a POST.
    CutOff,
    /// The owner was lost, or this node stopped, before the answer came. The owner may have
    /// handled the request.
    Unanswered,
}

/// Marks a request that another node has relayed.
#[derive(Clone, Copy)]
pub(super) struct RelayedByNode;

/// How long requests for other nodes' connections wait on a node that has just started and does
/// not know the other nodes yet.
const PEERS_KNOWN_TIMEOUT: Duration = Duration::from_secs(5);

/// How long relayed streams may continue once this node stops.
const LEAVE_TIMEOUT: Duration = Duration::from_secs(5);

/// Why the owner has not answered a request.
#[derive(Debug, thiserror::Error)]
enum ExchangeError {
    #[error(transparent)]
    Tunnel(#[from] hyper::Error),
    #[error("this node is stopping")]
    Stopping,
}

/// The future that drives the HTTP connection to the owner.
type ConnectionDriver = Fuse<BoxFuture<'static, hyper::Result<()>>>;

impl Transport {
    /// The number of requests and WebSockets that are relayed now, by this node or to it.
    pub(crate) fn relayed_count(&self) -> usize {
        self.tunnels.get().map_or(0, |tunnels| tunnels.opened() + tunnels.accepted())
    }

    /// Relays a request if another node owns its connection.
    pub(super) async fn relay(
        self: &Arc<Self>,
        request: Request<RequestBody>,
        address: SocketAddr,
    ) -> Relayed {
        let Some((tunnels, sid)) = self.remote_owner(&request) else {
            return Relayed::AnswerHere(request);
        };
        if self.acceptor.has_given_up(sid.owner()) {
            debug!(%sid, "request not relayed, because this node is cut off");
            metrics::RELAY_FAILURES.unreachable.add(1);
            return Relayed::CutOff;
        }
        // A load balancer may send requests to a node that has just started. If this node did not
        // wait, clients would lose their connections to other nodes.
        let peers_known = tokio::time::timeout(PEERS_KNOWN_TIMEOUT, tunnels.peers_known());
        let _ = self.stop_accepting.run_until_cancelled(peers_known).await;
        let is_upgrade = websocket::is_upgrade(request.headers());
        let answered = answered_counter(request.method(), is_upgrade);
        let tunnel = match tunnels.open(sid, address).await {
            Ok(tunnel) => tunnel,
            Err(error) => {
                debug!(%sid, %error, "request not relayed");
                match error {
                    OpenError::UnknownOwner => metrics::RELAY_FAILURES.unknown_owner.add(1),
                    OpenError::Unreachable(_) => metrics::RELAY_FAILURES.unreachable.add(1),
                }
                if self.acceptor.is_cut_off().await {
                    return Relayed::CutOff;
                }
                return Relayed::AnswerHere(request);
            }
        };
        match self.ask_owner(tunnel, request, sid).await {
            Ok(response) => {
                answered.add(1);
                Relayed::Answered(response)
            }
            Err(ExchangeError::Stopping) => {
                debug!(%sid, "relayed request cut off by the shutdown");
                Relayed::Unanswered
            }
            Err(ExchangeError::Tunnel(error)) => {
                debug!(%sid, %error, "a connection's owner was lost during a request");
                metrics::RELAY_FAILURES.lost.add(1);
                Relayed::Unanswered
            }
        }
    }

    /// Returns the sid and the tunnels if another node owns the connection.
    fn remote_owner(&self, request: &Request<RequestBody>) -> Option<(&Tunnels, Sid)> {
        let tunnels = self.tunnels.get()?;
        let sid = engineio::Request::sid(request.uri().query()?)?;
        let is_relayed = request.extensions().get::<RelayedByNode>().is_some();
        (sid.owner() != self.node && !is_relayed).then_some((tunnels, sid))
    }

    /// Sends the request to the owner, as a client would. If this future is dropped, the owner
    /// sees that the client has gone away.
    async fn ask_owner(
        self: &Arc<Self>,
        tunnel: Tunnel,
        mut request: Request<RequestBody>,
        sid: Sid,
    ) -> Result<Response<Full<Bytes>>, ExchangeError> {
        let stop_notifier = tunnel.stop_notifier();
        let client = hyper::upgrade::on(&mut request);
        // A load balancer may speak HTTP/1.0. The owner's answer is the same.
        *request.version_mut() = Version::HTTP_11;
        let (mut sender, connection) = http1::handshake(TokioIo::new(tunnel)).await?;
        let mut connection: ConnectionDriver = connection.with_upgrades().boxed().fuse();
        let answer = async {
            let response = sender.send_request(request).await?;
            if response.status() == StatusCode::SWITCHING_PROTOCOLS {
                return Ok((response.map(|_body| Full::default()), true));
            }
            let (head, body) = response.into_parts();
            let body = body.collect().await?.to_bytes();
            Ok::<_, ExchangeError>((Response::from_parts(head, Full::new(body)), false))
        };
        let mut answer = std::pin::pin!(answer);
        let (mut response, is_upgrade) = tokio::select! {
            answer = &mut answer => answer?,
            ended = &mut connection => {
                ended?;
                answer.await?
            }
            () = self.until_request_ends(&stop_notifier) => return Err(ExchangeError::Stopping),
        };
        // The transfer encoding is valid for one hop only.
        response.headers_mut().remove(header::TRANSFER_ENCODING);
        if is_upgrade {
            let owner = hyper::upgrade::on(&mut response);
            self.tasks.spawn(Arc::clone(self).splice(
                sid,
                client,
                owner,
                connection,
                stop_notifier,
            ));
        }
        Ok(response)
    }

    /// Relays a WebSocket until it ends. Begins when the client has the response to its handshake.
    async fn splice(
        self: Arc<Self>,
        sid: Sid,
        client: OnUpgrade,
        owner: OnUpgrade,
        connection: ConnectionDriver,
        stop_notifier: StopNotifier,
    ) {
        if !connection.is_terminated()
            && let Err(error) = connection.await
        {
            return debug!(%sid, %error, "a connection's owner was lost during an upgrade");
        }
        let (client, owner) = match tokio::try_join!(client, owner) {
            Ok(upgraded) => upgraded,
            Err(error) => return debug!(%sid, %error, "client went away during an upgrade"),
        };
        let (stream, from_client) = websocket::into_stream(client);
        let (tunnel, from_owner) = into_tunnel(owner);
        // The owner must be the first to give up on a client that does not read, because it
        // reports the reason. It does so when a pong is missing, at the latest.
        let EngineConfig { ping_interval, ping_timeout, .. } = *self.config;
        let stream = HttpStream::new(stream, ping_interval + 2 * ping_timeout);
        let splice = Splice::new(stream, from_client, tunnel, from_owner);
        tokio::select! {
            ended = splice.run() => {
                if let Err(error) = ended {
                    debug!(%sid, %error, "a relayed websocket failed");
                }
            }
            () = self.until_websocket_ends(&stop_notifier) => debug!(%sid, "relayed websocket cut off by the shutdown"),
        }
    }

    /// Waits until this node stops, and then ends a relayed request.
    async fn until_request_ends(&self, stop_notifier: &StopNotifier) {
        self.stop_accepting.cancelled().await;
        self.end_relay(stop_notifier).await;
    }

    /// Waits until the client of a relayed WebSocket has to leave, and then ends the WebSocket.
    async fn until_websocket_ends(&self, stop_notifier: &StopNotifier) {
        self.connections.phases.until_relayed_client_must_leave().await;
        self.end_relay(stop_notifier).await;
    }

    /// Asks the owner to end the relayed stream. Resolves after [`LEAVE_TIMEOUT`], or at the
    /// cut-off.
    async fn end_relay(&self, stop_notifier: &StopNotifier) {
        let left = async {
            stop_notifier.announce_stop().await;
            std::future::pending::<()>().await;
        };
        let left = tokio::time::timeout(LEAVE_TIMEOUT, left);
        self.connections.phases.until_cut_off(left).await;
    }
}

/// Serves the streams that other nodes relay to this node, which owns their connections.
impl Transport {
    /// Begins to relay requests to the owners of their connections, and to serve the requests that
    /// other nodes relay.
    pub(crate) fn relay_through(self: &Arc<Self>, tunnels: Tunnels) {
        if self.tunnels.set(tunnels.clone()).is_ok() {
            self.tasks.spawn(Arc::clone(self).serve_tunnels(tunnels));
        }
    }

    async fn serve_tunnels(self: Arc<Self>, tunnels: Tunnels) {
        while let Some(Some(accepted)) =
            self.stop_accepting.run_until_cancelled(tunnels.accept()).await
        {
            let Accepted { mut tunnel, sid, client } = accepted;
            let transport = Arc::clone(&self);
            let notifier = tunnel.stop_notifier();
            tunnel.on_stopping(move || transport.handle_relay_stopping(sid, notifier));
            let served = Arc::clone(&self).serve_http(
                Stream::boxed(tunnel),
                client,
                StreamSource::RelayingNode,
            );
            self.tasks.spawn(served);
        }
        tunnels.close().await;
    }

    /// The node that relays requests of this connection is stopping. An open poll is answered, so
    /// that the next one comes through another node. A WebSocket must be closed.
    fn handle_relay_stopping(&self, sid: Sid, tunnel: StopNotifier) {
        let Some(ConnectionHandle { outbox, commands, .. }) = self.connections.get(sid) else {
            return;
        };
        if let Some(commands) = commands {
            // If the command queue is full, the connection answers its polls anyway.
            let _ = commands.try_send(PollingCommand::EndPoll);
        }
        let ending = async move {
            // The tunnel of a poll or a POST ends now. That of a WebSocket that probes stays.
            while outbox.transport() == TransportKind::Polling {
                tokio::time::sleep(STEP).await;
                if !tunnel.is_open() {
                    return;
                }
            }
            debug!(%sid, "the node that relays this websocket is stopping");
            end_relayed(&outbox).await;
        };
        self.tasks.spawn(self.stop_accepting.clone().run_until_cancelled_owned(ending));
    }
}

/// The counter for an answered request.
fn answered_counter(method: &Method, is_upgrade: bool) -> &'static Counter {
    if is_upgrade {
        &metrics::RELAYED_REQUESTS.upgrade
    } else if method == Method::POST {
        &metrics::RELAYED_REQUESTS.post
    } else {
        &metrics::RELAYED_REQUESTS.poll
    }
}

/// Returns the tunnel below an upgraded request to the owner, and the bytes that were already read
/// from it.
fn into_tunnel(upgraded: Upgraded) -> (Tunnel, Bytes) {
    let parts = upgraded.downcast::<TokioIo<Tunnel>>();
    let parts = parts.map_err(drop).expect("the request was made on a tunnel");
    (parts.io.into_inner(), parts.read_buf)
}
