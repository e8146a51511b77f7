//! The clients' port of `try`. Like HAProxy in production, it sends Socket.IO's path to the nodes,
//! and all other requests to the application.

use std::convert::Infallible;
use std::error::Error;
use std::time::Duration;

use bytes::Bytes;
use futures_util::stream::FuturesUnordered;
use http::{Request, Response, StatusCode};
use http_body_util::{Either, Full};
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper::upgrade::OnUpgrade;
use hyper::{client, server};
use hyper_util::rt::TokioIo;
use tokio::io::copy_bidirectional;
use tokio::net::TcpStream;
use tokio::time::{Instant, sleep};

use super::cluster::Cluster;
use super::process_tree::POLL_INTERVAL;
use crate::program::dev_cluster::accept;

/// How long a request for a page waits for an application that starts or reloads.
const RESTART_WAIT: Duration = Duration::from_secs(10);

/// The first byte of a TLS connection.
const TLS_HANDSHAKE: u8 = 0x16;

type Failure = Box<dyn Error + Send + Sync>;

pub(super) async fn serve(cluster: &Cluster) -> Infallible {
    let mut connections = FuturesUnordered::new();
    loop {
        let client = accept(&cluster.clients, &mut connections).await;
        connections.push(serve_connection(cluster, client));
    }
}

/// An error closes the connection, and the client reports that.
async fn serve_connection(cluster: &Cluster, mut client: TcpStream) -> Result<(), Failure> {
    client.set_nodelay(true)?;
    let mut first = [0];
    client.peek(&mut first).await?;
    if first == [TLS_HANDSHAKE] {
        copy_bidirectional(&mut client, &mut TcpStream::connect(cluster.proxied()).await?).await?;
        return Ok(());
    }
    let service = service_fn(|request| pass_on(cluster, request));
    let mut builder = server::conn::http1::Builder::new();
    builder.preserve_header_case(true).auto_date_header(false);
    Ok(builder.serve_connection(TokioIo::new(client), service).with_upgrades().await?)
}

#[expect(clippy::disallowed_methods, reason = "a command, not a node")]
async fn pass_on(
    cluster: &Cluster,
    mut request: Request<Incoming>,
) -> Result<Response<Either<Incoming, Full<Bytes>>>, Failure> {
    let rest = request.uri().path().strip_prefix(cluster.engine_path().trim_end_matches('/'));
    let server = if rest.is_some_and(|rest| rest.is_empty() || rest.starts_with('/')) {
        TcpStream::connect(cluster.proxied()).await?
    } else if let Some(application) = connect_to_application(cluster).await {
        application
    } else {
        let text = "The application has no open HTTP port, or has not connected as a worker yet.\n";
        let response = Response::builder().status(StatusCode::SERVICE_UNAVAILABLE);
        return Ok(response.body(Either::Right(text.into()))?);
    };
    server.set_nodelay(true)?;
    let mut builder = client::conn::http1::Builder::new();
    let (mut sender, connection) =
        builder.preserve_header_case(true).handshake(TokioIo::new(server)).await?;
    tokio::spawn(connection.with_upgrades());
    let client = hyper::upgrade::on(&mut request);
    let mut response = sender.send_request(request).await?;
    if response.status() == StatusCode::SWITCHING_PROTOCOLS {
        tokio::spawn(join(client, hyper::upgrade::on(&mut response)));
    }
    Ok(response.map(Either::Left))
}

async fn connect_to_application(cluster: &Cluster) -> Option<TcpStream> {
    let deadline = Instant::now() + RESTART_WAIT;
    while Instant::now() < deadline {
        if let Some(address) = cluster.worker_note().and_then(|note| note.address)
            && let Ok(stream) = TcpStream::connect(address).await
        {
            return Some(stream);
        }
        sleep(POLL_INTERVAL).await;
    }
    None
}

async fn join(client: OnUpgrade, server: OnUpgrade) -> Result<(), Failure> {
    let (client, server) = tokio::try_join!(client, server)?;
    copy_bidirectional(&mut TokioIo::new(client), &mut TokioIo::new(server)).await?;
    Ok(())
}
