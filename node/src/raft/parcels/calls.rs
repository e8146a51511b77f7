//! Sends a parcel to its keepers, and fetches packets from the nodes that have them.

use std::collections::{BTreeMap, VecDeque};
use std::future::poll_fn;
use std::task::Poll;
use std::time::Duration;

use bytes::Bytes;
use flotilla_proto::parcels as proto;
use futures_util::FutureExt as _;
use futures_util::future::{BoxFuture, join_all};
use tokio::time::{Instant, sleep};
use tonic::Status;
use tracing::debug;

use super::Parcels;
use super::patience::MIN_PATIENCE;
use super::store::ParcelId;
use crate::metrics;
use crate::net::Progress;
use crate::raft::base::planted::ParcelBug;
use crate::raft::network::client_pool::ParcelClient;
use crate::raft::network::wire::decode_change;
use crate::state::{Effect, Keepers, NodeId, Owner};
use crate::util::lock::Lock as _;
use crate::util::ticks::every;

/// How often a node that fetches looks at its calls.
const TICK: Duration = MIN_PATIENCE;

/// A fetch that goes on after this time is slow. The other nodes then keep their parcels longer.
const SLOW_FETCH: Duration = Duration::from_millis(500);

/// A keeper gets more time for a large parcel: as much as 10 MB a second need.
const PATIENCE_FOR_A_BYTE: Duration = Duration::from_nanos(100);

/// A parcel of this size also gets the time for a first receipt, which shows that it moves. It
/// would be dear to send it again through the log.
const LARGE_PARCEL_BYTES: usize = 256 << 10;
const FIRST_RECEIPT: Duration = Duration::from_millis(500);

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

/// The answers for the first parts of a request, at least one.
type Reply = Result<Vec<proto::Fetched>, Status>;

/// A request to one holder for the parts from `start` on.
struct Call<'a> {
    holder: NodeId,
    start: usize,
    progress: Progress,
    /// Progress up to this time has been seen, or belongs to earlier calls.
    seen: Instant,
    reply: BoxFuture<'a, Reply>,
}

impl Call<'_> {
    /// Whether bytes have moved since the last look.
    fn has_moved(&mut self) -> bool {
        let moved = self.progress.last().filter(|moved| *moved > self.seen);
        moved.inspect(|moved| self.seen = *moved).is_some()
    }
}

/// Removes the first call that has its reply.
async fn next_reply<'a>(calls: &mut Vec<Call<'a>>) -> (Call<'a>, Reply) {
    poll_fn(|context| {
        for at in 0..calls.len() {
            if let Poll::Ready(reply) = calls[at].reply.poll_unpin(context) {
                return Poll::Ready((calls.remove(at), reply));
            }
        }
        Poll::Pending
    })
    .await
}

fn ticks_of(time: Duration) -> u32 {
    time.as_millis().div_ceil(TICK.as_millis()) as u32
}

impl Parcels {
    /// Returns whether all keepers have confirmed the parcel.
    pub(super) async fn send_to_keepers(&self, keepers: &Keepers, parcel: proto::Parcel) -> bool {
        if self.has_bug(ParcelBug::NoKeeper) {
            return true;
        }
        let bytes = parcel.packets.iter().map(Bytes::len).sum::<usize>();
        let send = |&keeper: &NodeId| {
            let parcel = parcel.clone();
            async move {
                let kept = self.send_to(keeper, parcel, bytes).await;
                kept.inspect_err(|status| self.avoid(keeper, status)).is_ok()
            }
        };
        join_all(keepers.iter().map(send)).await.into_iter().all(|is_kept| is_kept)
    }

    async fn send_to(
        &self,
        keeper: NodeId,
        parcel: proto::Parcel,
        bytes: usize,
    ) -> Result<(), Status> {
        let (mut client, progress) = self.client(keeper)?;
        let mut patience =
            self.inner.locked().patience.with(keeper) + PATIENCE_FOR_A_BYTE * bytes as u32;
        if bytes >= LARGE_PARCEL_BYTES {
            patience += FIRST_RECEIPT;
        }
        let sent = Instant::now();
        let kept = progress.unless_stalled(patience, self.stall_limit(), client.keep(parcel)).await;
        self.inner.locked().patience.note(keeper, sent.elapsed());
        kept.ok_or_else(|| Status::deadline_exceeded("timeout"))?.map(drop)
    }

    /// The packets for each element of `wanted`, or `None` if they are lost. Asks all senders at
    /// once, and gives up after the longest stall without progress.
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

