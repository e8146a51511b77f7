//! Sends a parcel to its keepers, and fetches packets from the nodes that have them.

use std::collections::BTreeMap;
use std::mem;
use std::time::Duration;

use bytes::Bytes;
use flotilla_proto::parcels as proto;
use futures_util::StreamExt as _;
use futures_util::future::join_all;
use futures_util::stream::FuturesUnordered;
use tokio::time::{Instant, sleep, timeout};
use tonic::Status;
use tracing::debug;

use super::Parcels;
use super::store::ParcelId;
use crate::metrics;
use crate::raft::base::planted::ParcelBug;
use crate::raft::base::runtime::every;
use crate::raft::network::client_pool::ParcelClient;
use crate::raft::network::wire::decode_change;
use crate::state::open::Effect;
use crate::state::{Keepers, NodeId, Owner};

/// How long a node may take to answer. After that, a sender puts its packets into the log, and a
/// node that fetches also asks the next one that has the parcel.
const PATIENCE: Duration = Duration::from_millis(50);

/// A keeper gets more time for a large parcel: as much as 10 MB a second need.
const PATIENCE_FOR_A_BYTE: Duration = Duration::from_nanos(100);

/// The effects of packets and notices.
type Packets = Vec<Effect>;

/// The packets of one ticket that this node wants.
#[derive(Debug)]
pub(crate) struct WantedPackets {
    pub(crate) sender: Owner,
    pub(crate) parcel: u64,
    pub(crate) keepers: Keepers,
    /// Their numbers in the parcel. Not empty.
    pub(crate) numbers: Vec<u32>,
}

impl Parcels {
    /// Returns whether all keepers have confirmed the parcel.
    pub(super) async fn send_to_keepers(&self, keepers: &Keepers, parcel: proto::Parcel) -> bool {
        if self.has_bug(ParcelBug::NoKeeper) {
            return true;
        }
        let bytes = parcel.packets.iter().map(Bytes::len).sum::<usize>();
        let patience = PATIENCE + PATIENCE_FOR_A_BYTE * bytes as u32;
        let send = |&keeper: &NodeId| {
            let parcel = parcel.clone();
            async move {
                let kept = timeout(patience, async { self.client(keeper)?.keep(parcel).await });
                let kept = kept.await.unwrap_or_else(|_| Err(Status::deadline_exceeded("timeout")));
                kept.inspect_err(|status| self.avoid(keeper, status)).is_ok()
            }
        };
        join_all(keepers.iter().map(send)).await.into_iter().all(|is_kept| is_kept)
    }

    /// The packets for each element of `wanted`, or `None` if they are lost. Asks all senders at
    /// once, and gives up after `cluster.lease` without progress.
    pub(crate) async fn fetch(&self, wanted: Vec<WantedPackets>) -> Vec<Option<Packets>> {
        let senders: Vec<Owner> = wanted.iter().map(|wanted| wanted.sender).collect();
        let mut found = Vec::with_capacity(wanted.len());
        let mut missing: BTreeMap<_, (Vec<usize>, Vec<proto::Wanted>)> = BTreeMap::new();
        for (at, WantedPackets { sender, parcel, keepers, numbers }) in (0..).zip(wanted) {
            let id = Some(ParcelId { sender, number: parcel }.to_wire());
            let part = proto::Wanted { id, numbers };
            found.push(self.stored_packets(&part));
            if found[at].is_empty() {
                let (places, parts) = missing.entry((sender.node, keepers)).or_default();
                places.push(at);
                parts.push(part);
            }
        }
        let calls = missing.iter().map(|((sender, keepers), (_, parts))| {
            self.fetch_from(std::iter::once(sender).chain(keepers).copied().collect(), parts)
        });
        for ((places, _), parts) in missing.values().zip(join_all(calls).await) {
            for (at, packets) in places.iter().zip(parts) {
                metrics::PARCEL_PACKETS_FETCHED.add(packets.len() as u64);
                found[*at] = packets;
            }
        }
        found.into_iter().zip(senders).map(decode_packets).collect()
    }

