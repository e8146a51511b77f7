//! Presence: which users are in which rooms, as the cluster has announced it.
//!
//! A join does no work for presence. The leader compares the sockets with the *roster* a few times
//! a second, and proposes the differences as steps.
//!
//! - `roster`: the announced members, and the packets for their watchers
//! - `queue`: the events that the backend has not confirmed
//! - `tracker`: the leader's comparison. It is not part of the replicated state
//! - `unannounced`: the differences that a reader of the roster waits for

pub(super) mod queue;
pub(super) mod roster;
pub(super) mod tracker;
mod unannounced;

use std::collections::BTreeMap;

use super::change::presence::{Audience, NO_AUDIENCE, PresenceStep, RoomKey};
use queue::{EventQueue, MemberChange};
use roster::{Member, RoomDelta, Roster};

#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Presence {
    /// That of the last step.
    pub(crate) version: u64,
    pub(crate) audience: Audience,
    /// How often the audience or its URL has changed.
    pub(crate) resets: u64,
    /// These two come from the last step that had them: see [`PresenceStep`].
    pub(in crate::state) url: u64,
    pub(in crate::state) seen_ms: u64,
    pub(crate) roster: Roster,
    pub(crate) queue: EventQueue,
}

impl Presence {
    /// 0 is an unknown URL. So an upgrade, which records the first one, causes no reset.
    pub(crate) fn has_other_url(&self, url: u64) -> bool {
        self.url != 0 && url != 0 && self.url != url
    }

    /// Returns the rooms whose watchers get a packet, each with what has changed in it.
    pub(in crate::state) fn apply_step(
        &mut self,
        step: PresenceStep,
        stamp_ms: u64,
    ) -> BTreeMap<RoomKey, RoomDelta> {
        let mut deltas = BTreeMap::<RoomKey, RoomDelta>::new();
        if step.expected != self.version {
            return deltas;
        }
        self.version = step.version;
        if step.audience != self.audience {
            (self.audience, self.resets) = (step.audience, self.resets + 1);
            self.queue.restart(stamp_ms, step.audience != NO_AUDIENCE);
        } else if self.has_other_url(step.url) {
            self.resets += 1;
            self.queue.add_reset(stamp_ms);
        }
        if step.seen_ms != 0 {
            (self.url, self.seen_ms) = (step.url, step.seen_ms);
        }
        let (resets, is_heard) = (self.resets, self.audience != NO_AUDIENCE);
        for (key, info) in step.set {
            let known = self.roster.get(&key);
            let is_changed = known.is_none_or(|member| member.info != info);
            let since_ms = known.map_or(stamp_ms, |member| member.since_ms);
            let gone_ms = known.map_or(0, |member| member.gone_ms);
            if is_heard && known.is_none_or(|member| member.resets != resets) {
                self.queue.add(MemberChange::Joined, &key, since_ms, stamp_ms);
            }
            self.roster.insert(key.clone(), Member { info, since_ms, gone_ms, resets });
            if is_changed {
                deltas.entry(key.room).or_default().joined.push(key.user);
            }
        }
        for (key, gone_ms) in step.absences {
            self.roster.set_gone(&key, gone_ms);
        }
        for (key, gone_ms) in step.remove {
            let Some(member) = self.roster.remove(&key) else { continue };
            if is_heard && member.resets == resets {
                self.queue.add(MemberChange::Left, &key, gone_ms.max(member.since_ms), stamp_ms);
            }
            deltas.entry(key.room).or_default().left.push(key.user);
        }
        for room in step.counts {
            deltas.entry(room).or_default().is_count_due = true;
        }
        deltas.retain(|room, delta| self.roster.finish_room(room, delta));
        deltas
    }
}
