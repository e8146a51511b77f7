//! Tests that clients can connect to `/` whatever the application has registered, and the
//! rules for the names of namespaces and events.

use flotilla::server::{Ack, Io};
use serde_json::Value;

use super::short_forms::capture_warnings;
use crate::common::client::Client;
use crate::common::roaming;
use crate::common::{start, start_with, until};

#[tokio::test]
async fn main_namespace_exists_whatever_the_application_registers() {
    let applications: [fn(&Io); 4] = [
        |_io| {},
        |io| drop(io.of("/chat")),
        |io| drop(io.of_pattern("^/room-").unwrap()),
        |io| drop(io.of_when(async |_name: String, _auth: Value| false)),
    ];
    for application in applications {
        let node =
            start_with("n1", Vec::new(), |config| config.engine.allow_eio3 = true, application)
                .await;
        let mut client = node.connect().await;
        client.ask("/nowhere", "").await;
        client.expect(r#"4/nowhere,{"message":"Invalid namespace"}"#).await;
        node.io().emit("news", 1).await.unwrap();
        client.expect(r#"2["news",1]"#).await;
    }
}

/// These clients connect to `/` before any other namespace.
#[tokio::test]
async fn socket_io_2_client_reaches_its_namespace_without_an_error() {
    let node = start_with(
        "n1",
        Vec::new(),
        |config| config.engine.allow_eio3 = true,
        |io| drop(io.of("/chat")),
    )
    .await;
    let mut client = Client::open_revision(node.node.addresses().listen, 3).await;
    client.expect("0").await;
    client.send("0/chat,").await;
    client.expect("0/chat,").await;
}

#[tokio::test]
async fn main_namespace_is_the_child_of_a_parent_that_allows_it() {
    let node = start(|io| {
        io.of_pattern("^/").unwrap().on("who", async |ack: Ack| ack.send("the parent's").unwrap());
    })
    .await;
    let mut client = node.connect().await;
    client.send(r#"21["who"]"#).await;
    client.expect(r#"31["the parent's"]"#).await;
}

#[tokio::test]
async fn node_without_others_leads_its_cluster() {
    let node = start(|_io| {}).await;
    until("the node to lead", async || node.io().is_leader().then_some(())).await;
}

#[tokio::test]
async fn name_without_a_slash_gets_one() {
    let node = start(|io| drop(io.of("chat"))).await;
    let mut client = node.open().await;
    client.connect("/chat", "").await;
    node.io().of("chat").emit("news", ()).await.unwrap();
    client.expect(r#"2/chat,["news"]"#).await;
    assert!(node.io().has_namespace("chat"));
}

#[tokio::test]
#[should_panic(expected = "call on_connect")]
async fn handler_for_a_reserved_event_fails_the_start() {
    start(|io| _ = io.of("/").on("connection", async || {})).await;
}

#[tokio::test]
async fn later_handler_for_a_reserved_event_is_logged() {
    let (log, _guard) = capture_warnings();
    let node = start(|_io| {}).await;
    node.io().of("/").on("disconnect", async || {});
    assert!(log.text().contains("call on_disconnect"), "{}", log.text());
}

#[tokio::test]
async fn closed_server_is_not_ready() {
    let node = start(|_io| {}).await;
    node.io().close().await;
    let request = roaming::send(node.node.addresses().admin, "GET /readyz HTTP/1.1\r\n", b"").await;
    let body = roaming::receive(request).await.body;
    assert!(body.contains("has closed the server"), "{body}");
}
