//! Parses the messages of a worker. The arguments of events and acks are checked, but stay text.

use std::time::Duration;

use bytes::Bytes;
use bytestring::ByteString;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::Value;
use serde_json::value::RawValue;

use super::{ArrivalToken, SocketNumber};
use crate::adapter::EmitFlags;
use crate::protocol::socketio::{Body, Elements, ParserLimits, Payload, to_well_formed};
use crate::server::ConnectError;
use crate::server::room_names::{name_for_worker, to_join, to_select};
use crate::state::{CallerLink, Program, SessionEdit, SessionFilter, SocketId, TextPatch};

/// A flag of `emit`: only the sockets of this worker get the packet.
const OWN_SOCKETS: u64 = 4;

/// A flag of `emit`: a socket's id in `except` does not exclude the other members of its room.
const EXCEPT_SOCKETS: u64 = 8;

/// A flag of `send` and `emit`: the packet skips the log.
const DIRECT: u64 = 16;

/// A flag of `send`: the packet comes from the check of a recovered socket, and is not held.
const FROM_CHECK: u64 = 32;

/// The closes of a worker are spread over at most this time. Packages wait 10 s for `drained`.
pub(crate) const LONGEST_CLOSE_DELAY: Duration = Duration::from_secs(4);

/// The first message of a worker.
#[derive(Debug, Deserialize)]
pub(crate) struct Hello {
    pub(crate) version: u32,
    #[serde(default)]
    pub(crate) name: String,
    #[serde(default)]
    pub(crate) allow_request: Option<bool>,
    /// Whether the worker also answers the requests that open no connection, such as preflights.
    #[serde(default)]
    pub(crate) answers_requests: bool,
    #[serde(default)]
    pub(crate) application: String,
    /// Tells two programs of one application's name apart. Empty if the worker may join any.
    #[serde(default)]
    pub(crate) program: String,
    /// The channel or key of the application's Redis adapter, or empty.
    #[serde(default)]
    pub(crate) channel: String,
    /// Whether the worker may serve beside workers with other channels.
    #[serde(default)]
    pub(crate) ignores_channel: bool,
    /// Whether the server has neither a handler nor middleware for clients.
    #[serde(default)]
    pub(crate) lacks_handlers: bool,
    /// Set by the agent if the cluster serves another program, so that this worker gets no clients.
    #[serde(skip)]
    pub(crate) only_emits: bool,
    /// Whether the worker expects the frame `settings` before `welcome`.
    #[serde(default)]
    pub(crate) checks_settings: bool,
    /// Whether the worker's clients also get packets from outside the cluster, through the worker.
    #[serde(default)]
    pub(crate) kept_adapter: bool,
    /// Whether the next worker would close the connections of this one, and not take them over.
    #[serde(default)]
    pub(crate) reconnects: bool,
    /// Whether the worker's framework has a session for each socket, and not for each connection.
    #[serde(default)]
    pub(crate) separate_sessions: bool,
    /// The namespaces that the worker serves, or `*` for any. Empty if it does not say.
    #[serde(default)]
    pub(crate) namespaces: Vec<String>,
    /// Where these limits exceed the node's settings, they apply to the worker's emits and acks.
    #[serde(default)]
    pub(crate) parser_limits: ParserLimits,
    /// If it exceeds `gateway.worker_timeout`, it replaces that setting for this link.
    #[serde(default)]
    pub(crate) timeout_ms: u64,
    /// The language and version of the worker's package.
    #[serde(default)]
    pub(crate) package: Option<String>,
    /// From the frame `move`, if this link is to continue another one.
    #[serde(default)]
    pub(crate) ticket: Option<String>,
    /// Whether this is the worker's preferred node. `None` if the worker prefers none.
    #[serde(default)]
    pub(crate) preferred: Option<bool>,
    /// `link` of the last `welcome`, if the worker has lost that link.
    #[serde(default)]
    pub(crate) replaces: Option<String>,
    pub(crate) calls: CallsHello,
    /// The time since the worker's process has started, unless it loads no data at its start.
    #[serde(default)]
    pub(crate) age_ms: Option<u64>,
    /// When the worker has measured that age, by this node's clock.
    #[serde(skip, default = "tokio::time::Instant::now")]
    pub(crate) sent_at: tokio::time::Instant,
}

