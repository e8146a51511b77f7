//! A shop: an axum service whose routes and sockets share one port, one login and one database.
//! `docs/rust/axum.md` explains it.
//!
//! ```sh
//! cargo run --example axum -- --data-dir target/axum
//! curl -c cookies -X POST localhost:3001/login/ann
//! curl -b cookies -X POST localhost:3001/orders/tea # Ann's sockets get the event `ordered`
//! ```
//!
//! It accepts the settings of the program `flotilla`, so several copies can form a cluster.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::Context as _;
use axum::Router;
use axum::extract::ConnectInfo;
use flotilla::Program;
use flotilla::prelude::*;
use flotilla::server::SessionSource;
use tokio::io::AsyncWriteExt as _;

/// Stands for a database pool. It appends rows to a file.
#[derive(Clone, clap::Args)]
struct Database {
    /// The file with the rows
    #[arg(long = "database", default_value = "target/shop.txt")]
    file: PathBuf,
    /// The time that a row takes
    #[arg(long, default_value_t = 0)]
    latency_ms: u64,
}

impl Database {
    async fn insert(&self, row: String) -> anyhow::Result<()> {
        tracing::info!(row, "inserting");
        tokio::time::sleep(Duration::from_millis(self.latency_ms)).await;
        let file = tokio::fs::File::options().create(true).append(true).open(&self.file).await;
        let mut file = file.context("the database is unavailable")?;
        file.write_all(format!("{row}\n").as_bytes()).await?;
        Ok(file.flush().await?)
    }
}

#[derive(Clone)]
struct User(String);

impl User {
    fn of(session: &Session) -> Option<Self> {
        Some(Self(session.value("user").as_str()?.to_owned()))
    }
}

mod sockets {
    use flotilla::extractors::{Extension, Rejection, State};
    use flotilla::prelude::*;

    use super::{Database, User};

    pub(crate) fn register(io: &Io, database: Database) {
        io.set_state(database);
        io.of("/").guard(login).on("order", order).on_disconnect(last_seen);
    }

    async fn login(socket: Socket, session: Session) -> Result<(), Rejection> {
        let user = User::of(&session).ok_or_else(|| Rejection::new("log in first"))?;
        session.set("has_connected", true).await?;
        socket.set_extension(user);
        Ok(())
    }

    async fn order(
        State(database): State<Database>,
        Extension(User(user)): Extension<User>,
        Data(item): Data<String>,
        ack: Ack,
    ) -> anyhow::Result<()> {
        database.insert(format!("{user:?} orders {item:?}")).await?;
        Ok(ack.send("saved")?)
    }

    async fn last_seen(
        State(database): State<Database>,
        Extension(User(user)): Extension<User>,
    ) -> anyhow::Result<()> {
        database.insert(format!("{user:?} has left")).await
    }
}

mod routes {
    use axum::extract::{Path, State};
    use axum::http::StatusCode;
    use axum::routing::{get, post};
    use axum::{Extension, Router};
    use flotilla::prelude::*;
    use serde_json::json;

    use super::{Database, User};

    pub(crate) fn router(io: Io, database: Database) -> Router {
        Router::new()
            .route("/", get(async || "the shop is open"))
            .route("/login/{name}", post(login))
            .route("/orders/{item}", post(order))
            .with_state((io, database))
    }

    /// A real login checks a password first.
    async fn login(
        Extension(session): Extension<Session>,
        Path(name): Path<String>,
    ) -> Result<(), StatusCode> {
        let session = session.regenerate().await.map_err(unavailable)?;
        session.set("user", name).await.map_err(unavailable)
    }

    async fn order(
        State((io, database)): State<(Io, Database)>,
        Extension(session): Extension<Session>,
        Path(item): Path<String>,
    ) -> Result<StatusCode, StatusCode> {
        let User(user) = User::of(&session).ok_or(StatusCode::UNAUTHORIZED)?;
        database.insert(format!("{user:?} orders {item:?}")).await.map_err(unavailable)?;
        // The order is stored, so a failed emit must not make the caller repeat it.
        if let Err(error) = io.of("/").session(json!({"user": user})).emit("ordered", item).await {
            tracing::warn!(%error, "the user's sockets were not told");
        }
        Ok(StatusCode::CREATED)
    }

    fn unavailable(error: impl std::fmt::Display) -> StatusCode {
        tracing::warn!("request failed: {error:#}");
        StatusCode::SERVICE_UNAVAILABLE
    }
}

fn settings(config: &mut FullConfig) {
    config.base.session.sources = vec![SessionSource::Cookie];
    config.base.session.index = vec!["user".to_owned()];
    config.base.session.require_signed = !config.base.session.secrets.is_empty();
}

async fn start(config: FullConfig, database: Database) -> anyhow::Result<(Node, Router)> {
    let node = Node::embed_full(config, |io| sockets::register(io, database.clone())).await?;
    let socket_io = node
        .layer()
        .with_address(|extensions| extensions.get::<ConnectInfo<SocketAddr>>().map(|info| info.0));
    let app = routes::router(node.io().clone(), database);
    let app = app.layer(node.session_layer()).layer(socket_io);
    Ok((node, app))
}

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let (config, database) = Program::new().configure(settings).parse_with::<Database>();
    let listener = flotilla::net::listen(config.base.listen.address)?;
    let (node, app) = start(config, database).await?;
    let app = app.into_make_service_with_connect_info::<SocketAddr>();
    Ok(node.run_with(|drained| axum::serve(listener, app).with_graceful_shutdown(drained)).await?)
}

#[cfg(test)]
mod tests {
    use axum::body::Body;
    use axum::http::{Request, StatusCode};
    use flotilla::testing::{self, TestClient, TestError};
    use tokio::net::TcpListener;
    use tokio::task::JoinSet;
    use tower::ServiceExt as _;

    use super::*;

    #[tokio::test]
    async fn user_orders_by_socket_and_by_route() -> anyhow::Result<()> {
        let data = tempfile::tempdir()?;
        let mut config = testing::config(data.path());
        settings(&mut config);
        let database = Database { file: data.path().join("shop.txt"), latency_ms: 0 };
        let (node, app) = start(config, database.clone()).await?;
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        let address = listener.local_addr()?;
        let mut server = JoinSet::new();
        server.spawn(axum::serve(listener, app.clone()).into_future());
        node.ready().await;

        let stranger = TestClient::connect(address).await;
        assert!(matches!(stranger, Err(TestError::Rejected(_))), "{stranger:?}");

        let login = app.clone().oneshot(Request::post("/login/ann").body(Body::empty())?).await?;
        let cookie = login.headers()["set-cookie"].to_str()?.split(';').next().unwrap_or_default();
        let mut client = TestClient::builder(address).header("cookie", cookie).connect().await?;
        assert_eq!(client.ask::<String>("order", "tea").await?, "saved");

        let order = Request::post("/orders/cake").header("cookie", cookie).body(Body::empty())?;
        assert_eq!(app.oneshot(order).await?.status(), StatusCode::CREATED);
        let event = client.next_event().await?;
        assert_eq!((event.name(), event.data::<String>()?.as_str()), ("ordered", "cake"));

        drop(client);
        node.drain().await?;
        let rows = tokio::fs::read_to_string(database.file).await?;
        assert_eq!(rows, "\"ann\" orders \"tea\"\n\"ann\" orders \"cake\"\n\"ann\" has left\n");
        Ok(())
    }
}
