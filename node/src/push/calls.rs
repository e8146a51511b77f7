//! The calls of push, and their parser.

use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD_PAD_INDIFFERENT, URL_SAFE_NO_PAD};
use bytes::Bytes;
use bytestring::ByteString;
use http::{HeaderMap, HeaderValue};
use serde_json::{Map, Value};
use smallvec::SmallVec;

use super::call_error::CallError;
use super::config::Scope;
use super::fields::{Field, fields, list, object, text};
use crate::adapter::MAX_ROOM_NAME_BYTES;
use crate::metrics::push_metrics::{CallName, ErrorCode};
use crate::protocol::socketio::{Elements, MAX_DEPTH, PacketLimits, Payload, ProtocolError};
use crate::server::auth::{MAX_TOKEN_ROOMS, USER_KEY};
use crate::server::{Io, check_event};
use crate::state::{MAX_USER_BYTES, Namespace, SessionEdit, SessionFilter, SocketId, Target};
use crate::util::errors::ErrorKind;

/// The limit for the calls of a batch, the keys to remove, the rooms of `members`, and a page.
const MAX_ITEMS: usize = 1000;
/// A socket cannot be in more rooms.
const MAX_JOINED_ROOMS: usize = crate::state::MAX_ROOMS;
/// A caller cannot split a target: a client in rooms of two parts would get the packet twice.
const MAX_TARGET_ROOMS: usize = 100_000;
const MAX_FILTER_KEYS: usize = 16;
/// [`check_limits`] applies the node's setting, which may be lower.
const MAX_ATTACHMENTS: usize = PacketLimits::HIGHEST.max_attachments as usize;
const MAX_NAMESPACE_BYTES: usize = 1024;
const MAX_IDEMPOTENCY_KEY_BYTES: usize = 255;

const DEFAULT_PAGE: u32 = 100;
const DEFAULT_TIMEOUT_MS: u32 = 5000;
const MAX_TIMEOUT_MS: u32 = 60_000;
const DEFAULT_LIFETIME_SECONDS: u32 = 3600;
const MAX_LIFETIME_SECONDS: u32 = 366 * 24 * 3600;

#[derive(Debug)]
pub(super) enum Call {
    Write(Recipients, Write),
    CountedEmit(Recipients, Write),
    Rooms(Recipients, RoomPage),
    Batch(Vec<(Recipients, Write)>),
    Ask { to: Recipients, event: Payload, timeout: Duration },
    Sockets { to: Recipients, page: SocketPage },
    Members { to: Recipients, limit: usize, after: Option<LastMember> },
    Token { claims: Map<String, Value>, lifetime: Duration },
    ResetPresence,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct SocketPage {
    pub(super) limit: usize,
    pub(super) after: Option<SocketId>,
    /// Otherwise `total` and `users` are -1. The released description of the API requires both.
    pub(super) counts: bool,
}

/// A call that can be part of a batch.
#[derive(Clone, Debug)]
pub(super) enum Write {
    Emit {
        event: Payload,
        is_volatile: bool,
    },
    Join(Vec<ByteString>),
    Leave(Vec<ByteString>),
    Disconnect {
        close: bool,
    },
    SetSession(SessionEdit),
    Reconnect,
    /// It has no `to`, so its [`Recipients`] are nobody.
    Revoke {
        user: ByteString,
        login: Option<String>,
    },
}

/// The field `to`.
#[derive(Clone, Debug)]
pub(super) struct Recipients {
    pub(super) namespace: Namespace,
    /// `None` is nobody: the list of rooms is empty. A [`Target`] without rooms is everybody.
    pub(super) target: Option<Target>,
    pub(super) is_for_everyone: bool,
    /// Otherwise `namespace` is the default.
    pub(super) names_namespace: bool,
}

#[derive(Debug)]
pub(super) struct RoomPage {
    pub(super) prefix: String,
    /// The page has no room with a lesser name.
    pub(super) first: String,
    pub(super) limit: usize,
}

/// The room and the user with which a page of members has ended.
#[derive(Debug)]
pub(super) struct LastMember(pub(super) String, pub(super) String);

impl LastMember {
    pub(super) fn encode(room: &str, user: &str) -> String {
        URL_SAFE_NO_PAD.encode(Value::from([room, user]).to_string())
    }