#[derive(Debug, Deserialize)]
pub(crate) struct CallsHello {
    pub(crate) process: String,
    /// Counts the links of the process.
    pub(crate) link: u64,
    /// The number of the last call on the earlier links.
    pub(crate) sent: u64,
}

/// What each router must know of a worker's [`Hello`].
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(crate) struct Abilities {
    pub(crate) checks_requests: bool,
    pub(crate) answers_requests: bool,
    /// The worker's clients miss packets whenever they are without it.
    pub(crate) kept_adapter: bool,
    pub(crate) separate_sessions: bool,
    pub(crate) reconnects: bool,
    pub(crate) only_emits: bool,
}

impl Abilities {
    /// Whether the loss of the worker costs its clients a reconnect, after which they can recover.
    pub(crate) fn is_replaced_by_reconnect(self) -> bool {
        self.reconnects && !self.kept_adapter
    }
}

impl Hello {
    pub(crate) fn abilities(&self) -> Abilities {
        Abilities {
            checks_requests: self.allow_request == Some(true),
            answers_requests: self.answers_requests,
            kept_adapter: self.kept_adapter,
            reconnects: self.reconnects,
            separate_sessions: self.separate_sessions,
            only_emits: self.only_emits,
        }
    }

    pub(crate) fn program(&self) -> Program {
        Program::new(&self.application, &self.program, &self.channel, self.ignores_channel)
    }

    /// Whether the worker is known to handle the events of a connection after it has sent `close`.
    /// `workers/PROTOCOL.md` lets a worker omit both fields.
    pub(crate) fn reads_after_close(&self) -> bool {
        self.package.is_some() || self.allow_request.is_some()
    }
}

#[derive(Debug)]
pub(crate) struct WorkerFrame {
    pub(crate) text: ByteString,
    /// `None` if the frame is unknown or invalid.
    pub(crate) command: Option<WorkerCommand>,
    /// The number of the call, or 0.
    pub(crate) call: u64,
    /// The length of the array of an emit or an ack, or 0.
    pub(crate) payload_elements: usize,
}

#[derive(Debug)]
pub(crate) enum WorkerCommand {
    /// For the router that has the socket, connection or question with this number.
    Reply(u64, WorkerReply),
    Socket(SocketNumber, SocketAction),
    Selected(Selection, SocketAction),
    /// A `data` that names its socket by id and claim. A `data_unsaved` has no text.
    NamedData(SocketId, Option<u64>, Option<ByteString>),
    /// The worker has dropped calls at this place, because its buffer was full.
    Gap,
    /// With the number that the worker has given to this request. The protocol calls it `ask`.
    /// With the time that the application still waits, if it has a limit.
    Fetch(Selection, u64, Option<Duration>),
    Members {
        namespace: String,
        rooms: Vec<ByteString>,
        request: u64,
    },
    ServerEmit {
        namespace: String,
        args: ByteString,
        request: u64,
    },
    Namespaces(Vec<String>),
    /// The server has added its first handler.
    Handlers,
    /// The worker's lease has expired, and the worker asks whether it still has its keys.
    Confirm(u64),
    Done(usize),
    Drain,
    Release,
    /// `None` if the worker has found no node to move to.
    Moved(Option<ArrivalToken>),
    Backlog(Backlog),
    /// Invalid if a worker sends it.
    OfAgent(AgentCommand),
}

impl WorkerCommand {
    /// Whether this is a leave, a disconnect or a gap.
    pub(crate) fn is_removal(&self) -> bool {
        match self {
            Self::Socket(_, action) | Self::Selected(_, action) => {
                matches!(
                    action,
                    SocketAction::Rooms { joins: false, .. } | SocketAction::Disconnect { .. }
                )
            }
            Self::Gap => true,
            _ => false,
        }
    }
}

/// `[ns, id, claim]`, which a worker sends in place of a socket's number that is no longer valid.
struct SocketName(String, SocketId, Option<u64>);

