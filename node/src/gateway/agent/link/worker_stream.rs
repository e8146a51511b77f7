//! The WebSocket of a worker: reads and writes whole messages with their attachments.

use std::collections::VecDeque;
use std::io;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use bytestring::ByteString;
use futures_util::{SinkExt as _, StreamExt as _};
use tokio::net::TcpStream;
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::error::ProtocolError;
use tokio_tungstenite::tungstenite::protocol::CloseFrame;
use tokio_tungstenite::tungstenite::{Error, Message};
use tokio_util::either::Either;

use super::metered_stream::MeteredStream;
use crate::gateway::protocol::{Frames, attachment_count};
use crate::net::BoxedIo;

pub(crate) type WorkerSocket = WebSocketStream<MeteredStream<Either<TcpStream, BoxedIo>>>;

const VIOLATION_CODE: u16 = 4400;
const OTHER_APPLICATION_CODE: u16 = 4409;
const OLD_DATA_CODE: u16 = 4410;
const STANDING_CODE: u16 = 4411;
/// "Try again later" in the registry of WebSocket close codes.
const RETRY_CODE: u16 = 1013;
/// The longest reason that fits into a close frame (RFC 6455, section 5.5).
const MAX_REASON_BYTES: usize = 123;
const RECENT_PINGS: u32 = 2;
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);

/// Why the stream of a worker ends.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum StreamEnd {
    #[error("the worker has closed its link")]
    Closed,
    #[error("the link has failed: {0}")]
    Failed(io::ErrorKind),
    #[error("the worker has sent an invalid websocket frame")]
    InvalidFrame,
    #[error("the worker has sent nothing for gateway.worker_timeout or longer")]
    Silent,
    #[error(
        "the first message must be a hello with version 1 and the field calls; see workers/PROTOCOL.md"
    )]
    Hello,
    #[error("a message must be a JSON array [k, frame, ...], followed by k binary messages")]
    Malformed,
    #[error("a message exceeds gateway.max_message_bytes")]
    TooLarge,
    #[error("the frame `settings` needs the reply [0, [\"options\", text]]")]
    NoOptions,
    #[error("the nodes are restarting with the application's options")]
    NewOptions,
    #[error("the name of an application, a program or a channel has at most 64 bytes")]
    LongApplication,
    #[error("one cluster serves one application, and this one has workers of {0:?}")]
    OtherApplication(ByteString),
    #[error("one cluster serves one program, and this one has workers of {0:?}")]
    OtherProgram(ByteString),
    #[error("one cluster serves one channel, and this one has workers of {0:?}")]
    OtherChannel(ByteString),
    #[error("a program with handlers has connected, and gets the clients of this cluster")]
    Displaced,
    #[error("the worker's handlers or the cluster's program have changed, so it must link again")]
    StandingChanged,
    #[error("another worker has served since this process started, so its data may be old")]
    OldData,
    #[error("the cluster did not register the worker in time")]
    Unlisted,
    #[error("the node was declared dead, and other workers have taken over its clients")]
    NodeEnded,
    #[error("the node is out of service")]
    OutOfService,
    #[error("the worker has replaced this link with another one")]
    Replaced,
    #[error("the node's queue is full or closed, and cannot accept a call that must not fail")]
    CallRefused,
    #[error("the ticket is from this node, or for a worker that this node does not know")]
    UnknownTicket,
    #[error("this node has enough workers")]
    EnoughWorkers,
    #[error("the move to another node has failed")]
    MoveFailed,
}

/// Whether a handler that crashes or blocks can have ended a link.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum EndCause {
    Worker,
    WorkerOrNetwork,
    Other,
}

impl StreamEnd {
    pub(crate) fn cause(&self) -> EndCause {
        match self {
            Self::InvalidFrame | Self::Silent | Self::Malformed | Self::TooLarge => {
                EndCause::Worker
            }
            Self::Closed | Self::Failed(_) => EndCause::WorkerOrNetwork,
            _ => EndCause::Other,
        }
    }
}

