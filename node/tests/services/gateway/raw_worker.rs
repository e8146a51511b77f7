//! A worker that sends and receives single frames.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicU64, Ordering};

use futures_util::{SinkExt, StreamExt};
use serde_json::{Value, json};
use tokio::net::TcpStream;
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::client::IntoClientRequest as _;
use tokio_tungstenite::tungstenite::{Error, Message};

use super::KEY;
use crate::common::client::Client;
use crate::common::{PATIENCE, TestNode};

pub(super) struct RawWorker {
    stream: WebSocketStream<TcpStream>,
    frames: VecDeque<Value>,
    /// How many frames the test has taken since the last `done`.
    taken: usize,
}

impl RawWorker {
    /// Opens the WebSocket, or returns the status and the body of the refusal.
    pub(super) async fn dial(
        node: &TestNode,
        header: (&'static str, &str),
    ) -> Result<Self, (u16, String)> {
        let address = node.node.gateway_address().unwrap();
        let mut request = format!("ws://{address}/v1/workers").into_client_request().unwrap();
        request.headers_mut().insert(header.0, header.1.parse().unwrap());
        let stream = TcpStream::connect(address).await.unwrap();
        stream.set_nodelay(true).unwrap();
        match tokio_tungstenite::client_async(request, stream).await {
            Ok((stream, _)) => Ok(Self { stream, frames: VecDeque::new(), taken: 0 }),
            Err(Error::Http(refusal)) => Err((
                refusal.status().as_u16(),
                String::from_utf8(refusal.into_body().unwrap()).unwrap(),
            )),
            Err(error) => panic!("{error}"),
        }
    }

    /// Without `calls` in the hello, the link is the first one of a new process.
    pub(super) async fn with_hello(node: &TestNode, mut hello: Value) -> Self {
        static PROCESSES: AtomicU64 = AtomicU64::new(0);
        if hello["calls"].is_null() {
            let process = PROCESSES.fetch_add(1, Ordering::Relaxed).to_string();
            hello["calls"] = json!({"process": process, "link": 1, "sent": 0});
        }
        let mut worker =
            Self::dial(node, ("authorization", &format!("Bearer {KEY}"))).await.unwrap();
        worker.write(hello.to_string()).await;
        worker
    }

    pub(super) async fn open(node: &TestNode) -> Self {
        let mut worker = Self::with_hello(node, json!({"version": 1})).await;
        worker.take("welcome").await;
        worker
    }

    pub(super) async fn write(&mut self, message: impl Into<Message>) {
        self.stream.send(message.into()).await.unwrap();
    }

    /// Sends these frames as one message, with a `done` for all taken frames.
    pub(super) async fn send(&mut self, frames: impl IntoIterator<Item = Value>) {
        let done = json!(["done", std::mem::take(&mut self.taken)]);
        let message: Value = [json!(0)].into_iter().chain(frames).chain([done]).collect();
        self.write(message.to_string()).await;
    }

    pub(super) async fn read(&mut self) -> Message {
        let next = async {
            loop {
                let message = self.stream.next().await.unwrap().unwrap();
                if !message.is_ping() {
                    return message;
                }
            }
        };
        tokio::time::timeout(PATIENCE, next).await.expect("the node should send something")
    }

    /// Takes the next frame other than `workers`, `settled` and `lease`, which can come at any time.
    pub(super) async fn next_frame(&mut self) -> Value {
        self.next_frame_except(&["workers", "settled", "lease"]).await
    }

    pub(super) async fn next_lease(&mut self) -> Value {
        let frame = self.next_frame_except(&["workers", "settled"]).await;
        assert_eq!(frame[0], "lease", "{frame}");
        frame
    }

    async fn next_frame_except(&mut self, skipped: &[&str]) -> Value {
        loop {
            let Some(frame) = self.frames.pop_front() else {
                self.read_frames().await;
                continue;
            };
            self.taken += 1;
            // The node sends a suspect only after a `done`.
            let is_skipped = skipped.iter().any(|kind| frame[0] == *kind);
            if self.taken == 1 && (frame[0] == "welcome" || is_skipped) {
                self.taken = 0;
                // This fails if the node has closed the link.
                let _ = self.stream.send(r#"[0,["done",1]]"#.into()).await;
            }
            if !is_skipped {
                return frame;
            }
        }
    }

    async fn read_frames(&mut self) {
        let message: Vec<Value> = serde_json::from_slice(&self.read().await.into_data()).unwrap();
        self.frames.extend(message.into_iter().skip(1));
    }

    /// Like `next_frame`, but the frame must be of this kind.
    pub(super) async fn take(&mut self, kind: &str) -> Value {
        let frame = self.next_frame().await;
        assert_eq!(frame[0], kind, "{frame}");
        frame
    }

    /// Ends the link so that the node reads all that was sent, which a drop does not ensure.
    pub(super) async fn close(&mut self) {
        self.stream.close(None).await.unwrap();
        while let Some(Ok(_)) = self.stream.next().await {}
    }

    /// Continues on a link to `node`. The last frames of the old link remain to be taken.
    pub(super) async fn move_to(&mut self, node: &TestNode, mut hello: Value, ticket: Value) {
        hello["ticket"] = ticket;
        let mut next = Self::with_hello(node, hello).await;
        next.read_frames().await;
        let done = json!(["done", std::mem::take(&mut self.taken)]);
        self.write(json!([0, done, ["moved", next.frames[0][1]["arrival"]]]).to_string()).await;
        while self.frames.back() != Some(&json!(["moved"])) {
            self.read_frames().await;
        }
        self.close().await;
        self.stream = next.stream;
    }

    /// Allows the next dynamic namespace, and returns the number of its socket. Skips all other
    /// frames.
    pub(super) async fn allow_namespace(&mut self) -> Value {
        loop {
            let mut frame = self.next_frame().await;
            if frame[0] == "namespace" {
                self.send([json!(["verdict", frame[1], null])]).await;
            } else if frame[0] == "connect" {
                return frame[1].take();
            }
        }
    }

    pub(super) async fn expect(&mut self, frame: Value) {
        assert_eq!(self.take(frame[0].as_str().unwrap()).await, frame);
    }

    /// Accepts the next socket, and returns its number.
    pub(super) async fn accept(&mut self) -> Value {
        let socket = self.take("connect").await[1].take();
        self.send([json!(["accept", socket])]).await;
        self.expect(json!(["connected", socket])).await;
        self.send([]).await;
        socket
    }

    /// Connects a client to `node`. This worker must be the one that gets it.
    pub(super) async fn serve(&mut self, node: &TestNode) -> (Client, Value) {
        tokio::join!(node.connect(), self.accept())
    }

    /// Accepts a socket that had another worker. Returns its `connect` frame.
    pub(super) async fn take_over(&mut self) -> Value {
        let connect = self.take("connect").await;
        assert_eq!(connect[5], 2, "{connect}");
        self.send([json!(["accept", connect[1]])]).await;
        connect
    }
}
