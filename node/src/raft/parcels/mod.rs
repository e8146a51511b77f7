//! Carries packets beside the log, so that only the nodes with recipients get them.
//!
//! ```text
//!  sender ── 1. parcel: the packets of one proposal ──▶ keeper
//!     └───── 2. proposal: joins, …, ticket ──▶ leader ── log ──▶ every node
//!                                                                  │ 3. is a hash mine?
//!  sender or keeper ◀── 4. fetch these packets ─────── yes ────────┘
//!                       5. deliver them at the ticket's position
//! ```
//!
//! - `packing`: which packets go into a parcel, and the tickets that replace them.
//! - `keepers`: which nodes get a copy, so that the sender may die.
//! - `patience`: how long another node may take to answer.
//! - `store`: the parcels that this node has sent or keeps, and for how long.
//! - `calls`: the calls to other nodes. `lifecycle/service.rs` answers them.
//!
//! `adapter/tickets.rs` decides which packets this node wants, and what happens if they are lost.

mod calls;
mod keepers;
mod packing;
mod patience;
mod store;

use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use flotilla_proto::parcels as proto;
use tokio::sync::Notify;
use tokio::time::Instant;

use super::apply::apply_outputs::ApplyOutputs;
use super::apply::own_packets::PackedRun;
use super::apply::view::SharedState;
use super::base::planted::ParcelBug;
use super::network::client_pool::ClientPool;
use super::network::transfers::MAX_EXTENSION;
use super::network::wire::encode_change;
use crate::metrics;
use crate::net::Progress;
use crate::state::{Change, Keepers, NodeId, NodeIds, NodeStatus, Owner, Proposal, State};
use crate::util::lock::Lock as _;
use crate::util::ticks::every;
pub(crate) use calls::WantedPackets;
use keepers::KeeperChoice;
use packing::Packing;
use patience::Patience;
use store::{ParcelId, ParcelStore, SWEEP_INTERVAL};

/// In a smaller cluster, the copy for the keeper and the fetches cost as much as the log.
const MIN_NODES: usize = 5;

/// A reply takes no further parts once it has this size, so that the caller sees progress.
const FULL_REPLY_BYTES: usize = 1 << 20;

/// A node that stops waits until its newest parcel is a lease old, but no longer than this.
const MAX_LINGER: Duration = Duration::from_secs(3);

/// After that, it waits at most this long for nodes that are still fetching.
const MAX_SLOW_LINGER: Duration = Duration::from_secs(10);

const MAX_STALL: Duration = Duration::from_secs(2);

/// The recipients of this many packets of a parcel are considered as its keepers.
const SAMPLED_PACKETS: usize = 8;

/// The recipients of this many packets tell how many nodes would fetch from a parcel.
const COUNTED_PACKETS: usize = 32;

/// What a simulation changes about parcels. No setting does.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ParcelSettings {
    /// The size of all parcels that the node has. Beyond it, packets go through the log.
    pub store_bytes: usize,
    pub bug: Option<ParcelBug>,
}

impl Default for ParcelSettings {
    fn default() -> Self {
        Self { store_bytes: 256 << 20, bug: None }
    }
}

/// What a node has done with parcels.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct ParcelStats {
    /// How many parcels of this process were confirmed by their keepers.
    pub sent: u64,
    /// The keepers of the last one.
    pub keepers: Vec<NodeId>,
    /// The size of the parcels that this node has now.
    pub stored_bytes: usize,
}

#[derive(Debug)]
pub(crate) struct Parcels {
    client_pool: Arc<ClientPool>,
    view: Arc<SharedState>,
    outputs: Arc<ApplyOutputs>,
    lease: Duration,
    /// For how long a node may be silent without being declared dead.
    longest_stall: Duration,
    /// The setting `raft.parcel_bytes`.
    parcel_bytes: usize,
    settings: ParcelSettings,
    /// Never held together with another lock, except for that of `view`, which comes second.
    inner: Mutex<Inner>,
    stored: Notify,
    /// The connections on which other nodes fetch from this one.
    pub(super) served: Progress,
}

#[derive(Debug, Default)]
struct Inner {
    store: ParcelStore,
    choice: KeeperChoice,
    patience: Patience,
    /// Sequence numbers are used again after a refusal, so they cannot name a parcel.
    last_number: u64,
    last_stored: Option<Instant>,
    stats: ParcelStats,
}