    /// Asks one holder after the other, without giving up on the earlier ones. Once a large reply
    /// arrives from one of them, the others are given up. A part that no holder has stays empty.
    async fn fetch_from(
        &self,
        mut holders: Vec<NodeId>,
        parts: &[proto::Wanted],
    ) -> Vec<Vec<Bytes>> {
        holders.retain(|holder| *holder != self.client_pool.me);
        holders.sort_by_cached_key(|holder| {
            self.inner.locked().choice.is_avoided(*holder, Instant::now())
        });
        let mut found = vec![Vec::new(); parts.len()];
        let missing_from = |found: &[Vec<Bytes>], start: usize| {
            (start..found.len()).find(|at| found[*at].is_empty())
        };
        let (mut unasked, mut calls) = (VecDeque::from(holders.clone()), Vec::new());
        let patience = |holder| ticks_of(self.inner.locked().patience.with(holder));
        let began = Instant::now();
        let note_progress = || {
            if began.elapsed() > SLOW_FETCH {
                self.client_pool.transfers.own_slow_fetch.note(Instant::now());
            }
        };
        // Ticks are counted instead of time, so that a machine that was paused does not give up
        // when it wakes.
        let (mut ticks, mut idle_ticks, mut ticks_until_next) = (every(TICK), 0, 0_u32);
        ticks.reset();
        let max_ticks = ticks_of(self.longest_stall);
        while let Some(start) = missing_from(&found, 0).filter(|_| idle_ticks < max_ticks) {
            if ticks_until_next == 0
                && let Some(holder) = unasked.pop_front()
            {
                calls.push(self.ask(holder, parts, start, Duration::ZERO));
                ticks_until_next = patience(holder);
            }
            if calls.is_empty() {
                break;
            }
            tokio::select! {
                biased;
                (Call { holder, start, .. }, reply) = next_reply(&mut calls) => {
                    ticks_until_next = 0;
                    match reply {
                        Ok(fetched) => {
                            let end = start + fetched.len();
                            for (packets, part) in found[start..].iter_mut().zip(fetched) {
                                if packets.is_empty() {
                                    *packets = part.packets;
                                }
                            }
                            if holder != holders[0] {
                                self.inner.locked().choice.avoid(holders[0], Instant::now());
                            }
                            if let Some(next) = missing_from(&found, end) {
                                unasked.extend(calls.drain(..).map(|call| call.holder));
                                calls.push(self.ask(holder, parts, next, Duration::ZERO));
                                ticks.reset();
                                (idle_ticks, ticks_until_next) = (0, patience(holder));
                                note_progress();
                            }
                        }
                        Err(status) => {
                            self.avoid(holder, &status);
                            if self.view.read_state(|state| state.alive(holder)).is_some() {
                                calls.push(self.ask(holder, parts, start, TICK));
                            }
                        }
                    }
                }
                _ = ticks.tick() => match calls.iter_mut().position(Call::has_moved) {
                    Some(moving) => {
                        calls.swap(0, moving);
                        unasked.extend(calls.drain(1..).map(|call| call.holder));
                        (idle_ticks, ticks_until_next) = (0, ticks_of(self.stall_limit()));
                        note_progress();
                    }
                    None => {
                        idle_ticks += 1;
                        ticks_until_next = ticks_until_next.saturating_sub(1);
                    }
                },
            }
        }
        found
    }

    /// Asks for the parts from `start` on, after a pause. The reply may end early.
    fn ask<'a>(
        &'a self,
        holder: NodeId,
        parts: &'a [proto::Wanted],
        start: usize,
        pause: Duration,
    ) -> Call<'a> {
        let client = self.client(holder);
        let progress = client.as_ref().map(|(_, progress)| progress.clone()).unwrap_or_default();
        let reply = async move {
            if !pause.is_zero() {
                sleep(pause).await;
            }
            let (request, sent) =
                (proto::FetchRequest { parts: parts[start..].to_vec() }, Instant::now());
            let fetched = client?.0.fetch(request).await?.into_inner().parts;
            self.inner.locked().patience.note(holder, sent.elapsed());
            if fetched.is_empty() {
                Err(Status::internal("the reply has no part"))
            } else {
                Ok(fetched)
            }
        };
        Call { holder, start, progress, seen: Instant::now(), reply: reply.boxed() }
    }

    fn client(&self, node: NodeId) -> Result<(ParcelClient, Progress), Status> {
        let address = self.view.read_state(|state| Some(state.node(node)?.up.address.clone()));
        let address = address.ok_or_else(|| Status::not_found("the node has not registered"))?;
        Ok(self.client_pool.parcel_client(node, &address)?)
    }

    fn avoid(&self, node: NodeId, status: &Status) {
        debug!(node, %status, "a call about parcels has failed");
        self.inner.locked().choice.avoid(node, Instant::now());
    }
}

/// `None` if there are none, or if one is damaged.
fn decode_packets((packets, sender): (Vec<Bytes>, Owner)) -> Option<Packets> {
    let decode = |bytes| Effect::of_message(decode_change(bytes).ok()?, sender);
    packets.into_iter().map(decode).collect::<Option<Vec<_>>>().filter(|all| !all.is_empty())
}