    fn decode(text: &str) -> Option<Self> {
        let (room, user) = serde_json::from_slice(&URL_SAFE_NO_PAD.decode(text).ok()?).ok()?;
        Some(Self(room, user))
    }
}

type ReadWrite = fn(&str) -> Result<(Recipients, Write), CallError>;

impl Call {
    pub(super) fn parse(name: CallName, body: &[u8]) -> Result<Self, CallError> {
        let body = body.strip_prefix(b"\xEF\xBB\xBF").unwrap_or(body);
        let json = std::str::from_utf8(body)
            .map_err(|_| CallError::bad("the body must be JSON in UTF-8"))?;
        let read: ReadWrite = match name {
            CallName::Emit => return emit_call(json),
            CallName::Rooms => return room_page(json),
            CallName::Join => join,
            CallName::Leave => leave,
            CallName::Disconnect => disconnect,
            CallName::SetSession => set_session,
            CallName::Reconnect => reconnect,
            CallName::Revoke => revoke,
            CallName::Ask => return ask(json),
            CallName::Sockets => return sockets(json),
            CallName::Members => return members(json),
            CallName::ResetPresence => return reset_presence(json),
            CallName::Batch => return batch(json),
            CallName::Token => return token(json),
        };
        read(json).map(|(to, write)| Self::Write(to, write))
    }

    /// Checks each event of the call against the limits of a packet.
    pub(super) fn check_events(&self, io: &Io) -> Result<(), CallError> {
        match self {
            Self::Write(to, write) | Self::CountedEmit(to, write) => check_write(io, to, write),
            Self::Batch(writes) => check_writes(io, writes),
            Self::Ask { event, .. } => check_limits(io.cluster().packet_limits(), event, "args"),
            _ => Ok(()),
        }
    }

