//! Slow disks make commits slower, but do not change the leader.

use std::time::Duration;

use futures_util::future::join_all;

use crate::raft::MemoryDisk;
use crate::raft::tests::harness::{Machines, leader, packet};
use crate::state::Outcome;

#[tokio::test(flavor = "multi_thread")]
async fn leader_stays_while_all_disks_are_slow() {
    let mut machines = Machines::new(3, 3).await;
    machines.tune = |options| options.disk = Some(MemoryDisk::slow(Duration::from_millis(400)));
    let nodes = machines.start_all().await;
    let at = leader(&nodes).await;
    let term = nodes[at].raft.stats().term;
    for round in 0..5 {
        let text = round.to_string();
        let sent = nodes.iter().map(|node| node.raft.proposals().enqueue(packet(&text)));
        assert_eq!(join_all(sent).await, [const { Ok(Outcome::Applied) }; 3]);
    }
    assert!(nodes[at].raft.stats().is_leader);
    assert_eq!(nodes[at].raft.stats().term, term);
}
