//! An axum application that embeds a node. Its pages and its sockets share one port.
//!
//! ```sh
//! cargo run --example axum -- --data-dir target/axum
//! curl localhost:3001/say/hello # sends an event to all clients
//! ```
//!
//! It accepts the same settings as the program `flotilla`, so you can also start several nodes as a
//! cluster.

use std::error::Error;
use std::net::SocketAddr;
use std::process::ExitCode;

use axum::Router;
use axum::extract::{ConnectInfo, Path, Request, State};
use axum::middleware::{Next, from_fn};
use axum::response::Response;
use axum::routing::get;
use flotilla::Program;
use flotilla::prelude::*;
use tokio::net::TcpListener;

type Failure = Box<dyn Error + Send + Sync>;

/// Data about a visitor, which the application's middleware adds to each request.
#[derive(Clone)]
struct Visitor {
    language: String,
}

fn sockets(io: &Io) {
    io.of("/").on_connect(async |socket: Socket| {
        // The handshake has the extensions that middleware has added to the request.
        let visitor = socket.handshake().extensions.get::<Visitor>();
        let language = visitor.map_or("en", |visitor| &visitor.language);
        socket.emit("greeting", if language.starts_with("de") { "Hallo" } else { "Hello" });
    });
    io.of("/").on("where am I", async |socket: Socket, ack: Ack| {
        ack.send(&socket.handshake().address.ip()).expect("an address is JSON");
    });
}

async fn recognize(mut request: Request, next: Next) -> Response {
    let language = request.headers().get("accept-language");
    let language = language.and_then(|language| language.to_str().ok()).unwrap_or("en");
    let visitor = Visitor { language: language.to_owned() };
    request.extensions_mut().insert(visitor);
    next.run(request).await
}

/// Sends an event to all clients of the cluster. Responds when the event has been committed.
async fn say(State(io): State<Io>, Path(text): Path<String>) -> String {
    match io.emit("said", &text).await {
        Ok(()) => "said".to_owned(),
        Err(error) => error.to_string(),
    }
}

fn application(node: &Node) -> Router {
    let layer = node
        .layer()
        .with_address(|extensions| extensions.get::<ConnectInfo<SocketAddr>>().map(|info| info.0));
    Router::new()
        .route("/", get(async || "a page of the application"))
        .route("/say/{text}", get(say))
        .with_state(node.io().clone())
        .layer(layer)
        .layer(from_fn(recognize))
}

pub(crate) async fn serve(listener: TcpListener, config: FullConfig) -> Result<(), Failure> {
    let node = Node::embed_full(config, sockets).await?;
    let application = application(&node).into_make_service_with_connect_info::<SocketAddr>();
    let serve = |drained| axum::serve(listener, application).with_graceful_shutdown(drained);
    Ok(node.run_with(serve).await?)
}

fn main() -> ExitCode {
    Program::new()
        .run(async |config| serve(flotilla::net::listen(config.base.listen.address)?, config).await)
}
