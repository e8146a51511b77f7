//! Tests push beside an application in Rust, and the limits of sessions. The suite
//! `cluster-tests/js/push` tests its calls and tokens with real processes.

use std::sync::Arc;

use flotilla::config::{FullConfig, RecoveryConfig};
use flotilla::server::{Ack, Data, Io, Session, SessionError, SessionSource};
use serde_json::{Value, json};

use crate::common::client::Packet;
use crate::common::roaming::{receive, send};
use crate::common::{TestNode, start_full, until};

fn application(io: &Io) {
    let set = async |session: Session, Data(user): Data<Value>, ack: Ack| {
        ack.send(session.set("user", user).await.map_err(SessionError::as_str)).unwrap();
    };
    io.of("/").on("set", set).on("ping", async |ack: Ack| ack.send(()).unwrap());
}

async fn call(node: &TestNode, name: &str, body: Value) -> (u16, Value) {
    let (address, head) =
        (node.node.push_address().unwrap(), format!("POST /v1/{name} HTTP/1.1\r\n"));
    let answer = receive(send(address, &head, body.to_string().as_bytes()).await).await;
    (answer.status, serde_json::from_str(&answer.body).unwrap())
}

#[tokio::test]
async fn one_filter_reaches_the_same_clients_from_http_and_from_rust() {
    let with_push =
        |config: &mut FullConfig| config.push.address = Some(config.base.listen.address);
    let node = start_full("n1", Vec::new(), with_push, application).await;
    let (mut text, mut number) = (node.connect().await, node.connect().await);
    text.call(&json!(["set", "7"])).await;
    number.call(&json!(["set", 7])).await;

    let emit = json!({"to": {"session": {"user": "7"}}, "event": "http"});
    assert_eq!(call(&node, "emit", emit).await, (200, json!({})));
    node.io().of("/").session(json!({"user": "7"})).emit("rust", ()).await.unwrap();
    assert_eq!(text.so_far().await, [r#"2["http"]"#, r#"2["rust"]"#]);
    assert_eq!(number.so_far().await, [r#"2["http"]"#, r#"2["rust"]"#], "7 is the same user");

    let emit = json!({"to": {"namespace": "/typo", "everyone": true}, "event": "http"});
    let (status, answer) = call(&node, "emit", emit).await;
    assert_eq!((status, &answer["error"]["code"]), (404, &json!("UnknownNamespace")));
}

#[tokio::test]
async fn sessions_end_at_their_total_limit_and_large_ones_at_half_of_it() {
    let settings = |config: &mut FullConfig| {
        config.base.session.sources = vec![SessionSource::Cookie];
        config.base.session.secrets = vec!["secret".into()];
        config.base.session.max_total_bytes = 1 << 20;
    };
    let node = start_full("n1", Vec::new(), settings, application).await;
    let mut first = node.connect().await;
    let mut kept = Vec::new();
    for bytes in [60_000, 4000] {
        let mut count = 0;
        while count < 1000 {
            let mut client = node.open().await;
            client.ask("/", "").await;
            let is_connected = client.next().await != Packet::Closed;
            let set = json!(["set", "x".repeat(bytes)]);
            if !is_connected || client.call(&set).await == json!({"Err": "SessionsFull"}) {
                break;
            }
            count += 1;
        }
        kept.push(count * bytes);
    }
    // A session counts with twice its text, and the last one may cross the limit.
    assert!(kept.iter().all(|bytes| (150_000..(1 << 18) + 60_000).contains(bytes)), "{kept:?}");
    assert!(first.so_far().await.is_empty(), "a connected client stays");
}

#[tokio::test]
async fn namespaces_that_a_client_invents_share_one_session_write_and_are_freed() {
    let settings = |config: &mut FullConfig| {
        config.push.address = Some(config.base.listen.address);
        config.base.apps = vec![flotilla::config::App::Push];
        config.auth.namespaces = vec!["*".to_owned()];
        config.auth.secrets = vec!["the-secret-that-signs-the-tokens".into()];
        let kept = config.base.namespaces.entry("/n299".to_owned()).or_default();
        kept.recovery = Some(RecoveryConfig::default());
    };
    let node = start_full("n1", Vec::new(), settings, |_io| {}).await;
    let auth = call(&node, "token", json!({"sub": "7"})).await.1.to_string();
    let revision = |name: &str| node.io().of(name).sockets()[0].session().revision();
    let mut client = node.open().await;
    client.connect("/", &auth).await;
    let first = revision("/");
    for number in 0..300 {
        client.connect(&format!("/n{number}"), &auth).await;
    }
    assert_eq!(revision("/n299"), first);
    // The listener ends with the namespace's adapter.
    let in_listener = Arc::new(());
    let adapter = Arc::downgrade(&in_listener);
    node.io().of("/n0").on_room_event(move |_event| drop(in_listener.clone()));
    drop(client);
    let is_freed = || node.io().namespaces().len() == 1 + 256 && adapter.strong_count() == 0;
    until("freed namespaces", async || is_freed().then_some(())).await;
    assert!(node.io().has_namespace("/n299"), "it has recovery");

    let mut client = node.open().await;
    client.connect("/n0", &auth).await;
    let emit = json!({"to": {"namespace": "/n0", "session": {"user": "7"}}, "event": "again"});
    assert_eq!(call(&node, "emit", emit).await.0, 200);
    client.expect(r#"2/n0,["again"]"#).await;
}
