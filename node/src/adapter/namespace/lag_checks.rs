//! Finds out which end of a link delays direct packets.
//!
//! A check sends a probe behind the packets. If the answer is not prompt, other peers get a probe
//! too, as *witnesses*. The peer *lags* if it takes much longer than the first witness. The links
//! to the witnesses may be idle, and would then hide that this node sends slowly. So their probes
//! are padded, and their time is scaled up to the bytes that are on their way to the peer.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use crate::adapter::cluster::Cluster;
use crate::adapter::node_messages::notices::NO_NAMESPACE;
use crate::adapter::peer_lags::Finding;
use crate::adapter::unconfirmed_packets::{MAX_TRAVEL_TIME, SLOW_WAIT};
use crate::state::{Namespace, NodeId};

/// An answer within this time is not worth a comparison.
pub(super) const PROMPT: Duration = Duration::from_millis(10);

/// A busy machine can delay all answers this long.
const JITTER: Duration = Duration::from_millis(100);

const WITNESSES: usize = 2;
const MAX_PADDING_BYTES: usize = 64 << 10;

impl Cluster {
    /// Starts a check of `node`, if one is due.
    pub(super) fn check_lag(self: &Arc<Self>, namespace: &Namespace, node: NodeId) {
        if !self.lags().of(node).begin_check(Instant::now()) {
            return;
        }
        let cluster = self.clone();
        let namespace = namespace.clone();
        self.spawn(async move {
            let mut finding = cluster.compare_with_witnesses(&namespace, node).await;
            // The first round may have counted bytes that had arrived long ago.
            if !cluster.lags().of(node).is_lagging() {
                finding = cluster.compare_with_witnesses(&namespace, node).await;
            }
            cluster.lags().of(node).end_check(finding, Instant::now());
        });
    }

    /// Records the finding as soon as it is known, and returns it when the probe has ended.
    async fn compare_with_witnesses(&self, namespace: &Namespace, node: NodeId) -> Finding {
        let start = Instant::now();
        let bytes = self.peers.take_sent_bytes(node);
        let mut probe = pin!(self.follow_probe(namespace, node));
        let finding = tokio::select! {
            biased;
            () = &mut probe => {
                if start.elapsed() < JITTER { Finding::Prompt } else { Finding::AllSlow }
            }
            () = self.outwait_witnesses(node, bytes) => Finding::Lagging,
        };
        self.lags().of(node).note_finding(finding);
        if finding == Finding::Lagging {
            probe.await;
        }
        finding
    }

    /// Sends a probe, and waits until it is answered or lost.
    async fn follow_probe(&self, namespace: &Namespace, node: NodeId) {
        let probe = self.send_probe(namespace.clone(), &[node], 0);
        let mut answers = pin!(probe.answers(MAX_TRAVEL_TIME));
        let stream = self.peers.stream_to(node);
        while timeout(SLOW_WAIT, &mut answers).await.is_err()
            && stream.is_some()
            && stream == self.peers.stream_to(node)
        {
            self.lags().of(node).note_late_probe(Instant::now());
        }
    }

    /// Resolves when a witness could have confirmed `bytes` three times. Without one, it never does.
    async fn outwait_witnesses(&self, node: NodeId, bytes: usize) {
        sleep(PROMPT).await;
        let padding = bytes.clamp(1, MAX_PADDING_BYTES);
        let scale = bytes.div_ceil(padding).max(1) as u32;
        let start = Instant::now();
        // A busy moment can spoil one measurement. The pauses limit the load on a narrow link.
        loop {
            let asked = Instant::now();
            let has_answer = self.ask_witnesses(node, padding).await;
            let due = start + asked.elapsed() * 3 * scale;
            let next_round = asked + (asked.elapsed() * 4).max(SLOW_WAIT / 2);
            if !has_answer {
                self.lags().of(node).note_finding(Finding::AllSlow);
            } else if due <= next_round {
                return sleep_until(due).await;
            }
            sleep_until(next_round).await;
        }
    }

    /// Waits for the first answer of another peer than `node`. Returns whether one has come in time.
    async fn ask_witnesses(&self, node: NodeId, padding: usize) -> bool {
        let mut witnesses = self.other_nodes();
        witnesses.retain(|other| *other != node && self.peers.is_up(*other));
        witnesses.sort_by_cached_key(|other| self.lags().of(*other).is_lagging());
        let ask = |witness| {
            self.send_padded_probe(Namespace::from_static(NO_NAMESPACE), &[witness], 0, padding)
                .answers(2 * SLOW_WAIT)
        };
        let mut probes: FuturesUnordered<_> =
            witnesses.into_iter().take(WITNESSES).map(ask).collect();
        while let Some(answers) = probes.next().await {
            if answers.is_complete {
                return true;
            }
        }
        false
    }

    /// Names the nodes that delay the direct packets of this one.
    pub(crate) fn lag_warnings(&self, own_name: &str) -> Vec<String> {
        let mut members = self.raft.members();
        members.retain(|member| {
            self.peers.is_up(member.node) && self.lags().of(member.node).is_late(Instant::now())
        });
        let limit = SLOW_WAIT.as_millis();
        let warnings = members.into_iter().map(|member| {
            let name = member.name;
            if self.lags().of(member.node).is_lagging() {
                format!("{name} is slow: direct packets from {own_name} take over {limit} ms to reach \
                     it")
            } else {
                format!(
                    "{own_name} has slow links: its direct packets take over {limit} ms to reach {name}"
                )
            }
        });
        warnings.collect()
    }
}
