//! An application in the API dialect: the server of api.io's README, on a cluster.
//!
//! `make example-api` runs it on three nodes. Each node has a web page at `/`. The client library
//! of api.io can connect to any node.

mod nodes;

use std::error::Error;
use std::process::ExitCode;

use flotilla::Program;
use flotilla::apps::api::{Api, ApiHandle, RegisterError, api};
use flotilla::prelude::*;
use serde_json::{Value, json};

/// The page at `/`.
const PAGE: &str = concat!(
    include_str!("../src/node/demo/relay/head.html"),
    include_str!("page.html"),
    include_str!("api.html"),
);

struct MyApi;

#[api]
impl MyApi {
    #[export]
    const VALUE: &'static str = "const";

    #[export]
    fn sum(a: f64, b: f64) -> f64 {
        a + b
    }

    #[export]
    async fn login(session: Session, name: String) -> Result<(), SessionError> {
        let renamed = session.update(move |session| {
            session.insert("username".to_owned(), name.clone().into());
        });
        renamed.await
    }

    #[export]
    async fn send(my_api: ApiHandle, data: Value) -> Result<(), EmitError> {
        // Awaited, so that the client gets the event before the ack of its call.
        my_api.emit("event4", &data).await
    }

    /// Emits `event1` to all its subscribers, `event2` only to guests, and `event3` five times.
    #[export]
    async fn announce(my_api: ApiHandle) -> Result<(), EmitError> {
        my_api.emit("event1", "Hello World!");
        my_api.emit_filtered("event2", "Hello, guest!", json!({"username": "guest"}));
        for value in 1..=5 {
            my_api.emit("event3", json!({"value": value})).await?;
        }
        Ok(())
    }
}

struct MyApi2;

#[api]
impl MyApi2 {
    #[export]
    async fn send(my_api2: ApiHandle) -> Result<(), EmitError> {
        my_api2.emit("eventX", "Over myApi2").await
    }
}

fn application(io: &Io) -> Result<(), RegisterError> {
    let api = Api::new(io);
    api.register("myApi", MyApi)?;
    api.register("myApi2", MyApi2)?;
    api.on_connection(async |socket: Socket| {
        let named = socket.session().update(|session| {
            session.entry("username").or_insert_with(|| "guest".into());
        });
        // If this write fails, the client misses only the events for guests.
        let _ = named.await;
    });
    api.serve_definitions(io, "/api.io/definitions.json");
    io.engine().page("/", "text/html; charset=utf-8", || PAGE.into());
    Ok(())
}

async fn serve(config: FullConfig) -> Result<(), Box<dyn Error>> {
    let mut registered = Ok(());
    let node = Node::start_full(config, |io| registered = application(io)).await?;
    registered?;
    nodes::tell_pages(&node);
    Ok(node.run().await?)
}

fn main() -> ExitCode {
    Program::new().run(serve)
}
