//! The log on disk stays short, and old messages leave the disk.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use crate::raft::tests::harness::{Machines, eventually, packet};
use crate::state::Outcome;

const MIB: u64 = 1 << 20;

fn bytes_in(directory: &Path) -> u64 {
    let files = fs::read_dir(directory).unwrap();
    // The node may remove a file in the meantime.
    files.filter_map(|file| file.ok()?.metadata().ok()).map(|file| file.len()).sum()
}

#[tokio::test(flavor = "multi_thread")]
async fn large_entries_do_not_make_the_log_longer_than_small_ones() {
    let mut machines = Machines::new(1, 1).await;
    let node = machines.start_all().await.remove(0);
    let text = "x".repeat(MIB as usize);
    for _ in 0..500 {
        assert_eq!(node.raft.proposals().enqueue(packet(&text)).await, Ok(Outcome::Applied));
    }
    let log = machines.data_dir(0).join("log");
    eventually("older entries are removed", || bytes_in(&log) <= 300 * MIB).await;
}

const SECRET: &str = "a one-time code";

fn files(directory: &Path) -> Vec<PathBuf> {
    let mut files: Vec<_> = fs::read_dir(directory).unwrap().map(|it| it.unwrap().path()).collect();
    files.sort();
    files
}

fn has_secret(data_dir: &Path) -> bool {
    let all = ["log", "snapshots"].into_iter().flat_map(|name| files(&data_dir.join(name)));
    let mut contents = all.filter_map(|path| fs::read(path).ok());
    contents.any(|bytes| String::from_utf8_lossy(&bytes).contains(SECRET))
}

/// Makes the snapshots old, and waits until the node has written another file.
async fn pass_round(data_dir: &Path) {
    let directory = data_dir.join("snapshots");
    let before = files(&directory);
    let written = SystemTime::now() - Duration::from_secs(90);
    for path in before.iter().chain([&directory]) {
        fs::File::open(path).unwrap().set_modified(written).unwrap();
    }
    eventually("another snapshot replaces the oldest", || {
        let now = files(&directory);
        let is_complete = |path: &PathBuf| path.extension().is_some_and(|it| it == "snapshot");
        now != before && now.len() <= 2 && now.iter().all(is_complete)
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn message_leaves_the_disk_of_an_idle_node_and_of_a_busy_one() {
    let check = async |is_busy| {
        let mut machines = Machines::new(1, 1).await;
        let node = machines.start_all().await.remove(0);
        let data_dir = machines.data_dir(0);
        node.raft.proposals().enqueue(packet(SECRET)).await.unwrap();
        for _ in 0..2 {
            assert!(has_secret(&data_dir), "a node that was away needs the entry");
            pass_round(&data_dir).await;
            if is_busy {
                node.raft.proposals().enqueue(packet("later")).await.unwrap();
            }
        }
        eventually("the message is gone", || !has_secret(&data_dir)).await;
    };
    tokio::join!(check(false), check(true));
}
