//! Tests what the command `watch` says about events that Rust handlers do not complete.

use flotilla::server::{Data, Io, Socket};
use serde_json::{Value, json};

use crate::common::client::Client;
use crate::common::{roaming, start_with, until};

#[tokio::test]
async fn watch_names_why_an_event_was_not_handled() {
    let node = start_with(
        "n1",
        Vec::new(),
        |_| {},
        |io: &Io| {
            let namespace = io.of("/");
            namespace.on_connect(async |socket: Socket| drop(socket.join("watched")));
            namespace.on("fails", async || Err::<(), _>("no database"));
            namespace.on("login", async || Err::<(), _>("wrong: hunter2"));
            namespace.on("typed", async |Data(_): Data<u32>| {});
            namespace.on("panics", async || {
                tokio::task::yield_now().await;
                assert!(std::hint::black_box(false), "on purpose");
            });
        },
    )
    .await;
    let addresses = node.node.addresses();
    let mut client = Client::open(addresses.listen).await;
    client.connect("/", "").await;

    let lines_of = async |id: u64, filter: Value| {
        let request = json!({"id": id, "filter": filter, "cursors": []}).to_string();
        let sent = roaming::send(addresses.admin, "POST /watch HTTP/1.1\r\n", request.as_bytes());
        let reports: Value =
            serde_json::from_str(&roaming::receive(sent.await).await.body).unwrap();
        let lines = reports[0]["lines"]["Ok"]["lines"].as_array().cloned().unwrap_or_default();
        let parse = |line: Value| serde_json::from_str::<Value>(line.as_str().unwrap()).unwrap();
        lines.into_iter().map(parse).collect::<Vec<_>>()
    };
    let lines =
        async || lines_of(1, json!({"subject": {"room": "watched"}, "payloads": false})).await;
    let lines_of_all = async || lines_of(2, json!({"all": true, "payloads": false})).await;
    until("the watched socket", async || lines().await.pop()).await;
    lines_of_all().await;

    for (event, kind, why) in [
        ("unknown", "drop", "no handler has this event"),
        ("fails", "error", "its handler has failed: no database"),
        ("login", "error", "its handler has failed"),
        (
            "typed",
            "error",
            "its handler has failed: the arguments do not match the handler's parameters",
        ),
        ("panics", "error", "its handler has failed: it has panicked"),
    ] {
        client.send(&format!(r#"2["{event}"]"#)).await;
        let is_wanted = |line: &Value| line["event"] == event && line["kind"] == kind;
        let line = until(event, async || lines().await.into_iter().find(is_wanted)).await;
        assert_eq!(line["why"], why);
        let line = until(event, async || lines_of_all().await.into_iter().find(is_wanted)).await;
        assert!(line["why"].as_str().unwrap().starts_with(why), "{line}");
    }

    client.send(r#"21["fails"]"#).await;
    let expected = [
        r#"flotilla_events_total{event="other"} 6"#,
        r#"flotilla_events_failed_total{event="other"} 5"#,
        r#"flotilla_event_ack_duration_seconds_count{event="other"} 1"#,
    ];
    until("the same events in the metrics", async || {
        let sent = roaming::send(addresses.admin, "GET /metrics HTTP/1.1\r\n", b"").await;
        let text = roaming::receive(sent).await.body;
        expected.iter().all(|wanted| text.lines().any(|line| line == *wanted)).then_some(())
    })
    .await;
}