impl Parcels {
    pub(super) fn new(
        client_pool: Arc<ClientPool>,
        view: Arc<SharedState>,
        outputs: Arc<ApplyOutputs>,
        lease: Duration,
        stall_grace: Duration,
        parcel_bytes: usize,
        settings: ParcelSettings,
    ) -> Self {
        let (inner, stored, served) = Default::default();
        Self {
            client_pool,
            view,
            outputs,
            lease,
            longest_stall: lease + stall_grace,
            parcel_bytes,
            settings,
            inner,
            stored,
            served,
        }
    }

    pub(crate) fn has_bug(&self, bug: ParcelBug) -> bool {
        cfg!(feature = "planted-bugs") && self.settings.bug == Some(bug)
    }

    pub(super) fn stats(&self) -> ParcelStats {
        let inner = self.inner.locked();
        ParcelStats { stored_bytes: inner.store.bytes(), ..inner.stats.clone() }
    }

    /// Replaces packets of the proposal by tickets, and returns these packets. Leaves the proposal
    /// as it is if a parcel saves too little, or if a keeper does not confirm it in time.
    pub(super) async fn pack(&self, proposal: &mut Proposal) -> Vec<PackedRun> {
        let Some(mut packing) = self.plan(proposal) else { return Vec::new() };
        if self.has_bug(ParcelBug::FirstRoomOnly) {
            packing.forget_further_rooms();
        }
        let sender = Owner { node: proposal.node, incarnation: proposal.incarnation };
        let packed = || packing.packed(&proposal.changes);
        let Some((number, keepers)) = self.address_parcel(packed().take(SAMPLED_PACKETS)) else {
            return Vec::new();
        };
        let parcel = proto::Parcel {
            id: Some(ParcelId { sender, number }.to_wire()),
            first_seq: proposal.first_seq,
            packets: packed().map(encode_change).collect(),
        };
        let count = parcel.packets.len() as u64;
        if !self.keep(parcel.clone()) || !self.send_to_keepers(&keepers, parcel).await {
            metrics::PARCEL_PACKETS_UNKEPT.add(count);
            return Vec::new();
        }
        metrics::PARCEL_PACKETS_SENT.add(count);
        let stats = &mut self.inner.locked().stats;
        (stats.sent, stats.keepers) = (stats.sent + 1, keepers.to_vec());
        packing.replace(proposal, number, &keepers)
    }

    fn plan(&self, proposal: &Proposal) -> Option<Packing> {
        let nodes = self.outputs.count_live_nodes();
        if nodes < MIN_NODES {
            return None;
        }
        let parcel_bytes = self.parcel_bytes;
        let min_bytes = (parcel_bytes > 0).then(|| parcel_bytes.div_ceil(nodes - 1))?;
        let keys = self.view.read_state(|state| state.session_keys().clone());
        let packing = Packing::plan(&proposal.changes, min_bytes, &keys, |namespace| {
            self.outputs.has_packet_filter(namespace)
                && !self.view.read_state(|state| state.keeps_packets_of(namespace))
        })?;
        let pays = self.view.read_state(|state| {
            let sample = packing.packed(&proposal.changes).take(COUNTED_PACKETS);
            let fetchers = sample.flat_map(|change| recipients(state, change));
            packing.pays(min_bytes, fetchers.filter(|node| *node != proposal.node))
        });
        pays.then_some(packing)
    }

