//! Tests a node whose application drops the runtime without draining the node.

use std::fs;

use crate::common::{self, PATIENCE};
use crate::turn;

/// Returns the number of consensus threads in this process.
fn consensus_threads() -> usize {
    let threads = fs::read_dir("/proc/self/task").unwrap();
    let name = |thread: std::io::Result<fs::DirEntry>| {
        fs::read_to_string(thread.ok()?.path().join("comm")).ok()
    };
    threads.filter_map(name).filter(|name| name.trim() == "raft").count()
}

#[test]
fn consensus_ends_with_the_runtime_that_the_node_was_started_on() {
    let runtime = || tokio::runtime::Builder::new_multi_thread().enable_all().build().unwrap();
    let (application, observer) = (runtime(), runtime());
    let _turn = observer.block_on(turn());
    let before = consensus_threads();
    let nodes = application.block_on(common::start_three(|_io| {}));
    assert!(consensus_threads() > before);
    application.shutdown_background();
    drop(nodes);
    let ended = async {
        while consensus_threads() > before {
            tokio::task::yield_now().await;
        }
    };
    observer.block_on(async { tokio::time::timeout(PATIENCE, ended).await }).expect("they end");
}
