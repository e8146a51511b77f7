//! Remembers recent socket ends and emits to empty rooms, for the command `explain`.
//!
//! Every node records the ends of all sockets while it applies the log, so they outlive the socket's
//! own node. A node that restarts gets back those in the entries after its snapshot. An emit is
//! recorded only by the node that has sent it. Both lists are bounded, and drop their oldest records.

use std::collections::{BTreeSet, VecDeque};
use std::hash::BuildHasher as _;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

use foldhash::fast::FixedState;
use hashbrown::HashMap;
use serde_json::Value;

use super::view::SharedState;
use crate::state::{Applied, Effect, EndRecord, LoggedEnd, Owner, Packet, State, Target};
use crate::util::limits::shorten;
use crate::util::lock::Lock as _;

const MAX_END_BYTES: usize = 8 << 20;
const MAX_EMIT_BYTES: usize = 2 << 20;

/// An emit with a larger target is not checked, because each room costs a lookup.
const MAX_TARGET_BYTES: usize = 4096;

/// Equal emits within this time share a record, so that a timer cannot displace all others.
const REPEAT_MS: u64 = 60_000;
const REPEAT_SLOTS: usize = 1024;

const MAX_LOST_NODES: usize = 256;

/// A search releases the lock after this many records, because the apply task needs it.
const SEARCH_STEP: usize = 256;

/// An emit whose target had no socket, not even a detached one. Its arguments are not kept.
#[derive(Clone, Debug)]
pub(crate) struct UnheardEmit {
    hash: u64,
    pub(crate) namespace: Box<str>,
    pub(crate) event: Box<str>,
    /// Has the rooms and the filter, but no `except`.
    pub(crate) target: Target,
    pub(crate) first_ms: u64,
    pub(crate) last_ms: u64,
    pub(crate) count: u64,
}

trait Record {
    /// An estimate of the memory that the record takes. It must never change.
    fn bytes(&self) -> usize;

    fn stamp_ms(&self) -> u64;
}

impl Record for EndRecord {
    fn bytes(&self) -> usize {
        let Self::Ended(end) = self else { return size_of::<Self>() };
        let user =
            end.user.as_deref().map(|it| size_of::<Value>() + it.as_str().map_or(0, str::len));
        // A room's name also has its reference counts on the heap.
        let rooms = end.rooms().map(|room| 2 * size_of::<Arc<str>>() + room.len());
        size_of::<Self>() + user.unwrap_or(0) + rooms.sum::<usize>()
    }

    fn stamp_ms(&self) -> u64 {
        match self {
            Self::Ended(end) => end.stamp_ms,
            Self::Reclaimed { stamp_ms, .. } => *stamp_ms,
        }
    }
}

impl Record for UnheardEmit {
    fn bytes(&self) -> usize {
        const BYTES_PER_PART: usize = 96;
        let Target { rooms, filter, .. } = &self.target;
        let parts = rooms.len() + filter.as_ref().map_or(0, |it| it.pairs().len());
        let texts = self.namespace.len() + self.event.len() + self.target.max_wire_bytes();
        size_of::<Self>() + texts + parts * BYTES_PER_PART
    }

    fn stamp_ms(&self) -> u64 {
        self.last_ms
    }
}

/// The newest records that fit into a limit. Positions count from the first record ever added.
#[derive(Debug)]
struct RecentRecords<T> {
    records: VecDeque<T>,
    dropped: usize,
    bytes: usize,
    max_bytes: usize,
    /// The time of the newest record that was dropped.
    dropped_until_ms: u64,
}

impl<T: Record> RecentRecords<T> {
    fn new(max_bytes: usize) -> Self {
        Self { records: VecDeque::new(), dropped: 0, bytes: 0, max_bytes, dropped_until_ms: 0 }
    }

    fn end(&self) -> usize {
        self.dropped + self.records.len()
    }

    fn get_mut(&mut self, position: usize) -> Option<&mut T> {
        self.records.get_mut(position.checked_sub(self.dropped)?)
    }

    fn push(&mut self, record: T) {
        self.bytes += record.bytes();
        self.records.push_back(record);
        while self.bytes > self.max_bytes
            && let Some(oldest) = self.records.pop_front()
        {
            self.dropped += 1;
            self.bytes -= oldest.bytes();
            self.dropped_until_ms = self.dropped_until_ms.max(oldest.stamp_ms());
        }
    }

    /// Visits the newest record first. Returns `dropped_until_ms`.
    fn visit(list: &Mutex<Self>, mut visitor: impl FnMut(&T)) -> u64 {
        let mut end = list.locked().end();
        loop {
            let list = list.locked();
            let start = end.saturating_sub(SEARCH_STEP).max(list.dropped);
            if start >= end {
                return list.dropped_until_ms;
            }
            list.records
                .range(start - list.dropped..end - list.dropped)
                .rev()
                .for_each(&mut visitor);
            end = start;
        }
    }
}

