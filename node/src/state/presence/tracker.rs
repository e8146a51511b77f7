//! The leader's comparison of the sockets with the roster.
//!
//! The tracker counts the connected sockets of each member. It finds their changes as differences
//! between two clones of the tables, which cost as much as the rows that have changed. A new leader
//! compares with empty tables. Grace periods exist only here, so a new leader starts them again.
//!
//! "Last seen" must outlast the leader. So the roster has the time at which a member's last socket
//! went, and a regular step records until when the cluster has worked.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;

use imbl::OrdMap;
use imbl::ordmap::DiffItem;
use serde_json::Value;
use smallvec::SmallVec;

use super::Presence;
use crate::state::State;
use crate::state::change::Owner;
use crate::state::change::feature_level::FeatureLevel;
use crate::state::change::id::{SessionBits, SocketBits};
use crate::state::change::login::{MAX_USER_BYTES, USER_KEY};
use crate::state::change::presence::{
    Audience, MemberKey, NO_AUDIENCE, PresenceRooms, PresenceStep, RoomKey,
};
use crate::state::change::session_value::SessionValue;
use crate::state::sessions::SessionTable;
use crate::state::sessions::row::SessionRow;
use crate::state::sockets::SocketRow;

/// A longer `info` becomes `null`.
const MAX_INFO_BYTES: usize = 1024;

/// How often the watchers of a large room get its count, at most.
const COUNT_INTERVAL_MS: u64 = 5000;

/// A step ends with a room from half of these limits on, and inside of a room at the limits.
const MAX_STEP_ITEMS: usize = 1000;
const MAX_STEP_BYTES: usize = 512 << 10;

/// Further differences wait for the next comparison.
const MAX_STEPS: usize = 50;

/// The longest time between two steps while there are members, and so the precision of "last seen"
/// after a crash of all nodes.
const SEEN_INTERVAL_MS: u64 = 5000;

/// A longer time without a step was an outage.
const OUTAGE_MS: u64 = 2 * SEEN_INTERVAL_MS;

/// A node that is declared dead this soon after an outage has not survived it.
const AFTER_OUTAGE_MS: u64 = 30_000;

/// The order of the sockets by the last change of their `info`. No two have the same rank.
type Rank = u64;

/// A new leader does not know which tab has changed last. It ranks those with the announced `info`
/// above the others, by adding this.
const PREFERRED: Rank = 1 << 63;

/// The settings of the leader.
#[derive(Clone, Debug)]
pub(crate) struct PresenceRules {
    pub(crate) rooms: PresenceRooms,
    pub(crate) keys: Arc<[String]>,
    pub(crate) grace_ms: u64,
    /// See [`PresenceStep::url`].
    pub(crate) url: u64,
    /// Gives the name that applications have for a stored room.
    pub(crate) name_of: fn(&str) -> &str,
}

/// The tables that a comparison reads. Without the rest of the state, because each row that changes
/// while a clone exists must be copied.
pub(crate) struct PresenceInput {
    sockets: OrdMap<SocketBits, SocketRow>,
    sessions: SessionTable,
    presence: Presence,
    live_owners: Vec<Owner>,
    has_level_five: bool,
}

/// The time of a comparison.
#[derive(Clone, Copy)]
pub(crate) struct TrackerTime {
    /// From a clock that never jumps.
    pub(crate) steady_ms: u64,
    pub(crate) cluster_ms: u64,
}

#[derive(Default)]
struct Rows {
    sockets: OrdMap<SocketBits, SocketRow>,
    sessions: OrdMap<SessionBits, SessionRow>,
}

/// What one socket with a user adds to presence while it is connected.
struct Share<'a> {
    namespace: &'a str,
    user: Arc<str>,
    info: Arc<str>,
    rooms: BTreeSet<&'a str>,
}

struct Tracked {
    /// The `info` of each connected socket, sorted.
    sockets: SmallVec<(Rank, Arc<str>), 1>,
    /// That of the highest rank. It stays during the grace period.
    info: Arc<str>,
    grace_end_ms: u64,
    /// When a socket last went, in the cluster's time.
    gone_ms: u64,
}