impl SocketName {
    /// Turns a command for the socket 0 into one for this socket.
    fn address(self, command: WorkerCommand) -> Option<WorkerCommand> {
        let Self(namespace, id, claim) = self;
        Some(match command {
            WorkerCommand::Socket(_, action) => {
                WorkerCommand::Selected(Selection::of_socket(namespace, id), action)
            }
            WorkerCommand::Reply(_, WorkerReply::Data(text)) => {
                WorkerCommand::NamedData(id, claim, Some(text))
            }
            WorkerCommand::Reply(_, WorkerReply::DataUnsaved) => {
                WorkerCommand::NamedData(id, claim, None)
            }
            _ => return None,
        })
    }
}

/// The frames that an agent adds to the replies of its worker, for the router of another node.
#[derive(Debug)]
pub(crate) enum AgentCommand {
    /// The worker moves. With the keys of its emits that wait for acks.
    Suspend(Vec<u64>),
    /// A part of the agent's state, for the link that waits at the router's node.
    State { arrival: u64, part: Bytes, is_last: bool },
    /// The worker was lost while it had only the router's oldest unhandled frame.
    Poison,
    /// The link has ended, but the worker's process may still run.
    Broken,
    /// Another program serves the cluster now, and has not checked the worker's clients.
    Displaced,
    /// The `done` frames that follow are ahead of changes that wait for the quorum.
    Uncommitted,
    /// The id of a checkpoint that the agent has queued for this link: see `gateway/gaps.rs`.
    Checkpoint(u64, CallerLink),
    /// The worker of the agent with this id has not crashed.
    Survived(u64),
    /// In place of a `data`. `base` is the CRC-32 of the socket's previous `data`.
    PatchData { socket: SocketNumber, base: u32, patch: Box<TextPatch> },
}

/// What waits inside a worker for its node.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Backlog {
    pub(crate) bytes: u64,
    pub(crate) age: Duration,
    /// The frames that the worker has dropped since its last report.
    pub(crate) dropped: u64,
}

/// An event of a client that no handler of the worker has completed.
#[derive(Debug)]
pub(crate) struct DroppedEvent {
    pub(crate) cause: DropCause,
    pub(crate) name: String,
    /// The message of the application's error, or empty.
    pub(crate) detail: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum DropCause {
    NoListener,
    Rejected,
    HandlerFailed,
    SocketEnded,
    Cut,
    /// A handler has failed that runs after the login.
    ConnectionFailed,
    /// A handler has failed that decides about the login.
    LoginFailed,
    #[serde(other)]
    Other,
}

#[derive(Debug)]
pub(crate) enum WorkerReply {
    /// The arguments, and the `ack` of the event.
    Ack(Payload, u64),
    Accept,
    Admit,
    CheckEmit(Box<CheckEmit>),
    Refuse(Box<ConnectError>),
    Data(ByteString),
    /// The worker has newer data than its last `Data`, but cannot send it.
    DataUnsaved,
    /// The JSON text of a `verdict` or a `server_answer`.
    Answer(ByteString),
    Close {
        /// Set if the worker closes the connection because it stops. Only an agent adds a delay.
        planned_in: Option<Duration>,
    },
    Dropped(Box<DroppedEvent>),
    /// With the mark that the reports repeat. 0 ends the watch.
    WatchOutbox(u64),
}

/// A worker's decision on a handshake, a namespace or a batch of presence events.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Verdict {
    Accepted,
    /// Accepts a handshake. The worker keeps its request, and wants to serve the connection.
    KeepsRequest,
    Refused(String),
}

impl Verdict {
    pub(crate) fn parse(json: &str) -> Option<Self> {
        // The answer to a server-side event also comes here, and can be large.
        if json.starts_with('[') {
            return None;
        }
        match serde_json::from_str(json).ok()? {
            Value::Null => Some(Self::Accepted),
            Value::String(refusal) => Some(Self::Refused(refusal)),
            other => (other["keeps_request"] == true).then_some(Self::KeepsRequest),
        }
    }
}

/// A `send` of the check of a recovered socket. The client's router carries it out.
#[derive(Debug)]
pub(crate) struct CheckEmit {
    pub(crate) event: Payload,
    pub(crate) request: u64,
    pub(crate) timeout: Duration,
}

