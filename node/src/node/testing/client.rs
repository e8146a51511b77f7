//! A Socket.IO client for tests, with one socket.

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::time::Duration;

use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use tokio::time::{sleep, timeout};

use super::TestError;
use super::packet_stream::PacketStream;
use crate::protocol::socketio::codec::Kind;
use crate::protocol::socketio::{Packet, Payload, from_ack, from_event, to_payload};
use crate::server::{ConnectError, EventFor, TypedEvent};

const RECONNECT_PAUSE: Duration = Duration::from_millis(100);

/// A client with one socket, over a WebSocket and with the default parser.
///
/// It reconnects only when you call [`reconnect`](Self::reconnect), and answers pings only while one
/// of its calls waits. Dropping it closes the connection.
///
/// ```
/// # use flotilla::prelude::*;
/// use flotilla::testing::TestClient;
///
/// # async fn example(node: Node) -> anyhow::Result<()> {
/// let mut client = TestClient::builder(node.addresses().listen).namespace("/chat").connect().await?;
/// assert_eq!(client.ask::<String>("ping", ()).await?, "pong");
/// # Ok(())
/// # }
/// ```
#[derive(Debug)]
pub struct TestClient {
    options: TestClientBuilder,
    /// `None` without a connection.
    stream: Option<PacketStream>,
    id: String,
    /// The private id with which the socket can be recovered.
    pid: Option<String>,
    /// The position of the last event, for a recovery.
    offset: Option<String>,
    is_recovered: bool,
    last_ack_id: u64,
    /// The events that have arrived while the client waited for something else.
    events: VecDeque<TestEvent>,
    /// The server has disconnected the socket. The connection stays open.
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
    Connect,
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
        let name = namespace.strip_prefix('/').unwrap_or(namespace);
        Self { namespace: format!("/{name}"), ..self }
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
        let limit = self.timeout;
        let mut client = TestClient {
            options: self,
            stream: None,
            id: String::new(),
            pid: None,
            offset: None,
            is_recovered: false,
            last_ack_id: 0,
            events: VecDeque::new(),
            is_disconnected: false,
        };
        within(limit, client.open()).await?;
        Ok(client)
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

    /// Whether the last [`reconnect`](Self::reconnect) has recovered the previous socket.
    pub fn recovered(&self) -> bool {
        self.is_recovered
    }

    /// Drops the connection without a DISCONNECT packet, like a client that loses its network.
    pub fn drop_connection(&mut self) {
        self.stream = None;
    }

    /// Drops the connection, and connects to the node at `address` with the same options. In a
    /// namespace with recovery, the client asks for its previous socket and the events that it has
    /// missed.
    ///
    /// Like an official client, it tries again while the node is unavailable or closes the
    /// connection, and gives up after a `connect_error`.
    pub async fn reconnect(&mut self, address: SocketAddr) -> Result<(), TestError> {
        self.options.address = address;
        within(self.options.timeout, async {
            loop {
                match self.open().await {
                    Err(TestError::Connection(_) | TestError::Disconnected) => {
                        sleep(RECONNECT_PAUSE).await;
                    }
                    result => return result,
                }
            }
        })
        .await
    }

    async fn open(&mut self) -> Result<(), TestError> {
        self.drop_connection();
        self.is_disconnected = false;
        let TestClientBuilder { address, path, headers, auth, .. } = &self.options;
        let mut auth = auth.clone();
        self.stream = Some(PacketStream::open(*address, path, headers).await?);
        if let Some(pid) = &self.pid
            && let Value::Object(auth) = auth.get_or_insert_with(|| json!({}))
        {
            auth.insert("pid".to_owned(), pid.clone().into());
            auth.extend(self.offset.clone().map(|offset| ("offset".to_owned(), offset.into())));
        }
        let json = auth.map(|auth| auth.to_string()).unwrap_or_default().into();
        self.send(Kind::Connect, None, Ok(Payload { json, attachments: Vec::new() })).await?;
        while !matches!(self.receive().await?, Received::Connect) {}
        Ok(())
    }

