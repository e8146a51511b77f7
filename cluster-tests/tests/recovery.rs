//! Kills each node in turn with `kill -9` while 1,000 clients receive messages; the last node also
//! loses its disk. Every client must recover its socket and get each message once and in order.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use cluster_tests::client::reconnecting::{RECOVERABLE, ReconnectingClient, Sender};
use cluster_tests::cluster::Cluster;
use cluster_tests::wait;
use futures_util::future::join_all;
use tokio::task::LocalSet;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

const CLIENTS: usize = 1_000;

/// Messages between two faults.
const PROGRESS: usize = 40;

#[tokio::test]
async fn a_thousand_clients_come_back_from_dead_nodes_and_miss_nothing() {
    LocalSet::new().run_until(story()).await;
}

async fn story() {
    let recovery = toml::Table::from_iter([("max_age".to_owned(), toml::Value::from("2m"))]);
    let mut cluster = Cluster::builder(3)
        .setting(&["namespaces", RECOVERABLE, "recovery"], recovery)
        .start()
        .await;
    let urls: Arc<[String]> = cluster.ids().iter().map(|id| cluster.url(id)).collect();
    let mut clients = Vec::new();
    for first in (0..CLIENTS).step_by(50) {
        let some =
            (first..first + 50).map(|number| ReconnectingClient::connect(number, urls.clone()));
        clients.extend(join_all(some).await);
    }
    let mut sender = Sender::new(ReconnectingClient::connect(CLIENTS, urls.clone()).await);

    let (end, back) = (CancellationToken::new(), Arc::new(AtomicUsize::new(0)));
    let tasks = TaskTracker::new();
    let staying: Vec<_> = clients
        .into_iter()
        .map(|client| tasks.spawn_local(client.stay_connected(end.clone(), back.clone())))
        .collect();
    sender.send(PROGRESS).await;
    let victims = cluster.ids();
    for victim in &victims {
        let before = back.load(Ordering::Relaxed);
        let lost = clients_of(&cluster, victim).await;
        cluster.kill(victim);
        sender.send(PROGRESS).await;
        wait::until(&format!("the clients of {victim} to come back"), async || {
            let came = back.load(Ordering::Relaxed) - before;
            wait::holds(came + 1 >= lost, (came, lost))
        })
        .await;
        if victim == &victims[2] {
            cluster.wipe(victim);
        } else {
            cluster.restart(victim).await;
        }
        sender.send(PROGRESS).await;
    }

    sender.send(1).await;
    end.cancel();
    let mut recoveries = 0;
    for handle in staying {
        let mut client = handle.await.unwrap();
        recoveries += client.recoveries;
        sender.assert_received_by(&mut client).await;
    }
    assert!(recoveries >= CLIENTS, "only {recoveries} recoveries");
}

/// How many sockets a node has.
async fn clients_of(cluster: &Cluster, id: &str) -> usize {
    cluster.metrics(id).await.unwrap().sum("flotilla_sockets") as usize
}
