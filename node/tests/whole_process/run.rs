//! Tests that `Node::run` ends after a signal.

use std::process::Command;

use flotilla::node::{RunError, Signals};
use flotilla::server::{Ack, Io};
use futures_util::poll;

use crate::common::{roaming, spawn, start, until};
use crate::turn;

/// Sends a signal to this process, like an operator or a service manager.
fn send_signal(name: &str) {
    let me = std::process::id().to_string();
    assert!(Command::new("kill").args(["-s", name, &me]).status().unwrap().success());
}

#[tokio::test]
async fn signal_stops_a_running_node_and_disconnects_its_clients() {
    let _turn = turn().await;
    // From now on, these signals do not end the test process.
    let _signals = Signals::new().unwrap();
    for signal in ["TERM", "INT"] {
        let node = start(|io: &Io| drop(io.of("/"))).await;
        let mut client = node.connect().await;
        let mut running = Box::pin(node.node.run());
        assert!(poll!(&mut running).is_pending(), "it listens to signals from now on");
        // Without a handler, this would end the test process.
        send_signal("HUP");
        send_signal(signal);
        running.await.unwrap();
        client.expect_closed().await;
    }
}

#[tokio::test]
async fn second_signal_does_not_wait_for_the_drain() {
    let _turn = turn().await;
    let _signals = Signals::new().unwrap();
    let node = start(|io: &Io| {
        io.of("/").on("wait for ever", async |ack: Ack| {
            std::future::pending::<()>().await;
            drop(ack);
        });
    })
    .await;
    let mut client = node.connect().await;
    client.send(r#"21["wait for ever"]"#).await;
    let address = node.node.addresses().listen;
    let mut running = Box::pin(node.node.run());
    assert!(poll!(&mut running).is_pending());
    let running = spawn(running);
    send_signal("TERM");
    until("the drain", async || {
        let handshake = "GET /socket.io/?EIO=4&transport=polling HTTP/1.1\r\n";
        let answer = roaming::receive(roaming::send(address, handshake, b"").await).await;
        (answer.status == 503).then_some(())
    })
    .await;
    send_signal("TERM");
    assert!(matches!(running.await.unwrap(), Err(RunError::Interrupted)));
}