    /// The number and the keepers of a new parcel. `None` if too few nodes can keep it.
    fn address_parcel<'a>(
        &self,
        sample: impl Iterator<Item = &'a Change>,
    ) -> Option<(u64, Keepers)> {
        let (me, leader) = (self.client_pool.me, self.client_pool.roles().leader);
        // A parcel survives as many failures as the log does.
        let count = (self.client_pool.roles().voters.len() / 2).clamp(1, 2);
        let mut inner = self.inner.locked();
        let keepers = self.view.read_state(|state| {
            let serving = state.nodes().filter(|(_, row)| row.status == NodeStatus::Alive);
            let others = serving.map(|(node, _)| node).filter(|node| *node != me);
            let candidates = others.filter(|node| Some(*node) != leader).collect();
            let recipients = || sample.flat_map(|change| recipients(state, change)).collect();
            inner.choice.choose(me, count, candidates, recipients, Instant::now())
        })?;
        inner.last_number += 1;
        Some((inner.last_number, keepers))
    }

    /// Puts a parcel into the store. Returns false if that is full.
    pub(super) fn keep(&self, parcel: proto::Parcel) -> bool {
        let (id, max_bytes) = (ParcelId::from_wire(parcel.id), self.settings.store_bytes);
        let mut inner = self.inner.locked();
        inner.last_stored = Some(Instant::now());
        self.stored.notify_one();
        inner.store.insert(id, parcel.first_seq, parcel.packets, max_bytes)
    }

    /// Gives the other nodes time to fetch the newest parcel, before this node stops. Its other
    /// holders may be stopping too.
    pub(super) async fn linger(&self) {
        let last_stored = self.inner.locked().last_stored;
        let Some(stored) = last_stored else { return };
        tokio::time::sleep_until(stored + self.lease.min(MAX_LINGER)).await;
        // This node renews no lease any more, so only its own connections show a slow fetch.
        let until = Instant::now() + MAX_SLOW_LINGER;
        while self.served.has_moved_within(self.stall_limit()) && Instant::now() < until {
            tokio::time::sleep(SWEEP_INTERVAL).await;
        }
    }

    /// How long the bytes of a parcel may stand still before another way is tried.
    fn stall_limit(&self) -> Duration {
        (self.lease / 2).min(MAX_STALL)
    }

    /// Answers a fetch from the store.
    pub(super) fn look_up(&self, request: &proto::FetchRequest) -> proto::FetchReply {
        let mut bytes = 0;
        let mut parts = Vec::new();
        for wanted in &request.parts {
            let packets = self.stored_packets(wanted);
            bytes += packets.iter().map(Bytes::len).sum::<usize>();
            parts.push(proto::Fetched { packets });
            if bytes >= FULL_REPLY_BYTES {
                break;
            }
        }
        proto::FetchReply { parts }
    }

    /// Empty if this node does not have the parcel.
    fn stored_packets(&self, wanted: &proto::Wanted) -> Vec<Bytes> {
        self.inner
            .locked()
            .store
            .get(ParcelId::from_wire(wanted.id), &wanted.numbers)
            .unwrap_or_default()
    }

    /// Drops old parcels. They age only while this node has a lease: without a leader, other nodes
    /// may not learn of a ticket that this node has applied. They age more slowly while any node is
    /// busy with a long fetch, because it asks for the later parcels only after that.
    pub(super) async fn sweep(&self, has_lease: impl Fn() -> bool) {
        loop {
            self.stored.notified().await;
            let (mut ticks, mut skipped) = (every(SWEEP_INTERVAL), 0);
            while self.inner.locked().store.bytes() > 0 {
                ticks.tick().await;
                let slow_fetch = &self.client_pool.transfers.any_slow_fetch;
                let is_slow = slow_fetch.has_moved_within(self.lease / 3);
                skipped = if is_slow { (skipped + 1) % MAX_EXTENSION } else { 0 };
                if has_lease() && skipped == 0 {
                    let (state, max_bytes) = (self.view.load(), self.settings.store_bytes);
                    let is_decided = |sender, first_seq| is_decided(&state, sender, first_seq);
                    let max_age = self.longest_stall + self.lease;
                    let dropped = self.inner.locked().store.sweep(max_age, max_bytes, is_decided);
                    // After the lock, because freeing them takes a while.
                    drop(dropped);
                }
            }
        }
    }
}

/// Whether the proposal that begins with `first_seq` is applied, or never will be.
fn is_decided(state: &State, sender: Owner, first_seq: u64) -> bool {
    state.node(sender.node).is_some_and(|row| {
        let is_over = row.status == NodeStatus::Down || row.last_seq >= first_seq;
        row.incarnation > sender.incarnation || (row.incarnation == sender.incarnation && is_over)
    })
}

/// The nodes that probably want a packet or a notice.
fn recipients(state: &State, change: &Change) -> NodeIds {
    match change {
        Change::Packet(packet) => state.likely_nodes_of_target(&packet.namespace, &packet.target),
        Change::Notice(notice) => NodeIds::from([notice.to]),
        _ => NodeIds::new(),
    }
}
