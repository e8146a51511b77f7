//! Tests that an emit to subscribers is encoded once on each node for each name on the wire.

use std::sync::Mutex;

use flotilla::apps::api::{Api, Exports};
use flotilla::internals::metrics;
use flotilla::server::{Ack, Session};
use serde_json::{Value, json};

use crate::common::client::Client;
use crate::common::{TestNode, start_three};
use crate::turn;

/// Returns whether a subscription gets a number.
type Gets = fn(i32) -> bool;

/// A client with its subscriptions to `a.b`. For each name, a function says which numbers it gets.
struct Subscriber {
    client: Client,
    gets: Vec<(&'static str, Gets)>,
}

impl Subscriber {
    async fn to(node: &TestNode, subscriptions: &[(&'static str, Value, Gets)]) -> Self {
        let mut client = node.connect().await;
        assert!(client.text().await.contains("ready"));
        for (name, query, _) in subscriptions {
            client.send(&format!("2{}", json!(["_subscribeToEvent", name, query]))).await;
        }
        let gets = subscriptions.iter().map(|(name, _, gets)| (*name, *gets)).collect();
        let mut subscriber = Self { client, gets };
        subscriber.settle().await;
        subscriber
    }

    /// Waits until the client's earlier requests have been committed.
    async fn settle(&mut self) {
        self.client.send(r#"20["a.settle",{}]"#).await;
        self.client.expect("30[null,null]").await;
    }

    async fn unsubscribe(&mut self) {
        for (name, _) in self.gets.drain(..) {
            self.client.send(&format!("2{}", json!(["_unsubscribeFromEvent", name]))).await;
        }
        self.settle().await;
    }

    async fn expect(&mut self, data: i32) {
        let names = self.gets.iter().filter(|(_, gets)| gets(data));
        let wanted: Vec<_> = names.map(|(name, _)| format!(r#"2["{name}",{data}]"#)).collect();
        let mut texts = Vec::new();
        for _ in &wanted {
            texts.push(self.client.text().await);
        }
        texts.sort();
        assert_eq!(texts, wanted);
    }
}

/// Emits on one node and waits until all subscribers have their packets. Returns the number of
/// encodes.
async fn encodes(api: &Api, data: i32, subscribers: &mut [Subscriber]) -> u64 {
    let before = metrics::ENCODES.total();
    api.handle("a").emit("b", data).await.unwrap();
    for subscriber in subscribers {
        subscriber.expect(data).await;
    }
    metrics::ENCODES.total() - before
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_name_on_the_wire_is_encoded_once_on_each_node() {
    let _turn = turn().await;
    let apis = Mutex::new(Vec::new());
    let nodes = start_three(|io| {
        let api = Api::new(io);
        let settle = async |session: Session, ()| Ok(session.touch().await?);
        api.register("a", Exports::new().function("settle", [""; 0], settle)).unwrap();
        io.of("/").on("ping", async |ack: Ack| ack.send(()).unwrap());
        apis.lock().unwrap().push(api);
    })
    .await;
    let api = apis.lock().unwrap()[0].clone();

    // Each node has four subscribers. Each of them uses the plain name and two names with queries.
    let mut subscribers = Vec::new();
    for node in nodes.iter().flat_map(|node| [node; 4]) {
        let to: [(_, _, Gets); 3] = [
            ("a.b", json!(false), |_| true),
            ("a.b#1", json!({"$gte": 4}), |data| data >= 4),
            ("a.b#2", json!({"$lt": 4}), |data| data < 4),
        ];
        subscribers.push(Subscriber::to(node, &to).await);
    }
    assert_eq!(encodes(&api, 5, &mut subscribers).await, 3 * 2);
    assert_eq!(encodes(&api, 3, &mut subscribers).await, 3 * 2);

    // If one client uses another name, its node encodes the packet once more.
    let own: (_, _, fn(i32) -> bool) = ("a.b#own", Value::Null, |_| true);
    subscribers.push(Subscriber::to(&nodes[1], &[own]).await);
    assert_eq!(encodes(&api, 7, &mut subscribers).await, 3 * 2 + 1);

    // A node without subscribers encodes nothing.
    for subscriber in &mut subscribers[..4] {
        subscriber.unsubscribe().await;
    }
    assert_eq!(encodes(&api, 9, &mut subscribers).await, 2 * 2 + 1);
    assert_eq!(subscribers[0].client.so_far().await, [""; 0]);
}
