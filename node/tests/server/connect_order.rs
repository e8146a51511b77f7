//! A client gets its CONNECT after the joins and session writes of its connect handlers.

use flotilla::prelude::*;
use serde_json::json;

use crate::common::{start, start_three};

fn application(io: &Io) {
    io.of("/unawaited").on_connect(async |socket: Socket| {
        socket.emit("hello", ());
        socket.join("user");
    });
    io.of("/awaited").on_connect(async |socket: Socket| {
        socket.emit("hello", ());
        socket.join("user").await.unwrap();
        std::future::pending::<()>().await;
    });
    io.of("/session").on_connect(async |socket: Socket| {
        socket.emit("hello", ());
        socket.session().set("user", "ann").await.unwrap();
    });
    io.of("/").on_connect(async |socket: Socket| {
        socket.join("user");
        let name: String = socket.emit_with_ack("name", ()).answer().await.unwrap();
        socket.emit("welcome", name);
    });
}

#[tokio::test]
async fn emit_of_another_node_reaches_a_client_that_has_just_connected() {
    let nodes = start_three(application).await;
    for name in ["/unawaited", "/awaited", "/session"] {
        for (own, other) in [(0, 1), (1, 0), (2, 0)] {
            let mut client = nodes[own].open().await;
            client.connect(name, "").await;
            let namespace = nodes[other].io().of(name);
            let user = match name {
                "/session" => namespace.session(json!({"user": "ann"})),
                _ => namespace.to("user"),
            };
            user.emit("news", ()).await.unwrap();
            client.expect(&format!(r#"2{name},["hello"]"#)).await;
            client.expect(&format!(r#"2{name},["news"]"#)).await;
        }
    }
}

#[tokio::test]
async fn handler_that_waits_for_its_client_does_not_delay_the_connect() {
    let node = start(application).await;
    let mut client = node.connect().await;
    client.answer(r#"["name"]"#, r#"["ann"]"#).await;
    client.expect(r#"2["welcome","ann"]"#).await;
}
