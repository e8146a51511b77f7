//! An axum application with a login. Its pages and its sockets use the same sessions.
//!
//! ```sh
//! export FLOTILLA_SESSION__SECRETS=$(openssl rand -hex 32)
//! cargo run --example sessions -- --data-dir target/sessions
//! ```
//!
//! Several nodes with the same secrets can form a cluster. A user who logs in at one node is then
//! logged in at all nodes.

use std::error::Error;
use std::process::ExitCode;

use axum::extract::Path;
use axum::http::StatusCode;
use axum::routing::{get, post};
use axum::{Extension, Router};
use flotilla::Program;
use flotilla::prelude::*;
use flotilla::server::SessionSource;
use serde::Deserialize;
use serde_json::json;
use tokio::net::TcpListener;

type Failure = Box<dyn Error + Send + Sync>;

/// The data of a user in the session.
#[derive(Default, Deserialize)]
#[serde(default)]
struct User {
    name: Option<String>,
    visits: u64,
}

fn user(session: &Session) -> User {
    session.get_as().unwrap_or_default()
}

fn sockets(io: &Io) {
    io.of("/")
        .on_connect(async |socket: Socket| {
            let name = user(&socket.session()).name;
            socket.emit("hello", name.unwrap_or_else(|| "stranger".to_owned()));
        })
        .on("visit", async |session: Session, ack: Ack| {
            let visits = visit(&session).await;
            ack.send(visits.map_err(SessionError::as_str))
        });
}

/// Adds 1 to the visits. No visit is lost if pages and sockets do this at the same time, on one
/// node or several.
async fn visit(session: &Session) -> Result<u64, SessionError> {
    session
        .update(|session| {
            let visits = session.get("visits").and_then(|visits| visits.as_u64()).unwrap_or(0);
            session.insert("visits".to_owned(), json!(visits + 1));
        })
        .await?;
    Ok(user(session).visits)
}

fn failed(error: SessionError) -> (StatusCode, String) {
    (StatusCode::SERVICE_UNAVAILABLE, error.to_string())
}

async fn page(Extension(session): Extension<Session>) -> Result<String, (StatusCode, String)> {
    let visits = visit(&session).await.map_err(failed)?;
    let name = user(&session).name.unwrap_or_else(|| "stranger".to_owned());
    Ok(format!("hello {name}, visit {visits}"))
}

async fn login(
    Path(name): Path<String>,
    Extension(session): Extension<Session>,
    Extension(io): Extension<Io>,
) -> Result<String, (StatusCode, String)> {
    // The session gets a new id. So a person who knows the old id does not become logged in.
    let session = session.regenerate().await.map_err(failed)?;
    session.set("name", &name).await.map_err(failed)?;
    // Sent to all sockets of users with this name, on all nodes.
    io.of("/").session(json!({"name": name})).emit("logged in", &name);
    Ok(format!("welcome {name}"))
}

async fn logout(Extension(session): Extension<Session>) -> Result<(), (StatusCode, String)> {
    session.destroy().await.map_err(failed)
}

fn application(node: &Node) -> Router {
    Router::new()
        .route("/", get(page))
        .route("/login/{name}", post(login))
        .route("/logout", post(logout))
        .layer(Extension(node.io().clone()))
        .layer(node.session_layer())
        .layer(node.layer())
}

pub(crate) fn with_sessions(FullConfig { base: config, .. }: &mut FullConfig) {
    config.session.sources = vec![SessionSource::Cookie];
    config.session.cookie.name = "sid".to_owned();
    config.session.index = vec!["name".to_owned()];
}

pub(crate) async fn serve(listener: TcpListener, config: FullConfig) -> Result<(), Failure> {
    let node = Node::embed_full(config, sockets).await?;
    let application = application(&node);
    let serve = |drained| axum::serve(listener, application).with_graceful_shutdown(drained);
    Ok(node.run_with(serve).await?)
}

fn main() -> ExitCode {
    Program::new()
        .configure(with_sessions)
        .run(async |config| serve(flotilla::net::listen(config.base.listen.address)?, config).await)
}
