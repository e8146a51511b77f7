//! The log on disk stays short.

use std::fs;
use std::path::Path;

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
