//! Tests the short forms of an application: what a handler may return, emits of values and of
//! references, and single keys of a session.

use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, Mutex};

use flotilla::ErrorKind;
use flotilla::apps::routes::{Request, Routes};
use flotilla::server::{
    Ack, Data, EmitError, Io, Session, SessionError, SessionId, SessionUpdate, Socket,
};
use futures_util::FutureExt as _;
use serde_json::{Value, json};

use crate::common::start;

#[tokio::test]
async fn handler_may_return_the_outcome_of_its_last_call() {
    let node = start(|io: &Io| {
        io.of("/")
            .on("join", async |socket: Socket, Data(room): Data<String>| socket.join(&room))
            .on("shout", async |io: Io, Data(room): Data<String>| io.to(&room).emit("shout", 1))
            .on("whisper", async |socket: Socket| socket.emit("whisper", 2).await)
            .on("touch", async |session: Session| session.touch())
            // Nothing but the default decides the type of these results.
            .on("never", async || std::future::pending().await)
            .on("never either", |_socket: Socket| std::future::pending())
            .on("ping", async |ack: Ack| ack.send(()));
    })
    .await;
    let mut client = node.connect().await;
    client.send(r#"2["join","room"]"#).await;
    client.send(r#"2["shout","room"]"#).await;
    client.expect(r#"2["shout",1]"#).await;
    client.send(r#"2["whisper"]"#).await;
    client.expect(r#"2["whisper",2]"#).await;
    client.send(r#"2["touch"]"#).await;
    assert!(client.so_far().await.is_empty());
}

#[tokio::test]
async fn error_of_a_handler_is_the_ack_unless_there_is_another() {
    async fn order(Data(item): Data<String>, ack: Ack) -> Result<(), String> {
        tokio::task::yield_now().await;
        if item == "coffee" {
            ack.send("ordered").unwrap();
        }
        Err(format!("no {item} left"))
    }
    let node = start(|io: &Io| {
        io.of("/")
            .on("order", order)
            .on("leave", async |socket: Socket| -> Result<(), EmitError> {
                socket.leave("room").await?;
                Err(EmitError::Gone)
            })
            .on("leave", async |ack: Ack| {
                tokio::task::yield_now().await;
                ack.send("left")
            })
            .on_connect(async || Err::<(), _>("nobody waits for an answer"))
            .on("ping", async |ack: Ack| ack.send(()));
    })
    .await;
    let mut client = node.connect().await;
    let tea = client.call(&json!(["order", "tea"])).await;
    assert_eq!(tea, json!({"error": {"message": "no tea left"}}));
    assert_eq!(client.call(&json!(["order", "coffee"])).await, json!("ordered"));
    client.send(r#"2["order","water"]"#).await;
    assert!(client.so_far().await.is_empty(), "a second answer, or one that nobody asked for");
    assert_eq!(client.call(&json!(["leave"])).await, "left");
    assert!(client.so_far().await.is_empty(), "a second answer");
}

/// The captured log output of a test.
#[derive(Clone, Default)]
pub(super) struct Written(Arc<Mutex<Vec<u8>>>);

impl Written {
    pub(super) fn text(&self) -> String {
        String::from_utf8(self.0.lock().unwrap().clone()).unwrap()
    }
}

pub(super) fn capture_warnings() -> (Written, tracing::subscriber::DefaultGuard) {
    let written = Written::default();
    let writer = written.clone();
    let log = tracing_subscriber::fmt().with_max_level(tracing::Level::WARN).with_ansi(false);
    let log = log.with_writer(move || writer.clone()).finish();
    // The handlers run in the thread of the test.
    (written, tracing::subscriber::set_default(log))
}

impl io::Write for Written {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.lock().unwrap().extend_from_slice(bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[tokio::test]
async fn clients_cannot_flood_the_log_with_errors_of_handlers() {
    let (written, _guard) = capture_warnings();
    let node = start(|io: &Io| {
        io.of("/").on("handler fails often", async || Err::<(), _>("no"));
        let routes = Routes::new(io);
        routes.route("route fails often", async |_: Request| Err::<(), _>("no")).unwrap();
    })
    .await;
    let mut client = node.connect().await;
    let error = json!({"error": {"message": "no"}});
    for event in ["handler fails often", "route fails often"] {
        for _ in 0..10 {
            assert_eq!(client.call(&json!([event])).await, error);
        }
    }
    let log = written.text();
    assert!(!log.lines().any(|line| line.contains("handler failed") && line.contains("sid=")));
    for message in ["handler failed", "route failed"] {
        assert_eq!(log.matches(message).count(), 1, "{message} in\n{log}");
    }
}

#[tokio::test]
#[expect(clippy::needless_borrows_for_generic_args, reason = "the references are under test")]
async fn emits_take_values_and_references() {
    let node = start(|io: &Io| {
        io.of("/").on("all", async |socket: Socket, io: Io| {
            let text = "text".to_owned();
            let list: &[u8] = &[1, 2];
            socket.emit("a", json!({"b": 1}));
            socket.emit("a", &json!({"b": 1}));
            socket.emit("a", &text);
            socket.emit("a", list);
            socket.emit("a", (1, &text));
            socket.emit("a", &(1, &text));
            socket.emit("a", ());
            io.emit("a", text);
            io.to(socket.id()).emit("a", "str");
            io.send(json!([null]));
        });
    })
    .await;
    let mut client = node.connect().await;
    client.send(r#"2["all"]"#).await;
    for args in [
        r#""a",{"b":1}"#,
        r#""a",{"b":1}"#,
        r#""a","text""#,
        r#""a",[1,2]"#,
        r#""a",1,"text""#,
        r#""a",1,"text""#,
        r#""a""#,
        r#""a","text""#,
        r#""a","str""#,
        r#""message",[null]"#,
    ] {
        client.expect(&format!("2[{args}]")).await;
    }
}

fn may_succeed_later(error: SessionError) -> bool {
    matches!(
        error,
        SessionError::Propose(_) | SessionError::Contended | SessionError::Conflict { .. }
    )
}

#[tokio::test]
async fn keys_of_a_session_are_read_set_and_removed() {
    async fn rename(
        session: Session,
        Data(name): Data<Value>,
        ack: Ack,
    ) -> Result<(), SessionError> {
        let absent = session.value("name");
        session.set("name", &name).await?;
        session.set("visits", 1).await?;
        session.remove("visits").await?;
        let no_json = session.set("bad", BTreeMap::from([([1, 2], 3)])).await;
        let values = (absent, session.value("name"), session.get().len());
        let no_json = no_json.map_err(|error| (error.as_str(), may_succeed_later(error)));
        ack.send(&(values, no_json)).unwrap();
        Ok(())
    }
    let node = start(|io: &Io| {
        io.of("/").on("rename", rename);
    })
    .await;
    let mut client = node.connect().await;
    client.send(r#"21["rename",{"first":"ann"}]"#).await;
    client.expect(r#"31[[null,{"first":"ann"},1],{"Err":["Encode",false]}]"#).await;
}

/// Writes to a session so that the first try is refused. The second try calls `on_retry`.
fn write_with_retry(io: &Io, mut on_retry: impl FnMut(&Session) + Send + 'static) -> SessionUpdate {
    let session = io.session(SessionId::random());
    session.set("old", true);
    session.destroy();
    let same = session.clone();
    session.update(move |object| {
        if object.is_empty() {
            on_retry(&same);
        }
    })
}

#[tokio::test]
async fn panic_of_a_repeated_session_write_is_logged() {
    let (written, _guard) = capture_warnings();
    let node = start(|_: &Io| {}).await;
    let write = || write_with_retry(node.io(), |_| panic!("on purpose"));
    assert_eq!(write().await.unwrap_err().as_str(), "Panicked");
    assert_eq!(write().detailed().await.unwrap_err().kind(), ErrorKind::Panicked);
    assert!(written.text().contains("a session update function panicked"));
}

#[tokio::test]
async fn queue_behind_a_repeated_session_write_is_bounded() {
    let node = start(|_: &Io| {}).await;
    let (refused, results) = std::sync::mpsc::channel();
    let fill = move |session: &Session| {
        let reading = session.read();
        let first = (0..=200_000).find_map(|_| session.save(reading.clone()).now_or_never());
        refused.send((first, session.save(reading).detailed().now_or_never())).unwrap();
    };
    write_with_retry(node.io(), fill).await.unwrap();
    let (first, next) = results.try_recv().unwrap();
    assert_eq!(
        first.expect("a write is refused at once").unwrap_err().as_str(),
        "TooManySessionWrites"
    );
    assert_eq!(next.unwrap().unwrap_err().kind(), ErrorKind::TooManySessionWrites);
}
