//! An application in the routes dialect: the examples of express.io's README, with routes for
//! events and HTTP requests.
//!
//! `make example-routes` runs it on three nodes. Each node has a web page at `/`.

mod nodes;

use std::error::Error;
use std::net::SocketAddr;
use std::process::ExitCode;

use axum::Router;
use axum::extract::{ConnectInfo, Request as HttpRequest, State};
use axum::response::Html;
use axum::routing::{any, get};
use flotilla::Program;
use flotilla::apps::routes::{Group, InvalidRoute, Request, RouteError, Routes, Table};
use flotilla::prelude::*;
use flotilla::server::SessionSource;
use serde_json::{Value, json};

type Failure = Box<dyn Error + Send + Sync>;

/// The page at `/`.
const PAGE: &str = concat!(
    include_str!("../src/node/demo/relay/head.html"),
    include_str!("page.html"),
    include_str!("routes.html"),
);

pub fn application(io: &Io) -> Result<Routes, InvalidRoute> {
    let app = Routes::new(io);

    // "A simple example": answers an event with an event.
    app.route("ready", async |req: Request| {
        req.io().emit("talk", json!({"message": "io event from an io route on the server"}));
    })?;

    // "Broadcasting": sends an event to all other clients, or to all clients.
    app.route("visit", async |req: Request| {
        req.io().broadcast("new visitor", ());
    })?;
    app.route("announce", async |req: Request| -> Result<(), RouteError> {
        req.routes().broadcast("announce", &req.data::<Value>()?);
        Ok(())
    })?;

    // "Acknowledgements": answers an event with its ack.
    app.route("question", async |req: Request| {
        req.io().respond(json!({"success": "here is your acknowledgement data"}));
    })?;

    // "Rooms": informs the clients that are already in the room.
    app.route("enter", async |req: Request| -> Result<(), RouteError> {
        let room: String = req.data()?;
        req.io().join(&*room).await?;
        let message = format!("New client in the {room} room.");
        // Awaited, so that clients that join after this ack do not get the event.
        req.io().room(&*room).broadcast("announce", json!({"message": message})).await?;
        req.io().respond(());
        Ok(())
    })?;

    // "Sessions": one event stores data in the session, and a later event uses it.
    app.route("name", async |req: Request| -> Result<(), RouteError> {
        let name: String = req.data()?;
        let named = req.session()?.update(move |session| {
            session.insert("name".to_owned(), name.clone().into());
        });
        named.await?;
        req.io().emit("get feelings", ());
        Ok(())
    })?;
    app.route("send feelings", async |req: Request| -> Result<(), RouteError> {
        let feelings: Value = req.data()?;
        let session = req.session()?;
        let felt = session.update(move |session| {
            session.insert("feelings".to_owned(), feelings.clone());
        });
        felt.await?;
        req.io().emit("session", &*session.get());
        Ok(())
    })?;

    // The HTTP request `GET /visits` runs this route too. Events and requests use the same session.
    app.route("visits", async |req: Request| -> Result<(), RouteError> {
        let session = req.session()?;
        let visited = session.update(|session| {
            let visits = session.get("visits").and_then(Value::as_u64).unwrap_or(0);
            session.insert("visits".to_owned(), (visits + 1).into());
        });
        visited.await?;
        req.io().respond(&session.get()["visits"]);
        Ok(())
    })?;

    // "Routing": one group has several routes. "Realtime forwarding": HTTP requests run them too.
    app.route("customers", customers())?;

    // "Forwarding": runs another route with the same data and the same ack.
    app.route("hello", async |req: Request| {
        req.io().respond(json!({"hello": "from io route"}));
    })?;
    app.route("greet", async |req: Request| req.io().route("hello").await)?;
    Ok(app)
}

fn customers() -> Group {
    Group::new()
        .route("create", async |req: Request| -> Result<(), RouteError> {
            let customer: Value = req.data()?;
            req.io().broadcast("customer created", &customer);
            req.io().respond(json!({"created": customer}));
            Ok(())
        })
        .route("read", async |req: Request| {
            req.io().respond(json!({"read": req.param("id")}));
        })
        .route("update", async |req: Request| -> Result<(), RouteError> {
            req.io().respond(json!({"updated": req.data::<Value>()?}));
            Ok(())
        })
        .route("delete", async |req: Request| {
            req.io().respond(json!({"deleted": req.param("id")}));
        })
}

/// Serves a web page for trying the routes. `/hello` and `/visits` run the routes with these names;
/// requests to `/api/customers` run the routes of the group.
fn pages(app: &Routes, node: &Node) -> Result<Router, Failure> {
    let sockets = node
        .layer()
        .with_address(|extensions| extensions.get::<ConnectInfo<SocketAddr>>().map(|info| info.0));
    let hello =
        async |State(app): State<Routes>, request: HttpRequest| app.forward(request, "hello").await;
    let visits = async |State(app): State<Routes>, request: HttpRequest| {
        app.forward(request, "visits").await
    };
    Ok(Router::new()
        .route("/", get(async || Html(PAGE)))
        .route("/hello", any(hello))
        .route("/visits", get(visits))
        .with_state(app.clone())
        .layer(app.forward_layer(Table::backbone().under("/api"))?)
        // This layer is outside of the layer above, so that routes find the session in the request.
        .layer(node.session_layer())
        .layer(sockets))
}

/// Sets up sessions as in express.io: a client sends a signed cookie, or a whole cookie header in
/// the query of the handshake.
fn with_sessions(FullConfig { base: config, .. }: &mut FullConfig) {
    config.session.sources = vec![SessionSource::Cookie, SessionSource::Query];
    config.session.cookie.name = "connect.sid".to_owned();
    config.session.query_parameter = "cookie".to_owned();
    config.session.require_signed = !config.session.secrets.is_empty();
}

async fn serve(config: FullConfig) -> Result<(), Failure> {
    let listener = flotilla::net::listen(config.base.listen.address)?;
    let mut app = None;
    let node = Node::embed_full(config, |io| app = Some(application(io))).await?;
    let app = app.expect("a node that starts registers its application")?;
    nodes::tell_pages(&node);
    let pages = pages(&app, &node)?.into_make_service_with_connect_info::<SocketAddr>();
    let serve = |drained| axum::serve(listener, pages).with_graceful_shutdown(drained);
    Ok(node.run_with(serve).await?)
}

fn main() -> ExitCode {
    Program::new().configure(with_sessions).run(serve)
}
