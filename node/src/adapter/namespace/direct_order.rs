//! Holds this node's changes back until its earlier direct packets have arrived.
//!
//! Changes and direct packets take different streams. So a leave, a disconnect or a replicated
//! packet could overtake a direct packet to the same socket. Before such a change is proposed, a
//! probe follows the packets, and the change waits for its answer. Other changes, and all changes
//! after volatile packets, cost no round trip.
//!
//! The node has one proposal at a time, so all its changes share this wait. That is right only if
//! this node is the slow one. So a peer that lags (`lag_checks.rs`) waits itself: a marker
//! follows the packets, the proposal names it, and the peer's delivery task holds the changes
//! until it arrives. If every receiver did so, a slow sender would delay them all.
//!
//! If this node's own waits time out, or are slow again and again, it gives the order up until the
//! peer answers in time.

use std::collections::BTreeSet;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::join_all;
use tokio::time::{Instant, timeout_at};
use tracing::{info, warn};

use super::direct_routes::names_only_sockets;
use super::lag_checks::PROMPT;
use crate::adapter::cluster::Cluster;
use crate::adapter::peers::{Broadcast, Message};
use crate::adapter::unconfirmed_packets::{MAX_TRAVEL_TIME, SLOW_WAIT};
use crate::protocol::socketio::Payload;
use crate::raft::{AwaitedMarker, Marker};
use crate::state::{Change, Namespace, NodeId, NodeIds, SlicedChange, State, Target};
use crate::util::limits::WarningLimit;

/// How soon a wait notices that its link has broken.
const LINK_CHECK: Duration = Duration::from_millis(50);

/// A marker is an empty packet to this name, which no namespace can have. `applied` is its number.
const MARKER_NAMESPACE: &str = ",marker";

static WARNINGS: WarningLimit = WarningLimit::new();

/// How a sender's wait has ended.
#[derive(PartialEq, Eq)]
enum WaitEnd {
    /// The packets have arrived, or are given up.
    Over,
    LeftToReceiver,
}

/// Where a change acts on sockets. `None` stands for all.
struct Reach<'a> {
    namespace: Option<&'a Namespace>,
    nodes: Option<NodeIds>,
}

/// `None` for a change that cannot alter what a direct packet to another node does.
fn reach_of<'a>(change: &'a Change, state: &'a State, has_filter: bool) -> Option<Reach<'a>> {
    let nodes_of = |namespace: &Namespace, target: &Target| {
        names_only_sockets(state, target).then(|| state.nodes_of_target(namespace, target))
    };
    let in_namespace = |namespace: &'a Namespace, target: &Target| Reach {
        namespace: Some(namespace),
        nodes: nodes_of(namespace, target),
    };
    let at = |node: NodeId| Some(NodeIds::from([node]));
    Some(match change {
        Change::Packet(packet) => in_namespace(&packet.namespace, &packet.target),
        Change::Notice(notice) => {
            Reach { namespace: Some(&notice.namespace), nodes: at(notice.to) }
        }
        Change::Join { socket, .. } | Change::Leave { socket, .. } => {
            let socket = state.socket(*socket)?;
            Reach { namespace: Some(socket.namespace()), nodes: at(socket.owner().node) }
        }
        Change::JoinMatching { namespace, target, .. }
        | Change::LeaveMatching { namespace, target, .. }
        | Change::DisconnectMatching { namespace, target, close: false } => {
            in_namespace(namespace, target)
        }
        // These close connections, with their sockets in all namespaces.
        Change::DisconnectMatching { namespace, target, close: true }
        | Change::ReconnectMatching { namespace, target, .. } => {
            Reach { namespace: None, nodes: nodes_of(namespace, target) }
        }
        Change::Sliced(call) => {
            let (namespace, target) = call.selection();
            match call.change {
                SlicedChange::SessionMerge(_) => {
                    has_filter.then_some(Reach { namespace: None, nodes: None })?
                }
                SlicedChange::Disconnect { close: true, .. } => {
                    Reach { namespace: None, nodes: nodes_of(namespace, target) }
                }
                _ => in_namespace(namespace, target),
            }
        }
        Change::Revoke(_) => Reach { namespace: None, nodes: None },
        Change::SessionPut { .. } | Change::SessionMerge(_) | Change::SessionDestroy { .. }
            if has_filter =>
        {
            Reach { namespace: None, nodes: None }
        }
        _ => return None,
    })
}

impl Cluster {
    /// Lets each proposal of this node wait for the direct packets that it could overtake.
    pub(crate) fn order_changes_behind_direct_packets(self: &Arc<Self>) {
        let cluster = Arc::downgrade(self);
        self.raft.proposals().set_gate(Box::new(move |changes, until| {
            let cluster = cluster.upgrade()?;
            let unconfirmed = cluster.take_unconfirmed(changes);
            if unconfirmed.is_empty() {
                return None;
            }
            Some(cluster.confirm_all(unconfirmed, until).boxed())
        }));
    }

    /// Returns the markers for the packets whose receivers must wait themselves.
    async fn confirm_all(
        self: Arc<Self>,
        unconfirmed: Vec<(Namespace, NodeId)>,
        until: Instant,
    ) -> Vec<Marker> {
        let waits = unconfirmed
            .clone()
            .into_iter()
            .map(|(namespace, node)| self.clone().confirm(namespace, node, until));
        let ends = join_all(waits).await;
        let number = self.unconfirmed().next_marker(self.raft.applied_index());
        let max_wait = until.saturating_duration_since(Instant::now());
        let mut markers = Vec::new();
        let mut marked = BTreeSet::new();
        for ((namespace, to), end) in unconfirmed.into_iter().zip(ends) {
            if end == WaitEnd::LeftToReceiver
                && (marked.contains(&to) || self.send_marker(to, number))
            {
                marked.insert(to);
                markers.push(Marker { to, namespace, number, max_wait });
            }
        }
        markers
    }