    /// Each part of the call, with the scope that it needs, and its target if it has one.
    pub(super) fn targets(&mut self) -> SmallVec<(Scope, Option<&mut Recipients>), 1> {
        let part = |to, write: &Write| match write {
            Write::Emit { .. } => (Scope::Emit, Some(to)),
            Write::Revoke { .. } => (Scope::Manage, None),
            _ => (Scope::Manage, Some(to)),
        };
        match self {
            Self::Write(to, write) => [part(to, write)].into(),
            Self::CountedEmit(to, _) => {
                SmallVec::from([(Scope::Emit, Some(to)), (Scope::Read, None)])
            }
            Self::Rooms(to, _) => [(Scope::Read, Some(to))].into(),
            Self::Batch(writes) => writes.iter_mut().map(|(to, write)| part(to, write)).collect(),
            Self::Ask { to, .. } => [(Scope::Emit, Some(to))].into(),
            Self::Sockets { to, .. } | Self::Members { to, .. } => [(Scope::Read, Some(to))].into(),
            Self::ResetPresence => [(Scope::Manage, None)].into(),
            Self::Token { .. } => SmallVec::new(),
        }
    }
}

/// Checks the events of a batch, or of a webhook's response, against the limits of a packet.
pub(super) fn check_writes(io: &Io, writes: &[(Recipients, Write)]) -> Result<(), CallError> {
    writes.iter().enumerate().try_for_each(|(number, (to, write))| {
        check_write(io, to, write).map_err(|it| it.within(format_args!("calls[{number}].emit")))
    })
}

fn check_write(io: &Io, to: &Recipients, write: &Write) -> Result<(), CallError> {
    let Write::Emit { event, .. } = write else { return Ok(()) };
    let limits = io.cluster().packet_limits();
    let limits = if io.has_recovery(&to.namespace) { limits.before_offset() } else { limits };
    check_limits(limits, event, "args")
}

/// `arguments` is the name of the field that has the arguments.
pub(super) fn check_limits(
    limits: PacketLimits,
    payload: &Payload,
    arguments: &str,
) -> Result<(), CallError> {
    limits.check(payload).map_err(ErrorKind::from).map_err(|error| {
        let field = if error == ErrorKind::TooManyAttachments { "attachments" } else { arguments };
        CallError::bad(error.to_string()).within(field)
    })
}

pub(super) fn idempotency_key(headers: &HeaderMap) -> Result<Option<&HeaderValue>, CallError> {
    let key = headers.get("idempotency-key");
    if key.is_some_and(|key| !(1..=MAX_IDEMPOTENCY_KEY_BYTES).contains(&key.len())) {
        return Err(CallError::bad("must have 1 to 255 bytes").within("Idempotency-Key"));
    }
    Ok(key)
}

fn emit(json: &str) -> Result<(Recipients, Write), CallError> {
    match emit_call(json)? {
        Call::Write(to, write) => Ok((to, write)),
        _ => Err(CallError::bad("works only in a single emit; leave it out").within("count")),
    }
}

fn emit_call(json: &str) -> Result<Call, CallError> {
    let [to, event, args, attachments, volatile, count] =
        fields(json, ["to", "event", "args", "attachments", "volatile", "count"])?;
    let (to, event) = (recipients(to)?, payload(event, args, attachments)?);
    let emit = Write::Emit { event, is_volatile: volatile.flag()? };
    Ok(if count.flag()? { Call::CountedEmit(to, emit) } else { Call::Write(to, emit) })
}

fn join(json: &str) -> Result<(Recipients, Write), CallError> {
    let [to, names] = fields(json, ["to", "rooms"])?;
    Ok((recipients(to)?, Write::Join(names.required(rooms)?)))
}

fn leave(json: &str) -> Result<(Recipients, Write), CallError> {
    let [to, names] = fields(json, ["to", "rooms"])?;
    Ok((recipients(to)?, Write::Leave(names.required(rooms)?)))
}

fn disconnect(json: &str) -> Result<(Recipients, Write), CallError> {
    let [to, close] = fields(json, ["to", "close"])?;
    Ok((recipients(to)?, Write::Disconnect { close: close.flag()? }))
}

fn reconnect(json: &str) -> Result<(Recipients, Write), CallError> {
    let [to] = fields(json, ["to"])?;
    Ok((recipients(to)?, Write::Reconnect))
}

fn revoke(json: &str) -> Result<(Recipients, Write), CallError> {
    let [sub, login] = fields(json, ["sub", "login"])?;
    login.refuse_null("name the login, or leave the key out to revoke all logins of the user")?;
    let namespace = Namespace::from_static("/");
    let nobody =
        Recipients { namespace, target: None, is_for_everyone: false, names_namespace: false };
    Ok((nobody, Write::Revoke { user: sub.required(user)?.into(), login: login.optional(user)? }))
}

/// Reads a user or a login. A whole number becomes a text, as in a token.
fn user(json: &str) -> Result<String, CallError> {
    let user = json.parse::<i128>().map_or_else(|_| text(json), |number| Ok(number.to_string()))?;
    if !(1..=MAX_USER_BYTES).contains(&user.len()) {
        return Err(CallError::bad("must have 1 to 1024 bytes"));
    }
    Ok(user)
}

fn set_session(json: &str) -> Result<(Recipients, Write), CallError> {
    let [to, set, remove] = fields(json, ["to", "set", "remove"])?;
    let to = recipients(to)?;
    let edit = SessionEdit {
        set: set.optional(object)?.unwrap_or_default(),
        remove: remove.optional(|json| list(json, MAX_ITEMS, text))?.unwrap_or_default(),
    };
    let problem = "must not have the key user, which only the sub of a token sets";
    if edit.set.contains_key(USER_KEY) {
        return Err(set.error(problem));
    }
    if edit.remove.iter().any(|key| key == USER_KEY) {
        return Err(remove.error(problem));
    }
    Ok((to, Write::SetSession(edit)))
}

fn ask(json: &str) -> Result<Call, CallError> {
    let [to, event, args, attachments, timeout] =
        fields(json, ["to", "event", "args", "attachments", "timeout_ms"])?;
    let (to, event) = (recipients(to)?, payload(event, args, attachments)?);
    let millis = timeout.number(1, MAX_TIMEOUT_MS)?.unwrap_or(DEFAULT_TIMEOUT_MS);
    Ok(Call::Ask { to, event, timeout: Duration::from_millis(millis.into()) })
}

fn sockets(json: &str) -> Result<Call, CallError> {
    let [to, limit, after, count] = fields(json, ["to", "limit", "after", "count"])?;
    let id = |json| {
        text(json)?.parse().map_err(|_| CallError::bad("must be the `next` of the previous page"))
    };
    let to = recipients(to)?;
    let limit = limit.number(0, MAX_ITEMS as u32)?.unwrap_or(DEFAULT_PAGE) as usize;
    let page = SocketPage { limit, after: after.optional(id)?, counts: count.flag_or(true)? };
    Ok(Call::Sockets { to, page })
}

fn room_page(json: &str) -> Result<Call, CallError> {
    let [name, prefix, limit, after] = fields(json, ["namespace", "prefix", "limit", "after"])?;
    let name = name.optional(namespace)?;
    let to = Recipients {
        names_namespace: name.is_some(),
        namespace: name.unwrap_or(Namespace::from_static("/")),
        target: None,
        is_for_everyone: false,
    };
    let first = |json| {
        let bytes = URL_SAFE_NO_PAD.decode(text(json)?).ok();
        let name = bytes.and_then(|bytes| String::from_utf8(bytes).ok());
        name.ok_or_else(|| CallError::bad("must be the `next` of the previous page"))
    };
    let page = RoomPage {
        prefix: prefix.optional(text)?.unwrap_or_default(),
        first: after.optional(first)?.unwrap_or_default(),
        limit: limit.number(1, MAX_ITEMS as u32)?.unwrap_or(DEFAULT_PAGE) as usize,
    };
    Ok(Call::Rooms(to, page))
}

fn members(json: &str) -> Result<Call, CallError> {
    let [to, limit, after] = fields(json, ["to", "limit", "after"])?;
    let read = |json| {
        let [name, within] = fields(json, ["namespace", "rooms"])?;
        let name = name.optional(namespace)?;
        let rooms = within.required(|json| list(json, MAX_ITEMS, room_name))?.into();
        Ok(Recipients {
            names_namespace: name.is_some(),
            namespace: name.unwrap_or(Namespace::from_static("/")),
            target: Some(Target { rooms, ..Target::default() }),
            is_for_everyone: false,
        })
    };
    let last = |json| {
        let problem = "must be the `next` of the previous page";
        LastMember::decode(&text(json)?).ok_or_else(|| CallError::bad(problem))
    };
    Ok(Call::Members {
        to: to.required(read)?,
        limit: limit.number(0, MAX_ITEMS as u32)?.map_or(MAX_ITEMS, |limit| limit as usize),
        after: after.optional(last)?,
    })
}

fn reset_presence(json: &str) -> Result<Call, CallError> {
    if !json.trim_ascii().is_empty() && fields(json, []).is_err() {
        return Err(CallError::bad("this call has no fields; send {}"));
    }
    Ok(Call::ResetPresence)
}

fn batch(json: &str) -> Result<Call, CallError> {
    let [calls] = fields(json, ["calls"])?;
    calls.required(writes).map(Call::Batch)
}

/// Reads the list of the calls of a batch.
pub(super) fn writes(json: &str) -> Result<Vec<(Recipients, Write)>, CallError> {
    let one = |json| {
        let names = ["emit", "join", "leave", "disconnect", "set_session", "reconnect", "revoke"];
        let calls = fields(json, names)?;
        let readers: [ReadWrite; 7] =
            [emit, join, leave, disconnect, set_session, reconnect, revoke];
        let mut writes = calls
            .into_iter()
            .zip(readers)
            .filter_map(|(call, read)| call.optional(read).transpose());
        match (writes.next().transpose()?, writes.next()) {
            (Some(write), None) => Ok(write),
            _ => Err(CallError::bad("must have exactly one call, as in {\"emit\": {…}}")),
        }
    };
    list(json, MAX_ITEMS, one)
}

fn token(json: &str) -> Result<Call, CallError> {
    let [sub, session, joined, may_join, expires_in, login] =
        fields(json, ["sub", "session", "rooms", "may_join", "expires_in", "login"])?;
    let texts = |json| {
        let names = list(json, MAX_TOKEN_ROOMS, room_name)?;
        Ok(names.iter().map(|name| Value::from(&**name)).collect())
    };
    let claims = [
        ("sub", Some(sub.required(user)?.into())),
        ("login", login.optional(user)?.map(Value::from)),
        ("session", session.optional(object)?.map(Value::Object)),
        ("rooms", joined.optional(texts)?),
        ("may_join", may_join.optional(texts)?),
    ];
    let claims = claims.into_iter().filter_map(|(name, value)| Some((name.to_owned(), value?)));
    let seconds = expires_in.number(1, MAX_LIFETIME_SECONDS)?.unwrap_or(DEFAULT_LIFETIME_SECONDS);
    Ok(Call::Token { claims: claims.collect(), lifetime: Duration::from_secs(seconds.into()) })
}

/// A forgotten or empty target must not reach everybody, as it would in Socket.IO.
pub(super) fn recipients(to: Field<'_>) -> Result<Recipients, CallError> {
    let unclear = || {
        let problem = "must select the recipients, with \"rooms\": [\"a\"], \"session\": {\"user\": \"7\"} or \"everyone\": true";
        CallError::new(ErrorCode::BadTarget, problem)
    };
    let read = |json| {
        let [name, within, except, session, everyone] =
            fields(json, ["namespace", "rooms", "except", "session", "everyone"])?;
        let name = name.optional(namespace)?;
        let (names_namespace, namespace) =
            (name.is_some(), name.unwrap_or(Namespace::from_static("/")));
        // Go writes an empty list or map as `null`. As a missing field, it would widen the target.
        within.refuse_null("send [] to select nobody, or leave the key out")?;
        session.refuse_null("send the values to match, or leave the key out")?;
        let (within, filter) = (within.optional(target_rooms)?, session.optional(filter)?);
        let (except, is_for_everyone) = (except.optional(target_rooms)?, everyone.flag()?);
        if within.is_none() && filter.is_none() && !is_for_everyone {
            return Err(unclear());
        }
        let is_for_nobody = within.as_ref().is_some_and(Vec::is_empty);
        let mut target =
            Target { rooms: within.unwrap_or_default().into(), filter, ..Target::default() };
        target.exclude(except.unwrap_or_default());
        let target = (!is_for_nobody).then_some(target);
        Ok(Recipients { namespace, target, is_for_everyone, names_namespace })
    };
    to.optional(read)?.ok_or_else(|| unclear().within("to"))
}

fn namespace(json: &str) -> Result<Namespace, CallError> {
    let name = text(json)?;
    if !name.starts_with('/') || name.contains(',') || name.len() > MAX_NAMESPACE_BYTES {
        return Err(CallError::bad(
            "must begin with a slash, and have no comma and at most 1024 bytes",
        ));
    }
    Ok(name.into())
}

fn rooms(json: &str) -> Result<Vec<ByteString>, CallError> {
    list(json, MAX_JOINED_ROOMS, room_name)
}

fn target_rooms(json: &str) -> Result<Vec<ByteString>, CallError> {
    list(json, MAX_TARGET_ROOMS, room_name)
}

fn room_name(json: &str) -> Result<ByteString, CallError> {
    let name = text(json)?;
    if name.len() > MAX_ROOM_NAME_BYTES {
        return Err(CallError::bad("may have at most 4096 bytes"));
    }
    Ok(name.into())
}

fn filter(json: &str) -> Result<SessionFilter, CallError> {
    let pairs = object(json)?;
    if !(1..=MAX_FILTER_KEYS).contains(&pairs.len()) {
        let problem = "must have 1 to 16 keys; for all sockets, write \"everyone\": true instead";
        return Err(CallError::new(ErrorCode::BadTarget, problem));
    }
    Value::Object(pairs).try_into().map_err(|_| {
        CallError::new(ErrorCode::BadTarget, "its values must be strings, numbers, true, false or null; for one of several values, use rooms")
    })
}

fn payload(
    event: Field<'_>,
    args: Field<'_>,
    attachments: Field<'_>,
) -> Result<Payload, CallError> {
    let name = event.required(text)?;
    let payload =
        with_arguments(args, attachments, |args, bytes| Payload::event(&name, args, bytes))?;
    check_event(&payload)
        .map_err(|_| event.error("is reserved by Socket.IO; choose another name"))?;
    Ok(payload)
}

pub(super) fn ack_payload(args: Field<'_>, attachments: Field<'_>) -> Result<Payload, CallError> {
    with_arguments(args, attachments, Payload::ack)
}

fn with_arguments(
    args: Field<'_>,
    attachments: Field<'_>,
    make: impl FnOnce(&str, Vec<Bytes>) -> Payload,
) -> Result<Payload, CallError> {
    let arguments = args.optional(|json| match json.starts_with('[') {
        true => Ok(Elements::of(json).text()),
        false => {
            Err(CallError::bad("must be the list of arguments; wrap a single argument in [ ]"))
        }
    })?;
    let binary = |json| {
        let bytes = STANDARD_PAD_INDIFFERENT.decode(text(json)?);
        bytes.map(Bytes::from).map_err(|_| CallError::bad("must be base64"))
    };
    let attachments = attachments.optional(|json| list(json, MAX_ATTACHMENTS, binary))?;
    let Payload { json, attachments } =
        make(arguments.unwrap_or_default(), attachments.unwrap_or_default());
    Payload::parse(json, attachments).map_err(|error| match error {
        ProtocolError::PayloadTooDeep => {
            args.error(format!("may be nested at most {MAX_DEPTH} levels deep"))
        }
        ProtocolError::IllegalPlaceholder => args.error(
            "each {\"_placeholder\": true, \"num\": N} must name one of the attachments, from 0",
        ),
        error => args.error(error.to_string()),
    })
}
