//! Tests that direct delivery between nodes loses nothing that the Redis adapter delivers.

use flotilla::config::DeliveryMode;
use flotilla::internals::state::FeatureLevel;
use flotilla::server::{Io, NamespaceHandle, Socket};

use crate::common::client::Client;
use crate::common::{TestNode, gauge, start_three, until};

const NAMESPACES: [&str; 2] = ["/replicated", "/direct"];

/// Large enough that a change, which takes another stream, would arrive first.
const LARGE_BYTES: usize = 1 << 20;

fn application(io: &Io) {
    io.of("/replicated");
    io.of_mode("/direct", DeliveryMode::Direct);
}

/// A client of the second node, its socket, and the namespace on the first node.
async fn connect(nodes: &[TestNode; 3], name: &str) -> (Client, Socket, NamespaceHandle) {
    gauge(&nodes[0], "feature_level", FeatureLevel::LATEST.number().into()).await;
    let mut client = nodes[1].open().await;
    client.connect(name, "").await;
    let sender = nodes[0].io().of(name);
    let own = nodes[1].io().of(name);
    let socket = until("the socket", async || {
        let is_known = sender.operator().fetch_sockets().len() == 1;
        own.sockets().pop().filter(|_| is_known)
    })
    .await;
    (client, socket, sender)
}

async fn expect_event(client: &mut Client, name: &str, event: &str) {
    let text = client.text().await;
    let start: String = text.chars().take(60).collect();
    assert!(start.starts_with(&format!(r#"2{name},["{event}""#)), "expected {event}: {start}");
}

#[tokio::test]
async fn loop_of_emits_arrives() {
    let nodes = start_three(application).await;
    let (mut client, socket, sender) = connect(&nodes, "/direct").await;
    for n in 0..6000 {
        sender.to(socket.id()).emit("row", n);
    }
    for n in 0..6000 {
        client.expect(&format!(r#"2/direct,["row",{n}]"#)).await;
    }
}

#[tokio::test]
async fn emit_reaches_a_socket_whose_join_the_sender_has_not_applied() {
    let nodes = start_three(application).await;
    for name in NAMESPACES {
        let (mut client, socket, sender) = connect(&nodes, name).await;
        let joined = socket.join("job");
        sender.to("job").direct().emit("started", ());
        expect_event(&mut client, name, "started").await;
        joined.await.unwrap();
    }
}

#[tokio::test]
async fn later_changes_do_not_overtake_an_emit() {
    let large = "x".repeat(LARGE_BYTES);
    for name in NAMESPACES {
        // On a busy machine, further waits of the same nodes could make a peer overdue.
        let nodes = start_three(application).await;
        let (mut client, socket, sender) = connect(&nodes, name).await;
        let send_large =
            || (0..3).for_each(|_| _ = sender.to("game").direct().emit("part", &large));
        let expect_large = async |client: &mut Client| {
            for _ in 0..3 {
                expect_event(client, name, "part").await;
            }
        };
        socket.join("game").await.unwrap();

        send_large();
        sender.to("game").emit("last", ()).await.unwrap();
        expect_large(&mut client).await;
        expect_event(&mut client, name, "last").await;

        send_large();
        sender.to("game").sockets_leave("game").await.unwrap();
        expect_large(&mut client).await;

        // If the join came first, the client would get these packets.
        send_large();
        sender.operator().sockets_join("game").await.unwrap();
        sender.to("game").emit("joined", ()).await.unwrap();
        expect_event(&mut client, name, "joined").await;

        send_large();
        sender.to("game").disconnect_sockets(false).await.unwrap();
        expect_large(&mut client).await;
        client.expect(&format!("1{name},")).await;
    }
}