/// A time without a leader, just before this tracker began.
#[derive(Clone, Copy)]
struct Outage {
    /// In the cluster's time.
    began_ms: u64,
    /// By the steady clock.
    ended_ms: u64,
}

pub(crate) struct Tracker {
    rules: PresenceRules,
    /// The tables at the last comparison.
    seen: Rows,
    members: HashMap<MemberKey, Tracked>,
    /// Also has detached sockets, because a recovery is no change of the `info`.
    ranks: HashMap<SocketBits, Rank>,
    last_rank: Rank,
    outage: Option<Outage>,
    /// The members that may differ from the roster. One stays until it is found equal, so a step
    /// that fails is made again.
    unsure: BTreeSet<MemberKey>,
    /// The ends of grace periods, one for each member.
    graces: BTreeSet<(u64, MemberKey)>,
    is_grace_suspended: bool,
    /// When the watchers of each large room get its changed count.
    counts_due: BTreeMap<RoomKey, u64>,
    /// The version of the roster that `unsure` refers to.
    known_version: Option<u64>,
    last_version: u64,
    has_scanned: bool,
    /// Whether any step of this tracker was applied.
    has_stepped: bool,
}

impl State {
    pub(crate) fn presence_input(&self) -> PresenceInput {
        let live = |(node, _)| Some(Owner { node, incarnation: self.nodes.alive(node)? });
        PresenceInput {
            sockets: self.sockets.rows().clone(),
            sessions: self.sessions.clone(),
            presence: self.presence.clone(),
            live_owners: self.nodes.iter().filter_map(live).collect(),
            has_level_five: self.feature_level >= FeatureLevel::FIFTH,
        }
    }
}

impl Tracker {
    /// `random` makes the versions of its steps unique.
    pub(crate) fn new(rules: PresenceRules, random: u64) -> Self {
        Self {
            rules,
            seen: Rows::default(),
            members: HashMap::new(),
            ranks: HashMap::new(),
            last_rank: 0,
            outage: None,
            unsure: BTreeSet::new(),
            graces: BTreeSet::new(),
            is_grace_suspended: false,
            counts_due: BTreeMap::new(),
            known_version: None,
            last_version: random,
            has_scanned: false,
            has_stepped: false,
        }
    }

    /// While this is set, each comparison ends all grace periods.
    pub(crate) fn suspend_grace(&mut self, is_suspended: bool) {
        self.is_grace_suspended = is_suspended;
    }

    /// Returns the steps to propose, one after the other.
    pub(crate) fn compare(
        &mut self,
        input: &PresenceInput,
        audience: Audience,
        now: TrackerTime,
    ) -> Vec<PresenceStep> {
        let presence = &input.presence;
        self.update_outage(presence, now);
        self.count_sockets(input, now);
        if self.known_version.replace(presence.version) != Some(presence.version) {
            self.doubt_all(presence, now);
        }
        while self.is_grace_suspended
            && let Some((_, key)) = self.graces.pop_first()
        {
            if let Some(member) = self.members.get_mut(&key) {
                member.grace_end_ms = 0;
            }
            self.unsure.insert(key);
        }
        while self.graces.first().is_some_and(|(end_ms, _)| *end_ms <= now.steady_ms) {
            self.unsure.extend(self.graces.pop_first().map(|(_, key)| key));
        }
        let mut steps = StepList::default();
        if presence.audience == audience && !presence.has_other_url(self.rules.url) {
            self.add_differences(input, now, &mut steps);
            self.add_counts(presence, now, &mut steps);
        } else {
            // This step only resets. The next comparison sets all members again.
            self.known_version = None;
            steps.steps.push(PresenceStep::default());
        }
        let seen_ms = self.seen_ms(now);
        let is_seen_old =
            presence.roster.len() > 0 && seen_ms.abs_diff(presence.seen_ms) >= SEEN_INTERVAL_MS;
        let is_due = input.has_level_five && (is_seen_old || presence.url != self.rules.url);
        // A new version makes the steps of former leaders void. They may end a grace period early.
        if (is_due || !self.has_stepped) && steps.steps.is_empty() {
            steps.steps.push(PresenceStep::default());
        }
        let mut expected = presence.version;
        for step in &mut steps.steps {
            self.last_version = self.last_version.wrapping_add(1);
            (step.expected, step.version, step.audience) = (expected, self.last_version, audience);
            expected = step.version;
            if input.has_level_five {
                (step.url, step.seen_ms) = (self.rules.url, seen_ms);
            }
        }
        steps.steps
    }