/// All times are milliseconds since the Unix epoch, in the cluster's time.
#[derive(Debug)]
pub(crate) struct LogHistory {
    ends: Mutex<RecentRecords<EndRecord>>,
    /// The time of the first entry after the start or the last installed snapshot. 0 until then.
    applied_since_ms: AtomicU64,
    /// When this node last heard from each incarnation that has ended. The newest comes first.
    last_heard: Mutex<VecDeque<(Owner, u64)>>,
    emits: Mutex<RecentRecords<UnheardEmit>>,
    /// The position of a recent emit with this hash. Locked before `emits`.
    repeats: Mutex<Box<[usize]>>,
}

impl Default for LogHistory {
    fn default() -> Self {
        Self {
            ends: Mutex::new(RecentRecords::new(MAX_END_BYTES)),
            applied_since_ms: AtomicU64::new(0),
            last_heard: Mutex::default(),
            emits: Mutex::new(RecentRecords::new(MAX_EMIT_BYTES)),
            repeats: Mutex::new(vec![0; REPEAT_SLOTS].into()),
        }
    }
}

impl LogHistory {
    /// Takes the socket ends of the entry that `state` has just applied.
    pub(super) fn add_entry(&self, state: &mut State, stamp_ms: u64) {
        if self.applied_since_ms.load(Ordering::Relaxed) == 0 {
            self.applied_since_ms.store(stamp_ms, Ordering::Relaxed);
        }
        let ends = state.take_socket_ends();
        if ends.len() > 0 {
            let mut list = self.ends.locked();
            ends.for_each(|end| list.push(end));
        }
    }

    /// The entries that a snapshot has replaced are missing from the history.
    pub(super) fn note_snapshot(&self) {
        self.applied_since_ms.store(0, Ordering::Relaxed);
    }

    /// Checks the packets in the entry that was just applied, which this node has proposed.
    pub(super) fn add_own_entry(&self, view: &SharedState, changes: &[Applied], stamp_ms: u64) {
        let mut packets = effects_of(changes)
            .filter_map(|(seq, effect)| match effect {
                Effect::Packet(packet, _) if is_checked(&packet.target) => Some((seq, &**packet)),
                _ => None,
            })
            .peekable();
        if packets.peek().is_none() {
            return;
        }
        let unheard: Vec<_> = view.read_state(|state| {
            packets.filter(|(_, it)| state.is_empty_target(&it.namespace, &it.target)).collect()
        });
        if unheard.is_empty() {
            return;
        }
        // The state is that after the whole entry, so a later change may have emptied the target.
        let mut last_leaves = HashMap::<&str, u64, FixedState>::default();
        let mut last_session_change = 0;
        for (seq, effect) in effects_of(changes) {
            match effect {
                Effect::Left { rooms, .. } => {
                    last_leaves.extend(rooms.iter().map(|it| (&**it, seq)))
                }
                Effect::SessionChanged { .. } => last_session_change = seq,
                _ => {}
            }
        }
        for (seq, packet) in unheard {
            let Target { rooms, .. } = &packet.target;
            let was_emptied_later = match rooms.is_empty() {
                true => last_session_change > seq,
                false => rooms.iter().any(|room| last_leaves.get(&**room) > Some(&seq)),
            };
            if !was_emptied_later {
                self.add_unheard(packet, stamp_ms);
            }
        }
    }

    /// Checks a packet that a single node has delivered without the log.
    pub(in crate::raft) fn add_unlogged(
        &self,
        view: &SharedState,
        packet: &Packet,
        now_ms: impl FnOnce() -> u64,
    ) {
        let Packet { namespace, target, .. } = packet;
        if is_checked(target) && view.read_state(|state| state.is_empty_target(namespace, target)) {
            self.add_unheard(packet, now_ms());
        }
    }

    fn add_unheard(&self, packet: &Packet, stamp_ms: u64) {
        let Packet { namespace, target, payload, .. } = packet;
        let event = payload.event_name().unwrap_or_default();
        let event = shorten(&event);
        let pairs = target.filter.as_ref().map(|filter| filter.pairs());
        let hash = FixedState::default().hash_one((namespace, event, &target.rooms[..], pairs));
        let slot = &mut self.repeats.locked()[hash as usize % REPEAT_SLOTS];
        let mut list = self.emits.locked();
        let is_repeat =
            |it: &&mut UnheardEmit| it.hash == hash && stamp_ms < it.first_ms + REPEAT_MS;
        if let Some(earlier) = list.get_mut(*slot).filter(is_repeat) {
            earlier.last_ms = stamp_ms;
            earlier.count += 1;
            return;
        }
        *slot = list.end();
        // The names are copied, because a slice would keep the whole log entry in memory.
        let rooms = target.rooms.iter().map(|room| room.to_string().into()).collect();
        list.push(UnheardEmit {
            hash,
            namespace: (&**namespace).into(),
            event: event.into(),
            target: Target { rooms, filter: target.filter.clone(), ..Target::default() },
            first_ms: stamp_ms,
            last_ms: stamp_ms,
            count: 1,
        });
    }

