//! The router's interface: the facts that it reads, and the actions that it returns.

use std::time::Duration;

use bytestring::ByteString;
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::WorkerId;
use crate::gateway::protocol::{
    CheckEmit, ConnectionNumber, DroppedEvent, SocketAction, SocketNumber,
};
use crate::protocol::engineio::ServerCause;
use crate::protocol::socketio::Payload;
use crate::server::ConnectError;
use crate::state::TextPatch;

/// The values that change without the router's lock. Each decision reads them again.
pub(crate) trait Facts {
    fn now(&self) -> Instant;
    /// Whether the client has recovered the socket, and no worker has admitted it yet.
    fn is_held(&self, socket: SocketNumber) -> bool;
    /// Whether the socket counts as connected for its worker. A held socket does.
    fn is_connected(&self, socket: SocketNumber) -> bool;
    /// Whether the log has given the socket to another connection.
    fn is_superseded(&self, socket: SocketNumber) -> bool;
    /// Whether this node has been declared dead since the socket connected.
    fn has_outlived_node(&self, socket: SocketNumber) -> bool;
}

pub(crate) enum Action {
    Socket(SocketNumber, SocketStep),
    /// Sends an emit of the middleware that checks a recovered socket.
    EmitFromCheck(WorkerId, SocketNumber, Box<CheckEmit>),
    /// Reports each drain of the socket's outbox to the worker, until the receiver resolves.
    WatchOutbox(WorkerId, SocketNumber, oneshot::Receiver<()>),
    /// Stops reading from the client, or continues.
    Pause(ConnectionNumber, bool),
    Close(ConnectionNumber, ServerCause),
    /// Closes the connection of a worker that stops, after this delay.
    CloseLater(ConnectionNumber, Duration),
    /// `None` if the worker has newer `socket.data` than it can send.
    SetData(SocketNumber, Option<ByteString>),
    /// Like `SetData`, with the fields of `AgentCommand::PatchData`.
    PatchData(SocketNumber, u32, Box<TextPatch>),
    ForgetSocket(SocketNumber),
    ForgetConnection(ConnectionNumber),
    ForgetWorker(WorkerId),
    /// Wakes the task that takes the worker's batches.
    WakeWorker(WorkerId),
    /// Wakes the handshakes that wait for a worker.
    WakeHandshakes,
    WakePlacement,
    WakeEndQueries,
    /// Wakes the task that looks for workers at unreachable nodes.
    WakeChannelCheck,
    /// Passes a worker's answer to the sender of the question.
    Answer(oneshot::Sender<ByteString>, ByteString),
}

/// An action for one socket.
#[derive(Debug)]
pub(crate) enum SocketStep {
    /// Whether the client waits for any ack. A planned close waits until it does not.
    ExpectAcks(bool),
    SendAck(u64, Payload),
    /// Passes the verdict on a new socket to the node's middleware.
    Decide(Result<(), Box<ConnectError>>),
    /// Ends the middleware's wait without a verdict.
    CancelAdmission,
    /// Connects a held socket, and sends its packets.
    Admit,
    /// Holds the CONNECT until the worker has run its `connection` handlers.
    HoldConnect,
    ReleaseConnect,
    /// Closes the connection if its CONNECT is still held, so that the client tries again.
    FailConnect(ServerCause),
    /// Ends a held socket. A refusal is final. With `None`, the client tries again.
    FailCheck(Option<Box<ConnectError>>),
    /// Disconnects a connected socket that its next worker has refused.
    Refuse(Box<ConnectError>),
    /// Carries out a worker's action that cannot go through the cluster.
    Act(Box<SocketAction>),
    SetRecoverable(bool),
    SeparateSession,
    /// The worker of this agent serves the socket from now on.
    SetWorker(u64),
    /// Takes the socket from its worker. True if that stops: its last packets must still arrive.
    LeaveWorker(bool),
    /// Closes the connection for this cause, and prevents a recovery.
    Discard(&'static str),
    /// Drops the event for this cause, and closes the connection.
    RefuseEvent(Payload, &'static str),
    CountDrop(Payload, &'static str),
    ReportNoWorker(Payload),
    ReportUnhandled(Box<DroppedEvent>),
}