    /// The next step of the last comparison is applied, and has given the roster this version.
    /// Any other change of the version makes the tracker compare all members.
    pub(crate) fn handle_applied(&mut self, version: u64) {
        self.known_version = self.known_version.and(Some(version));
        self.has_stepped = true;
    }

    fn update_outage(&mut self, presence: &Presence, now: TrackerTime) {
        let began_ms = presence.seen_ms;
        let has_gap = began_ms > 0 && now.cluster_ms.saturating_sub(began_ms) > OUTAGE_MS;
        if !self.has_scanned && has_gap && presence.roster.len() > 0 {
            self.outage = Some(Outage { began_ms, ended_ms: now.steady_ms });
        }
        self.outage.take_if(|outage| now.steady_ms >= outage.ended_ms + AFTER_OUTAGE_MS);
    }

    /// When a socket was last known to be connected, if no live node has reported its end.
    fn seen_ms(&self, now: TrackerTime) -> u64 {
        self.outage.map_or(now.cluster_ms, |outage| outage.began_ms)
    }

    fn count_sockets(&mut self, input: &PresenceInput, now: TrackerTime) {
        let new = Rows { sockets: input.sockets.clone(), sessions: input.sessions.rows().clone() };
        let old = std::mem::take(&mut self.seen);
        let mut changed: Vec<SocketBits> = old.sockets.diff(&new.sockets).map(key_of).collect();
        for session in old.sessions.diff(&new.sessions).map(key_of) {
            changed.extend(input.sessions.sockets_of(&session));
        }
        changed.sort_unstable();
        changed.dedup();
        for id in changed {
            let (before, after) = (old.share(&id, &self.rules), new.share(&id, &self.rules));
            let old_rank = self.ranks.remove(&id).unwrap_or_default();
            let rank = match (&before, &after) {
                (Some(a), Some(b)) if a.user == b.user && a.info == b.info => Some(old_rank),
                (_, after) => after.as_ref().map(|after| self.next_rank(after, &input.presence)),
            };
            self.ranks.extend(rank.map(|rank| (id, rank)));
            let has_ended = new.connected(&id).is_none();
            let (before, after) = (before.zip(old.connected(&id)), after.filter(|_| !has_ended));
            let stays_in = |room: &str| {
                rank == Some(old_rank)
                    && before.as_ref().is_some_and(|(before, _)| before.rooms.contains(room))
                    && after.as_ref().is_some_and(|after| after.rooms.contains(room))
            };
            if let Some((before, row)) = &before {
                let is_live = input.live_owners.contains(&row.scope.owner);
                let gone_ms = if is_live { now.cluster_ms } else { self.seen_ms(now) };
                let grace_end_ms = has_ended.then_some(now.steady_ms + self.rules.grace_ms);
                for room in before.rooms.iter().filter(|room| !stays_in(room)) {
                    self.remove_socket(before.key(room), old_rank, gone_ms, grace_end_ms);
                }
            }
            if let Some((after, rank)) = after.as_ref().zip(rank) {
                for room in after.rooms.iter().filter(|room| !stays_in(room)) {
                    self.add_socket(after.key(room), rank, &after.info);
                }
            }
        }
        (self.seen, self.has_scanned) = (new, true);
    }

