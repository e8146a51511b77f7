//! Finds the state at the log position of a packet of this node, for the command `watch`.
//!
//! Readers see the state only between entries, but one entry may have a join, a packet and a leave.
//! So the apply task keeps the entry and the state before it, and the reader applies the changes
//! before the packet to a copy.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, OnceLock, Weak};

use super::view::SharedState;
use crate::state::{Applied, Change, Effect, Packet, Proposal, State};
use crate::util::lock::Lock as _;

/// Further packets get no state until earlier ones are applied. The apply task compares each of
/// its packets with all requested ones.
const MAX_REQUESTS: usize = 256;

#[derive(Debug, Default)]
pub(crate) struct PacketStates {
    has_requests: AtomicBool,
    /// In the order in which the packets were proposed.
    requests: Mutex<VecDeque<(Packet, Weak<OnceLock<Position>>)>>,
}

/// A request for the state at a packet. Dropping it withdraws the request.
#[derive(Debug, Default)]
pub(crate) struct PacketState(Arc<OnceLock<Position>>);

#[derive(Debug)]
struct Position {
    entry: Arc<KeptEntry>,
    seq: u64,
}

#[derive(Debug)]
pub(super) struct KeptEntry {
    before: Arc<State>,
    index: u64,
    proposal: Proposal,
}

impl PacketStates {
    /// Call this just before the packet is proposed.
    pub(crate) fn request(&self, packet: &Packet) -> PacketState {
        let state = PacketState::default();
        let mut requests = self.requests.locked_despite_panics();
        requests.retain(|(_, position)| position.strong_count() > 0);
        if requests.len() < MAX_REQUESTS {
            requests.push_back((packet.clone(), Arc::downgrade(&state.0)));
            self.has_requests.store(true, Ordering::Relaxed);
        }
        state
    }

    /// Call this before a proposal of this node is applied.
    pub(super) fn keep(
        &self,
        view: &SharedState,
        index: u64,
        proposal: &Proposal,
    ) -> Option<Arc<KeptEntry>> {
        let keep =
            || Arc::new(KeptEntry { before: view.load(), index, proposal: proposal.clone() });
        self.has_requests.load(Ordering::Relaxed).then(keep)
    }

    /// Answers the requests for the packets among the results of `entry`.
    pub(super) fn answer(&self, entry: &Arc<KeptEntry>, results: &[Applied]) {
        let mut requests = self.requests.locked_despite_panics();
        requests.retain(|(_, position)| position.strong_count() > 0);
        for Applied { seq, effects, .. } in results {
            if let [Effect::Packet(packet, _)] = &effects[..]
                && let Some(at) = requests.iter().position(|(wanted, _)| *wanted == **packet)
                && let Some(position) = requests.remove(at).and_then(|(_, it)| it.upgrade())
            {
                position.get_or_init(|| Position { entry: entry.clone(), seq: *seq });
            }
        }
        self.has_requests.store(!requests.is_empty(), Ordering::Relaxed);
    }
}

impl PacketState {
    /// The state that has decided the packet's recipients. This may take as long as applying the
    /// entry. `None` if the packet was not applied, or was one too many.
    pub(crate) fn rebuild(&self) -> Option<Arc<State>> {
        let Position { entry, seq } = self.0.get()?;
        let KeptEntry { before, index, proposal } = &**entry;
        let mut next_seq = proposal.first_seq;
        let is_earlier = |change: &&Change| {
            next_seq += change.seq_count();
            next_seq <= *seq
        };
        let changes = proposal.changes.iter().take_while(is_earlier).cloned().collect();
        let mut state = State::clone(before);
        state.apply(*index, Proposal { changes, ..*proposal }, &mut Vec::new());
        Some(Arc::new(state))
    }
}
