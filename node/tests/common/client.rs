//! A WebSocket client that sends and receives single packets.

use std::net::SocketAddr;

use bytes::Bytes;
use futures_util::{SinkExt, StreamExt};
use http::HeaderMap;
use serde_json::Value;
use tokio::net::TcpStream;
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::Message;
use tokio_tungstenite::tungstenite::client::IntoClientRequest as _;

use super::PATIENCE;

pub(crate) struct Client {
    stream: WebSocketStream<TcpStream>,
    /// The socket's id in the namespace to which the client connected last.
    pub(crate) id: String,
    pub(crate) answers_pings: bool,
}

/// A packet from the server: the text of a Socket.IO packet without Engine.IO's digit, or an
/// attachment.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Packet {
    Text(String),
    Binary(Bytes),
    Closed,
}

impl Client {
    pub(crate) async fn open(address: SocketAddr) -> Self {
        Self::open_revision(address, 4).await
    }

    /// Opens a connection with a revision of Engine.IO. `id` is the sid until the client connects
    /// to a namespace.
    pub(crate) async fn open_revision(address: SocketAddr, revision: u8) -> Self {
        Self::open_by(address, &format!("EIO={revision}"), &[]).await.0
    }

    /// Opens a connection with a query and headers. Also returns the headers of the response.
    pub(crate) async fn open_by(
        address: SocketAddr,
        query: &str,
        headers: &[(&'static str, &str)],
    ) -> (Self, HeaderMap) {
        let stream = TcpStream::connect(address).await.unwrap();
        let url = format!("ws://{address}/socket.io/?{query}&transport=websocket");
        let mut request = url.into_client_request().unwrap();
        for (name, value) in headers {
            request.headers_mut().append(*name, value.as_bytes().try_into().unwrap());
        }
        let (mut stream, response) =
            tokio_tungstenite::client_async(request, stream).await.unwrap();
        let open = stream.next().await.unwrap().unwrap();
        let open = open.to_text().unwrap();
        assert!(open.starts_with("0{"), "{open}");
        let handshake: Value = serde_json::from_str(&open[1..]).unwrap();
        let id = handshake["sid"].as_str().unwrap().to_owned();
        (Self { stream, id, answers_pings: true }, response.into_parts().0.headers)
    }

    /// Connects to a namespace. `auth` is JSON, or empty.
    pub(crate) async fn connect(&mut self, namespace: &str, auth: &str) {
        self.ask(namespace, auth).await;
        self.accepted().await;
    }

    /// Sends a CONNECT without waiting for the answer.
    pub(crate) async fn ask(&mut self, namespace: &str, auth: &str) {
        let namespace = if namespace == "/" { String::new() } else { format!("{namespace},") };
        self.send(&format!("0{namespace}{auth}")).await;
    }

    /// Expects a CONNECT as the next packet.
    pub(crate) async fn accepted(&mut self) {
        let text = self.text().await;
        let (_, body) = text.split_at(text.find('{').unwrap_or_else(|| panic!("{text}")));
        assert!(text.starts_with('0'), "{text}");
        let body: Value = serde_json::from_str(body).unwrap();
        self.id = body["sid"].as_str().unwrap().to_owned();
    }

    pub(crate) async fn send(&mut self, packet: &str) {
        self.stream.send(Message::text(format!("4{packet}"))).await.unwrap();
    }

    /// Sends one Engine.IO packet as it is.
    pub(crate) async fn send_raw(&mut self, packet: &'static str) {
        self.stream.send(Message::text(packet)).await.unwrap();
    }

    pub(crate) async fn send_binary(&mut self, attachment: &'static [u8]) {
        self.stream.send(Message::binary(attachment)).await.unwrap();
    }

    pub(crate) async fn next(&mut self) -> Packet {
        loop {
            let next = tokio::time::timeout(PATIENCE, self.stream.next()).await;
            match next.expect("the server should send something") {
                Some(Ok(Message::Text(text))) => match text.split_at(1) {
                    ("4", packet) => return Packet::Text(packet.to_owned()),
                    ("2", _) if self.answers_pings => {
                        // If this fails, the server has closed the connection. The next read shows
                        // it.
                        let _ = self.stream.send(Message::text("3")).await;
                    }
                    ("2", _) => {}
                    _ => panic!("{text}"),
                },
                Some(Ok(Message::Binary(bytes))) => return Packet::Binary(bytes),
                Some(Ok(_control)) => {}
                Some(Err(_)) | None => return Packet::Closed,
            }
        }
    }

    pub(crate) async fn text(&mut self) -> String {
        match self.next().await {
            Packet::Text(text) => text,
            other => panic!("{other:?}"),
        }
    }

    /// Expects this text as the next packet.
    pub(crate) async fn expect(&mut self, packet: &str) {
        assert_eq!(self.text().await, packet);
    }

    pub(crate) async fn expect_binary(&mut self, attachment: &[u8]) {
        assert_eq!(self.next().await, Packet::Binary(Bytes::copy_from_slice(attachment)));
    }

    /// Expects that the server closes the connection.
    pub(crate) async fn expect_closed(&mut self) {
        assert_eq!(self.next().await, Packet::Closed);
    }

    /// Returns all packets that the server has sent so far. For this, the client sends the event
    /// `ping` and reads until its ack. The application of the test must ack `ping`.
    pub(crate) async fn so_far(&mut self) -> Vec<String> {
        self.send(r#"2999["ping"]"#).await;
        let mut texts = Vec::new();
        loop {
            match self.text().await {
                text if text == "3999[]" => return texts,
                text => texts.push(text),
            }
        }
    }

    /// Waits until the server has closed the connection, without reading the close. So the client
    /// still behaves as if it were connected.
    pub(crate) async fn is_closed_unread(&self) {
        let peek = async {
            let unread = self.stream.get_ref().peek(&mut [0]).await.unwrap();
            assert_eq!(unread, 0, "the stream ends without a close frame");
        };
        tokio::time::timeout(PATIENCE, peek).await.expect("the server should close");
    }

    /// Sends an event and returns the first argument of its ack, which must be the next packet.
    pub(crate) async fn call(&mut self, event: &Value) -> Value {
        self.send(&format!("2998{event}")).await;
        let text = self.text().await;
        let answer = text.strip_prefix("3998").unwrap_or_else(|| panic!("{text} is no ack"));
        let mut answer: Value = serde_json::from_str(answer).unwrap();
        answer[0].take()
    }

    /// Expects an event that asks for an ack, and sends the ack.
    pub(crate) async fn answer(&mut self, event: &str, answer: &str) {
        let text = self.text().await;
        let id: String = text[1..].chars().take_while(char::is_ascii_digit).collect();
        assert!(!id.is_empty(), "{text} wants no ack");
        assert_eq!(text[1 + id.len()..], *event);
        self.send(&format!("3{id}{answer}")).await;
    }
}
