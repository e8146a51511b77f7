//! A damaged file costs no more than the data that only this file had.

use std::fs;
use std::path::{Path, PathBuf};

use crate::raft::tests::harness::{Machines, TestNode, eventually};
use crate::raft::{RaftStartError, inspect, recover};
use crate::state::{Change, SessionId};

async fn add_sessions(node: &TestNode, count: usize) {
    for _ in 0..count {
        let touch = Change::SessionTouch { session: SessionId::random(), keep_ms: 3_600_000 };
        node.raft.proposals().propose(touch).await.unwrap();
    }
}

/// A node with 60 sessions and three snapshots, whose log has lost its beginning.
async fn compacted_node(machines: &mut Machines) -> TestNode {
    let node = machines.start_all().await.remove(0);
    let consensus = &node.raft.shared.consensus;
    let mut ends = Vec::new();
    for _ in 0..3 {
        add_sessions(&node, 20).await;
        let index = node.raft.applied_index();
        consensus.trigger().snapshot().await.unwrap();
        eventually("a snapshot is taken", || node.raft.stats().snapshot_index >= index).await;
        ends.push(index);
    }
    consensus.trigger().purge_log(ends[1]).await.unwrap();
    consensus.wait(None).metrics(|it| it.purged.is_some(), "purged").await.unwrap();
    node
}

/// Flips a bit in the middle of the newest file with this extension.
fn damage(directory: &Path, extension: &str) -> (PathBuf, Vec<u8>) {
    let files = fs::read_dir(directory).unwrap().map(|file| file.unwrap().path());
    let path =
        files.filter(|path| path.extension().is_some_and(|it| it == extension)).max().unwrap();
    let mut bytes = fs::read(&path).unwrap();
    let middle = bytes.len() / 2;
    bytes[middle] ^= 4;
    fs::write(&path, &bytes).unwrap();
    (path, bytes)
}

#[tokio::test(flavor = "multi_thread")]
async fn leader_replaces_a_damaged_snapshot_that_a_follower_needs() {
    let mut machines = Machines::new(2, 1).await;
    let leader = compacted_node(&mut machines).await;
    damage(&machines.data_dir(0).join("snapshots"), "snapshot");
    let follower = machines.start(1).await;
    follower.ready().await;
    assert_eq!(follower.raft.view().sessions_len(), 60);
    leader.kill().await;
    assert_eq!(inspect(&machines.data_dir(0)).await.unwrap().sessions_len(), 60);
}

#[tokio::test(flavor = "multi_thread")]
async fn recovery_keeps_all_that_the_other_files_have() {
    for (directory, extension) in [("snapshots", "snapshot"), ("log", "wal")] {
        let mut machines = Machines::new(1, 1).await;
        compacted_node(&mut machines).await.kill().await;
        let data_dir = machines.data_dir(0);
        damage(&data_dir.join(directory), extension);
        assert!(matches!(inspect(&data_dir).await, Err(RaftStartError::Damaged { .. })));
        assert_eq!(recover(&data_dir).await.unwrap().sessions, 60, "{directory}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn recovery_keeps_what_precedes_the_damage_and_the_damaged_file() {
    let mut machines = Machines::new(1, 1).await;
    let node = machines.start_all().await.remove(0);
    add_sessions(&node, 60).await;
    node.kill().await;
    let (path, bytes) = damage(&machines.data_dir(0).join("log"), "wal");
    let recovered = recover(&machines.data_dir(0)).await.unwrap();
    assert!((20..=30).contains(&recovered.sessions), "{recovered:?}");
    let kept = recovered.before.join("log").join(path.file_name().unwrap());
    assert_eq!(fs::read(kept).unwrap(), bytes);
    assert_eq!(machines.start_all().await[0].raft.view().sessions_len(), recovered.sessions);
}
