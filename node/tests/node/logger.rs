//! Tests that every program with a node has one log, whether and whenever it sets a logger.
//!
//! A process has one global logger. So each program is an ignored test, which `log_of` runs in a
//! process of its own.

use std::net::SocketAddr;
use std::process::Command;

use flotilla::config::{
    AdminConfig, ClusterConfig, Durability, ListenConfig, LogConfig, NodeConfig, RaftConfig,
};
use flotilla::prelude::*;
use flotilla::telemetry;
use futures_util::FutureExt as _;
use futures_util::future::join_all;
use tempfile::TempDir;
use tracing::info;

use crate::common::{spawn, until};

const TASKS: usize = 64;

/// Starts a node whose consensus has threads of its own.
async fn start(name: &str, raft_threads: usize) -> (Node, TempDir) {
    let any_port = SocketAddr::from(([127, 0, 0, 1], 0));
    let data = tempfile::tempdir().unwrap();
    let threads = Some(raft_threads);
    let config = Config {
        data_dir: data.path().to_owned(),
        node: NodeConfig { name: name.to_owned(), ..NodeConfig::default() },
        listen: ListenConfig { address: any_port, ..ListenConfig::default() },
        admin: AdminConfig { address: any_port, ..AdminConfig::default() },
        cluster: ClusterConfig { address: any_port.to_string(), ..ClusterConfig::default() },
        raft: RaftConfig { durability: Durability::Memory, threads, ..RaftConfig::default() },
        ..Config::default()
    };
    let node = Node::start_full(config.into(), |_io| {}).await.unwrap();
    node.ready().await;
    (node, data)
}

/// Logs from `main` and from tasks, and runs a second node.
async fn go_on(first: Node) {
    info!("line of main");
    join_all((0..TASKS).map(|_| spawn(async { info!("line of a task") }))).await;
    first.drain().await.unwrap();
    let (second, _data) = start("n2", 2).await;
    second.drain().await.unwrap();
}

fn log_from_a_thread() {
    std::thread::spawn(|| info!("line of a thread")).join().unwrap();
}

fn set_own_logger() {
    tracing_subscriber::fmt().with_writer(std::io::stderr).json().init();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
#[ignore = "`log_of` runs it"]
async fn without_a_logger() {
    let (node, _data) = start("n1", 1).await;
    go_on(node).await;
    // A program may start the log late.
    telemetry::start_log(&LogConfig::default()).unwrap();
    log_from_a_thread();
}

#[tokio::test]
#[ignore = "`log_of` runs it"]
async fn without_a_logger_that_runs_its_node() {
    let (running, _data) = start("n0", 0).await;
    let mut running = running.run().boxed_local();
    assert!(futures_util::poll!(&mut running).is_pending());
    log_from_a_thread();
    let (node, _data) = start("n1", 1).await;
    go_on(node).await;
}

#[tokio::test]
#[ignore = "`log_of` runs it"]
async fn that_starts_the_log() {
    telemetry::start_log(&LogConfig::default()).unwrap();
    let (node, _data) = start("n1", 1).await;
    go_on(node).await;
    log_from_a_thread();
}

#[tokio::test]
#[ignore = "`log_of` runs it"]
async fn with_an_early_logger() {
    set_own_logger();
    let (node, _data) = start("n1", 1).await;
    go_on(node).await;
    log_from_a_thread();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
#[ignore = "`log_of` runs it"]
async fn with_a_late_logger() {
    let (node, _data) = start("n1", 1).await;
    set_own_logger();
    // Spans of the program's subscriber have a JSON formatter, and those of the node do not.
    let has_own_logger = || async {
        use tracing_subscriber::fmt::format::JsonFields;
        tracing::dispatcher::get_default(|logger| logger.is::<JsonFields>())
    };
    until("all threads use the program's logger", async || {
        let answers = join_all((0..TASKS * 16).map(|_| spawn(has_own_logger()))).await;
        answers.into_iter().all(Result::unwrap).then_some(())
    })
    .await;
    go_on(node).await;
    log_from_a_thread();
}

/// Runs one of the programs above, and returns what it writes to standard error.
fn log_of(program: &str) -> String {
    let name = format!("node::logger::{program}");
    let output = Command::new(std::env::current_exe().unwrap())
        .args(["--exact", &name, "--ignored", "--nocapture"])
        .output()
        .unwrap();
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stderr).unwrap()
}

#[test]
fn every_program_with_a_node_has_each_line_once() {
    // Whether the first lines, and whether the later ones, go to the program's own logger.
    for (program, is_own_at_first, is_own_later) in [
        ("without_a_logger", false, false),
        ("without_a_logger_that_runs_its_node", false, false),
        ("that_starts_the_log", false, false),
        ("with_an_early_logger", true, true),
        ("with_a_late_logger", false, true),
    ] {
        let log = log_of(program);
        let expect = |parts: &[&str], count: usize, is_own: bool| {
            let lines = log.lines().filter(|line| parts.iter().all(|part| line.contains(part)));
            let are_own: Vec<bool> = lines.map(|line| line.starts_with('{')).collect();
            assert_eq!(are_own, vec![is_own; count], "{parts:?} of a program {program}:\n{log}");
        };
        expect(&["node is up", "n1"], 1, is_own_at_first);
        expect(&["node is up", "n2"], 1, is_own_later);
        // These two come from the threads of consensus.
        expect(&["leader changed", "n1"], 1, is_own_at_first);
        expect(&["leader changed", "n2"], 1, is_own_later);
        expect(&["line of main"], 1, is_own_later);
        expect(&["line of a task"], TASKS, is_own_later);
        expect(&["line of a thread"], 1, is_own_later);
    }
}