    /// The cluster declares a node dead some seconds after this time, and its emits were lost in between.
    pub(crate) fn note_lost_node(&self, owner: Owner, last_heard_ms: u64) {
        let mut nodes = self.last_heard.locked();
        nodes.push_front((owner, last_heard_ms));
        nodes.truncate(MAX_LOST_NODES);
    }

    pub(crate) fn last_heard_ms(&self, owner: Owner) -> Option<u64> {
        self.last_heard.locked().iter().find(|(lost, _)| *lost == owner).map(|(_, at_ms)| *at_ms)
    }

    /// Visits the newest end first, and skips those that a reclaim has cancelled. Returns the time
    /// from which none is missing, if there is one.
    pub(crate) fn visit_ends(&self, mut visitor: impl FnMut(&LoggedEnd)) -> Option<u64> {
        let mut reclaimed = BTreeSet::new();
        let dropped_until_ms =
            RecentRecords::visit(&self.ends, |record: &EndRecord| match record {
                EndRecord::Reclaimed { socket, .. } => {
                    reclaimed.insert(*socket);
                }
                EndRecord::Ended(end) => {
                    let is_cancelled = reclaimed.remove(&end.id());
                    if !is_cancelled {
                        visitor(end);
                    }
                }
            });
        let applied_since_ms = self.applied_since_ms.load(Ordering::Relaxed);
        (applied_since_ms > 0).then(|| applied_since_ms.max(dropped_until_ms))
    }

    /// Visits the newest emit first. Returns the time of the last one that was dropped, or 0.
    pub(crate) fn visit_emits(&self, visitor: impl FnMut(&UnheardEmit)) -> u64 {
        RecentRecords::visit(&self.emits, visitor)
    }
}

/// Each effect, with the sequence number of its change.
fn effects_of(changes: &[Applied]) -> impl Iterator<Item = (u64, &Effect)> {
    changes.iter().flat_map(|change| change.effects.iter().map(|effect| (change.seq, effect)))
}

