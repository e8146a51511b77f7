//! An application in the controllers dialect: LoopBack's Socket.IO example, with channels, messages
//! to them, and a log of all events.
//!
//! `make example-controllers` runs it on three nodes. Each node has a web page at `/`.

mod nodes;

use std::error::Error as StdError;
use std::net::SocketAddr;
use std::process::ExitCode;

use axum::Router;
use axum::extract::ConnectInfo;
use axum::response::Html;
use axum::routing::get;
use flotilla::Program;
use flotilla::apps::controllers::{Error, RouteError, SocketServer, controller};
use flotilla::prelude::*;
use serde::Deserialize;
use serde_json::{Value, json};
use tracing::info;

type Failure = Box<dyn StdError + Send + Sync>;

/// The page at `/`.
const PAGE: &str = concat!(
    include_str!("../src/node/demo/relay/head.html"),
    include_str!("page.html"),
    include_str!("controllers.html"),
);

#[derive(Default)]
struct MessagesController;

#[controller]
impl MessagesController {
    #[connect]
    async fn connect(&self, socket: Socket) {
        info!(socket = %socket.id(), "a client is here");
        socket.emit("welcome", socket.id());
    }

    /// Adds the client to channels. A channel is a room.
    #[subscribe("subscribe-to-channel")]
    async fn subscribe_to_channel(
        &self,
        socket: Socket,
        channels: Vec<String>,
    ) -> Result<Vec<String>, Error> {
        if channels.iter().any(String::is_empty) {
            return Err(Error::new("a channel has a name").with_code("E_CHANNEL"));
        }
        socket.join(channels.clone()).await?;
        Ok(channels)
    }

    /// Forwards a message to all clients without decoding it.
    #[subscribe("general-message-forward")]
    async fn forward(&self, namespace: NamespaceHandle, message: Args) -> Result<(), Error> {
        let event = message.into_event("general-message-forward");
        Ok(namespace.operator().emit_payload(event).await?)
    }

    /// Sends a message to the receivers that its JSON names: channels or ids of sockets.
    #[subscribe("general-message")]
    async fn general_message(
        &self,
        namespace: NamespaceHandle,
        message: String,
    ) -> Result<usize, Error> {
        let message: Message =
            serde_json::from_str(&message).map_err(|error| Error::new(error.to_string()))?;
        let Message { subject, body, receiver, options } = message;
        let sent = json!({"subject": subject, "body": body, "options": options});
        let rooms: Vec<_> = receiver.to.into_iter().map(|receiver| receiver.id).collect();
        let count = rooms.len();
        for room in rooms {
            namespace.to(room).emit("message", &sent).await?;
        }
        Ok(count)
    }

    /// Logs every event. It returns nothing, so the other handlers send the acks.
    #[subscribe(regex = ".+")]
    fn log(&self, socket: Socket, EventName(event): EventName, message: Args) {
        info!(socket = %socket.id(), event, message = message.text(), "an event");
    }

    #[disconnect]
    fn disconnect(&self, socket: Socket, Reason(reason): Reason) {
        info!(socket = %socket.id(), reason, "a client has left");
    }
}

#[derive(Deserialize)]
struct Message {
    subject: String,
    body: Value,
    receiver: Receivers,
    #[serde(default)]
    options: Value,
}

#[derive(Deserialize)]
struct Receivers {
    to: Vec<Receiver>,
}

#[derive(Deserialize)]
struct Receiver {
    id: String,
}

pub fn application(io: &Io) -> Result<(), RouteError> {
    SocketServer::new(io).controller::<MessagesController>()?;
    Ok(())
}

/// Serves the web page on the same port as the sockets.
fn pages(node: &Node) -> Router {
    let sockets = node
        .layer()
        .with_address(|extensions| extensions.get::<ConnectInfo<SocketAddr>>().map(|info| info.0));
    Router::new().route("/", get(async || Html(PAGE))).layer(sockets)
}

async fn serve(config: FullConfig) -> Result<(), Failure> {
    let listener = flotilla::net::listen(config.base.listen.address)?;
    let mut registered = Ok(());
    let node = Node::embed_full(config, |io| registered = application(io)).await?;
    registered?;
    nodes::tell_pages(&node);
    let pages = pages(&node).into_make_service_with_connect_info::<SocketAddr>();
    let serve = |drained| axum::serve(listener, pages).with_graceful_shutdown(drained);
    Ok(node.run_with(serve).await?)
}

fn main() -> ExitCode {
    Program::new().run(serve)
}
