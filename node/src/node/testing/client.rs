//! A Socket.IO client for tests, with one socket.

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::time::Duration;

use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;
use tokio::time::timeout;

use super::TestError;
use super::packet_stream::PacketStream;
use crate::protocol::socketio::codec::Kind;
use crate::protocol::socketio::{Packet, Payload, from_ack, from_event, to_payload};
use crate::server::ConnectError;

/// A client with one socket, over a WebSocket and with the default parser.
///
/// It does not reconnect, and answers pings only while one of its calls waits. Dropping it closes
/// the connection.
#[derive(Debug)]
pub struct TestClient {
    stream: PacketStream,
    namespace: String,
    timeout: Duration,
    id: String,
    last_ack_id: u64,
    /// The events that have arrived while the client waited for something else.
    events: VecDeque<TestEvent>,
    is_disconnected: bool,
}

/// The options of a [`TestClient`].
#[derive(Clone, Debug)]
#[must_use = "call connect"]
pub struct TestClientBuilder {
    address: SocketAddr,
    path: String,
    namespace: String,
    auth: Option<Value>,
    headers: Vec<(String, String)>,
    timeout: Duration,
}

/// An event that a [`TestClient`] has received.
#[derive(Clone, Debug)]
pub struct TestEvent {
    name: String,
    payload: Payload,
    ack_id: Option<u64>,
}

enum Received {
    Connect {
        id: String,
    },
    Ack {
        id: Option<u64>,
        payload: Payload,
    },
    /// It is in [`TestClient::events`].
    Event,
}

impl TestClientBuilder {
    /// Sets the namespace. The default is `/`.
    pub fn namespace(self, namespace: &str) -> Self {
        Self { namespace: namespace.to_owned(), ..self }
    }

    /// Sets the option `auth`, which must be an object.
    pub fn auth(self, auth: Value) -> Self {
        Self { auth: Some(auth), ..self }
    }

    /// Sets a header of the HTTP request, such as `cookie`.
    pub fn header(mut self, name: &str, value: &str) -> Self {
        self.headers.push((name.to_owned(), value.to_owned()));
        self
    }

    /// Sets the path of the HTTP request, which may have a query. The default is `/socket.io/`.
    pub fn path(self, path: &str) -> Self {
        Self { path: path.to_owned(), ..self }
    }

    /// Sets how long each call waits for the server. The default is 20 s.
    pub fn timeout(self, timeout: Duration) -> Self {
        Self { timeout, ..self }
    }

    /// Opens the connection, and waits until the namespace has accepted the client.
    pub async fn connect(self) -> Result<TestClient, TestError> {
        let Self { address, path, namespace, auth, headers, timeout } = self;
        let connecting = async {
            let mut stream = PacketStream::open(address, &path, &headers).await?;
            let json = auth.map(|auth| auth.to_string()).unwrap_or_default().into();
            let auth = Payload { json, attachments: Vec::new() };
            stream.send(Kind::Connect, &namespace, None, auth).await?;
            let mut client = TestClient {
                stream,
                namespace,
                timeout,
                id: String::new(),
                last_ack_id: 0,
                events: VecDeque::new(),
                is_disconnected: false,
            };
            loop {
                if let Received::Connect { id } = client.receive().await? {
                    return Ok(TestClient { id, ..client });
                }
            }
        };
        within(timeout, connecting).await
    }
}

impl TestClient {
    /// Connects to the namespace `/` of the node or the HTTP server at `address`.
    pub async fn connect(address: SocketAddr) -> Result<Self, TestError> {
        Self::builder(address).connect().await
    }

    /// Like [`connect`](Self::connect), with options.
    pub fn builder(address: SocketAddr) -> TestClientBuilder {
        TestClientBuilder {
            address,
            path: "/socket.io/".to_owned(),
            namespace: "/".to_owned(),
            auth: None,
            headers: Vec::new(),
            timeout: Duration::from_secs(20),
        }
    }

    /// Returns the id of the socket.
    pub fn id(&self) -> &str {
        &self.id
    }

