//! Tests an application that takes requests with more header fields than `axum::serve` does.

use std::io;
use std::net::SocketAddr;

use axum::extract::ConnectInfo;
use axum::serve::Listener;
use axum::{Extension, Router};
use flotilla::node::Drained;
use flotilla::server::{Ack, Io, Socket};
use futures_util::FutureExt as _;
use hyper_util::rt::{TokioExecutor, TokioIo};
use hyper_util::server::conn::auto::Builder;
use hyper_util::server::graceful::GracefulShutdown;
use hyper_util::service::TowerToHyperService;
use tokio::net::TcpListener;
use tokio_util::sync::CancellationToken;
use tower::Layer as _;

use crate::common::client::Client;
use crate::common::{roaming, spawn, start};

// docs/rust/configuration-and-startup.md links to this function.
#[expect(clippy::disallowed_methods, reason = "applications have no `TaskTracker` of the node")]
pub(crate) async fn serve(
    mut listener: TcpListener,
    application: Router,
    mut drained: Drained,
) -> io::Result<()> {
    let mut server = Builder::new(TokioExecutor::new());
    server.http1().max_headers(500);
    let connections = GracefulShutdown::new();
    loop {
        let (stream, address) = tokio::select! {
            accepted = Listener::accept(&mut listener) => accepted,
            () = &mut drained => break,
        };
        let application = Extension(ConnectInfo(address)).layer(application.clone());
        let service = TowerToHyperService::new(application);
        let connection = server.serve_connection_with_upgrades(TokioIo::new(stream), service);
        tokio::spawn(connections.watch(connection.into_owned()));
    }
    drop(listener);
    connections.shutdown().await;
    Ok(())
}

#[tokio::test]
async fn application_can_take_more_than_100_header_fields() {
    let node = start(|io: &Io| {
        io.of("/").on("where am I", async |socket: Socket, ack: Ack| {
            ack.send(socket.handshake().address.ip()).unwrap();
        });
    })
    .await;
    let layer = node
        .node
        .layer()
        .with_address(|extensions| extensions.get::<ConnectInfo<SocketAddr>>().map(|info| info.0));
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let drained = CancellationToken::new();
    let until_drained = drained.clone().cancelled_owned().boxed();
    let serving = spawn(serve(listener, Router::new().layer(layer), until_drained));

    let fields = "X-Passed-Through: a proxy\r\n".repeat(120);
    let head = format!("GET /socket.io/?EIO=4&transport=polling HTTP/1.1\r\n{fields}");
    assert_eq!(roaming::receive(roaming::send(address, &head, b"").await).await.status, 200);
    let mut client = Client::open(address).await;
    client.connect("/", "").await;
    client.send(r#"21["where am I"]"#).await;
    client.expect(r#"31["127.0.0.1"]"#).await;

    drop(client);
    drained.cancel();
    serving.await.unwrap().unwrap();
}
