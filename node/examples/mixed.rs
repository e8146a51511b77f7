//! An application that combines all dialects: a poll with an API, routes, a controller, and a
//! handler of the server API.
//!
//! `make example-mixed` runs it on three nodes. Each node has a web page at `/`.
//!
//! A client votes by joining a room. So all nodes count the same votes, and a vote ends when its
//! client disconnects or the client's node fails.

mod nodes;

use std::error::Error;
use std::net::SocketAddr;
use std::process::ExitCode;

use axum::Router;
use axum::extract::ConnectInfo;
use axum::response::Html;
use axum::routing::get;
use flotilla::Program;
use flotilla::apps::api::{Api, ApiError, ApiHandle, api};
use flotilla::apps::controllers::{self, SocketServer, controller};
use flotilla::apps::routes::{Group, Request, RouteError, Routes, Table};
use flotilla::prelude::*;
use serde_json::{Map, Value};

type Failure = Box<dyn Error + Send + Sync>;

/// The page at `/`.
const PAGE: &str = concat!(
    include_str!("../src/node/demo/relay/head.html"),
    include_str!("page.html"),
    include_str!("mixed.html"),
);

const OPTIONS: [&str; 3] = ["tea", "coffee", "mate"];

fn room(option: &str) -> String {
    format!("vote for {option}")
}

/// Counts the votes for each option, on all nodes.
fn tally(voters: &NamespaceHandle) -> Value {
    let count = |option: &str| voters.to(room(option)).fetch_sockets().len().into();
    OPTIONS.iter().map(|option| ((*option).to_owned(), count(option))).collect::<Map<_, _>>().into()
}

/// The API: clients call `poll.vote(option)` and subscribe to `poll.changed`.
struct Poll;

#[api]
impl Poll {
    #[export]
    const OPTIONS: [&'static str; 3] = OPTIONS;

    #[export]
    async fn vote(poll: ApiHandle, voter: Socket, option: String) -> Result<Value, ApiError> {
        if !OPTIONS.contains(&&*option) {
            return Err(ApiError::new(format!("{option:?} is none of {OPTIONS:?}")));
        }
        drop(voter.leave(OPTIONS.map(room)));
        voter.join(room(&option)).await?;
        let tally = tally(&voter.namespace());
        poll.emit("changed", &tally).await?;
        Ok(tally)
    }
}

/// The routes: `poll:read` returns the votes, also for the HTTP request `GET /api/poll`. `say`
/// sends a text to all other clients.
fn routes(io: &Io) -> Result<Routes, Failure> {
    let routes = Routes::new(io);
    let read = async |req: Request| {
        req.io().respond(tally(req.routes().namespace()));
    };
    routes.route("poll", Group::new().route("read", read))?.route(
        "say",
        async |req: Request| -> Result<(), RouteError> {
            req.io().broadcast("said", &req.data::<String>()?);
            req.io().respond(());
            Ok(())
        },
    )?;
    Ok(routes)
}

/// The controller for the organizer of the poll, in a separate namespace.
#[derive(Default)]
struct DeskController;

#[controller("/desk")]
impl DeskController {
    /// Removes all votes and informs the voters.
    #[subscribe("restart")]
    async fn restart(&self, io: Io) -> Result<Value, controllers::Error> {
        let voters = io.of("/");
        voters.to(OPTIONS.map(room)).sockets_leave(OPTIONS.map(room)).await?;
        voters.emit("restarted", ()).await?;
        Ok(tally(&voters))
    }
}

fn application(io: &Io) -> Result<Routes, Failure> {
    Api::new(io).register("poll", Poll)?;
    SocketServer::new(io).controller::<DeskController>()?;
    io.of("/").on("voters", async |voter: Socket, ack: Ack| {
        let count = voter.namespace().operator().fetch_sockets().len();
        ack.send((count,)).expect("a number is JSON");
    });
    routes(io)
}

fn pages(routes: &Routes, node: &Node) -> Result<Router, Failure> {
    let sockets = node
        .layer()
        .with_address(|extensions| extensions.get::<ConnectInfo<SocketAddr>>().map(|info| info.0));
    Ok(Router::new()
        .route("/", get(async || Html(PAGE)))
        .layer(routes.forward_layer(Table::backbone().under("/api"))?)
        .layer(sockets))
}

async fn serve(config: FullConfig) -> Result<(), Failure> {
    let listener = flotilla::net::listen(config.base.listen.address)?;
    let mut routes = None;
    let node = Node::embed_full(config, |io| routes = Some(application(io))).await?;
    let routes = routes.expect("a node that starts registers its application")?;
    nodes::tell_pages(&node);
    let pages = pages(&routes, &node)?.into_make_service_with_connect_info::<SocketAddr>();
    let serve = |drained| axum::serve(listener, pages).with_graceful_shutdown(drained);
    Ok(node.run_with(serve).await?)
}

fn main() -> ExitCode {
    Program::new().run(serve)
}