    /// Returns whether the marker was queued.
    fn send_marker(&self, to: NodeId, number: u64) -> bool {
        let marker = Broadcast {
            namespace: Namespace::from_static(MARKER_NAMESPACE),
            applied: number,
            target: Target::default(),
            payload: Payload::default(),
            volatile: false,
            ack: None,
            uncompressed: false,
        };
        self.peers.send(to, Message::Broadcast(marker)).is_ok()
    }

    fn take_unconfirmed(
        &self,
        changes: &mut dyn Iterator<Item = &Change>,
    ) -> Vec<(Namespace, NodeId)> {
        if self.unconfirmed().is_empty() {
            return Vec::new();
        }
        let state = self.view();
        let now = Instant::now();
        let has_filter = self.unconfirmed().has_filter(now);
        let mut taken = Vec::new();
        // All namespaces are searched only once, because there may be thousands.
        let mut closed_at: Vec<Option<NodeIds>> = Vec::new();
        for change in changes {
            match reach_of(change, &state, has_filter) {
                Some(Reach { namespace: Some(namespace), nodes }) => {
                    let is_meant = |node| includes(nodes.as_ref(), node);
                    taken.extend(self.unconfirmed().take(Some(namespace), is_meant, now));
                }
                Some(Reach { namespace: None, nodes }) if !closed_at.contains(&nodes) => {
                    closed_at.push(nodes);
                }
                Some(_) | None => {}
            }
        }
        if !closed_at.is_empty() {
            let is_meant = |node| closed_at.iter().any(|nodes| includes(nodes.as_ref(), node));
            taken.extend(self.unconfirmed().take(None, is_meant, now));
        }
        taken
    }

    /// Waits until `node` has delivered what this node has sent, its link breaks, it turns out to
    /// lag, or `until`.
    async fn confirm(
        self: Arc<Self>,
        namespace: Namespace,
        node: NodeId,
        until: Instant,
    ) -> WaitEnd {
        if !self.peers.is_up(node) {
            return WaitEnd::Over;
        }
        let is_lagging = || self.lags().of(node).is_lagging();
        if is_lagging() {
            self.check_lag(&namespace, node);
            return WaitEnd::LeftToReceiver;
        }
        let start = Instant::now();
        let mut answers =
            pin!(self.send_probe(namespace.clone(), &[node], 0).answers(MAX_TRAVEL_TIME));
        let is_confirmed = loop {
            match timeout_at(until.min(Instant::now() + PROMPT), &mut answers).await {
                Ok(answers) => break answers.is_complete,
                Err(_elapsed) if !self.peers.is_up(node) => return WaitEnd::Over,
                Err(_elapsed) if is_lagging() => return WaitEnd::LeftToReceiver,
                Err(_elapsed) if Instant::now() < until => self.check_lag(&namespace, node),
                // Changes that are about to expire say nothing about the node.
                Err(_elapsed) if until < start + SLOW_WAIT => return WaitEnd::Over,
                Err(_elapsed) => break false,
            }
        };
        // On a link that is full, the time is that of the packets, and not of the node.
        let is_slow = start.elapsed() > SLOW_WAIT && !self.peers.has_backlog(node);
        if self.unconfirmed().note_wait(node, is_confirmed, is_slow) {
            warn!(
                peer = node,
                ?namespace,
                "changes stop waiting for direct packets to a slow node"
            );
            self.spawn(self.clone().wait_for_recovery(namespace, node));
        }
        WaitEnd::Over
    }

    async fn wait_for_recovery(self: Arc<Self>, namespace: Namespace, node: NodeId) {
        loop {
            tokio::time::sleep(SLOW_WAIT).await;
            if !self.peers.is_up(node) || self.lags().of(node).is_lagging() {
                break;
            }
            self.check_lag(&namespace, node);
            let probe = self.send_probe(namespace.clone(), &[node], self.raft.applied_index());
            if probe.answers(SLOW_WAIT).await.is_complete {
                break;
            }
        }
        self.unconfirmed().note_recovered(node);
        info!(peer = node, "changes wait for direct packets to the node again");
    }
}

/// The receiver's side.
impl Cluster {
    /// All earlier packets of the sender must be in the queues of their namespaces.
    pub(in crate::adapter) fn note_if_marker(&self, from: NodeId, packet: &Broadcast) {
        if packet.namespace == MARKER_NAMESPACE {
            self.arrived_markers.send_modify(|last| _ = last.insert(from, packet.applied));
        }
    }

    /// Waits until the marker or a later one has arrived, its link breaks, or its deadline.
    pub(in crate::adapter) async fn wait_for_marker(
        &self,
        namespace: &Namespace,
        marker: &AwaitedMarker,
    ) {
        let &AwaitedMarker { from, number, deadline, .. } = marker;
        let mut arrived = self.arrived_markers.subscribe();
        while self.peers.is_up(from) {
            let arrival = arrived.wait_for(|last| last.get(&from) >= Some(&number));
            if timeout_at(deadline.min(Instant::now() + LINK_CHECK), arrival).await.is_ok() {
                return;
            }
            let now = Instant::now();
            self.lags().of(from).note_late_marker(now);
            if now >= deadline {
                if WARNINGS.admit(namespace) {
                    warn!(peer = from, ?namespace, "changes overtake direct packets that are late");
                }
                return;
            }
        }
    }
}

fn includes(nodes: Option<&NodeIds>, node: NodeId) -> bool {
    nodes.is_none_or(|nodes| nodes.contains(&node))
}