#[derive(Debug)]
pub(crate) enum SocketAction {
    Emit { event: Payload, flags: EmitFlags, own_sockets: bool, request: u64, timeout: Duration },
    Rooms { rooms: Vec<ByteString>, joins: bool, request: u64 },
    Disconnect { close: bool },
    SetSession(Box<SessionEdit>),
}

impl SocketAction {
    /// 0 if the worker awaits no `answered` frame.
    pub(crate) fn request(&self) -> u64 {
        match self {
            Self::Emit { request, .. } | Self::Rooms { request, .. } => *request,
            Self::Disconnect { .. } | Self::SetSession(_) => 0,
        }
    }
}

#[derive(Debug)]
pub(crate) struct Selection {
    pub(crate) namespace: String,
    pub(crate) rooms: Vec<ByteString>,
    pub(crate) except: Vec<ByteString>,
    pub(crate) filter: Option<SessionFilter>,
    /// The only room is the id of a socket, and selects no other member.
    pub(crate) is_by_id: bool,
}

impl Selection {
    pub(crate) fn of_socket(namespace: String, id: SocketId) -> Self {
        let rooms = vec![id.as_str().into()];
        Self { namespace, rooms, except: Vec::new(), filter: None, is_by_id: true }
    }
}

impl AgentCommand {
    pub(crate) fn frame(self, text: impl Into<ByteString>) -> WorkerFrame {
        WorkerFrame::new(text, WorkerCommand::OfAgent(self))
    }
}

impl WorkerFrame {
    pub(crate) fn new(text: impl Into<ByteString>, command: WorkerCommand) -> Self {
        Self { text: text.into(), command: Some(command), call: 0, payload_elements: 0 }
    }

    pub(crate) fn accept(SocketNumber(socket): SocketNumber) -> Self {
        Self::new(
            format!(r#"["accept",{socket}]"#),
            WorkerCommand::Reply(socket, WorkerReply::Accept),
        )
    }

    pub(crate) fn bytes(&self) -> usize {
        self.text.len() + self.attachments().iter().map(Bytes::len).sum::<usize>()
    }

    pub(crate) fn attachments(&self) -> &[Bytes] {
        match &self.command {
            Some(WorkerCommand::Reply(_, WorkerReply::Ack(payload, _))) => &payload.attachments,
            Some(WorkerCommand::Socket(_, SocketAction::Emit { event, .. })) => &event.attachments,
            Some(WorkerCommand::Reply(_, WorkerReply::CheckEmit(emit))) => &emit.event.attachments,
            _ => &[],
        }
    }
}

/// How many binary messages follow this text.
pub(crate) fn attachment_count(text: &str) -> Option<usize> {
    let (count, _) = text.trim_ascii_start().strip_prefix('[')?.split_once([',', ']'])?;
    count.trim_ascii().parse().ok()
}

/// Returns `None` if the text is not a JSON array.
pub(crate) fn parse_message(
    text: &ByteString,
    attachments: Vec<Bytes>,
) -> Option<impl Iterator<Item = WorkerFrame>> {
    let frames: Vec<&RawValue> = serde_json::from_str(text).ok()?;
    let mut attachments = attachments.into_iter();
    let mut call = 0;
    Some(frames.into_iter().skip(1).map(RawValue::get).filter_map(move |frame| {
        if let Ok(number) = frame.parse() {
            call = number;
            return None;
        }
        let elements = Elements::of(frame);
        let attachments = &mut attachments;
        let mut reader =
            CommandParser { message: text, elements, attachments, name: None, payload_elements: 0 };
        let mut command = reader.command();
        if let Some(name) = reader.name {
            command = command.and_then(|command| name.address(command));
        }
        Some(WorkerFrame {
            text: text.slice_ref(frame),
            command,
            call: std::mem::take(&mut call),
            payload_elements: reader.payload_elements,
        })
    }))
}

struct CommandParser<'a> {
    message: &'a ByteString,
    elements: Elements<'a>,
    attachments: &'a mut std::vec::IntoIter<Bytes>,
    name: Option<Box<SocketName>>,
    payload_elements: usize,
}

