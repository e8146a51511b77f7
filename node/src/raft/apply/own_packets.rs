//! The packets that the tickets of this node's proposal in flight stand for.
//!
//! The apply task puts them back in place of the tickets. So this node fetches none of its own
//! packets, and answers the receipt of each one right after it.

use std::mem;
use std::sync::Mutex;

use crate::state::{Applied, Change, Effect, Effects, Outcome, Owner};
use crate::util::lock::Lock as _;

/// The packets of one ticket.
#[derive(Debug)]
pub(crate) struct PackedRun {
    pub(crate) first_seq: u64,
    pub(crate) packets: Vec<Change>,
}

#[derive(Debug, Default)]
pub(crate) struct OwnPackets(Mutex<Option<(Owner, Vec<PackedRun>)>>);

impl OwnPackets {
    /// Must be called for each proposal, before it is sent.
    pub(crate) fn set(&self, proposer: Owner, runs: Vec<PackedRun>) {
        *self.0.locked() = (!runs.is_empty()).then_some((proposer, runs));
    }

    /// If `changes` are the results of the proposal in flight, replaces the result of each ticket
    /// by one for each of its packets.
    pub(super) fn unpack(&self, proposer: Owner, changes: &mut Vec<Applied>) {
        let is_applied = |(own, runs): &mut (Owner, Vec<PackedRun>)| {
            *own == proposer && changes.last().is_some_and(|last| last.seq >= runs[0].first_seq)
        };
        let Some((_, runs)) = self.0.locked().take_if(is_applied) else { return };
        let mut runs = runs.into_iter().peekable();
        for change in mem::take(changes) {
            let Some(run) = runs.next_if(|run| run.first_seq <= change.seq) else {
                changes.push(change);
                continue;
            };
            changes.extend((run.first_seq..).zip(run.packets).map(|(seq, packet)| {
                let mut effects = Effects::new();
                if change.outcome == Outcome::Applied {
                    effects.extend(Effect::of_message(packet, proposer));
                }
                Applied { seq, outcome: change.outcome.clone(), effects }
            }));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::AddressedNotice;

    const ME: Owner = Owner { node: 1, incarnation: 1 };

    #[test]
    fn each_packet_gets_its_number_and_the_fate_of_its_ticket() {
        let notice = AddressedNotice { to: 2, namespace: "/".into(), message: "n".into() };
        let packet = || Change::Notice(Box::new(notice.clone()));
        let applied = |seq, has_effect: bool| {
            let effects = Effect::of_message(packet(), ME).filter(|_| has_effect);
            let outcome = if has_effect { Outcome::Applied } else { Outcome::Skipped };
            Applied { seq, outcome, effects: effects.into_iter().collect() }
        };
        let own = OwnPackets::default();
        own.set(
            ME,
            [2, 4].map(|first_seq| PackedRun { first_seq, packets: vec![packet(); 2] }).into(),
        );
        let mut changes = vec![applied(1, false), applied(3, false), applied(5, true)];
        own.unpack(Owner { node: 2, ..ME }, &mut changes);
        own.unpack(ME, &mut Vec::new());
        assert_eq!(changes.len(), 3);
        own.unpack(ME, &mut changes);
        assert_eq!(changes, (1..=5).map(|seq| applied(seq, seq > 3)).collect::<Vec<_>>());
    }
}
