//! A small application that was ported from socketioxide. `docs/rust/migrating-from-socketio.md` lists
//! the differences.

use std::error::Error;
use std::process::ExitCode;

use axum::Router;
use axum::extract::{Path, State};
use axum::routing::{get, post};
use flotilla::Program;
use flotilla::extractors::Rejection;
use flotilla::prelude::*;
use serde::Deserialize;
use tokio::net::TcpListener;

type Failure = Box<dyn Error + Send + Sync>;

#[derive(Deserialize)]
struct Login {
    name: String,
}

async fn require_name(login: Result<Auth<Login>, ExtractError>) -> Result<(), Rejection> {
    match login {
        Ok(Auth(login)) if !login.name.is_empty() => Ok(()),
        _ => Err(Rejection::new("who are you?")),
    }
}

fn votes(io: &Io) {
    io.of("/votes")
        .guard(require_name)
        .on("follow", async |socket: Socket, Data(poll): Data<String>, ack: Ack| {
            let followed = socket.join(poll).await;
            ack.send(followed.is_ok())
        })
        .on("vote", async |socket: Socket, Data((poll, choice)): Data<(String, String)>| {
            socket.namespace().within(poll).emit("voted", choice);
        })
        .on_disconnect(async |socket: Socket| {
            socket.broadcast().emit("left", socket.id());
        });
}

async fn close(State(io): State<Io>, Path(poll): Path<String>) {
    io.of("/votes").to(poll).emit("closed", ());
}

pub(crate) async fn serve(listener: TcpListener, config: FullConfig) -> Result<(), Failure> {
    let node = Node::embed_full(config, votes).await?;
    let app = Router::new()
        .route("/", get(async || "votes"))
        .route("/close/{poll}", post(close))
        .with_state(node.io().clone())
        .layer(node.layer());
    let serve = |drained| axum::serve(listener, app).with_graceful_shutdown(drained);
    Ok(node.run_with(serve).await?)
}

fn main() -> ExitCode {
    Program::new()
        .run(async |config| serve(flotilla::net::listen(config.base.listen.address)?, config).await)
}