impl CommandParser<'_> {
    fn command(&mut self) -> Option<WorkerCommand> {
        Some(match self.elements.next()?.trim_matches('"') {
            "ack" => {
                let (socket, answer) = (self.number(), self.payload());
                WorkerCommand::Reply(socket?, WorkerReply::Ack(answer?, self.number()?))
            }
            "done" => WorkerCommand::Done(self.value()?),
            // The attachments are taken even if the target is invalid. The next frame must not get
            // them.
            "send" => {
                let (socket, emit) = (self.socket(), self.emit());
                match emit? {
                    (SocketAction::Emit { event, request, timeout, .. }, bits)
                        if bits & FROM_CHECK != 0 =>
                    {
                        let emit = Box::new(CheckEmit { event, request, timeout });
                        WorkerCommand::Reply(socket?.0, WorkerReply::CheckEmit(emit))
                    }
                    (emit, _) => WorkerCommand::Socket(socket?, emit),
                }
            }
            "where" => {
                let filter =
                    self.value::<Value>().and_then(|value| SessionFilter::try_from(value).ok());
                let kind = self.elements.next()?.trim_matches('"');
                let mut command = self.with_target(kind)?;
                if let WorkerCommand::Selected(selection, _) | WorkerCommand::Fetch(selection, ..) =
                    &mut command
                {
                    selection.filter = Some(filter.filter(|filter| !filter.pairs().is_empty())?);
                }
                command
            }
            "set_session" => {
                let socket = self.socket()?;
                let edit = SessionEdit { set: self.value()?, remove: self.value()? };
                WorkerCommand::Socket(socket, SocketAction::SetSession(Box::new(edit)))
            }
            "data" => WorkerCommand::Reply(self.socket()?.0, WorkerReply::Data(self.text("{")?)),
            "data_unsaved" => WorkerCommand::Reply(self.socket()?.0, WorkerReply::DataUnsaved),
            "accept" => WorkerCommand::Reply(self.number()?, WorkerReply::Accept),
            "admit" => WorkerCommand::Reply(self.number()?, WorkerReply::Admit),
            "refuse" => WorkerCommand::Reply(self.number()?, self.refusal()),
            "verdict" => WorkerCommand::Reply(self.number()?, WorkerReply::Answer(self.text("")?)),
            "server_answer" => {
                WorkerCommand::Reply(self.number()?, WorkerReply::Answer(self.text("[")?))
            }
            "close" => WorkerCommand::Reply(self.number()?, self.close()),
            "dropped" => WorkerCommand::Reply(self.number()?, self.dropped()?),
            "watch_outbox" => {
                WorkerCommand::Reply(self.number()?, WorkerReply::WatchOutbox(self.number()?))
            }
            "join" => WorkerCommand::Socket(self.socket()?, self.change(true)?),
            "leave" => WorkerCommand::Socket(self.socket()?, self.change(false)?),
            "disconnect" => WorkerCommand::Socket(self.socket()?, self.disconnect()?),
            "server_emit" => WorkerCommand::ServerEmit {
                namespace: self.value()?,
                args: self.text("[")?,
                request: self.number()?,
            },
            "members" => WorkerCommand::Members {
                namespace: self.value()?,
                rooms: self.value()?,
                request: self.number()?,
            },
            "namespaces" => WorkerCommand::Namespaces(self.value()?),
            "gap" => WorkerCommand::Gap,
            "handlers" => WorkerCommand::Handlers,
            "confirm" => WorkerCommand::Confirm(self.number()?),
            "drain" => WorkerCommand::Drain,
            "release" => WorkerCommand::Release,
            "moved" => {
                let token: Option<String> = self.value()?;
                WorkerCommand::Moved(token.map(|token| token.parse()).transpose().ok()?)
            }
            "backlog" => WorkerCommand::Backlog(Backlog {
                bytes: self.amount()?,
                age: Duration::from_millis(self.amount()?),
                dropped: self.amount()?,
            }),
            "hold" => WorkerCommand::OfAgent(AgentCommand::Suspend(self.value()?)),
            "state" => WorkerCommand::OfAgent(AgentCommand::State {
                arrival: self.number()?,
                is_last: self.value()?,
                part: self.attachments.next()?,
            }),
            "data_patch" => WorkerCommand::OfAgent(AgentCommand::PatchData {
                socket: self.socket()?,
                base: self.value()?,
                patch: self.value()?,
            }),
            "blame" => WorkerCommand::OfAgent(AgentCommand::Poison),
            "broken" => WorkerCommand::OfAgent(AgentCommand::Broken),
            "displaced" => WorkerCommand::OfAgent(AgentCommand::Displaced),
            "uncommitted" => WorkerCommand::OfAgent(AgentCommand::Uncommitted),
            "checkpoint" => WorkerCommand::OfAgent(AgentCommand::Checkpoint(
                self.number()?,
                CallerLink { process: self.number()?, number: self.number()? },
            )),
            "survived" => WorkerCommand::OfAgent(AgentCommand::Survived(self.number()?)),
            kind => return self.with_target(kind),
        })
    }

    /// Parses the frames that begin with a target.
    fn with_target(&mut self, kind: &str) -> Option<WorkerCommand> {
        Some(match kind {
            "emit" => {
                let (selection, emit) = (self.selection(), self.emit());
                let mut selection = selection?;
                let (emit, bits) = emit?;
                if bits & EXCEPT_SOCKETS != 0 {
                    selection.except.retain(|room| name_for_worker(room) == &**room);
                }
                WorkerCommand::Selected(selection, emit)
            }
            "sockets_join" => WorkerCommand::Selected(self.selection()?, self.change(true)?),
            "sockets_leave" => WorkerCommand::Selected(self.selection()?, self.change(false)?),
            "sockets_disconnect" => WorkerCommand::Selected(self.selection()?, self.disconnect()?),
            "fetch" => WorkerCommand::Fetch(
                self.selection()?,
                self.number()?,
                self.number().map(Duration::from_millis),
            ),
            _ => return None,
        })
    }

    fn number(&mut self) -> Option<u64> {
        self.elements.next()?.parse().ok()
    }

    /// A measured value, which may have a fraction.
    fn amount(&mut self) -> Option<u64> {
        self.value::<f64>().map(|amount| amount as u64)
    }

    fn close(&mut self) -> WorkerReply {
        let is_planned = self.value() == Some(true);
        let planned_in = is_planned.then(|| Duration::from_millis(self.number().unwrap_or(0)));
        WorkerReply::Close { planned_in }
    }

    fn dropped(&mut self) -> Option<WorkerReply> {
        let event = DroppedEvent {
            cause: self.value()?,
            name: self.value()?,
            detail: self.value().unwrap_or_default(),
        };
        Some(WorkerReply::Dropped(Box::new(event)))
    }

    fn socket(&mut self) -> Option<SocketNumber> {
        let element = self.elements.next()?;
        if !element.starts_with('[') {
            return element.parse().ok().map(SocketNumber);
        }
        let (namespace, id, claim): (String, &str, Option<&str>) =
            serde_json::from_str(element).ok()?;
        let claim = claim.map(str::parse).transpose().ok()?;
        let id = id.parse().ok().filter(|_| namespace.starts_with('/'))?;
        self.name = Some(Box::new(SocketName(namespace, id, claim)));
        Some(SocketNumber(0))
    }

    fn value<T: DeserializeOwned>(&mut self) -> Option<T> {
        serde_json::from_str(&to_well_formed(self.elements.next()?)).ok()
    }

    /// Takes the next element as JSON text, if it begins with `start`.
    fn text(&mut self, start: &str) -> Option<ByteString> {
        let element = self.elements.next().filter(|element| element.starts_with(start))?;
        Some(self.message.slice_ref(element))
    }

    fn payload(&mut self) -> Option<Payload> {
        let (json, count) = (self.text("["), self.number()? as usize);
        let attachments: Vec<_> = self.attachments.take(count).collect();
        let body = Body::parse(ByteString::new(), None, json?, count).ok()?;
        self.payload_elements = body.element_count();
        (attachments.len() == count).then(|| body.into_payload(attachments))
    }

    /// Also returns the `flags` of the frame.
    fn emit(&mut self) -> Option<(SocketAction, u64)> {
        let event = self.payload().filter(|event| event.event_name().is_some())?;
        let (bits, request) = (self.number()?, self.number()?);
        let flags = EmitFlags {
            volatile: bits & 1 != 0,
            uncompressed: bits & 2 != 0,
            direct: bits & DIRECT != 0,
            ..EmitFlags::default()
        };
        let millis = self.number().filter(|millis| *millis > 0);
        let timeout = millis.map_or(Duration::MAX, Duration::from_millis);
        let own_sockets = bits & OWN_SOCKETS != 0;
        Some((SocketAction::Emit { event, flags, own_sockets, request, timeout }, bits))
    }

    fn selection(&mut self) -> Option<Selection> {
        let (namespace, rooms, except) = (self.value::<String>(), self.value(), self.value());
        let namespace = namespace.filter(|name| name.starts_with('/'))?;
        Some(Selection {
            namespace,
            rooms: to_select(rooms?),
            except: to_select(except?),
            filter: None,
            is_by_id: false,
        })
    }

    fn change(&mut self, joins: bool) -> Option<SocketAction> {
        let rooms = to_join(self.value()?);
        Some(SocketAction::Rooms { rooms, joins, request: self.number().unwrap_or(0) })
    }

    fn disconnect(&mut self) -> Option<SocketAction> {
        Some(SocketAction::Disconnect { close: self.value()? })
    }

    /// A refusal counts even if its error is malformed.
    fn refusal(&mut self) -> WorkerReply {
        let error: Value = self.value().unwrap_or_default();
        let message = error["message"].as_str().unwrap_or_default().to_owned();
        WorkerReply::Refuse(Box::new(ConnectError { message, data: error.get("data").cloned() }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(text: &str, attachments: &[&'static str]) -> Option<Vec<WorkerFrame>> {
        let attachments = attachments.iter().copied().map(Bytes::from).collect();
        Some(parse_message(&text.into(), attachments)?.collect())
    }

    #[test]
    fn invalid_frame_does_not_shift_the_attachments_of_the_next() {
        let args = r#"["a",{"_placeholder":true,"num":0}]"#;
        let text =
            format!(r#"[2, ["emit","/",[7],[],{args},1,0,0,0], [ "ack", 5, {args}, 1, 9 ]]"#);
        assert_eq!(attachment_count(&text), Some(2));
        let frames = parse(&text, &["first", "second"]).unwrap();
        assert!(frames[0].command.is_none());
        assert_eq!(frames[1].attachments(), ["second"]);
    }

    #[test]
    fn malformed_frames_are_no_commands() {
        let text =
            r#"[0,7,[],{},["x"],["done",-1],["data",1,[]],["send",1,[{}],0,0,0],["ack",1,[],1,1]]"#;
        assert!(parse(text, &[]).unwrap().iter().all(|frame| frame.command.is_none()));
        assert!((0..text.len()).all(|end| parse(&text[..end], &[]).is_none()));
    }

    #[test]
    fn emit_with_an_empty_or_invalid_filter_is_no_command() {
        for filter in ["{}", "[]", "null", r#"{"a":[]}"#, r#"{"a":1},"where",{"a":1}"#] {
            let text = format!(r#"[0,["where",{filter},"emit","/",[],[],["a"],0,0,0,0]]"#);
            assert!(parse(&text, &[]).unwrap()[0].command.is_none(), "{filter}");
        }
    }

    #[test]
    fn number_belongs_to_the_next_frame_and_a_name_selects_its_socket() {
        let id = SocketId::random();
        let text =
            format!(r#"[0,7,["leave",["/","{id}","9"],["a"]],["done",1],8,["join",["/"],[]]]"#);
        let frames = parse(&text, &[]).unwrap();
        assert_eq!(frames.iter().map(|frame| frame.call).collect::<Vec<_>>(), [7, 0, 8]);
        let Some(command @ WorkerCommand::Selected(to, _)) = &frames[0].command else {
            panic!("{frames:?}")
        };
        assert!(to.is_by_id && to.rooms == [id.as_str()] && command.is_removal());
        assert!(frames[2].command.is_none());
    }

    #[test]
    fn lone_surrogates_are_accepted() {
        let frames =
            parse(r#"[0,["join",1,["\ud800"]],["send",1,["\ud800"],0,0,0]]"#, &[]).unwrap();
        assert!(frames.iter().all(|frame| frame.command.is_some()));
    }
}
