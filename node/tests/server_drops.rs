//! Tests when the server drops the closures of an application.

use std::future::{Ready, ready};
use std::sync::Arc;

use flotilla::server::{ConnectError, Io, Socket};

use crate::common::{start, until};

/// Returns a handler that owns `value`.
fn owning<T: Send + Sync + 'static>(value: T) -> impl Fn() -> Ready<()> + Send + Sync + 'static {
    move || {
        let _owned = &value;
        ready(())
    }
}

/// Adds each kind of handler to a socket that has ended, and checks that the socket keeps none.
fn assert_keeps_no_handler(socket: &Socket) {
    let owned = Arc::new(socket.clone());
    let handler = || owning(owned.clone());
    let calls: [&dyn Fn(); 12] = [
        &|| _ = socket.on("a", handler()),
        &|| _ = socket.once("a", handler()),
        &|| _ = socket.prepend("a", handler()),
        &|| _ = socket.prepend_once("a", handler()),
        &|| _ = socket.on_error(handler()),
        &|| _ = socket.on_disconnecting(handler()),
        &|| _ = socket.on_disconnect(handler()),
        &|| _ = socket.on_any(handler()),
        &|| _ = socket.prepend_any(handler()),
        &|| _ = socket.on_any_outgoing(handler()),
        &|| _ = socket.prepend_any_outgoing(handler()),
        &|| {
            let owned = owned.clone();
            socket.with(move |_event| {
                let _owned = &owned;
                ready(Ok(()))
            });
        },
    ];
    for (index, add) in calls.iter().enumerate() {
        add();
        assert_eq!(Arc::strong_count(&owned), 1, "call {index} has kept its handler");
    }
}

#[tokio::test]
async fn disconnected_socket_keeps_no_new_handler() {
    let node = start(|_io| {}).await;
    let mut client = node.connect().await;
    let socket = until("the socket", async || node.io().of("/").sockets().pop()).await;
    client.send("1").await;
    // The answer shows that the connection has ended the first socket.
    client.connect("/", "").await;
    assert_keeps_no_handler(&socket);
}

#[tokio::test]
async fn rejected_socket_keeps_no_new_handler() {
    let (sender, mut rejected) = tokio::sync::mpsc::channel(1);
    let node = start(|io: &Io| {
        io.of("/closed").with(move |socket| {
            sender.try_send(socket).unwrap();
            ready(Err(ConnectError::new("no")))
        });
    })
    .await;
    let mut client = node.open().await;
    client.ask("/closed", "").await;
    client.expect(r#"4/closed,{"message":"no"}"#).await;
    // The answer shows that the connection has ended the first socket.
    client.connect("/", "").await;
    assert_keeps_no_handler(&rejected.recv().await.unwrap());
}
