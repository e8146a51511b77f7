//! Tests that a node with a full disk exits, logs the reason once, and can restart when there is
//! space.

use cluster_tests::cluster::Cluster;
use cluster_tests::process::Process;
use cluster_tests::wait;
use serde_json::json;

use crate::prepared_log::{has_zeros, write_for_two_marks};

/// A node that retried a failing write in a busy loop would log thousands of lines per second.
const MAX_LOG_LINES: usize = 500;

// Simulates a full disk with the shell's file size limit, in blocks of 512 or 1024 bytes. SIGXFSZ
// is ignored, so a write beyond the limit fails instead of killing the process.
const LIMITED: &str = r#"trap "" XFSZ; ulimit -f 2048; exec "$@""#;

#[tokio::test]
async fn a_node_whose_disk_is_full_ends_with_the_reason_and_starts_again_with_room() {
    let mut cluster = Cluster::builder(1).durability("fsync").prepare().unwrap();
    cluster.write_config("n1");
    let mut command = ["/bin/sh", "-c", LIMITED, "sh"].map(str::to_owned).to_vec();
    command.extend(cluster.command("n1"));
    let mut node = Process::start(&command, &cluster.log("n1")).unwrap();
    node.wait_started(cluster.admin_address("n1")).await;
    wait::until("the node to be ready", async || cluster.ready("n1").await).await;
    let ann = cluster.client("n1", "/").await;
    write_for_two_marks(&cluster, &ann).await;
    assert!(has_zeros(&cluster));
    let text = "x".repeat(20_000);
    // Each acknowledged login is in the raft log. The limit is reached within about 100 logins.
    let mut kept = 0;
    while ann.confirm("login", &[json!(format!("{kept} {text}"))]).await.is_ok() {
        kept += 1;
        assert!(kept < 1000, "the disk has a limit");
    }
    let status = node.wait_exit(wait::PATIENCE).await;
    let log = node.log_tail(usize::MAX);
    let lines = log.lines().count();
    let end = node.log_tail(20);
    assert_eq!(status.unwrap().code(), Some(1), "{end}");
    assert!(kept > 10, "it took some: {kept}\n{end}");
    assert!(lines < MAX_LOG_LINES, "{lines} lines\n{end}");
    let reason = "a part of the node failed: consensus: ";
    let told = log.lines().find_map(|line| line.split_once(reason));
    assert!(told.is_some_and(|(_, why)| why.contains("too large")), "{end}");
    assert!(!has_zeros(&cluster), "records have used all the room");

    cluster.start_node("n1");
    cluster.wait_ready("n1").await;
    cluster.client("n1", "/").await.confirm("login", &[json!("ann")]).await.unwrap();
}
