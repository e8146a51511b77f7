//! Decides which changes of a proposal go into a parcel, and replaces them by tickets. It does no
//! I/O.

use std::mem;
use std::ops::Range;

use bytestring::ByteString;
use smallvec::SmallVec;

use crate::raft::apply::own_packets::PackedRun;
use crate::raft::network::wire::max_change_wire_bytes;
use crate::state::{
    Change, Keepers, Namespace, NodeId, Packet, Proposal, SessionKeys, TargetHash, Ticket,
    node_hash, room_hash,
};

/// A smaller run stays in the log: its ticket would cost each node as much as its packets.
const MIN_RUN_BYTES: usize = 384;

/// The runs of a proposal that go into its parcel.
#[derive(Debug)]
pub(super) struct Packing(Vec<Run>);

/// Consecutive packets of one namespace.
#[derive(Debug)]
struct Run {
    changes: Range<usize>,
    bytes: usize,
    largest_bytes: usize,
    ticket: Ticket,
}

/// Who may want a packet.
struct Audience<'a> {
    namespace: &'a Namespace,
    hashes: SmallVec<TargetHash, 1>,
    session_key: Option<&'a str>,
}

impl Packing {
    /// `None` if the parcel would have less than `min_bytes`. `may_pack` says whether the packets
    /// of a namespace may leave the log.
    pub(super) fn plan(
        changes: &[Change],
        min_bytes: usize,
        keys: &SessionKeys,
        may_pack: impl Fn(&Namespace) -> bool,
    ) -> Option<Self> {
        if changes.iter().map(max_change_wire_bytes).sum::<usize>() < min_bytes {
            return None;
        }
        let mut runs: Vec<Run> = Vec::new();
        // The state may skip the changes of a call with an idempotency key, so no run may go on
        // beyond them.
        let mut end_of_call = 0;
        for (at, change) in changes.iter().enumerate() {
            if let Some(count) = change.guarded_count() {
                end_of_call = at + 1 + count as usize;
            }
            let Some(audience) = audience_of(change, keys) else { continue };
            let goes_on = |run: &Run| {
                run.changes.end == at
                    && at != end_of_call
                    && run.ticket.namespace == *audience.namespace
            };
            if !runs.last().is_some_and(goes_on) {
                runs.push(Run::new(at, audience.namespace.clone()));
            }
            runs.last_mut().expect("a run was pushed").add(change, &audience);
        }
        let min_run_bytes = MIN_RUN_BYTES.min(min_bytes);
        runs.retain(|run| run.bytes >= min_run_bytes && may_pack(&run.ticket.namespace));
        (runs.iter().map(|run| run.bytes).sum::<usize>() >= min_bytes).then_some(Self(runs))
    }

    /// Whether the parcel has `min_bytes` for each node that would fetch from it. A fetch of a few
    /// small packets costs more than they cost in the log. `fetchers` may repeat a node.
    pub(super) fn pays(&self, min_bytes: usize, fetchers: impl Iterator<Item = NodeId>) -> bool {
        // Such a packet burdens the leader's network, whoever gets it.
        if self.0.iter().any(|run| run.largest_bytes >= min_bytes) {
            return true;
        }
        let max_fetchers = self.0.iter().map(|run| run.bytes).sum::<usize>() / min_bytes;
        let mut counted = SmallVec::<NodeId, 16>::new();
        for node in fetchers {
            if !counted.contains(&node) {
                counted.push(node);
            }
            if counted.len() > max_fetchers {
                return false;
            }
        }
        true
    }

    /// The changes that go into the parcel, in their order there.
    pub(super) fn packed<'a>(&'a self, changes: &'a [Change]) -> impl Iterator<Item = &'a Change> {
        self.0.iter().flat_map(|run| &changes[run.changes.clone()])
    }

