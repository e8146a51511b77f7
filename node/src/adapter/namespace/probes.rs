//! Waits until the other nodes have applied the log as far as this node has.
//!
//! A node selects the recipients of a direct packet from its own state. So a join counts for the
//! direct packets of all nodes only when all of them have applied it.
//!
//! A *probe* is a direct packet with an ack that matches no socket. A node holds it until it has
//! caught up with the sender, and then reports that it has no recipients. If a node gives up
//! waiting, it does not report.

use std::sync::atomic::Ordering;
use std::time::Duration;

use bytestring::ByteString;
use smallvec::SmallVec;
use tokio::time::Instant;

use super::Adapter;
use crate::adapter::acks::ack_collectors::AnswersFuture;
use crate::adapter::cluster::Cluster;
use crate::adapter::packets::emit_flags::DeliveryMode;
use crate::adapter::peers::{Broadcast, Message};
use crate::protocol::socketio::Payload;
use crate::state::{Namespace, NodeId, Target};

const ROOM: &str = "flotilla:probe";

/// After this time, a probe or its answer counts as lost. It doubles with each retry, so that a slow
/// link only adds latency.
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);

/// The pause before a probe is sent again.
const RETRY: Duration = Duration::from_millis(100);

fn is_probe(packet: &Broadcast) -> bool {
    let is_first_in = |rooms: &[ByteString]| rooms.first().is_some_and(|room| room == ROOM);
    is_first_in(&packet.target.rooms) && is_first_in(&packet.target.except)
}

impl Adapter {
    /// Resolves when the other live nodes have applied all that this node has applied now. The
    /// caller must limit the wait. Concurrent callers share their probes.
    ///
    /// In a replicated namespace, this leaves out the nodes to which this node has no link. Only a
    /// volatile emit depends on their state, and a broken link must not delay all joins.
    pub(crate) async fn wait_for_peers(&self) {
        let cluster = &self.cluster;
        let needed = cluster.raft.applied_index();
        let mut confirmed = self.confirmed_index.lock().await;
        let applied = cluster.raft.applied_index();
        let mut limit = PROBE_TIMEOUT;
        while *confirmed < needed {
            let mut peers = cluster.other_nodes();
            peers
                .retain(|peer| self.mode == DeliveryMode::Direct || cluster.is_connected_to(*peer));
            let probe = cluster.send_probe(self.name.clone(), &peers, applied);
            let sent = Instant::now();
            if probe.answers(limit).await.is_complete {
                *confirmed = applied;
            } else {
                if sent.elapsed() >= limit {
                    limit *= 2;
                }
                tokio::time::sleep(RETRY).await;
            }
        }
    }
}

impl Cluster {
    /// Resolves when this node's state, and its sockets in the namespace, have the changes up to
    /// `index`. Each of these two waits ends after `limit`.
    pub(crate) async fn wait_until_delivered(
        &self,
        namespace: &Namespace,
        index: u64,
        limit: Duration,
    ) {
        if tokio::time::timeout(limit, self.raft.handed_over(index)).await.is_err() {
            return;
        }
        let Some(adapter) = self.find_adapter(namespace) else { return };
        let me = [self.raft.node_id()];
        if adapter.delivered_index.load(Ordering::Acquire) >= index
            || adapter.unhandled.is_none()
            || self.send_probe(namespace.clone(), &me, index).answers(limit).await.is_complete
        {
            adapter.delivered_index.fetch_max(index, Ordering::Release);
        }
    }

    pub(super) fn send_probe(
        &self,
        namespace: Namespace,
        peers: &[NodeId],
        applied: u64,
    ) -> AnswersFuture {
        self.send_padded_probe(namespace, peers, applied, 0)
    }

    pub(super) fn send_padded_probe(
        &self,
        namespace: Namespace,
        peers: &[NodeId],
        applied: u64,
        padding_bytes: usize,
    ) -> AnswersFuture {
        let (key, answers) = self.ack_collectors.open();
        self.ack_collectors.feed(key, |collector| collector.handle_asked(peers.iter().copied()));
        let room = ByteString::from_static(ROOM);
        let probe = Broadcast {
            namespace,
            applied,
            target: Target {
                rooms: SmallVec::from([room.clone()]),
                except: SmallVec::from([room]),
                filter: None,
            },
            payload: Payload {
                json: format!(r#"["probe"{}]"#, " ".repeat(padding_bytes)).into(),
                attachments: Vec::new(),
            },
            volatile: false,
            ack: Some(key),
            uncompressed: false,
        };
        for &peer in peers {
            if peer == self.raft.node_id() {
                self.handle_broadcast(peer, probe.clone());
            } else if self.peers.send(peer, Message::Broadcast(probe.clone())).is_err() {
                self.ack_collectors.feed(key, |collector| collector.handle_unreached(peer));
            }
        }
        answers
    }

    /// Whether this node has given up waiting for the log, and must not report. The sender retries.
    pub(in crate::adapter) fn is_unconfirmed_probe(&self, packet: &Broadcast) -> bool {
        is_probe(packet) && self.raft.applied_index() < packet.applied
    }

    /// Reports that a packet with an ack has no recipients, because this node lacks its namespace.
    pub(in crate::adapter) fn report_no_sockets(&self, to: NodeId, packet: &Broadcast) {
        let Some(request) = packet.ack else { return };
        let peers = self.peers.clone();
        // If this fails, the sender stops waiting at its timeout.
        let report = move || _ = peers.send(to, Message::AckCount { request, sockets: 0 });
        if !is_probe(packet) {
            return report();
        }
        // This node can still emit to the namespace.
        let raft = self.raft.clone();
        let applied = packet.applied;
        self.spawn(async move {
            if tokio::time::timeout(PROBE_TIMEOUT, raft.handed_over(applied)).await.is_ok() {
                report();
            }
        });
    }
}
