//! Tests the client that applications use in their own tests.

use std::time::Duration;

use flotilla::prelude::*;
use flotilla::testing::{self, TestClient, TestCluster, TestError};

use crate::common::capture_log;

fn application(io: &Io) {
    io.of("/files")
        .on_connect(async |socket: Socket| socket.emit("id", socket.id()))
        .on("echo", async |socket: Socket, args: Args, ack: Ack| {
            socket.emit_payload(args.clone().into_event("echoed"));
            ack.send_args(&args);
        })
        .on("quiz", async |socket: Socket| -> Result<(), AckError> {
            let answer: Binary = socket.emit_with_ack("question", ()).answer().await?;
            Ok(socket.emit("length", answer.0.len()).await?)
        })
        .on("bye", async |socket: Socket| socket.disconnect(false));
}

#[tokio::test]
async fn client_emits_asks_and_keeps_the_events_in_their_order() -> anyhow::Result<()> {
    capture_log();
    let data = tempfile::tempdir()?;
    let node = Node::start_full(testing::config(data.path()), application).await?;
    node.ready().await;
    let files = TestClient::builder(node.addresses().listen).namespace("/files");
    let mut client = files.clone().connect().await?;
    let file = Binary("abc".into());

    let echo: (u8, Binary) = client.ask("echo", (7, &file)).await?;
    assert_eq!(echo, (7, file.clone()));
    assert_eq!(client.next_event().await?.data::<String>()?, client.id());
    let echoed = client.next_event().await?;
    assert_eq!((echoed.name(), echoed.data()?), ("echoed", echo));
    let error = echoed.data::<String>().unwrap_err();
    assert!(error.to_string().starts_with(r#"["echoed",7,"#), "{error}");

    client.emit("quiz", ()).await?;
    let question = client.next_event().await?;
    client.ack(&question, &file).await?;
    assert_eq!(client.next_event().await?.data::<usize>()?, 3);

    client.emit("bye", ()).await?;
    for _ in 0..2 {
        assert!(matches!(client.next_event().await, Err(TestError::Disconnected)));
    }
    let elsewhere = files.path("/other/").connect().await;
    assert!(matches!(elsewhere, Err(TestError::Connection(_))), "{elsewhere:?}");
    Ok(node.drain().await?)
}

#[tokio::test]
async fn silent_server_gives_a_timeout() -> anyhow::Result<()> {
    let silent = tokio::net::TcpListener::bind("127.0.0.1:0").await?;
    let client = TestClient::builder(silent.local_addr()?).timeout(Duration::from_millis(10));
    assert!(matches!(client.connect().await, Err(TestError::Timeout(_))));
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn client_recovers_at_another_node_after_its_node_is_killed() -> anyhow::Result<()> {
    const NEWS: TypedEvent<u8> = TypedEvent::new("news");
    capture_log();
    let data = tempfile::tempdir()?;
    let register = |io: &Io| drop(io.of_recoverable("/", RecoveryConfig::default()));
    let mut cluster = TestCluster::start(data.path(), register).await?;
    let mut client = cluster.client(2).connect().await?;
    let id = client.id().to_owned();
    cluster.io(0).emit(NEWS, 1).await?;
    assert_eq!(client.wait_for(NEWS).await?, 1);

    cluster.kill(2);
    cluster.io(0).emit(NEWS, 2).await?;
    client.reconnect(cluster.address(1)).await?;
    assert!(client.recovered() && client.id() == id);
    assert_eq!(client.wait_for(NEWS).await?, 2);
    Ok(())
}