    /// Replaces each run by its ticket, and returns the packets.
    pub(super) fn replace(
        self,
        proposal: &mut Proposal,
        parcel: u64,
        keepers: &Keepers,
    ) -> Vec<PackedRun> {
        let mut changes = mem::take(&mut proposal.changes).into_iter();
        let (mut taken, mut first) = (0, 0);
        let mut packed = Vec::new();
        for Run { changes: run, mut ticket, .. } in self.0 {
            proposal.changes.extend(changes.by_ref().take(run.start - taken));
            let packets = changes.by_ref().take(run.len());
            let first_seq = proposal.first_seq + run.start as u64;
            packed.push(PackedRun { first_seq, packets: packets.collect() });
            if ticket.counts.iter().all(|count| *count == 1) {
                ticket.counts.clear();
            }
            let ticket = Ticket { parcel, keepers: keepers.clone(), first, ..ticket };
            proposal.changes.push(Change::Ticket(Box::new(ticket)));
            (taken, first) = (run.end, first + run.len() as u32);
        }
        proposal.changes.extend(changes);
        packed
    }

    /// Only for `ParcelBug::FirstRoomOnly`.
    pub(super) fn forget_further_rooms(&mut self) {
        for Run { ticket, .. } in &mut self.0 {
            ticket.hashes = ticket.packets().map(|hashes| hashes[0]).collect();
            ticket.counts.clear();
        }
    }
}

impl Run {
    fn new(at: usize, namespace: Namespace) -> Self {
        let (keepers, hashes, counts, session_keys) = Default::default();
        let ticket =
            Ticket { namespace, parcel: 0, keepers, first: 0, hashes, counts, session_keys };
        Self { changes: at..at, bytes: 0, largest_bytes: 0, ticket }
    }

    fn add(&mut self, change: &Change, audience: &Audience<'_>) {
        self.changes.end += 1;
        let bytes = max_change_wire_bytes(change);
        self.bytes += bytes;
        self.largest_bytes = self.largest_bytes.max(bytes);
        let Ticket { hashes, counts, session_keys, .. } = &mut self.ticket;
        hashes.extend_from_slice(&audience.hashes);
        counts.push(audience.hashes.len() as u32);
        if let Some(key) = audience.session_key
            && session_keys.iter().all(|known| known != key)
        {
            session_keys.push(ByteString::from(key));
        }
    }
}

