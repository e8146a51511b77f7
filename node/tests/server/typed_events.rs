//! Tests typed events, and what clients learn of the errors of handlers.

use std::borrow::Cow;
use std::error::Error;
use std::sync::Arc;

use anyhow::Context as _;
use flotilla::extractors::Rejection;
use flotilla::prelude::*;
use flotilla::testing::{TestClient, TestError};
use serde_json::{Value, json};

use crate::common::{spawn, start};

const ADD: TypedEvent<(i64, i64), i64> = TypedEvent::new("add");
const SAID: TypedEvent<String> = TypedEvent::new("said");
const READY: TypedEvent<(), bool> = TypedEvent::new("ready?");

#[tokio::test]
async fn typed_events_and_all_kinds_of_strings_use_the_same_methods() -> anyhow::Result<()> {
    let node = start(|io| {
        io.of("/")
            .on_typed(ADD, async |Data((a, b)): Data<(i64, i64)>| a + b)
            .on_typed(SAID, async |Data(text): Data<String>, io: Io| io.emit(SAID, text))
            .on("move", async |Data([x, y]): Data<[f64; 2]>, ack: Ack| ack.send(x - y));
    })
    .await;
    let mut client = TestClient::connect(node.node.addresses().listen).await?;
    assert_eq!(client.ask_typed(ADD, (1, 2)).await?, 3);
    assert_eq!(client.ask::<f64>("move", vec![2.5, 1.0]).await?, 1.5);
    assert_eq!(client.ask::<f64>("move", (2.5, 1.0)).await?, 1.5);
    let refused = client.ask::<()>("add", "one").await;
    assert!(matches!(refused, Err(TestError::ErrorAck { .. })), "{refused:?}");

    client.ask_typed(SAID, "typed").await?;
    assert_eq!(client.wait_for(SAID).await?, "typed");
    let (owned, shared) = ("said".to_owned(), Arc::<str>::from("said"));
    let (nested, borrowed) = (Arc::new(owned.clone()), Cow::from("said"));
    node.io().emit(&owned, &*owned);
    node.io().emit(&shared, &*shared);
    node.io().emit(&nested, &*nested);
    node.io().emit(&borrowed, &*borrowed);
    for _ in 0..4 {
        assert_eq!(client.wait_for(SAID).await?, "said");
    }

    let asked = node.io().emit_with_ack(READY, ());
    let question = client.next_event().await?;
    client.ack(&question, true).await?;
    assert_eq!(asked.await?, [true]);
    Ok(())
}

#[derive(Debug, thiserror::Error)]
#[error("the order has failed")]
struct Opaque(Rejection);

async fn fail(kind: &str) -> anyhow::Result<()> {
    match kind {
        "retry" => Err(Rejection::retry("no database")).context("secret"),
        "retry in an own type" => Err(Opaque(Rejection::retry("no database")).into()),
        "retry of another task" => {
            Err(spawn(async { Rejection::retry("no database") }).await?.into())
        }
        "refusal" => Err(Rejection::with_data("sold out", json!(7))).context("secret"),
        _ => {
            drop(Rejection::retry("the handler has dealt with this"));
            anyhow::bail!("secret")
        }
    }
}

#[tokio::test]
async fn rejection_keeps_its_meaning_inside_other_errors() -> anyhow::Result<()> {
    const TYPED: TypedEvent<String> = TypedEvent::new("typed");
    let node = start(|io| {
        io.of("/")
            .on("anyhow", async |Data(kind): Data<String>| fail(&kind).await)
            .on("boxed", async |Data(kind): Data<String>| {
                fail(&kind).await.map_err(Box::<dyn Error + Send + Sync>::from)
            })
            .on_typed(TYPED, async |Data(kind): Data<String>| fail(&kind).await);
    })
    .await;
    // With this option, a temporary failure has an ack too.
    let client = TestClient::builder(node.node.addresses().listen).auth(json!({"flotilla": 1}));
    let mut client = client.connect().await?;
    for event in ["anyhow", "boxed", "typed"] {
        for kind in ["retry", "retry in an own type", "retry of another task"] {
            let ack: Value = client.ask(event, kind).await?;
            assert_eq!(ack["error"]["retry"], true, "{event}, {kind}: {ack}");
        }
        let ack: Value = client.ask(event, "refusal").await?;
        assert_eq!(ack, json!({"error": {"message": "sold out", "data": 7}}), "{event}");
    }
    for event in ["anyhow", "typed"] {
        let ack: Value = client.ask(event, "other").await?;
        assert_eq!(ack, json!({"error": {"message": "internal server error"}}), "{event}");
    }
    Ok(())
}