impl From<Error> for StreamEnd {
    fn from(error: Error) -> Self {
        match error {
            Error::Capacity(_) => Self::TooLarge,
            Error::Io(error) => Self::Failed(error.kind()),
            Error::Protocol(ProtocolError::ResetWithoutClosingHandshake) => {
                Self::Failed(io::ErrorKind::UnexpectedEof)
            }
            Error::Protocol(ProtocolError::SendAfterClosing) => Self::Closed,
            Error::Protocol(_) | Error::Utf8 { .. } => Self::InvalidFrame,
            _ => Self::Closed,
        }
    }
}

pub(crate) struct WorkerMessage {
    pub(crate) text: ByteString,
    pub(crate) attachments: Vec<Bytes>,
    expected: usize,
    bytes: usize,
}

pub(crate) struct WorkerStream {
    socket: WorkerSocket,
    max_message_bytes: usize,
    /// A message whose attachments have not all come.
    partial: Option<WorkerMessage>,
    /// A whole message that was read only to see whether the stream has ended.
    unread: Option<WorkerMessage>,
    unwritten: VecDeque<Message>,
    needs_flush: bool,
    unanswered_pings: u32,
    /// The numbers of the last ping and of the last pong. Each ping has its number as the payload.
    last_ping: u32,
    last_pong: u32,
}

impl WorkerStream {
    pub(crate) fn new(socket: WorkerSocket, max_message_bytes: usize) -> Self {
        Self {
            socket,
            max_message_bytes,
            partial: None,
            unread: None,
            unwritten: VecDeque::new(),
            needs_flush: false,
            unanswered_pings: 0,
            last_ping: 0,
            last_pong: 0,
        }
    }

    pub(crate) fn poll_message(
        &mut self,
        context: &mut Context<'_>,
    ) -> Poll<Result<WorkerMessage, StreamEnd>> {
        if let Some(message) = self.unread.take() {
            return Poll::Ready(Ok(message));
        }
        loop {
            let received =
                ready!(self.socket.poll_next_unpin(context)).ok_or(StreamEnd::Closed)??;
            self.unanswered_pings = 0;
            self.add(received)?;
            if let Some(message) =
                self.partial.take_if(|message| message.attachments.len() == message.expected)
            {
                return Poll::Ready(Ok(message));
            }
        }
    }

    /// Ready if the stream ends before its next message. That message stays unread.
    pub(crate) fn poll_end_before_message(&mut self, context: &mut Context<'_>) -> Poll<StreamEnd> {
        match ready!(self.poll_message(context)) {
            Ok(message) => self.unread = Some(message),
            Err(end) => return Poll::Ready(end),
        }
        Poll::Pending
    }

    pub(crate) fn has_unread_message(&self) -> bool {
        self.unread.is_some()
    }

    /// Marks the end of the bytes that have reached this machine so far.
    pub(crate) fn mark_arrived_bytes(&mut self) {
        self.socket.get_mut().mark_arrived_bytes();
    }

    /// Whether [`poll_message`](Self::poll_message) has returned each whole message before the mark.
    pub(crate) fn has_reached_mark(&self) -> bool {
        self.socket.get_ref().has_reached_mark()
    }

    /// Whether the worker has sent anything during the last heartbeats.
    pub(crate) fn is_heard(&self) -> bool {
        self.unanswered_pings <= RECENT_PINGS
    }

    /// For how many heartbeats the oldest missing pong is overdue. It waits behind the worker's
    /// frames, or for its blocked event loop.
    pub(crate) fn late_pongs(&self) -> u32 {
        self.last_ping.saturating_sub(self.last_pong).saturating_sub(1)
    }

    fn add(&mut self, received: Message) -> Result<(), StreamEnd> {
        match (received, &mut self.partial) {
            (Message::Text(text), None) => {
                // The WebSocket library has checked that the text is UTF-8.
                let text = ByteString::from_owner(text);
                // Each attachment has a placeholder, so the length of the text bounds their
                // number.
                let expected = attachment_count(&text).filter(|count| *count < text.len());
                let expected = expected.ok_or(StreamEnd::Malformed)?;
                self.partial = Some(WorkerMessage {
                    bytes: text.len(),
                    text,
                    attachments: Vec::new(),
                    expected,
                });
            }
            (Message::Binary(attachment), Some(message)) => {
                message.bytes += attachment.len();
                if message.bytes > self.max_message_bytes {
                    return Err(StreamEnd::TooLarge);
                }
                message.attachments.push(attachment);
            }
            (Message::Text(_) | Message::Binary(_), _) => return Err(StreamEnd::Malformed),
            (Message::Close(_), _) => return Err(StreamEnd::Closed),
            (Message::Pong(payload), _) => {
                if let Ok(number) = payload[..].try_into() {
                    self.last_pong = u32::from_be_bytes(number);
                }
            }
            (Message::Ping(_) | Message::Frame(_), _) => {}
        }
        Ok(())
    }

