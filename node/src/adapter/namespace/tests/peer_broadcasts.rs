//! Tests of direct packets from a peer that has applied more of the log than this node.

use tokio::time::Instant;

use super::*;
use crate::adapter::peers::Broadcast;
use crate::state::FeatureLevel;

impl Node {
    fn receive_from_peer_ahead(&self, entries: u64, target: Target) {
        self.receive_payload_from_peer_ahead(entries, target, event("direct"));
    }

    fn receive_payload_from_peer_ahead(&self, entries: u64, target: Target, payload: Payload) {
        let broadcast = Broadcast {
            namespace: "/".into(),
            applied: self.adapter.view().index() + entries,
            target,
            payload,
            volatile: false,
            ack: None,
            uncompressed: false,
        };
        self.adapter.cluster.handle_broadcast(7, broadcast);
    }

    /// How long `socket` waits for `count` packets, each from a peer that is further ahead.
    async fn delay_of_broadcasts(&self, socket: &Recipient, count: usize) -> Duration {
        tokio::time::pause();
        let start = Instant::now();
        for entries in 1..=count as u64 {
            self.receive_from_peer_ahead(entries, Target::default());
        }
        let mut received = 0;
        until("the broadcasts", || {
            received += take(socket).len();
            received == count
        })
        .await;
        let delay = start.elapsed();
        tokio::time::resume();
        delay
    }

    async fn assert_broadcast_waits_for_a_join(&self) {
        let [member, other] = [self.connect().await, self.connect().await];
        self.receive_from_peer_ahead(1, room("r"));
        let inbound = &self.adapter.inbound;
        until("the delivery task", || inbound.capacity() == inbound.max_capacity()).await;
        self.adapter.join_matching(room(member.id.as_str()), rooms("r")).await.unwrap();
        until("the broadcast", || !take(&member).is_empty()).await;
        assert_eq!(take(&other), Vec::<String>::new());
    }
}

#[tokio::test]
async fn broadcast_waits_until_this_node_has_applied_as_much_as_the_sender() {
    Node::start(1).await.assert_broadcast_waits_for_a_join().await;
}

#[tokio::test]
async fn broadcast_does_not_wait_on_a_node_without_a_lease() {
    let node = Node::start(3).await;
    assert_eq!(node.delay_of_broadcasts(&node.admit(), 10).await.as_secs(), 0);
}

#[tokio::test]
async fn broadcasts_share_one_timeout_and_wait_again_once_the_log_continues() {
    let node = Node::start(1).await;
    // The entry that raises the level would end the wait of the first broadcast.
    until("the feature level", || node.adapter.view().feature_level() == FeatureLevel::LATEST)
        .await;
    let socket = node.connect().await;
    assert_eq!(node.delay_of_broadcasts(&socket, 10).await.as_secs(), 5);
    node.assert_broadcast_waits_for_a_join().await;
}

#[tokio::test]
async fn marked_packet_is_dropped_once_a_later_packet_of_its_sender_is_delivered() {
    let node = Node::start(1).await;
    let (adapter, socket) = (&node.adapter, node.connect().await);
    let before = adapter.view().index();
    let logged = adapter.packet(Target::default(), event("logged"), EmitFlags::default(), None);
    adapter.propose_packet(logged, None).await.unwrap();
    take(&socket);
    let (sender, after) = (adapter.node_id(), adapter.view().index());
    for (from, applied, is_marked, name) in [
        (sender, before, true, "overtaken"),
        (sender, before, false, "unmarked"),
        (sender + 1, before, true, "of another node"),
        (sender, after, true, "later"),
    ] {
        let mut target = Target::default();
        if is_marked {
            target.mark_volatile();
        }
        let broadcast = Broadcast {
            namespace: "/".into(),
            applied,
            target,
            payload: event(name),
            volatile: false,
            ack: None,
            uncompressed: false,
        };
        adapter.cluster.handle_broadcast(from, broadcast);
    }
    let mut received = Vec::new();
    until("three packets", || {
        received.extend(take(&socket));
        received.len() >= 3
    })
    .await;
    assert!(!received.concat().contains("overtaken"), "{received:?}");
}

/// A payload of which three fit into a budget, and four do not.
fn quarter_of_the_budget() -> Payload {
    Payload { attachments: vec![vec![0; 65 << 20].into()], ..event("large") }
}

#[tokio::test]
async fn waiting_broadcasts_are_limited_by_their_size() {
    let node = Node::start(1).await;
    let (inbound, large) = (&node.adapter.inbound, quarter_of_the_budget());
    let waiting = || inbound.max_capacity() - inbound.capacity();
    for _ in 0..2 {
        // The delivery task runs on this thread, so it takes nothing before the next `await`.
        (0..5).for_each(|_| node.receive_payload_from_peer_ahead(0, room("empty"), large.clone()));
        assert_eq!(waiting(), 3);
        until("the delivery task", || waiting() == 0).await;
    }
}

#[tokio::test]
async fn waiting_questions_are_limited_by_their_size() {
    let node = Node::start(1).await;
    let (cluster, large) = (&node.adapter.cluster, quarter_of_the_budget());
    let mut questions = cluster.questions().unwrap();
    for _ in 0..2 {
        for _ in 0..5 {
            let question = crate::adapter::peers::Question::ServerEvent(large.clone());
            cluster.handle_question(7, None, "/".into(), question);
        }
        assert_eq!(std::iter::from_fn(|| questions.try_recv().ok()).count(), 3);
    }
}
