//! The parcels that this node has sent or keeps. It does no I/O, and counts sweeps instead of time,
//! so that a machine that was paused drops nothing when it wakes.

use std::time::Duration;

use bytes::Bytes;
use flotilla_proto::parcels as proto;
use foldhash::fast::FixedState;
use indexmap::IndexMap;

use crate::state::Owner;

pub(super) const SWEEP_INTERVAL: Duration = Duration::from_millis(250);

/// Even a full store keeps a parcel for this long after its ticket was applied.
const MIN_AGE: Duration = Duration::from_secs(1);

/// The packets of a parcel may be slices of a receive buffer, which has at least this size.
const PARCEL_OVERHEAD_BYTES: usize = 8 << 10;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct ParcelId {
    pub(super) sender: Owner,
    pub(super) number: u64,
}

impl ParcelId {
    pub(super) fn to_wire(self) -> proto::ParcelId {
        let Self { sender: Owner { node, incarnation }, number } = self;
        proto::ParcelId { node, incarnation, number }
    }

    pub(super) fn from_wire(id: Option<proto::ParcelId>) -> Self {
        let proto::ParcelId { node, incarnation, number } = id.unwrap_or_default();
        Self { sender: Owner { node, incarnation }, number }
    }
}

#[derive(Debug, Default)]
pub(super) struct ParcelStore {
    /// The oldest first.
    parcels: IndexMap<ParcelId, Stored, FixedState>,
    bytes: usize,
}

#[derive(Debug)]
struct Stored {
    first_seq: u64,
    packets: Vec<Bytes>,
    bytes: usize,
    /// `None` until its proposal is decided.
    age: Option<Duration>,
}

impl ParcelStore {
    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Returns false if the parcel does not fit.
    pub(super) fn insert(
        &mut self,
        id: ParcelId,
        first_seq: u64,
        packets: Vec<Bytes>,
        max_bytes: usize,
    ) -> bool {
        let sizes = packets.iter().map(|packet| packet.len() + size_of::<Bytes>());
        let bytes = sizes.sum::<usize>() + PARCEL_OVERHEAD_BYTES;
        if self.bytes + bytes > max_bytes {
            return false;
        }
        let replaced = self.parcels.insert(id, Stored { first_seq, packets, bytes, age: None });
        self.bytes = self.bytes + bytes - replaced.map_or(0, |replaced| replaced.bytes);
        true
    }

    /// The packets with these numbers. `None` if any of them is not here.
    pub(super) fn get(&self, id: ParcelId, numbers: &[u32]) -> Option<Vec<Bytes>> {
        let packets = &self.parcels.get(&id)?.packets;
        numbers.iter().map(|number| packets.get(*number as usize).cloned()).collect()
    }

    /// Lets the decided parcels age by one [`SWEEP_INTERVAL`]. Removes those that have reached
    /// `max_age`, and younger ones until a quarter of the store is free. Returns their packets.
    pub(super) fn sweep(
        &mut self,
        max_age: Duration,
        max_bytes: usize,
        is_decided: impl Fn(Owner, u64) -> bool,
    ) -> Vec<Vec<Bytes>> {
        let mut dropped = Vec::new();
        self.parcels.retain(|id, parcel| {
            parcel.age = match parcel.age {
                Some(age) => Some(age + SWEEP_INTERVAL),
                None => is_decided(id.sender, parcel.first_seq).then_some(Duration::ZERO),
            };
            let max_age = if self.bytes > max_bytes / 4 * 3 { MIN_AGE } else { max_age };
            if parcel.age.is_none_or(|age| age < max_age) {
                return true;
            }
            self.bytes -= parcel.bytes;
            dropped.push(std::mem::take(&mut parcel.packets));
            false
        });
        dropped
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MAX_AGE: Duration = Duration::from_secs(6);
    /// Room for four parcels.
    const MAX_BYTES: usize = 4 * (PARCEL_OVERHEAD_BYTES + 100);

    fn id(number: u64) -> ParcelId {
        ParcelId { sender: Owner { node: 1, incarnation: 1 }, number }
    }

    fn insert(store: &mut ParcelStore, number: u64) -> bool {
        store.insert(id(number), number, vec!["a".into(), "b".into()], MAX_BYTES)
    }

    /// Sweeps for `time`, while the proposals up to `last_seq` are decided. Returns what is left.
    fn sweep(store: &mut ParcelStore, time: Duration, last_seq: u64) -> Vec<u64> {
        for _ in 0..time.div_duration_f32(SWEEP_INTERVAL) as u32 {
            store.sweep(MAX_AGE, MAX_BYTES, |_, first_seq| first_seq <= last_seq);
        }
        store.parcels.keys().map(|id| id.number).collect()
    }

    #[test]
    fn packets_are_found_all_or_not_at_all() {
        let mut store = ParcelStore::default();
        insert(&mut store, 1);
        assert_eq!(store.get(id(1), &[1]), Some(vec!["b".into()]));
        assert_eq!((store.get(id(1), &[1, 2]), store.get(id(2), &[0])), (None, None));
    }

    #[test]
    fn parcel_ages_only_after_its_proposal_is_decided() {
        let mut store = ParcelStore::default();
        assert!(insert(&mut store, 1) && insert(&mut store, 2));
        assert_eq!(sweep(&mut store, MAX_AGE, 1), [1, 2]);
        assert_eq!(sweep(&mut store, SWEEP_INTERVAL, 1), [2]);
        assert_eq!(sweep(&mut store, 10 * MAX_AGE, 1), [2]);
        assert!(sweep(&mut store, MAX_AGE + SWEEP_INTERVAL, 2).is_empty());
        assert_eq!(store.bytes(), 0);
    }

    #[test]
    fn full_store_refuses_new_parcels_until_its_oldest_may_go() {
        let mut store = ParcelStore::default();
        let inserted = [1, 2, 3, 4, 5].map(|number| insert(&mut store, number));
        assert_eq!(inserted, [true, true, true, true, false]);
        assert_eq!(sweep(&mut store, MIN_AGE, 4), [1, 2, 3, 4]);
        assert_eq!(sweep(&mut store, SWEEP_INTERVAL, 4), [2, 3, 4]);
        assert!(insert(&mut store, 6));
    }
}