    fn next_rank(&mut self, share: &Share<'_>, presence: &Presence) -> Rank {
        let is_announced = |room: &&str| {
            presence.roster.get(&share.key(room)).is_none_or(|member| member.info == share.info)
        };
        self.last_rank += 1;
        let is_preferred = self.has_scanned || share.rooms.iter().all(is_announced);
        self.last_rank + if is_preferred { PREFERRED } else { 0 }
    }

    fn add_socket(&mut self, key: MemberKey, rank: Rank, info: &Arc<str>) {
        let member = self.members.entry(key.clone()).or_insert_with(|| Tracked::new(info, 0));
        let place = member.sockets.partition_point(|(other, _)| *other < rank);
        member.sockets.insert(place, (rank, info.clone()));
        self.unsure.insert(key);
    }

    fn remove_socket(
        &mut self,
        key: MemberKey,
        rank: Rank,
        gone_ms: u64,
        grace_end_ms: Option<u64>,
    ) {
        let Some(member) = self.members.get_mut(&key) else { return };
        if let Ok(place) = member.sockets.binary_search_by_key(&rank, |(rank, _)| *rank) {
            member.sockets.remove(place);
        }
        member.gone_ms = member.gone_ms.max(gone_ms);
        if let Some(end_ms) = grace_end_ms {
            self.graces.remove(&(member.grace_end_ms, key.clone()));
            member.grace_end_ms = end_ms;
            self.graces.insert((end_ms, key.clone()));
        }
        self.unsure.insert(key);
    }

    /// An announced member without a socket may have just lost it, so it gets a grace period.
    fn doubt_all(&mut self, presence: &Presence, now: TrackerTime) {
        for (key, announced) in presence.roster.iter() {
            if !self.members.contains_key(key) {
                let gone_ms =
                    if announced.gone_ms > 0 { announced.gone_ms } else { self.seen_ms(now) };
                let mut member = Tracked::new(&announced.info, gone_ms);
                if self.rules.rooms.has(&key.room.name) {
                    member.grace_end_ms = now.steady_ms + self.rules.grace_ms;
                    self.graces.insert((member.grace_end_ms, key.clone()));
                }
                self.members.insert(key.clone(), member);
            }
        }
        self.unsure = self.members.keys().cloned().collect();
    }

    fn add_differences(&mut self, input: &PresenceInput, now: TrackerTime, steps: &mut StepList) {
        let (presence, mut equal) = (&input.presence, Vec::new());
        for key in &self.unsure {
            if steps.steps.len() >= MAX_STEPS {
                break;
            }
            let Some(member) = self.members.get_mut(key) else {
                equal.push(key.clone());
                continue;
            };
            if let Some((_, info)) = member.sockets.last() {
                member.info = info.clone();
            }
            let gone_ms = if member.sockets.is_empty() { member.gone_ms } else { 0 };
            let is_member = !member.sockets.is_empty() || now.steady_ms < member.grace_end_ms;
            let announced = presence.roster.get(key);
            let is_current = announced.is_some_and(|it| {
                it.info == member.info
                    && (it.resets == presence.resets || presence.audience == NO_AUDIENCE)
            });
            if is_member && !is_current {
                let step = steps.next(&key.room, key.bytes() + member.info.len());
                step.set.push((key.clone(), member.info.clone()));
            } else if !is_member && announced.is_some() {
                steps.next(&key.room, key.bytes()).remove.push((key.clone(), gone_ms));
            } else if input.has_level_five && announced.is_some_and(|it| it.gone_ms != gone_ms) {
                steps.next(&key.room, key.bytes()).absences.push((key.clone(), gone_ms));
            } else {
                if !is_member {
                    self.members.remove(key);
                }
                equal.push(key.clone());
            }
        }
        for key in &equal {
            self.unsure.remove(key);
        }
    }

