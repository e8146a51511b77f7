//! Converts a step of presence to and from its message.

use flotilla_proto::raft as proto;

use crate::state::{MemberKey, PresenceStep, RoomKey};

pub(super) fn step_to_wire(step: &PresenceStep) -> proto::PresenceStep {
    let set = step.set.iter().map(|(key, info)| proto::PresenceItem {
        info: info.to_string(),
        ..item(&key.room, &key.user)
    });
    let timed = |(key, at): &(MemberKey, u64)| proto::PresenceItem {
        gone_ms: *at,
        ..item(&key.room, &key.user)
    };
    proto::PresenceStep {
        expected: step.expected,
        version: step.version,
        audience: step.audience,
        set: set.collect(),
        remove: step.remove.iter().map(timed).collect(),
        counts: step.counts.iter().map(|room| item(room, "")).collect(),
        absences: step.absences.iter().map(timed).collect(),
        url: step.url,
        seen_ms: step.seen_ms,
    }
}

pub(super) fn step_from_wire(step: &proto::PresenceStep) -> PresenceStep {
    PresenceStep {
        expected: step.expected,
        version: step.version,
        audience: step.audience,
        set: step.set.iter().map(|item| (key(item), item.info.as_str().into())).collect(),
        remove: step.remove.iter().map(|item| (key(item), item.gone_ms)).collect(),
        counts: step.counts.iter().map(|item| key(item).room).collect(),
        absences: step.absences.iter().map(|item| (key(item), item.gone_ms)).collect(),
        url: step.url,
        seen_ms: step.seen_ms,
    }
}

fn item(room: &RoomKey, user: &str) -> proto::PresenceItem {
    let (namespace, room) = (room.namespace.to_string(), room.name.to_string());
    proto::PresenceItem { namespace, room, user: user.to_owned(), ..Default::default() }
}

fn key(item: &proto::PresenceItem) -> MemberKey {
    MemberKey { room: RoomKey::new(&item.namespace, &item.room), user: item.user.as_str().into() }
}
