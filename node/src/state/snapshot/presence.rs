//! Encodes and decodes the roster and the queue of presence.

use flotilla_proto::state as proto;
use proto::presence_event::Kind;

use crate::state::change::presence::{MemberKey, RoomKey};
use crate::state::presence::Presence;
use crate::state::presence::queue::{MemberChange, QueuedEvent};
use crate::state::presence::roster::Member;

/// `None` before the first step, so that the formats without presence stay as they are.
pub(super) fn encode_presence(presence: &Presence) -> Option<proto::Presence> {
    let members = presence.roster.iter().map(|(key, member)| proto::PresenceMember {
        key: Some(encode_key(&key.room, &key.user)),
        info: member.info.to_string(),
        since_ms: member.since_ms,
        resets: member.resets,
        gone_ms: member.gone_ms,
    });
    let large_rooms = presence.roster.large_rooms();
    let large_rooms = large_rooms
        .map(|(room, is_stale)| proto::LargeRoom { key: Some(encode_key(room, "")), is_stale });
    let events = presence.queue.iter().map(|(seq, event)| {
        let kind = match event.change {
            None => Kind::Reset,
            Some((MemberChange::Joined, _)) => Kind::Joined,
            Some((MemberChange::Left, _)) => Kind::Left,
        };
        let key = event.change.as_ref().map(|(_, key)| encode_key(&key.room, &key.user));
        let QueuedEvent { at_ms, queued_ms, .. } = *event;
        proto::PresenceEvent { seq, kind: kind.into(), key, at_ms, queued_ms }
    });
    let encoded = proto::Presence {
        version: presence.version,
        audience: presence.audience,
        resets: presence.resets,
        url: presence.url,
        seen_ms: presence.seen_ms,
        members: members.collect(),
        large_rooms: large_rooms.collect(),
        events: events.collect(),
        last_seq: presence.queue.last_seq,
        cancelled: presence.queue.cancelled,
    };
    (encoded != proto::Presence::default()).then_some(encoded)
}

/// The error says what is invalid.
pub(super) fn decode_presence(stored: proto::Presence) -> Result<Presence, &'static str> {
    let proto::Presence { version, audience, resets, url, seen_ms, last_seq, cancelled, .. } =
        stored;
    let mut presence = Presence { version, audience, resets, url, seen_ms, ..Presence::default() };
    (presence.queue.last_seq, presence.queue.cancelled) = (last_seq, cancelled);
    for proto::PresenceMember { key, info, since_ms, gone_ms, resets } in stored.members {
        let member = Member { info: info.into(), since_ms, gone_ms, resets };
        presence.roster.insert(decode_key(key)?, member);
    }
    for proto::LargeRoom { key, is_stale } in stored.large_rooms {
        presence.roster.restore_large_room(decode_key(key)?.room, is_stale);
    }
    for event in stored.events {
        let change = match event.kind() {
            Kind::Reset => None,
            Kind::Joined => Some((MemberChange::Joined, decode_key(event.key)?)),
            Kind::Left => Some((MemberChange::Left, decode_key(event.key)?)),
        };
        let queued = QueuedEvent { change, at_ms: event.at_ms, queued_ms: event.queued_ms };
        presence.queue.append(event.seq, queued);
    }
    Ok(presence)
}

fn encode_key(room: &RoomKey, user: &str) -> proto::PresenceKey {
    let (namespace, room) = (room.namespace.to_string(), room.name.to_string());
    proto::PresenceKey { namespace, room, user: user.to_owned() }
}

fn decode_key(key: Option<proto::PresenceKey>) -> Result<MemberKey, &'static str> {
    let key = key.ok_or("a row of presence has no room")?;
    Ok(MemberKey { room: RoomKey::new(&key.namespace, &key.room), user: key.user.into() })
}