    /// Asks one holder after the other, without giving up on the earlier ones. A part that no
    /// holder has stays empty.
    async fn fetch_from(
        &self,
        mut holders: Vec<NodeId>,
        parts: &[proto::Wanted],
    ) -> Vec<Vec<Bytes>> {
        holders.retain(|holder| *holder != self.client_pool.me);
        holders.sort_by_cached_key(|holder| self.lock().choice.is_avoided(*holder, Instant::now()));
        let mut found = vec![Vec::new(); parts.len()];
        // Asks for the parts from `start` on. The reply may end early.
        let ask = |holder, start: usize, pause: Duration| async move {
            if !pause.is_zero() {
                sleep(pause).await;
            }
            (holder, start, self.ask(holder, &parts[start..]).await)
        };
        let missing_from = |found: &[Vec<Bytes>], start: usize| {
            (start..found.len()).find(|at| found[*at].is_empty())
        };
        let mut unasked = holders.iter().copied();
        let mut calls = FuturesUnordered::new();
        // Ticks are counted instead of time, so that a machine that was paused does not give up
        // when it wakes.
        let max_ticks = self.lease.div_duration_f32(PATIENCE) as u32;
        let (mut ticks, mut idle_ticks) = (every(PATIENCE), 0);
        ticks.reset();
        let mut asks_next = true;
        while let Some(start) = missing_from(&found, 0).filter(|_| idle_ticks < max_ticks) {
            if mem::replace(&mut asks_next, true) {
                calls.extend(unasked.next().map(|holder| ask(holder, start, Duration::ZERO)));
            }
            tokio::select! {
                biased;
                answer = calls.next() => match answer {
                    None => break,
                    Some((holder, start, Ok(fetched))) => {
                        let end = start + fetched.len();
                        for (packets, part) in found[start..].iter_mut().zip(fetched) {
                            if packets.is_empty() {
                                *packets = part.packets;
                            }
                        }
                        if holder != holders[0] {
                            self.lock().choice.avoid(holders[0], Instant::now());
                        }
                        if let Some(next) = missing_from(&found, end) {
                            calls.push(ask(holder, next, Duration::ZERO));
                            ticks.reset();
                            (idle_ticks, asks_next) = (0, false);
                        }
                    }
                    Some((holder, start, Err(status))) => {
                        self.avoid(holder, &status);
                        if self.view.read_state(|state| state.alive(holder)).is_some() {
                            calls.push(ask(holder, start, PATIENCE));
                        }
                    }
                },
                _ = ticks.tick() => idle_ticks += 1,
            }
        }
        found
    }

    /// Returns the answers for the first parts, at least one.
    async fn ask(
        &self,
        holder: NodeId,
        parts: &[proto::Wanted],
    ) -> Result<Vec<proto::Fetched>, Status> {
        let request = proto::FetchRequest { parts: parts.to_vec() };
        let fetched = self.client(holder)?.fetch(request).await?.into_inner().parts;
        if fetched.is_empty() {
            Err(Status::internal("the reply has no part"))
        } else {
            Ok(fetched)
        }
    }

    fn client(&self, node: NodeId) -> Result<ParcelClient, Status> {
        let address = self.view.read_state(|state| Some(state.node(node)?.up.address.clone()));
        let address = address.ok_or_else(|| Status::not_found("the node has not registered"))?;
        Ok(self.client_pool.parcel_client(node, &address)?)
    }

    fn avoid(&self, node: NodeId, status: &Status) {
        debug!(node, %status, "a call about parcels has failed");
        self.lock().choice.avoid(node, Instant::now());
    }
}

/// `None` if there are none, or if one is damaged.
fn decode_packets((packets, sender): (Vec<Bytes>, Owner)) -> Option<Packets> {
    let decode = |bytes| Effect::of_message(decode_change(bytes).ok()?, sender);
    packets.into_iter().map(decode).collect::<Option<Vec<_>>>().filter(|all| !all.is_empty())
}