    /// Sends an event. A tuple is several arguments, `()` is none, and any other value is one.
    pub async fn emit(&mut self, event: &str, args: impl Serialize) -> Result<(), TestError> {
        self.send(Kind::Event, None, to_payload(Some(event), &args)).await
    }

    /// Sends an event, and returns its ack. A tuple takes several arguments of the ack, any other
    /// type takes the first. Events that arrive meanwhile are kept for
    /// [`next_event`](Self::next_event).
    pub async fn ask<T: DeserializeOwned>(
        &mut self,
        event: &str,
        args: impl Serialize,
    ) -> Result<T, TestError> {
        self.last_ack_id += 1;
        let asked = Some(self.last_ack_id);
        self.send(Kind::Event, asked, to_payload(Some(event), &args)).await?;
        within(self.timeout, async {
            loop {
                if let Received::Ack { id, payload } = self.receive().await?
                    && id == asked
                {
                    return from_ack(&payload).map_err(|error| shape_error(&payload, error));
                }
            }
        })
        .await
    }

    /// Returns the next event from the server.
    pub async fn next_event(&mut self) -> Result<TestEvent, TestError> {
        within(self.timeout, async {
            loop {
                if let Some(event) = self.events.pop_front() {
                    return Ok(event);
                }
                self.receive().await?;
            }
        })
        .await
    }

    /// Answers an event, if the server has asked for an ack.
    pub async fn ack(&mut self, event: &TestEvent, args: impl Serialize) -> Result<(), TestError> {
        if event.ack_id.is_none() {
            return Ok(());
        }
        self.send(Kind::Ack, event.ack_id, to_payload(None, &args)).await
    }

    async fn send(
        &mut self,
        kind: Kind,
        id: Option<u64>,
        payload: Result<Payload, serde_json::Error>,
    ) -> Result<(), TestError> {
        if self.is_disconnected {
            return Err(TestError::Disconnected);
        }
        let payload = payload.map_err(TestError::Encode)?;
        within(self.timeout, self.stream.send(kind, &self.namespace, id, payload)).await
    }

    async fn receive(&mut self) -> Result<Received, TestError> {
        if self.is_disconnected {
            return Err(TestError::Disconnected);
        }
        let (packet, attachments) = self.stream.next().await?;
        match packet {
            Packet::Connect { auth, .. } => {
                let id = parse(auth.as_deref())["sid"].as_str().unwrap_or_default().to_owned();
                Ok(Received::Connect { id })
            }
            Packet::Ack(body) => {
                let payload = Payload { json: body.json().into(), attachments };
                Ok(Received::Ack { id: body.id, payload })
            }
            Packet::Event(body) => {
                let payload = Payload { json: body.json().into(), attachments };
                let name = payload.event_name().unwrap_or_default().into_owned();
                self.events.push_back(TestEvent { name, payload, ack_id: body.id });
                Ok(Received::Event)
            }
            Packet::ConnectError { error, .. } => {
                let error = parse(error.as_deref());
                let message = error["message"].as_str().unwrap_or_default().to_owned();
                Err(TestError::Rejected(ConnectError { message, data: error.get("data").cloned() }))
            }
            Packet::Disconnect { .. } => {
                self.is_disconnected = true;
                Err(TestError::Disconnected)
            }
        }
    }
}

impl TestEvent {
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Decodes the arguments of the event. A tuple takes several arguments, any other type takes
    /// the first.
    pub fn data<T: DeserializeOwned>(&self) -> Result<T, TestError> {
        from_event(&self.payload).map_err(|error| shape_error(&self.payload, error))
    }
}

fn parse(json: Option<&str>) -> Value {
    json.and_then(|json| serde_json::from_str(json).ok()).unwrap_or_default()
}

fn shape_error(payload: &Payload, source: serde_json::Error) -> TestError {
    TestError::Shape { json: payload.json.to_string(), source }
}

async fn within<T>(
    limit: Duration,
    work: impl Future<Output = Result<T, TestError>>,
) -> Result<T, TestError> {
    timeout(limit, work).await.unwrap_or(Err(TestError::Timeout(limit)))
}
