//! Passes `flotilla:publish` from a client to the other members of a room.
//!
//! The event is handled in the connection's task and never waits. It travels as a volatile packet,
//! so it needs no log entry and no handler.

use serde_json::{Map, Value, json};
use tokio::time::Instant;

use super::event_failure::EventFailure;
use crate::adapter::Activity;
use crate::metrics;
use crate::metrics::push_metrics::PublishOutcome;
use crate::protocol::engineio::Revision;
use crate::protocol::socketio::Payload;
use crate::server::auth::USER_KEY;
use crate::server::base::publish_rules::PublishRules;
use crate::server::objects::socket_object::Socket;
use crate::util::limits::RateUsage;

pub(super) const PUBLISH_EVENT: &str = "flotilla:publish";

/// Recipients always get this name, so that a client cannot imitate an event of the backend.
const PUBLISHED_EVENT: &str = "flotilla:published";

/// The JSON text of `data`, and its attachments.
const MAX_DATA_BYTES: usize = 4 << 10;

/// A larger `info` becomes `null`, as in presence.
const MAX_INFO_BYTES: usize = 1 << 10;

/// The code and the message of an error ack.
struct Refusal(PublishOutcome, &'static str);

const BAD_ARGUMENTS: Refusal =
    Refusal(PublishOutcome::BadRequest, "expected a room, an event name and at most one value");

pub(super) fn handle(
    socket: &Socket,
    rules: &PublishRules,
    usage: &mut RateUsage,
    ack_id: Option<u64>,
    payload: &Payload,
) {
    let Err(Refusal(outcome, message)) = publish(socket, rules, usage, payload) else {
        PublishOutcome::Sent.counter().add(1);
        if let Some(id) = ack_id {
            socket.answer_now(id, &Payload::ack("", Vec::new()));
        }
        return;
    };
    outcome.counter().add(1);
    metrics::DROPS_EVENT_REFUSED.add(1);
    socket.report(Activity::EventDropped(payload, message));
    if let Some(id) = ack_id {
        let is_temporary =
            matches!(outcome, PublishOutcome::RateLimited | PublishOutcome::NoQuorum);
        let failure =
            EventFailure { code: outcome.as_str(), message: message.into(), is_temporary };
        socket.answer_now(id, &Payload::ack(&failure.to_json().to_string(), Vec::new()));
    }
}

fn publish(
    socket: &Socket,
    rules: &PublishRules,
    usage: &mut RateUsage,
    payload: &Payload,
) -> Result<(), Refusal> {
    if !usage.admit(rules.rate, Instant::now()) {
        return Err(Refusal(PublishOutcome::RateLimited, "too many events (publish.rate)"));
    }
    let mut args = payload.args();
    let mut string = || serde_json::from_str::<String>(args.next()?).ok();
    let room = string().ok_or(BAD_ARGUMENTS)?;
    let event = string().ok_or(BAD_ARGUMENTS)?;
    let data = args.next().unwrap_or("null");
    if args.next().is_some() {
        return Err(BAD_ARGUMENTS);
    }
    let attachment_bytes: usize = payload.attachments.iter().map(|part| part.len()).sum();
    if data.len() + attachment_bytes > MAX_DATA_BYTES {
        return Err(Refusal(PublishOutcome::TooLarge, "the data is larger than 4 KiB"));
    }
    check_permission(socket, rules, &room, &event)?;
    let sender = sender_fields(socket, &rules.keys);
    let room_json = json!(room);
    let event_json = json!(event);
    let text = format!(
        r#"["{PUBLISHED_EVENT}",{{"room":{room_json},"event":{event_json},"data":{data},{sender}}}]"#
    );
    // The data is now one level deeper than in the client's packet.
    let packet = Payload::parse(text.into(), payload.attachments.clone())
        .ok()
        .filter(|packet| socket.adapter().check_limits(packet, false).is_ok())
        .ok_or(Refusal(PublishOutcome::BadRequest, "the data is nested too deeply"))?;
    drop(socket.to(room).volatile().emit_payload(packet));
    Ok(())
}

fn check_permission(
    socket: &Socket,
    rules: &PublishRules,
    room: &str,
    event: &str,
) -> Result<(), Refusal> {
    let forbid = |message| Err(Refusal(PublishOutcome::Forbidden, message));
    if !rules.events.iter().any(|allowed| allowed == event) {
        return forbid("publish.events does not have this event");
    }
    let raft = socket.cluster().raft();
    let is_socket =
        || room.parse().is_ok_and(|id| raft.read_state(|state| state.socket(id).is_some()));
    if socket.cluster().is_room_of_watchers(room) || !rules.rooms.allows(room, false, is_socket) {
        return forbid("publish.rooms does not have this room");
    }
    // Without a lease, this node may have missed a leave or a revocation.
    if raft.lease_left().is_zero() {
        return Err(Refusal(PublishOutcome::NoQuorum, "no quorum"));
    }
    if !socket.adapter().is_in_room_as_called(socket.id(), room) {
        return forbid("the socket is not in this room");
    }
    Ok(())
}

/// The members `user`, `socket` and `info` of a JSON object.
fn sender_fields(socket: &Socket, keys: &[String]) -> String {
    let session = socket.session().get();
    let user = match session.get(USER_KEY) {
        Some(Value::String(user)) => json!(user),
        Some(Value::Number(user)) if !user.is_f64() => json!(user.to_string()),
        _ => Value::Null,
    };
    // With Engine.IO 3, the id is the connection's `sid`, which is a secret.
    let is_public = socket.recipient().outbox.revision() == Revision::V4;
    let id = json!(is_public.then(|| socket.id().to_string()));
    let shown = keys.iter().filter_map(|key| Some((key.clone(), session.get(key)?.clone())));
    let info = Value::Object(shown.collect::<Map<_, _>>()).to_string();
    let info = if info.len() > MAX_INFO_BYTES { "null" } else { &info };
    format!(r#""user":{user},"socket":{id},"info":{info}"#)
}
