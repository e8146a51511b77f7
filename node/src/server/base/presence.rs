//! The values of presence that applications get: members, and the events of their changes.

use std::error::Error;
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use serde::{Serialize, Serializer};
use serde_json::Value;

use crate::state::{Member, MemberChange, QueuedEvent, iso_time};

/// A user in a room with presence: see [`Operator::members`](crate::server::Operator::members).
///
/// As JSON, it has the fields of the call `members` of push.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct RoomMember {
    pub room: String,
    pub user: String,
    /// An object with the session keys that `presence.keys` names. `null` if it exceeds 1 KiB.
    pub info: Value,
    #[serde(serialize_with = "serialize_time")]
    pub since: SystemTime,
}

/// A change of the members: see [`Io::on_presence`](crate::server::Io::on_presence).
///
/// As JSON, it has the fields that a webhook gets.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct PresenceEvent {
    /// Grows from each event to the next, with gaps. It is below 2^53.
    pub seq: u64,
    #[serde(rename = "type")]
    pub kind: PresenceEventKind,
    /// This field and the next two are empty in a [`Reset`](PresenceEventKind::Reset).
    pub namespace: String,
    pub room: String,
    pub user: String,
    /// For [`Left`](PresenceEventKind::Left): when the last socket went, before the grace period.
    #[serde(serialize_with = "serialize_time")]
    pub at: SystemTime,
}

/// What a [`PresenceEvent`] says. Ignore the kinds that later versions add.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum PresenceEventKind {
    Joined,
    Left,
    /// Forget all members. A `Joined` for each present one follows.
    Reset,
}

pub(crate) type PresenceResult = Result<(), Box<dyn Error + Send + Sync>>;

pub(crate) type PresenceHook = Arc<
    dyn Fn(Vec<PresenceEvent>) -> Pin<Box<dyn Future<Output = PresenceResult> + Send>>
        + Send
        + Sync,
>;

impl RoomMember {
    pub(in crate::server) fn new(room: &str, user: &str, member: &Member) -> Self {
        let info = serde_json::from_str(&member.info).unwrap_or_default();
        Self { room: room.to_owned(), user: user.to_owned(), info, since: time(member.since_ms) }
    }
}

impl PresenceEvent {
    pub(crate) fn new(seq: u64, event: &QueuedEvent) -> Self {
        let (kind, key) = match &event.change {
            Some((MemberChange::Joined, key)) => (PresenceEventKind::Joined, Some(key)),
            Some((MemberChange::Left, key)) => (PresenceEventKind::Left, Some(key)),
            None => (PresenceEventKind::Reset, None),
        };
        let texts = key.map(|key| [&key.room.namespace, &key.room.name, &key.user]);
        let [namespace, room, user] =
            texts.map(|texts| texts.map(|text| text.to_string())).unwrap_or_default();
        Self { seq, kind, namespace, room, user, at: time(event.at_ms) }
    }
}

fn time(ms: u64) -> SystemTime {
    UNIX_EPOCH + Duration::from_millis(ms)
}

fn serialize_time<S: Serializer>(time: &SystemTime, serializer: S) -> Result<S::Ok, S::Error> {
    let since_epoch = time.duration_since(UNIX_EPOCH).unwrap_or_default();
    serializer.collect_str(&iso_time(since_epoch.as_millis() as u64))
}
