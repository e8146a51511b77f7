//! Keeps a cluster under load from clients, and checks that nothing is lost.

use std::cell::Cell;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use cluster_tests::client::reconnecting::{RECOVERABLE, ReconnectingClient, Sender};
use cluster_tests::cluster::{Builder, Cluster};
use cluster_tests::traffic;
use futures_util::future::join_all;
use serde_json::json;
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

const CLIENTS: usize = 60;

/// The number of emits, joins and session writes between two steps of a test.
const PROGRESS: usize = 40;

const WORK_INTERVAL: Duration = Duration::from_millis(25);

/// Enables recovery in the namespace that the clients use.
pub(crate) fn with_recovery(builder: Builder) -> Builder {
    let recovery = toml::Table::from_iter([("max_age".to_owned(), toml::Value::from("2m"))]);
    builder.setting(&["namespaces", RECOVERABLE, "recovery"], recovery)
}

/// Joins rooms and writes to its session, and notes what was acknowledged.
struct Member {
    client: ReconnectingClient,
    tried: usize,
    rooms: BTreeSet<String>,
    increments: usize,
}

impl Member {
    fn new(client: ReconnectingClient) -> Self {
        Self { client, tried: 0, rooms: BTreeSet::new(), increments: 0 }
    }

    async fn work(&mut self, count: usize) {
        let goal = self.increments + count;
        while self.increments < goal {
            self.tried += 1;
            let room = format!("room {}", self.tried);
            if self.client.confirm("join", &[json!(room)]).await {
                self.rooms.insert(room);
            }
            self.increments += usize::from(self.client.confirm("increment", &[json!("n")]).await);
        }
    }

    async fn assert_nothing_lost(&self) {
        let id = json!(self.client.client.id());
        for room in &self.rooms {
            let members = self.client.client.call("who", &[json!(room)]).await.unwrap();
            assert_eq!(members, [json!([id])], "members of {room}");
        }
        let session = self.client.client.call("session", &[]).await.unwrap();
        let count = session[0]["object"]["n"].as_u64().unwrap() as usize;
        assert!((self.increments..=self.tried).contains(&count), "{count}: {session:?}");
    }
}

/// A cluster under load. It needs a `LocalSet`.
pub(crate) struct LoadedCluster {
    pub(crate) cluster: Cluster,
    sender: Sender,
    member: Member,
    /// Clients that only listen, and reconnect.
    staying: Vec<JoinHandle<ReconnectingClient>>,
    end: CancellationToken,
    reconnects: Arc<AtomicUsize>,
}

impl LoadedCluster {
    /// Connects the clients. All nodes must be ready.
    pub(crate) async fn new(cluster: Cluster) -> Self {
        let urls: Arc<[String]> = cluster.ids().iter().map(|id| cluster.url(id)).collect();
        let connect = |number| ReconnectingClient::connect(number, urls.clone());
        let clients = join_all((0..CLIENTS).map(connect)).await;
        let sender = Sender::new(connect(CLIENTS).await);
        let member = Member::new(connect(CLIENTS + 1).await);
        let (end, reconnects) = (CancellationToken::new(), Arc::new(AtomicUsize::new(0)));
        let tasks = TaskTracker::new();
        let stay = |client: ReconnectingClient| {
            tasks.spawn_local(client.stay_connected(end.clone(), reconnects.clone()))
        };
        let staying = clients.into_iter().map(stay).collect();
        Self { cluster, sender, member, staying, end, reconnects }
    }

    /// How often clients have reconnected.
    pub(crate) fn reconnects(&self) -> usize {
        self.reconnects.load(Ordering::Relaxed)
    }

    /// Emits, joins and writes the session until `PROGRESS` emits and writes are acknowledged.
    pub(crate) async fn work(&mut self) {
        tokio::join!(self.sender.send(PROGRESS), self.member.work(PROGRESS));
    }

    /// Emits, joins and writes sessions for as long as `story` runs.
    pub(crate) async fn work_during<T>(&mut self, story: impl AsyncFnOnce(&mut Cluster) -> T) -> T {
        let is_over = Cell::new(false);
        let work = async {
            let mut ticks = tokio::time::interval(WORK_INTERVAL);
            while !is_over.get() {
                tokio::join!(self.sender.send(1), self.member.work(1), ticks.tick());
            }
        };
        let story = async {
            let result = story(&mut self.cluster).await;
            is_over.set(true);
            result
        };
        tokio::join!(work, story).1
    }

    /// Checks that broadcasts, acks and room queries work between all nodes, with replicated and
    /// with direct delivery.
    pub(crate) async fn assert_all_hear(&self) {
        for namespace in ["/", "/relay-direct"] {
            let mut clients = Vec::new();
            for id in self.cluster.ids() {
                clients.push(self.cluster.client(&id, namespace).await);
            }
            let all: Vec<_> = clients.iter().collect();
            for client in &clients {
                client.confirm("join", &[json!("den")]).await.unwrap();
                traffic::last_word(client, &all).await;
            }
            traffic::expect_room("den", &all, &all).await;
        }
    }

    /// Checks that all clients have received each acknowledged emit once and in order, and that no
    /// join or session write is lost.
    pub(crate) async fn assert_nothing_lost(mut self) {
        self.work().await;
        self.end.cancel();
        for client in self.staying {
            self.sender.assert_received_by(&mut client.await.unwrap()).await;
        }
        self.member.assert_nothing_lost().await;
    }
}
