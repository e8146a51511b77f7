//! Sends and receives the Socket.IO packets of a client, over one WebSocket.

use std::net::SocketAddr;

use bytes::Bytes;
use futures_util::{SinkExt as _, StreamExt as _};
use http::HeaderName;
use tokio::net::TcpStream;
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::Message;
use tokio_tungstenite::tungstenite::client::IntoClientRequest as _;

use super::TestError;
use crate::protocol::socketio::codec::{self, Header, Kind};
use crate::protocol::socketio::{Packet, Payload};

/// The packet types of Engine.IO that matter here.
const PING: &str = "2";
const PONG: &str = "3";
const MESSAGE: &str = "4";

#[derive(Debug)]
pub(super) struct PacketStream {
    websocket: WebSocketStream<TcpStream>,
    /// A packet, and those of its attachments that have arrived.
    incomplete: Option<(Packet, Vec<Bytes>)>,
}

impl PacketStream {
    pub(super) async fn open(
        address: SocketAddr,
        path: &str,
        headers: &[(String, String)],
    ) -> Result<Self, TestError> {
        let separator = if path.contains('?') { '&' } else { '?' };
        let url = format!("ws://{address}{path}{separator}EIO=4&transport=websocket");
        let mut request = url.into_client_request().map_err(TestError::connection)?;
        for (name, value) in headers {
            let name: HeaderName = name.parse().map_err(TestError::connection)?;
            let value = http::HeaderValue::from_bytes(value.as_bytes());
            request.headers_mut().insert(name, value.map_err(TestError::connection)?);
        }
        let stream = TcpStream::connect(address).await.map_err(TestError::connection)?;
        stream.set_nodelay(true).map_err(TestError::connection)?;
        let opened = tokio_tungstenite::client_async(request, stream).await;
        Ok(Self { websocket: opened.map_err(TestError::connection)?.0, incomplete: None })
    }

    pub(super) async fn send(
        &mut self,
        kind: Kind,
        namespace: &str,
        id: Option<u64>,
        Payload { json, attachments }: Payload,
    ) -> Result<(), TestError> {
        let kind = match kind {
            Kind::Event if !attachments.is_empty() => Kind::BinaryEvent,
            Kind::Ack if !attachments.is_empty() => Kind::BinaryAck,
            kind => kind,
        };
        let mut header = Vec::new();
        Header { kind, attachments: attachments.len(), namespace, id }.write(&mut header);
        let header = String::from_utf8_lossy(&header);
        self.write(Message::text(format!("{MESSAGE}{header}{json}"))).await?;
        for attachment in attachments {
            self.write(Message::binary(attachment)).await?;
        }
        Ok(())
    }

    /// Returns the next packet with its attachments, and answers pings meanwhile. Cancel-safe.
    pub(super) async fn next(&mut self) -> Result<(Packet, Vec<Bytes>), TestError> {
        loop {
            match self.websocket.next().await {
                Some(Ok(Message::Text(text))) if text == PING => self.write(PONG.into()).await?,
                Some(Ok(Message::Text(text))) => {
                    let Some(text) = text.strip_prefix(MESSAGE) else { continue };
                    let packet = codec::parse(&text.into(), usize::MAX);
                    self.incomplete = Some((packet.map_err(TestError::connection)?, Vec::new()));
                }
                Some(Ok(Message::Binary(attachment))) => match &mut self.incomplete {
                    Some((_, attachments)) => attachments.push(attachment),
                    None => {
                        return Err(TestError::connection(
                            "the server must use the default parser",
                        ));
                    }
                },
                Some(Ok(_control)) => {}
                Some(Err(_)) | None => return Err(TestError::Disconnected),
            }
            if let Some(complete) = self.incomplete.take_if(|it| is_complete(&it.0, &it.1)) {
                return Ok(complete);
            }
        }
    }

    async fn write(&mut self, message: Message) -> Result<(), TestError> {
        self.websocket.send(message).await.map_err(|_closed| TestError::Disconnected)
    }
}

fn is_complete(packet: &Packet, attachments: &[Bytes]) -> bool {
    match packet {
        Packet::Event(body) | Packet::Ack(body) => body.attachments() == attachments.len(),
        _ => true,
    }
}