    fn add_counts(&mut self, presence: &Presence, now: TrackerTime, steps: &mut StepList) {
        let known = std::mem::take(&mut self.counts_due);
        for (room, _) in presence.roster.large_rooms().filter(|(_, is_stale)| *is_stale) {
            let due_ms = known.get(room).copied().unwrap_or(now.steady_ms + COUNT_INTERVAL_MS);
            if due_ms <= now.steady_ms {
                steps.next(room, room.bytes()).counts.push(room.clone());
            } else {
                self.counts_due.insert(room.clone(), due_ms);
            }
        }
    }
}

impl Tracked {
    fn new(info: &Arc<str>, gone_ms: u64) -> Self {
        Self { sockets: SmallVec::new(), info: info.clone(), grace_end_ms: 0, gone_ms }
    }
}

impl Share<'_> {
    fn key(&self, room: &str) -> MemberKey {
        MemberKey { room: RoomKey::new(self.namespace, room), user: self.user.clone() }
    }
}

impl Rows {
    /// The sockets of a dead node count until the leader has removed their rows, a moment later.
    fn connected(&self, id: &SocketBits) -> Option<&SocketRow> {
        self.sockets.get(id).filter(|row| row.scope.owner != Owner::NOBODY)
    }

    fn share(&self, id: &SocketBits, rules: &PresenceRules) -> Option<Share<'_>> {
        let row = self.sockets.get(id)?;
        let rooms = row.rooms.iter().map(|room| (rules.name_of)(room));
        let rooms: BTreeSet<&str> = rooms.filter(|room| rules.rooms.has(room)).collect();
        if rooms.is_empty() {
            return None;
        }
        let session = &self.sessions.get(&row.session)?.value();
        let user = user_of(session.get(USER_KEY)?)?;
        let info = info_of(session, &rules.keys);
        let namespace = &*row.scope.namespace;
        // As for rooms: see `PresenceRooms::has`.
        let has_nul = user.contains('\0') || namespace.contains('\0');
        (!has_nul).then_some(Share { namespace, user, info, rooms })
    }
}

/// A whole number becomes a text, as in a token.
pub(super) fn user_of(value: &Value) -> Option<Arc<str>> {
    match value {
        Value::String(user) if (1..=MAX_USER_BYTES).contains(&user.len()) => Some((**user).into()),
        Value::Number(user) if !user.is_f64() => Some(user.to_string().into()),
        _ => None,
    }
}

fn info_of(session: &SessionValue, keys: &[String]) -> Arc<str> {
    let shown: BTreeMap<_, _> =
        keys.iter().filter_map(|key| Some((key, session.get(key)?))).collect();
    let text = serde_json::to_string(&shown).expect("a session is JSON");
    if text.len() > MAX_INFO_BYTES { "null".into() } else { text.into() }
}

fn key_of<K: Copy, V>(item: DiffItem<'_, '_, K, V>) -> K {
    match item {
        DiffItem::Add(key, _) | DiffItem::Update { new: (key, _), .. } => *key,
        DiffItem::Remove(key, _) => *key,
    }
}

/// Divides changes into steps. The changes of a small room stay together, so that its watchers get
/// one packet.
#[derive(Default)]
struct StepList {
    steps: Vec<PresenceStep>,
    /// The items of the last step, their size, and the room of the last one.
    items: usize,
    bytes: usize,
    room: Option<RoomKey>,
}

impl StepList {
    /// The step for the next item.
    fn next(&mut self, room: &RoomKey, bytes: usize) -> &mut PresenceStep {
        let is_same_room = self.room.replace(room.clone()).is_some_and(|last| last == *room);
        let divisor = if is_same_room { 1 } else { 2 };
        if self.steps.is_empty()
            || self.items >= MAX_STEP_ITEMS / divisor
            || self.bytes >= MAX_STEP_BYTES / divisor
        {
            self.steps.push(PresenceStep::default());
            (self.items, self.bytes) = (0, 0);
        }
        (self.items, self.bytes) = (self.items + 1, self.bytes + bytes);
        self.steps.last_mut().expect("a step was added above")
    }
}
