//! Tests presence: the leader's comparison together with the roster, the queue and the packets.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;

use super::*;
use crate::state::presence::queue::MAX_EVENTS;
use crate::util::random::Sequence;

const GRACE_MS: u64 = 10_000;

/// A log with a leader, and a backend that stores one number.
struct Site {
    log: Log,
    tracker: Tracker,
    audience: Audience,
    now_ms: u64,
    /// The arguments of the packets for watchers.
    packets: Vec<Value>,
    table: BTreeSet<MemberKey>,
    last_seq: u64,
}

fn tracker(random: u64) -> Tracker {
    tracker_for(1, random)
}

fn tracker_for(url: u64, random: u64) -> Tracker {
    let rooms = PresenceRooms::new(&["doc:*".to_owned()]);
    let keys = ["name".to_owned()].into();
    let rules = PresenceRules { rooms, keys, grace_ms: GRACE_MS, url, name_of: |room| room };
    Tracker::new(rules, random)
}

impl Site {
    fn new() -> Self {
        Self::at(FeatureLevel::FIFTH)
    }

    fn at(level: FeatureLevel) -> Self {
        let (log, packets, table) = (Log::at(level), Vec::new(), BTreeSet::new());
        let mut site =
            Self { log, tracker: tracker(0), audience: 1, now_ms: 0, packets, table, last_seq: 0 };
        site.log.propose(1, socket_up(255, "/", &["presence:doc:1"]));
        site.tick(0);
        site
    }

    fn enter(&mut self, node: NodeId, n: u8, session: &Value, rooms: &[&str]) {
        self.log.propose(node, socket_up(n, "/", rooms));
        self.log.propose(node, put(n, self.log.revision(n), &session.to_string()));
    }

    fn compare(&mut self, after_ms: u64) -> Vec<PresenceStep> {
        self.now_ms += after_ms;
        let now = TrackerTime { steady_ms: self.now_ms, cluster_ms: self.now_ms };
        self.tracker.compare(&self.log.state.presence_input(), self.audience, now)
    }

    /// Also applies the step to a copy from a snapshot.
    fn apply(&mut self, step: PresenceStep) {
        let change = Change::PresenceStep(Box::new(step));
        for effect in self.log.propose_all(1, self.now_ms, vec![change]).remove(0).effects {
            let Effect::Packet(packet, _) = effect else { panic!("{effect:?}") };
            self.packets.push(serde_json::from_str(packet.payload.args().text()).unwrap());
        }
    }

    /// Returns the users of `doc:1` afterwards.
    fn tick(&mut self, after_ms: u64) -> Vec<String> {
        for step in self.compare(after_ms) {
            let version = step.version;
            self.apply(step);
            self.tracker.handle_applied(version);
        }
        let room = RoomKey::new("/", "doc:1");
        let members = self.log.state.presence().roster.members_of(&room, None);
        members.map(|(user, _)| user.to_owned()).collect()
    }

    /// Gives the backend one batch. Returns the change that confirms it.
    fn send(&mut self) -> Option<Change> {
        let batch = self.log.state.presence().queue.iter().take(MAX_BATCH_EVENTS);
        let mut end = None;
        for (seq, event) in batch {
            end = Some(seq + 1);
            match &event.change {
                _ if seq <= self.last_seq => continue,
                Some((MemberChange::Joined, key)) => assert!(self.table.insert(key.clone())),
                Some((MemberChange::Left, key)) => assert!(self.table.remove(key)),
                None => self.table.clear(),
            }
            self.last_seq = seq;
        }
        end.map(|end| Change::PresenceTold { end })
    }

    fn assert_exact_table(&mut self) {
        while let Some(told) = self.send() {
            self.log.propose(1, told);
        }
        let roster = self.log.state.presence().roster.iter().map(|(key, _)| key.clone());
        assert_eq!(self.table, roster.collect());
    }
}

#[test]
fn leave_counts_at_once_and_an_end_after_the_grace_period() {
    let mut site = Site::new();
    for (n, user) in
        [(1, json!("a")), (2, json!(7)), (3, json!("7")), (4, json!(null)), (5, json!("\0"))]
    {
        site.enter(2, n, &json!({"user": user}), &["doc:1", "other", "doc:\0"]);
    }
    assert_eq!(site.tick(250), ["7", "a"]);
    assert_eq!(site.log.state.presence().roster.len(), 2);
    site.log.propose_all(2, 0, vec![leave(1, &["doc:1"]), gone(2), leave(3, &["doc:1"])]);
    assert_eq!(site.tick(250), ["7"]);
    assert_eq!(site.tick(GRACE_MS - 1), ["7"]);
    assert!(site.tick(1).is_empty());
    let (_, left) = site.log.state.presence().queue.iter().last().unwrap();
    assert_eq!(left.at_ms, 500, "when the last socket went");
    assert_eq!(site.log.state.presence().roster.len(), 0);
}

