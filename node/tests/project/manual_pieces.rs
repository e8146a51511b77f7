//! The Rust in sentences and tables of the manual, for the compiler. `manual_code.rs` checks that
//! none is missing. Nothing here runs.

#![allow(unused, unused_qualifications, reason = "the pieces are only compiled")]

use std::error::Error;
use std::sync::Arc;
use std::time::Duration;

use flotilla::apps::controllers::{Controller, SocketServer};
use flotilla::apps::routes::{Request, Routes, Table};
use flotilla::config::RecoveryConfig;
use flotilla::extractors::Rejection;
use flotilla::prelude::*;
use flotilla::server::{Projector, SessionId};
use flotilla::testing::{TestClient, TestError};
use flotilla::{Program, apps, node};
use serde_json::json;

type Done = Result<(), Box<dyn Error>>;

async fn program(node: Node, other: Node, config: FullConfig, chat: fn(&Io)) -> Done {
    use flotilla::application::ControllerApplication;
    use node::StartError;

    flotilla::main(chat);
    Program::run(Program::new(), async |config| {});
    Node::start_full(FullConfig::default(), chat);
    let _ = (FullConfig::load, Node::reload, Node::replace_keys, Node::run, Program::with_try);
    let _ = (flotilla::scheduling::schedule, flotilla::net::listen);
    flotilla::limits::raise_open_files();
    flotilla::telemetry::start_log(&config.base.log)?;
    tracing::info!("a line");
    tracing_subscriber::fmt().with_test_writer();
    Node::try_embed(FullConfig::default(), |_io| Ok::<_, StartError>(()));
    node.layer().into_service();
    node.session_layer();
    node.run();
    let node = other;
    node.drain();
    Ok(())
}

async fn embedding(node: Node) {
    use axum::serve::Listener;
    use tower::Layer;

    tokio::net::TcpListener::bind("127.0.0.1:0");
    Node::run_with(node, async |_| std::io::Result::Ok(()));
}

fn own_server(node: Node, listener: tokio::net::TcpListener, application: axum::Router) {
    use crate::transport::header_fields::serve;

    node.run_with(|drained| serve(listener, application, drained));
}

fn server(io: &Io, name: &str, mode: DeliveryMode, id: SessionId) -> Done {
    io.of("/").session(json!({"team": "red"})).emit("news", 1);
    io.with(async |socket: Socket| Ok::<_, ConnectError>(()));
    io.close();
    let error = "the database is down";
    let _ = (Rejection::new("no"), Rejection::retry(error), TestClient::builder);
    RecoveryConfig::default();
    io.of(name);
    io.of("/chat");
    io.of("chat");
    Io::current();
    io.state::<u8>();
    io.verify_token("token");
    let _ = (Rejection::internal(error), Rejection::with_data("no", json!(1)));
    let _ = |error| matches!(error, TestError::ErrorAck { .. });
    io.of_mode(name, mode);
    io.of_pattern("^/chat/[^/]+$")?;
    io.namespaces();
    io.to("room");
    io.to("doc:7").members();
    io.on_presence(async |_events| Ok(()));
    io.session(id);
    io.engine().allow_origin(|_origin| true);
    Ok(())
}

async fn socket<T: Clone + Send + Sync + 'static>(io: &Io, socket: Socket, room: &str) {
    type V = serde_json::Value;
    let (id, session) = (socket.id(), socket.session());
    io.to(id);
    session.token();
    socket.on("event", async || {});
    socket.to(room);
    socket.broadcast();
    socket.join(room).await;
    socket.rooms();
    socket.leave_all();
    socket.data();
    socket.set_extension(7);
    socket.extension::<T>();
    let _ = &socket.handshake().extensions;
    socket.emit_with_ack("event", ()).answer::<V>();
    socket.conn().close();
    socket.conn().queued();
    drop(socket.drained());
    socket.disconnect(true);
    socket.disconnect(false);
    let _ = (Duration::MAX, AckError::Partial { answers: Vec::new() });
}

fn program_order(io: &Io, socket: Socket) {
    io.to("staff").emit("news", "first"); // does not reach the socket
    socket.join("staff");
    io.to("staff").emit("news", "second"); // reaches the socket
}

fn namespace(namespace: NamespaceHandle, prefix: &str, projector: Arc<dyn Projector>) {
    namespace.rooms();
    namespace.project(prefix, projector);
    flotilla::apps::relay::serve(&namespace);
}

async fn dialects<C: Controller + Default>(io: &Io, app: Routes, req: Request, name: &str) -> Done {
    use apps::api;
    use apps::controllers;
    use apps::routes;

    let f = async |socket: Socket| Ok::<_, ConnectError>(());
    let server = SocketServer::new(io);
    server.controller::<C>()?.with(f);
    server.with(f);
    server.with_everywhere(f);
    app.namespace().on_disconnect(async || {});
    req.io().route(name).await;
    let _: serde_json::Value = req.data()?;
    let _ = (Table::backbone(), Table::angular());
    Ok(())
}
