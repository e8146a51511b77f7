//! Serves gRPC on the streams that other nodes open.

use std::io;
use std::time::Duration;

use futures_util::stream::BoxStream;
use futures_util::{Stream, TryStreamExt as _};
use tokio::net::TcpListener;
use tonic::service::Routes;
use tonic::transport::Server;

use super::byte_stream::BoxedIo;
use super::pending_connections::PendingConnections;
use super::tls::NodeTls;
use super::watched_stream::{PONG_TIMEOUT, WatchedStream};

/// The side that accepted the connection only has to free the resources of a peer that is gone,
/// and can take its time. Each ping wakes both nodes, and each timer wakes this one.
const SERVER_PING_INTERVAL: Duration = Duration::from_secs(10);

/// How long no byte may arrive after a ping.
const SERVER_MAX_SILENCE: Duration = Duration::from_secs(5);

/// The flow-control window of a stream and of its connection. With HTTP/2's default of 64 KiB, the
/// sender of a large log entry would have to wait for the receiver twice.
pub(crate) const WINDOW: u32 = 4 << 20;

/// A sender writes each frame with a system call of its own. HTTP/2's default is 16 KiB.
const MAX_FRAME_BYTES: u32 = 256 << 10;

/// How many streams may be reset by the other node before this one has accepted them. Clients that
/// go away together end their streams together. If there are more, HTTP/2's protection against
/// floods closes the connection.
const MAX_PENDING_RESETS: usize = 10_000;

/// Streams from other nodes.
pub type Incoming = BoxStream<'static, io::Result<BoxedIo>>;

/// Accepts the streams of other nodes. If `tls` is given, the streams are encrypted.
pub(crate) fn incoming_with_tls(listener: TcpListener, tls: Option<NodeTls>) -> Incoming {
    let pending_connections = PendingConnections::new(listener, tls);
    Box::pin(futures_util::stream::unfold(
        pending_connections,
        |mut pending_connections| async move {
            Some((Ok(pending_connections.next().await), pending_connections))
        },
    ))
}

/// Serves gRPC until `shutdown` resolves. Then it accepts no more connections. It neither closes
/// nor awaits the open ones: tonic runs each in a task of its own.
pub(crate) async fn serve(
    incoming: impl Stream<Item = io::Result<BoxedIo>> + Send + 'static,
    routes: Routes,
    shutdown: impl Future<Output = ()> + Send,
) -> Result<(), tonic::transport::Error> {
    let incoming = incoming.map_ok(|io| WatchedStream::of_server(io, SERVER_MAX_SILENCE));
    let server = Server::builder()
        .initial_stream_window_size(WINDOW)
        .initial_connection_window_size(WINDOW)
        .max_frame_size(MAX_FRAME_BYTES)
        .http2_keepalive_interval(Some(SERVER_PING_INTERVAL))
        .http2_keepalive_timeout(Some(PONG_TIMEOUT))
        .http2_max_pending_accept_reset_streams(Some(MAX_PENDING_RESETS))
        .add_routes(routes)
        .serve_with_incoming(incoming);
    tokio::select! {
        served = server => served,
        () = shutdown => Ok(()),
    }
}