#[test]
fn new_leader_starts_the_grace_period_again_and_keeps_the_info() {
    let mut site = Site::new();
    site.enter(2, 1, &json!({"user": "a"}), &["doc:1"]);
    for (n, name) in [(3, "first"), (2, "last")] {
        site.enter(3, n, &json!({"user": "b", "name": name, "secret": 1}), &["doc:1"]);
        site.tick(250);
    }
    assert_eq!(site.packets.pop().unwrap()["joined"][0]["info"], json!({"name": "last"}));
    site.packets.clear();
    site.log.declare_down(1, 2, 0);
    site.log.propose(1, Change::DropEndedSockets { max_dropped: 10 });
    site.tick(250);
    site.tracker = tracker(1 << 32);
    site.tick(GRACE_MS - 1);
    assert_eq!((site.tick(GRACE_MS - 1).len(), site.packets.len()), (2, 0));
    assert_eq!(site.tick(1), ["b"]);
}

#[test]
fn info_is_that_of_the_remaining_tab_that_changed_last() {
    let mut site = Site::new();
    for (n, name) in [(3, "first"), (1, "second"), (2, "third")] {
        site.enter(2, n, &json!({"user": "a", "name": name}), &["doc:1"]);
        site.tick(250);
    }
    for change in [join(3, &["doc:2"]), gone(2), leave(1, &["doc:1"]), gone(3)] {
        site.log.propose(2, change);
        site.tick(250);
    }
    let shown = site.packets.iter().map(|packet| &packet["joined"][0]["info"]["name"]);
    assert_eq!(Vec::from_iter(shown), ["first", "second", "third", "second", "first"]);
}

#[test]
fn last_seen_outlasts_an_outage_and_further_leaders() {
    let mut site = Site::new();
    for (node, n, user) in [(2, 1, "before"), (2, 2, "crashed"), (3, 3, "later")] {
        site.enter(node, n, &json!({"user": user}), &["doc:1"]);
    }
    site.tick(1000);
    site.log.propose(2, gone(1));
    site.tick(1000);
    site.tick(5000);
    for (leader, after_ms) in [(1, 93_000), (2, 1000)] {
        site.tracker = tracker(leader << 32);
        site.tick(after_ms);
    }
    site.log.declare_down(1, 2, 0);
    site.log.propose(1, Change::DropEndedSockets { max_dropped: 10 });
    site.log.propose(3, gone(3));
    site.tick(1000);
    assert!(site.tick(GRACE_MS).is_empty());
    let times = site.log.state.presence().queue.iter().map(|(_, event)| event.at_ms);
    assert_eq!(Vec::from_iter(times)[4..], [2000, 7000, 102_000]);
}

#[test]
fn new_url_gets_the_waiting_events_and_then_all_members_but_an_upgrade_causes_no_reset() {
    let mut site = Site::at(FeatureLevel::FOURTH);
    site.enter(2, 1, &json!({"user": "a"}), &["doc:1"]);
    site.tick(250);
    assert_eq!((site.log.state.presence().url, site.log.state.presence().seen_ms), (0, 0));
    site.log.state.feature_level = FeatureLevel::FIFTH;
    site.tick(250);
    site.tracker = tracker_for(2, 1 << 32);
    site.tick(250);
    site.tick(250);
    let are_resets = site.log.state.presence().queue.iter().map(|(_, it)| it.change.is_none());
    assert_eq!(Vec::from_iter(are_resets), [true, false, true, false]);
    site.assert_exact_table();
}

#[test]
fn step_of_a_former_leader_does_not_remove_a_user_who_has_returned() {
    let mut site = Site::new();
    site.enter(2, 1, &json!({"user": "a"}), &["doc:1"]);
    site.tick(250);
    site.log.propose(2, gone(1));
    site.tick(250);
    let late = site.compare(GRACE_MS).remove(0);
    site.enter(3, 2, &json!({"user": "a"}), &["doc:1"]);
    site.tracker = tracker(1 << 32);
    site.tick(0);
    site.apply(late);
    assert_eq!(site.log.state.presence().roster.len(), 1);
}

