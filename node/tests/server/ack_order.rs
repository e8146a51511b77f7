//! A client gets the answer to its event after everything that the handler emitted to it before,
//! although an emit needs the agreement of the cluster and an ack does not.

use flotilla::server::{Ack, Io, Socket};

use crate::common::start_three;

/// Each of these emits to the client in another way, without awaiting the emit.
fn application(io: &Io) {
    io.of("/")
        .on("to the socket", async |socket: Socket, ack: Ack| {
            drop(socket.emit("event", 1));
            ack.send(2).unwrap();
        })
        .on("to its room", async |socket: Socket, ack: Ack| {
            drop(socket.join("room"));
            drop(socket.namespace().to("room").emit("event", 1));
            ack.send(2).unwrap();
        })
        .on("to all", async |socket: Socket, ack: Ack| {
            drop(socket.namespace().emit("event", 1));
            ack.send(2).unwrap();
        })
        .on("from a task of its own", async |socket: Socket, ack: Ack| {
            crate::common::spawn(async move {
                drop(socket.emit("event", 1));
                ack.send(2).unwrap();
            });
        });
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn ack_follows_the_events_that_its_handler_emitted() {
    let nodes = start_three(application).await;
    for node in &nodes {
        let mut client = node.connect().await;
        for event in ["to the socket", "to its room", "to all", "from a task of its own"] {
            for _ in 0..20 {
                client.send(&format!("21[\"{event}\"]")).await;
                assert_eq!(client.text().await, "2[\"event\",1]", "{event}");
                assert_eq!(client.text().await, "31[2]", "{event}");
            }
        }
    }
}
