//! Tests that `leave_all` keeps program order.

use std::collections::BTreeSet;

use flotilla::prelude::*;
use proptest::strategy::{Strategy as _, ValueTree as _};
use proptest::test_runner::TestRunner;
use serde_json::json;

use crate::common::client::Client;
use crate::common::{TestNode, start_with, until};

/// Returns the rooms of the socket without its own, once the earlier calls are applied.
async fn rooms(socket: &Socket) -> Vec<String> {
    socket.leave("no such room").await.unwrap();
    socket.rooms().iter().skip(1).map(ToString::to_string).collect()
}

fn application(io: &Io) {
    io.of("/")
        .with(async |socket: Socket| {
            socket.join("before");
            socket.leave_all();
            socket.join("lobby");
            Ok(())
        })
        .on("switch", async |socket: Socket, Data(room): Data<String>| {
            socket.leave_all();
            socket.join(room);
        })
        .on("join many", async |io: Io, socket: Socket, ack: Ack| {
            io.sockets_join("all");
            io.to(socket.id()).sockets_join("by id");
            socket.join("own");
            io.to("own").sockets_join("by a pending room");
            io.to("by id").sockets_join("by a pending join");
            socket.leave_all();
            ack.send(rooms(&socket).await)
        })
        .on("rooms", async |socket: Socket, ack: Ack| ack.send(rooms(&socket).await));
}

async fn start() -> TestNode {
    start_with("n1", Vec::new(), |config| config.engine.allow_eio3 = true, application).await
}

#[tokio::test]
async fn switches_that_arrive_together_end_in_the_last_room() {
    let node = start().await;
    let mut client = node.connect().await;
    assert_eq!(client.call(&json!(["rooms"])).await, json!(["lobby"]));
    for number in 0..50 {
        client.send(&format!(r#"2["switch","room {number}"]"#)).await;
    }
    assert_eq!(client.call(&json!(["rooms"])).await, json!(["room 49"]));
}

#[tokio::test]
async fn pending_joins_of_many_sockets_are_left_too_but_only_by_this_socket() {
    let node = start().await;
    let mut other = node.connect().await;
    assert_eq!(other.call(&json!(["rooms"])).await, json!(["lobby"]));
    let mut client = node.connect().await;
    assert_eq!(client.call(&json!(["join many"])).await, json!([]));
    assert_eq!(node.io().to("all").all_sockets(), [other.id.parse().unwrap()]);
}

#[tokio::test]
async fn client_of_socket_io_2_is_still_reached_by_its_own_id() {
    let node = start().await;
    node.io().of("/old").on("clear", async |socket: Socket| -> Result<(), EmitError> {
        socket.leave_all();
        socket.namespace().to(socket.client_id()).emit("reached", ()).await
    });
    let mut client = Client::open_revision(node.node.addresses().listen, 3).await;
    client.expect("0").await;
    client.send("0/old,").await;
    client.expect("0/old,").await;
    client.send(r#"2/old,["clear"]"#).await;
    client.expect(r#"2/old,["reached"]"#).await;
}

#[tokio::test]
async fn random_calls_take_effect_in_their_order() {
    let node = start().await;
    let _client = node.connect().await;
    let namespace = node.io().of("/");
    let socket = until("the socket", async || namespace.sockets().pop()).await;
    socket.leave_all().await.unwrap();
    let mut runner = TestRunner::default();
    let calls = proptest::collection::vec((0..6, "[abc]", "[abc]"), 1..12);
    let mut expected = BTreeSet::new();
    for _ in 0..100 {
        let calls = calls.new_tree(&mut runner).unwrap().current();
        for (call, room, other) in &calls {
            match call {
                0 => drop((socket.join(room), expected.insert(room.clone()))),
                1 => drop((socket.leave(room), expected.remove(room))),
                2 => drop((namespace.sockets_join(room), expected.insert(room.clone()))),
                3 => {
                    namespace.to(other).sockets_join(room);
                    expected.extend(expected.contains(other).then(|| room.clone()));
                }
                4 => {
                    socket.leave_all();
                    expected.clear();
                }
                _ => tokio::task::yield_now().await,
            }
        }
        assert_eq!(BTreeSet::from_iter(rooms(&socket).await), expected, "{calls:?}");
    }
}
