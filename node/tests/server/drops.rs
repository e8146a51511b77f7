//! Tests when the server drops the closures of an application.

use std::future::{Ready, ready};
use std::sync::{Arc, mpsc};

use flotilla::server::{ConnectError, Io, Socket};

use crate::common::{Notes, PATIENCE, note, noted, start, until};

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
    let calls: [&dyn Fn(); 10] = [
        &|| _ = socket.on("a", handler()),
        &|| _ = socket.once("a", handler()),
        &|| _ = socket.prepend("a", handler()),
        &|| _ = socket.prepend_once("a", handler()),
        &|| _ = socket.on_error(handler()),
        &|| _ = socket.on_disconnecting(handler()),
        &|| _ = socket.on_disconnect(handler()),
        &|| _ = socket.on_any(handler()),
        &|| _ = socket.on_any_outgoing(handler()),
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

#[tokio::test]
async fn waiting_handler_does_not_keep_the_extensions_of_its_socket() {
    let notes = Notes::default();
    let handler_notes = notes.clone();
    let node = start(move |io: &Io| {
        io.of("/").on("subscribe", move |socket: Socket| {
            let (sender, dropped) = tokio::sync::oneshot::channel::<()>();
            socket.set_extension(sender);
            let notes = handler_notes.clone();
            async move {
                note(&notes, "waits");
                dropped.await.unwrap_err();
                note(&notes, "dropped");
            }
        });
    })
    .await;
    let mut client = node.connect().await;
    client.send(r#"2["subscribe"]"#).await;
    noted(&notes, 1).await;
    client.send("1").await;
    assert_eq!(noted(&notes, 2).await, ["waits", "dropped"]);
}

/// Makes a call when it is dropped, and notes whether the call returned.
struct CallOnDrop {
    call: Arc<dyn Fn() + Send + Sync>,
    notes: Notes,
}

impl CallOnDrop {
    fn new<T: Clone + Send + Sync + 'static>(notes: &Notes, target: &T, call: fn(&T)) -> Self {
        let target = target.clone();
        Self { call: Arc::new(move || call(&target)), notes: notes.clone() }
    }
}

impl Drop for CallOnDrop {
    fn drop(&mut self) {
        let (call, (done, returned)) = (self.call.clone(), mpsc::sync_channel(1));
        // On another thread, a deadlock fails the test and does not hang it.
        std::thread::spawn(move || {
            call();
            done.send(())
        });
        let has_returned = returned.recv_timeout(PATIENCE).is_ok();
        note(&self.notes, if has_returned { "returned" } else { "blocked" });
    }
}

#[tokio::test]
async fn destructor_of_a_removed_value_may_use_the_socket() {
    let node = start(|_io| {}).await;
    let _client = node.connect().await;
    let socket = until("the socket", async || node.io().of("/").sockets().pop()).await;
    let calls: [fn(&Socket, CallOnDrop); 6] = [
        |socket, value| socket.remove_listener(socket.on("a", owning(value))),
        |socket, value| socket.remove_listener(socket.on_error(owning(value))),
        |socket, value| socket.remove_listener(socket.on_any(owning(value))),
        |socket, value| socket.remove_listener(socket.on_any_outgoing(owning(value))),
        |socket, value| {
            socket.on("a", owning(value));
            socket.off("a");
        },
        |socket, value| {
            socket.set_extension(Some(value));
            socket.set_extension(None::<CallOnDrop>);
        },
    ];
    for (index, add_and_remove) in calls.iter().enumerate() {
        let notes = Notes::default();
        add_and_remove(&socket, CallOnDrop::new(&notes, &socket, |socket| drop(socket.data())));
        assert_eq!(noted(&notes, 1).await, ["returned"], "call {index}");
    }
}

#[tokio::test]
async fn destructor_of_a_handler_may_use_the_closed_connection() {
    let (node, notes) = (start(|_io| {}).await, Notes::default());
    let client = node.connect().await;
    let conn = until("the socket", async || node.io().of("/").sockets().pop()).await.conn();
    let handler = || owning(CallOnDrop::new(&notes, &conn, |conn| conn.on_close(async || {})));
    conn.on_close(handler());
    drop(client);
    noted(&notes, 1).await;
    conn.on_close(handler());
    assert_eq!(noted(&notes, 2).await, ["returned"; 2]);
}

#[tokio::test]
async fn destructor_of_a_removed_handler_may_change_the_namespace() {
    let (node, notes) = (start(|_io| {}).await, Notes::default());
    let namespace = node.io().of("/");
    let value = CallOnDrop::new(&notes, &namespace, |namespace| namespace.off("b"));
    namespace.on("a", owning(value)).off("a");
    assert_eq!(noted(&notes, 1).await, ["returned"]);
}

#[tokio::test]
async fn destructor_of_a_replaced_hook_may_set_the_hook() {
    let (node, notes) = (start(|_io| {}).await, Notes::default());
    let replace = |io: &Io| io.on_socket_gone(|_socket| ready(()));
    let hook = owning(CallOnDrop::new(&notes, node.io(), replace));
    node.io().on_socket_gone(move |_socket| hook());
    replace(node.io());
    assert_eq!(noted(&notes, 1).await, ["returned"]);
}

#[tokio::test]
async fn destructor_of_a_change_may_read_the_session() {
    let (node, notes) = (start(|_io| {}).await, Notes::default());
    let _client = node.connect().await;
    let socket = until("the socket", async || node.io().of("/").sockets().pop()).await;
    let value = CallOnDrop::new(&notes, &socket, |socket| drop(socket.session().get()));
    let update = socket.session().update(move |_object| {
        let _owned = &value;
    });
    update.await.unwrap();
    assert_eq!(noted(&notes, 1).await, ["returned"]);
}