fn is_checked(target: &Target) -> bool {
    (!target.rooms.is_empty() || target.filter.is_some())
        && !target.is_volatile()
        && target.max_wire_bytes() <= MAX_TARGET_BYTES
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::protocol::socketio::Payload;
    use crate::state::{
        Change, LogPosition, NodeUp, Pid, Proposal, RecoveryTerms, SessionId, SessionKeys,
        SocketClaim, SocketId, SocketUp,
    };

    const SOCKET: [u8; 15] = [1; 15];

    /// A single node whose only socket is in the room `news`, and has the user `ann`.
    struct Node {
        view: SharedState,
        history: LogHistory,
    }

    impl Node {
        fn new() -> Self {
            Self::with_recovery(None)
        }

        fn with_recovery(recovery: Option<RecoveryTerms>) -> Self {
            let state = State::default().with_session_keys(SessionKeys::new(["user"]));
            let node = Self { view: SharedState::new(state), history: LogHistory::default() };
            node.register(1);
            let session = SessionId::from_bits(SOCKET);
            let up = SocketUp {
                parent: 0,
                socket: SocketId::from_bits(SOCKET),
                pid: Pid::from_bits(SOCKET),
                namespace: "/".into(),
                session,
                rooms: ["news".into()].into(),
                keep_session_ms: 0,
                recovery,
            };
            let value = r#"{"user":"ann"}"#.into();
            let login = Change::SessionPut { session, expected: 0, salt: 0, value };
            node.apply(1, vec![Change::SocketUp(Box::new(up)), login]);
            node
        }

        /// Begins a new incarnation, which ends the previous one.
        fn register(&self, stamp_ms: u64) {
            let up = NodeUp {
                boot: stamp_ms,
                name: "n1".into(),
                address: "".into(),
                version: "".into(),
            };
            let changes = vec![Change::NodeUp(Box::new(up))];
            self.view.change(|state| {
                let proposal =
                    Proposal { node: 1, incarnation: 0, first_seq: 1, stamp_ms, changes };
                state.apply(state.index() + 1, proposal, &mut Vec::new());
                self.history.add_entry(state, stamp_ms);
            });
        }

        fn apply(&self, stamp_ms: u64, changes: Vec<Change>) {
            let mut applied = Vec::new();
            self.view.change(|state| {
                let node = state.node(1).expect("the node has registered");
                let (incarnation, first_seq) = (node.incarnation, node.last_seq + 1);
                let proposal = Proposal { node: 1, incarnation, first_seq, stamp_ms, changes };
                state.apply(state.index() + 1, proposal, &mut applied);
                self.history.add_entry(state, stamp_ms);
            });
            self.history.add_own_entry(&self.view, &applied, stamp_ms);
        }

        /// The event and the count of each record, the oldest first.
        fn unheard(&self) -> Vec<String> {
            let mut found = Vec::new();
            self.history.visit_emits(|it| found.push(format!("{} {}", it.event, it.count)));
            found.reverse();
            found
        }
    }

    fn emit(event: &str, target: Target) -> Change {
        let payload = Payload::event(event, r#""private""#, Vec::new());
        let packet =
            Packet { namespace: "/".into(), target, payload, ack: None, uncompressed: false };
        Change::Packet(Box::new(packet))
    }

    fn to(rooms: &[&str]) -> Target {
        Target { rooms: rooms.iter().map(|room| (*room).into()).collect(), ..Target::default() }
    }

    fn to_user(user: &str) -> Target {
        Target { filter: json!({"user": user}).try_into().ok(), ..Target::default() }
    }

    #[test]
    fn only_emits_without_any_socket_are_kept_and_have_no_arguments() {
        let node = Node::new();
        let socket = SocketId::from_bits(SOCKET);
        let changes = vec![
            emit("heard", to(&[])),
            emit("heard", to(&[socket.as_str()])),
            emit("heard", to_user("ann")),
            emit("to_bob", to_user("bob")),
            emit("to_sport", to(&["sport"])),
            emit("heard", to(&["sport", "news"])),
            Change::Leave { socket, rooms: ["news".into()].into() },
            emit("too_late", to(&["news"])),
        ];
        node.apply(2, changes);
        assert_eq!(node.unheard(), ["to_bob 1", "to_sport 1", "too_late 1"]);
        assert!(!format!("{:?}", node.history).contains("private"));
    }

    #[test]
    fn repeated_emit_takes_one_record_per_minute() {
        let node = Node::new();
        for second in 1..=90 {
            node.apply(second * 1000, vec![emit("tick", to(&["sport"]))]);
        }
        assert_eq!(node.unheard(), ["tick 60", "tick 30"]);
    }

    #[test]
    fn oldest_emits_are_dropped_and_the_history_says_until_when() {
        let node = Node::new();
        let count = 2000;
        for number in 1..=count {
            node.apply(number, vec![emit("note", to(&[&format!("{number:2000}")]))]);
        }
        let mut times = Vec::new();
        let dropped_until_ms = node.history.visit_emits(|it| times.push(it.last_ms));
        assert!((SEARCH_STEP..MAX_EMIT_BYTES / 2000).contains(&times.len()));
        assert_eq!(times, Vec::from_iter((dropped_until_ms + 1..=count).rev()));
    }

    #[test]
    fn reclaim_cancels_only_the_end_that_the_loss_of_its_node_has_caused() {
        let terms = RecoveryTerms { max_age_ms: 1000, max_bytes: 1 << 20 };
        let node = Node::with_recovery(Some(terms));
        let socket = SocketId::from_bits(SOCKET);
        let claim = |renews| {
            Change::SocketClaim(Box::new(SocketClaim {
                socket,
                pid: Pid::from_bits(SOCKET),
                namespace: "/".into(),
                offset: LogPosition::default(),
                key: 7,
                renews,
            }))
        };
        let times_of_ends = || {
            let mut times = Vec::new();
            node.history.visit_ends(|end| times.push(end.stamp_ms));
            times
        };
        node.register(10);
        node.apply(11, vec![claim(false)]);
        assert_eq!(times_of_ends(), [10], "a client that recovers has lost its connection");
        node.register(20);
        node.apply(21, vec![Change::DropEndedSockets { max_dropped: 1 }]);
        assert_eq!(times_of_ends(), [20, 10]);
        node.apply(22, vec![claim(true)]);
        assert_eq!(times_of_ends(), [10]);
        node.apply(30, vec![Change::SocketGone { socket, claim: 7 }]);
        assert_eq!(times_of_ends(), [30, 10]);
    }

    #[test]
    fn ends_are_complete_from_the_first_entry_after_a_snapshot() {
        let node = Node::new();
        node.apply(2, vec![Change::SocketGone { socket: SocketId::from_bits(SOCKET), claim: 0 }]);
        let mut users = Vec::new();
        assert_eq!(node.history.visit_ends(|end| users.push(end.user.clone())), Some(1));
        assert_eq!(users, [Some(Box::new(json!("ann")))]);
        node.history.note_snapshot();
        assert_eq!(node.history.visit_ends(|_| {}), None);
        node.apply(9, vec![Change::NodeDraining]);
        assert_eq!(node.history.visit_ends(|_| {}), Some(9));
    }
}