    /// Sends an event. A tuple is several arguments, `()` is none, and any other value is one.
    pub async fn emit<A: Serialize>(
        &mut self,
        event: impl EventFor<A>,
        args: A,
    ) -> Result<(), TestError> {
        self.send(Kind::Event, None, to_payload(Some(event.event_name()), &args)).await
    }

    /// Like [`ask`](Self::ask), for a [`TypedEvent`].
    pub async fn ask_typed<P, A: DeserializeOwned, Args: Serialize>(
        &mut self,
        event: TypedEvent<P, A>,
        args: Args,
    ) -> Result<A, TestError>
    where
        TypedEvent<P, A>: EventFor<Args>,
    {
        self.ask(event.name(), args).await
    }

    /// Returns the payload of the next event with this name. Other events are kept for later calls.
    pub async fn wait_for<P: DeserializeOwned, A>(
        &mut self,
        event: TypedEvent<P, A>,
    ) -> Result<P, TestError> {
        within(self.options.timeout, async {
            loop {
                let index = self.events.iter().position(|it| it.name == event.name());
                if let Some(found) = index.and_then(|index| self.events.remove(index)) {
                    return found.data();
                }
                self.receive().await?;
            }
        })
        .await
    }

    /// Sends an event, and returns its ack. A tuple takes several arguments of the ack, any other
    /// type takes the first. Events that arrive meanwhile are kept for
    /// [`next_event`](Self::next_event).
    ///
    /// The ack of a failed handler is [`TestError::ErrorAck`], unless `T` can hold it, as
    /// `serde_json::Value` can.
    pub async fn ask<T: DeserializeOwned>(
        &mut self,
        event: &str,
        args: impl Serialize,
    ) -> Result<T, TestError> {
        self.last_ack_id += 1;
        let asked = Some(self.last_ack_id);
        self.send(Kind::Event, asked, to_payload(Some(event), &args)).await?;
        within(self.options.timeout, async {
            loop {
                if let Received::Ack { id, payload } = self.receive().await?
                    && id == asked
                {
                    return decode_ack(&payload);
                }
            }
        })
        .await
    }

    /// Returns the next event from the server.
    pub async fn next_event(&mut self) -> Result<TestEvent, TestError> {
        within(self.options.timeout, async {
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
        let stream = self.stream.as_mut().filter(|_| !self.is_disconnected);
        let stream = stream.ok_or(TestError::Disconnected)?;
        let payload = payload.map_err(TestError::Encode)?;
        within(self.options.timeout, stream.send(kind, &self.options.namespace, id, payload)).await
    }

    async fn receive(&mut self) -> Result<Received, TestError> {
        let stream = self.stream.as_mut().filter(|_| !self.is_disconnected);
        let (packet, attachments) = stream.ok_or(TestError::Disconnected)?.next().await?;
        match packet {
            Packet::Connect { auth, .. } => {
                let body = parse(auth.as_deref());
                let pid = body["pid"].as_str().map(str::to_owned);
                self.id = body["sid"].as_str().unwrap_or_default().to_owned();
                self.is_recovered = pid.is_some() && pid == self.pid;
                self.pid = pid;
                Ok(Received::Connect)
            }
            Packet::Ack(body) => {
                let payload = Payload { json: body.json().into(), attachments };
                Ok(Received::Ack { id: body.id, payload })
            }
            Packet::Event(body) => {
                let payload = Payload { json: body.json().into(), attachments };
                let name = payload.event_name().unwrap_or_default().into_owned();
                // As in the official client, a string in the last position counts as the offset.
                if self.pid.is_some()
                    && body.id.is_none()
                    && let Some(Ok(offset)) = payload.args().last().map(serde_json::from_str)
                {
                    self.offset = Some(offset);
                }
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

fn decode_ack<T: DeserializeOwned>(payload: &Payload) -> Result<T, TestError> {
    let decoded = from_ack(payload).map_err(|error| shape_error(payload, error));
    // A type without data, such as `()`, accepts every ack.
    if decoded.is_ok() && size_of::<T>() > 0 {
        return decoded;
    }
    let ack: Value = from_ack(payload).unwrap_or_default();
    match ack["error"]["message"].as_str() {
        Some(message) => Err(TestError::ErrorAck {
            message: message.to_owned(),
            data: ack["error"].get("data").cloned(),
        }),
        None => decoded,
    }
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
