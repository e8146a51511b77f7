//! A damaged file costs no more than the data that only this file had.

use std::fs;
use std::path::{Path, PathBuf};

use crate::raft::config::Durability;
use crate::raft::storage::Storage;
use crate::raft::storage::identity::Identity;
use crate::raft::tests::harness::{Machines, TestNode, eventually};
use crate::raft::{RaftStartError, inspect, recover};
use crate::state::{Change, SessionId};

async fn add_sessions(node: &TestNode, count: usize) {
    for _ in 0..count {
        let touch = Change::SessionTouch { session: SessionId::random(), keep_ms: 3_600_000 };
        node.raft.proposals().enqueue(touch).await.unwrap();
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
        assert_eq!(recover(&data_dir, |_damage| {}).await.unwrap().sessions, 60, "{directory}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn start_removes_what_a_kill_has_left_unfinished() {
    let mut machines = Machines::new(1, 1).await;
    compacted_node(&mut machines).await.kill().await;
    let data_dir = machines.data_dir(0);
    let unfinished = data_dir.join("snapshots/00000000000000000009-1-own.tmp");
    fs::write(&unfinished, b"half").unwrap();
    fs::create_dir_all(data_dir.join("recovered/snapshots")).unwrap();
    let node = machines.start(0).await;
    node.ready().await;
    assert_eq!(node.raft.view().sessions_len(), 60);
    assert!(!unfinished.exists() && !data_dir.join("recovered").exists());
    node.kill().await;

    let notes = data_dir.join("recovered/notes.txt");
    fs::create_dir(data_dir.join("recovered")).unwrap();
    fs::write(&notes, b"of an operator").unwrap();
    machines.start(0).await.kill().await;
    assert!(notes.exists());
}

#[tokio::test(flavor = "multi_thread")]
async fn recovery_continues_after_a_kill_at_each_of_its_moves() {
    let mut machines = Machines::new(1, 1).await;
    compacted_node(&mut machines).await.kill().await;
    let data_dir = machines.data_dir(0);
    let before = recover(&data_dir, |_damage| {}).await.unwrap().before;
    let new = data_dir.join("recovered");
    let parts = [Identity::FILE, "log", "snapshots"];
    let away = parts.map(|part| (data_dir.join(part), before.join(part)));
    let back = parts.map(|part| (new.join(part), data_dir.join(part)));
    let moves: Vec<_> = away.into_iter().chain(back.into_iter().rev()).collect();
    for done in 1..moves.len() {
        fs::create_dir(&new).unwrap();
        for (from, to) in moves[done..].iter().rev() {
            fs::rename(to, from).unwrap();
        }
        let storage = Storage::Directory { path: data_dir.clone(), durability: Durability::Fsync };
        let refusal = storage.load_or_reset_identity().unwrap_err().to_string();
        assert!(refusal.contains("run it again"), "after {done} moves: {refusal}");
        assert_eq!(
            recover(&data_dir, |_damage| {}).await.unwrap().sessions,
            60,
            "after {done} moves"
        );
        assert!(!new.exists() && parts.iter().all(|part| before.join(part).exists()));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn recovery_keeps_what_precedes_the_damage_and_the_damaged_file() {
    let mut machines = Machines::new(1, 1).await;
    let node = machines.start_all().await.remove(0);
    add_sessions(&node, 60).await;
    node.kill().await;
    let (path, bytes) = damage(&machines.data_dir(0).join("log"), "wal");
    let recovered = recover(&machines.data_dir(0), |_damage| {}).await.unwrap();
    assert!((20..=30).contains(&recovered.sessions), "{recovered:?}");
    let kept = recovered.before.join("log").join(path.file_name().unwrap());
    assert_eq!(fs::read(kept).unwrap(), bytes);
    assert_eq!(machines.start_all().await[0].raft.view().sessions_len(), recovered.sessions);
}
