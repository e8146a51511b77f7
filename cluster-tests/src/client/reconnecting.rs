//! A client that reconnects to any node and recovers its socket, as the official client does.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use serde_json::{Value, json};
use tokio_util::sync::CancellationToken;

use super::Client;
use crate::random::Random;
use crate::wait;

/// The relay's recoverable namespace.
pub const RECOVERABLE: &str = "/recoverable";

/// A client in [`RECOVERABLE`]. It reconnects on request, with its `pid` and its last offset.
#[derive(Debug)]
pub struct ReconnectingClient {
    pub client: Client,
    pub recoveries: usize,
    number: usize,
    /// Decides which node is next, so that clients spread over all of them.
    random: Random,
    urls: Arc<[String]>,
    offset: Option<String>,
    /// The numbers that it received on the connections before this one.
    received: Vec<u64>,
}

impl ReconnectingClient {
    /// Connects client `number` to one of the nodes.
    ///
    /// # Panics
    ///
    /// When the node refuses it.
    pub async fn connect(number: usize, urls: Arc<[String]>) -> Self {
        let url = &urls[number % urls.len()];
        let client = Client::builder(url).namespace(RECOVERABLE).connect().await;
        let client = client.unwrap_or_else(|error| panic!("client {number}: {error}"));
        Self {
            client,
            recoveries: 0,
            number,
            random: Random::new(number as u64),
            urls,
            offset: None,
            received: Vec::new(),
        }
    }

    /// Connects again, to whichever node takes it.
    ///
    /// # Panics
    ///
    /// When the client gets a different socket than before.
    pub async fn reconnect(&mut self) {
        self.note_received();
        let auth = json!({ "pid": self.client.pid(), "offset": self.offset });
        let what = format!("client {} to reconnect", self.number);
        let client = wait::until(&what, async || {
            let url = self.random.choose(&self.urls);
            let connecting = Client::builder(url).namespace(RECOVERABLE).auth(auth.clone());
            connecting.connect().await.map_err(|error| error.to_string())
        })
        .await;
        assert_eq!(client.id(), self.client.id(), "client {} has another socket", self.number);
        self.client = client;
        self.recoveries += 1;
    }

    /// Emits, and returns whether the server confirmed it. Reconnects if the connection was lost
    /// meanwhile. In that case the outcome of the emit is unknown.
    pub async fn confirm(&mut self, event: &str, arguments: &[Value]) -> bool {
        let is_confirmed = self.client.confirm(event, arguments).await.is_ok();
        if !is_confirmed && !self.client.is_connected() {
            self.reconnect().await;
        }
        is_confirmed
    }

    /// Reconnects after each disconnect until `end` is cancelled. `reconnects` counts the
    /// reconnects of all clients.
    pub async fn stay_connected(
        mut self,
        end: CancellationToken,
        reconnects: Arc<AtomicUsize>,
    ) -> Self {
        loop {
            tokio::select! {
                () = self.client.ended() => {}
                () = end.cancelled() => return self,
            }
            self.reconnect().await;
            reconnects.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Waits for message `number`. Returns the numbers received on all connections, in order.
    async fn received_up_to(&mut self, number: u64) -> &[u64] {
        let what = format!("message {number} at client {}", self.number);
        wait::until(&what, async || {
            let received = self.client.received("msg");
            let has = received.contains(&number.into()) || self.received.contains(&number);
            wait::holds(has, received.last().cloned())
        })
        .await;
        self.note_received();
        &self.received
    }

    fn note_received(&mut self) {
        for event in self.client.events() {
            self.received.extend(event.arguments[0].as_u64());
            self.offset = event.arguments.last().and_then(Value::as_str).map(str::to_owned);
        }
    }
}

/// Broadcasts consecutive numbers in [`RECOVERABLE`], and reconnects after a disconnect.
#[derive(Debug)]
pub struct Sender {
    pub client: ReconnectingClient,
    sent: u64,
    acknowledged: BTreeSet<u64>,
}

impl Sender {
    pub fn new(client: ReconnectingClient) -> Self {
        Self { client, sent: 0, acknowledged: BTreeSet::new() }
    }

    /// Sends until `count` further numbers are acknowledged.
    pub async fn send(&mut self, count: usize) {
        let goal = self.acknowledged.len() + count;
        while self.acknowledged.len() < goal {
            if self.client.confirm("bcast", &[self.sent.into()]).await {
                self.acknowledged.insert(self.sent);
            }
            self.sent += 1;
        }
    }

    /// Checks that a client received each acknowledged number once, and all numbers in order. The
    /// client must have had its socket the whole time.
    ///
    /// # Panics
    ///
    /// When one is missing, doubled or out of order.
    pub async fn assert_received_by(&self, client: &mut ReconnectingClient) {
        let Some(last) = self.acknowledged.last() else { return };
        let received = client.received_up_to(*last).await;
        assert!(received.is_sorted_by(|a, b| a < b), "out of order: {received:?}");
        let received: BTreeSet<u64> = received.iter().copied().collect();
        let missed: Vec<_> = self.acknowledged.difference(&received).collect();
        assert!(missed.is_empty(), "a client missed {missed:?}");
    }
}