/// `None` for a change that every node must get. Among these is a packet that expects acks, because
/// its sender waits for a count from nodes that may have no recipient.
fn audience_of<'a>(change: &'a Change, keys: &'a SessionKeys) -> Option<Audience<'a>> {
    let Packet { namespace, target, payload, ack: None, .. } = (match change {
        Change::Packet(packet) => &**packet,
        Change::Notice(notice) => {
            let hashes = [node_hash(notice.to)].into();
            return Some(Audience { namespace: &notice.namespace, hashes, session_key: None });
        }
        _ => return None,
    }) else {
        return None;
    };
    if let Some(to) = target.notice_receiver(payload) {
        return Some(Audience { namespace, hashes: [node_hash(to)].into(), session_key: None });
    }
    if !target.rooms.is_empty() {
        let hashes = target.rooms.iter().map(|room| room_hash(room)).collect();
        return Some(Audience { namespace, hashes, session_key: None });
    }
    let entries = keys.entries_of(target.filter.as_ref()?)?;
    let hashes = entries.iter().map(|entry| keys.hash_of(entry)).collect();
    Some(Audience { namespace, hashes, session_key: Some(keys.name_of(entries.first()?)) })
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use smallvec::SmallVec;

    use super::*;
    use crate::protocol::socketio::Payload;
    use crate::state::{AddressedNotice, Once, Target};

    fn packet(namespace: &str, target: Target, ack: Option<u64>) -> Change {
        let payload = Payload::event("x", "1", Vec::new());
        let namespace = namespace.into();
        Change::Packet(Box::new(Packet { namespace, target, payload, ack, uncompressed: false }))
    }

    fn rooms(rooms: &[&str]) -> Target {
        Target { rooms: rooms.iter().map(|room| (*room).into()).collect(), ..Target::default() }
    }

    fn filtered(filter: serde_json::Value) -> Change {
        packet("/", Target { filter: Some(filter.try_into().unwrap()), ..Target::default() }, None)
    }

    fn to_room() -> Change {
        packet("/", rooms(&["a"]), None)
    }

    fn pack(changes: Vec<Change>, min_bytes: usize) -> (Vec<Change>, Vec<PackedRun>) {
        let mut proposal =
            Proposal { node: 1, incarnation: 1, first_seq: 10, stamp_ms: 0, changes };
        let keys = SessionKeys::new(["user"]);
        let packing = Packing::plan(&proposal.changes, min_bytes, &keys, |name| name != "/kept");
        let runs = packing.map(|packing| packing.replace(&mut proposal, 7, &SmallVec::from([2])));
        (proposal.changes, runs.unwrap_or_default())
    }

    /// The number of packets of each ticket, and 0 for any other change.
    fn shape(changes: &[Change]) -> Vec<usize> {
        let count = |change: &Change| match change {
            Change::Ticket(ticket) => ticket.packet_count(),
            _ => 0,
        };
        changes.iter().map(count).collect()
    }

    #[test]
    fn runs_become_tickets_and_other_changes_keep_their_places() {
        let notice = AddressedNotice { to: 5, namespace: "/".into(), message: "n".into() };
        let changes = vec![
            to_room(),
            packet("/", rooms(&["b", "c"]), None),
            Change::NodeDraining,
            filtered(json!({"team": 1, "user": "7"})),
            Change::Notice(Box::new(notice)),
            packet("/other", rooms(&["a"]), None),
        ];
        let (changes, runs) = pack(changes, 1);
        assert_eq!(shape(&changes), [2, 0, 2, 1]);
        let runs: Vec<_> = runs.iter().map(|run| (run.first_seq, run.packets.len())).collect();
        assert_eq!(runs, [(10, 2), (13, 2), (15, 1)]);
        let expected = Ticket { parcel: 7, ..Ticket::for_rooms(&[&["a"], &["b", "c"]]) };
        assert_eq!(changes[0], Change::Ticket(Box::new(expected)));
        let Change::Ticket(ticket) = &changes[2] else { panic!("no ticket") };
        assert_eq!((ticket.first, ticket.hashes[1]), (2, node_hash(5)));
        assert_eq!(ticket.session_keys, ["user"]);
    }

    #[test]
    fn packets_that_concern_every_node_stay_in_the_log() {
        let changes = vec![
            packet("/", Target::default(), None),
            packet("/", rooms(&["a"]), Some(1)),
            packet("/kept", rooms(&["a"]), None),
            filtered(json!({"team": 1})),
        ];
        assert_eq!(pack(changes.clone(), 1).0, changes);
    }

    #[test]
    fn small_parcels_and_short_runs_stay_in_the_log() {
        let bytes = max_change_wire_bytes(&to_room());
        let mut changes = vec![to_room(); 10];
        changes[1] = Change::NodeDraining;
        assert_eq!(shape(&pack(changes.clone(), 8 * bytes).0), [0, 0, 8]);
        assert_eq!(pack(changes.clone(), 8 * bytes + 1).0, changes);
    }

    fn pays(packets: usize, min_bytes: usize, fetchers: &[NodeId]) -> bool {
        let keys = SessionKeys::new(["user"]);
        let packing = Packing::plan(&vec![to_room(); packets], min_bytes, &keys, |_| true);
        packing.unwrap().pays(min_bytes, fetchers.iter().copied())
    }

    #[test]
    fn parcel_needs_its_minimum_size_for_each_node_that_fetches() {
        let min_bytes = 10 * max_change_wire_bytes(&to_room());
        assert!(pays(10, min_bytes, &[]));
        assert!(pays(10, min_bytes, &[2, 2, 2]));
        assert!(!pays(29, min_bytes, &[2, 3, 2, 4]));
        assert!(pays(30, min_bytes, &[2, 3, 2, 4]));
    }

    #[test]
    fn packet_of_the_minimum_size_pays_for_any_number_of_nodes() {
        let large = packet("/", rooms(&["r".repeat(1000).as_str()]), None);
        let (size, keys) = (max_change_wire_bytes(&large), SessionKeys::new(["user"]));
        let changes = [to_room(), large, to_room()];
        for (min_bytes, expected) in [(1, true), (size, true), (size + 1, false)] {
            let packing = Packing::plan(&changes, min_bytes, &keys, |_| true).unwrap();
            assert_eq!(packing.pays(min_bytes, 2..500), expected, "{min_bytes}");
        }
    }

    #[test]
    fn ticket_ends_with_the_call_that_the_state_may_skip() {
        let once = Change::Once(Once { key: [0; 16], digest: 0, count: 2, max_keys: None });
        assert_eq!(shape(&pack(vec![once, to_room(), to_room(), to_room()], 1).0), [0, 2, 1]);
    }
}