#[test]
fn watchers_of_a_large_room_get_a_count_every_five_seconds_and_the_list_at_half() {
    let mut site = Site::new();
    for n in 0..240 {
        site.enter(2, n, &json!({"user": n}), &["doc:1"]);
        if n >= 199 {
            site.tick(250);
        }
    }
    site.tick(5000);
    let counts = site.packets.iter().filter(|packet| packet.get("members") == Some(&Value::Null));
    assert_eq!(counts.map(|packet| &packet["count"]).collect::<Vec<_>>(), [201, 223, 240]);
    assert_eq!(site.packets.len(), 4);
    site.log.propose_all(2, 0, (101..240).map(|n| leave(n, &["doc:1"])).collect());
    site.tick(250);
    assert_eq!(site.packets.len(), 4);
    site.log.propose(2, leave(100, &["doc:1"]));
    site.tick(250);
    assert_eq!(site.packets[4]["members"].as_array().unwrap().len(), 100);
}

#[test]
fn full_queue_cancels_events_but_none_that_the_backend_may_have() {
    let mut site = Site::new();
    let keys: Vec<_> = (0..700).map(|n| RoomKey::new("/", "a").member(&n.to_string())).collect();
    let flip = |site: &mut Site, keys: &[MemberKey], joins: bool| {
        let expected = site.log.state.presence().version;
        let mut step = PresenceStep { expected, audience: 1, ..PresenceStep::default() };
        if joins {
            step.set = keys.iter().map(|key| (key.clone(), "{}".into())).collect();
        } else {
            step.remove = keys.iter().map(|key| (key.clone(), 0)).collect();
        }
        site.log.propose(1, Change::PresenceStep(Box::new(step)));
    };
    flip(&mut site, &keys, true);
    // The confirmation of this batch is lost.
    site.send();
    for round in 0..601 {
        flip(&mut site, &keys[500..], round % 2 == 1);
    }
    flip(&mut site, &keys[..500], false);
    let queue = &site.log.state.presence().queue;
    assert!(queue.cancelled > 0 && queue.len() <= MAX_EVENTS + keys.len(), "{}", queue.len());
    site.assert_exact_table();
}

#[test]
fn roster_backend_and_watcher_become_exact_after_late_steps_new_leaders_and_resets() {
    for seed in 1..=30 {
        let level = if seed % 3 == 0 { FeatureLevel::FOURTH } else { FeatureLevel::FIFTH };
        let (mut site, mut random) = (Site::at(level), Sequence::new(seed));
        let (mut tabs, mut late) = (BTreeMap::<u8, (u64, bool)>::new(), Vec::new());
        for round in 1..150 {
            let (n, user) = (random.below(12) as u8, random.below(6));
            match (tabs.get_mut(&n), random.below(3)) {
                (None, _) => {
                    site.enter(2, n, &json!({"user": user}), &["doc:1"]);
                    tabs.insert(n, (user, true));
                }
                (Some(_), 0) => {
                    site.log.propose(2, gone(n));
                    tabs.remove(&n);
                }
                (Some((known, _)), 1) => {
                    let session = json!({"user": user, "name": round}).to_string();
                    site.log.propose(2, put(n, site.log.revision(n), &session));
                    *known = user;
                }
                (Some((_, is_in)), _) => {
                    *is_in = !*is_in;
                    site.log.propose(2, (if *is_in { join } else { leave })(n, &["doc:1"]));
                }
            }
            match random.below(20) {
                0 => site.tracker = tracker_for(1 + random.below(2), round << 32),
                1 => site.audience = 1 + random.below(2),
                2..=5 => late.extend(site.compare(2000)),
                6..=9 if !late.is_empty() => site.apply(late.remove(0)),
                10..=11 => drop(site.send()),
                12..=13 => site.send().into_iter().for_each(|told| drop(site.log.propose(1, told))),
                _ => drop(site.tick(2000)),
            }
        }
        late.into_iter().for_each(|step| site.apply(step));
        let users = [0, 0, GRACE_MS].map(|after_ms| site.tick(after_ms));
        let present = tabs.values().filter(|(_, is_in)| *is_in).map(|(user, _)| user.to_string());
        let present: BTreeSet<_> = present.collect();
        assert_eq!(users[2], Vec::from_iter(present.clone()), "seed {seed}");
        site.assert_exact_table();
        let mut listed = BTreeSet::new();
        for packet in &site.packets {
            let text = |user: &Value| user.as_str().unwrap().to_owned();
            listed.extend(packet["joined"].as_array().unwrap().iter().map(|it| text(&it["user"])));
            for user in packet["left"].as_array().unwrap() {
                assert!(listed.remove(&text(user)));
            }
            assert_eq!(packet["count"], listed.len());
        }
        assert_eq!(listed, present, "seed {seed}");
    }
}