    /// Takes `frames` as one message once the previous one is written.
    pub(crate) fn poll_write(
        &mut self,
        context: &mut Context<'_>,
        frames: &mut Frames,
    ) -> Poll<Result<(), Error>> {
        loop {
            while !self.unwritten.is_empty() {
                ready!(self.socket.poll_ready_unpin(context))?;
                self.socket.start_send_unpin(
                    self.unwritten.pop_front().expect("the queue is not empty"),
                )?;
                self.needs_flush = true;
            }
            if self.needs_flush {
                ready!(self.socket.poll_flush_unpin(context))?;
                self.needs_flush = false;
            }
            if frames.count == 0 {
                return Poll::Ready(Ok(()));
            }
            let (text, attachments) = std::mem::take(frames).into_message();
            self.unwritten.push_back(Message::text(text));
            self.unwritten.extend(attachments.into_iter().map(Message::Binary));
        }
    }

    /// Queues a ping. Silence does not count against the worker while the agent does not read, or
    /// while a large message moves.
    pub(crate) fn ping(
        &mut self,
        is_reading: bool,
        pings_until_lost: u32,
    ) -> Result<(), StreamEnd> {
        if self.socket.get_mut().take_has_moved() {
            self.unanswered_pings = 0;
        }
        self.unanswered_pings += u32::from(is_reading);
        self.last_ping = self.last_ping.wrapping_add(1);
        if self.unwritten.is_empty() {
            let payload = Bytes::copy_from_slice(&self.last_ping.to_be_bytes());
            self.unwritten.push_back(Message::Ping(payload));
        }
        if self.unanswered_pings > pings_until_lost { Err(StreamEnd::Silent) } else { Ok(()) }
    }

    /// Tells the worker why its stream ends, if it still listens.
    pub(crate) async fn close(mut self, end: StreamEnd) {
        let closing = async {
            let code = match end {
                StreamEnd::Silent | StreamEnd::Replaced => return Ok(()),
                StreamEnd::Closed | StreamEnd::Failed(_) | StreamEnd::InvalidFrame => {
                    return self.socket.flush().await;
                }
                StreamEnd::Hello
                | StreamEnd::Malformed
                | StreamEnd::TooLarge
                | StreamEnd::NoOptions
                | StreamEnd::LongApplication => VIOLATION_CODE,
                StreamEnd::OtherApplication(_)
                | StreamEnd::OtherProgram(_)
                | StreamEnd::OtherChannel(_) => OTHER_APPLICATION_CODE,
                StreamEnd::OldData => OLD_DATA_CODE,
                StreamEnd::Displaced | StreamEnd::StandingChanged => STANDING_CODE,
                StreamEnd::Unlisted
                | StreamEnd::NewOptions
                | StreamEnd::NodeEnded
                | StreamEnd::OutOfService
                | StreamEnd::CallRefused
                | StreamEnd::UnknownTicket
                | StreamEnd::EnoughWorkers
                | StreamEnd::MoveFailed => RETRY_CODE,
            };
            let mut reason = end.to_string();
            while reason.len() > MAX_REASON_BYTES {
                reason.pop();
            }
            self.socket
                .close(Some(CloseFrame { code: code.into(), reason: reason.into() }))
                .await?;
            // Unread bytes would reset the stream, and the worker could lose the reason.
            tokio::io::copy(self.socket.get_mut(), &mut tokio::io::sink()).await?;
            Ok::<_, Error>(())
        };
        // The stream is dropped in any case.
        let _ = tokio::time::timeout(CLOSE_TIMEOUT, closing).await;
    }
}
