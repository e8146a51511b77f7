//! `flotilla status`, `remove`, `leave` and `drain`, as an operator uses them.

use std::time::Duration;

use cluster_tests::cluster::{Cluster, DRAIN_PATIENCE};
use cluster_tests::nodes_file::NodeEntry;
use cluster_tests::{process, wait};
use futures_util::future::join_all;
use serde_json::Value;

/// Removing a member may take 10 s.
const PATIENCE: Duration = Duration::from_secs(30);

struct Operator {
    binary: String,
    nodes: Vec<NodeEntry>,
}

impl Operator {
    fn of(cluster: &Cluster) -> Self {
        Self { binary: cluster.command("n1").remove(0), nodes: cluster.entries() }
    }

    /// Runs a command against the admin port of a node. Returns what it printed, and whether it
    /// succeeded.
    async fn run(&self, node: &str, command: &[&str]) -> (String, bool) {
        let entry = self.nodes.iter().find(|entry| entry.id == node).unwrap();
        let admin = entry.admin.strip_prefix("http://").unwrap();
        let mut whole = vec![self.binary.clone()];
        whole.extend(command.iter().chain(&["--admin", admin]).map(|part| (*part).to_owned()));
        let (status, text) = process::run(&whole, PATIENCE).await.unwrap();
        (text, status.success())
    }

    async fn status(&self, node: &str) -> Value {
        let (text, is_answered) = self.run(node, &["status", "--json"]).await;
        assert!(is_answered, "{text}");
        serde_json::from_str(&text).unwrap()
    }

    /// Waits until the status of a node satisfies `holds`, and returns it.
    async fn status_when(&self, node: &str, what: &str, holds: impl Fn(&Value) -> bool) -> Value {
        wait::until(&format!("{node} to tell {what}"), async || {
            let status = self.status(node).await;
            if holds(&status) { Ok(status) } else { Err(status.to_string()) }
        })
        .await
    }
}

fn problems(status: &Value) -> Vec<&str> {
    status["problems"].as_array().unwrap().iter().map(|problem| problem.as_str().unwrap()).collect()
}

/// The state of a member. None if there is no such member.
fn state<'a>(status: &'a Value, member: &str) -> Option<&'a str> {
    let members = status["members"].as_array().unwrap();
    members.iter().find(|row| row["name"] == member)?["state"].as_str()
}

#[tokio::test]
async fn operator_sees_a_node_die_removes_it_and_gets_it_back() {
    let mut cluster = Cluster::start(3).await;
    cluster.wait_peers().await;
    let operator = Operator::of(&cluster);
    let (leader, follower) = cluster.roles().await;
    let is_well = |status: &Value| problems(status).is_empty() && status["ready"] == true;
    let is_healthy = |status: &Value| is_well(status) && status["degraded"] == false;
    for node in cluster.ids() {
        let status = operator.status_when(&node, "that all is well", is_healthy).await;
        assert_eq!(status["leader"].as_str(), Some(leader.as_str()));
        assert_eq!(status["node"].as_str(), Some(node.as_str()));
        assert_eq!(status["members"].as_array().unwrap().len(), 3, "{status}");
    }
    let (table, _) = operator.run(&follower, &["status"]).await;
    // A busy machine can cause warnings, such as about waits, that leave the cluster healthy.
    let status = operator.status(&follower).await;
    assert!(is_healthy(&status), "{status}");
    let verdict = if table.contains("Warnings:") { "No problems" } else { "All is well" };
    assert!(table.contains("NAME") && table.contains(verdict), "{table}");

    let gone = cluster.ids().into_iter().find(|id| *id != leader && *id != follower).unwrap();
    let (refusal, was_removed) = operator.run(&follower, &["remove", &gone]).await;
    assert!(!was_removed && refusal.contains("it is alive"), "{refusal}");
    cluster.kill(&gone);
    let notices = |status: &Value| state(status, &gone).is_some_and(|state| state != "alive");
    for node in [&leader, &follower] {
        let status = operator.status_when(node, "that a node is gone", notices).await;
        assert!(problems(&status).iter().any(|problem| problem.contains(&gone)), "{status}");
    }
    let is_down = |status: &Value| state(status, &gone) == Some("down");
    operator.status_when(&follower, "that it is down", is_down).await;
    let (answer, was_removed) = operator.run(&follower, &["remove", &gone]).await;
    assert!(was_removed, "{answer}");
    let has_two_voters =
        |status: &Value| matches!(&problems(status)[..], [only] if only.contains("only 2 voters"));
    operator.status_when(&leader, "that two voters are left", has_two_voters).await;
    assert_eq!(state(&operator.status(&follower).await, &gone), None);

    cluster.restart(&gone).await;
    let is_back = |status: &Value| is_well(status) && state(status, &gone) == Some("alive");
    operator.status_when(&follower, "that it is back", is_back).await;

    let (answer, _) = operator.run(&follower, &["drain"]).await;
    assert_eq!(answer, "draining\n");
    let status = cluster.process(&follower).wait_exit(DRAIN_PATIENCE).await.unwrap();
    assert_eq!(status.code(), Some(0), "{}", cluster.logs());
}

#[tokio::test]
async fn three_nodes_leave_down_to_one_and_the_cluster_grows_again() {
    let mut cluster = Cluster::start(3).await;
    cluster.wait_peers().await;
    let operator = Operator::of(&cluster);
    for _ in 0..2 {
        let leader = cluster.leader().await;
        let (answer, has_left) = operator.run(&leader, &["leave"]).await;
        assert!(has_left, "{answer}\n{}", cluster.logs());
        assert!(cluster.process(&leader).wait_exit(DRAIN_PATIENCE).await.unwrap().success());
        cluster.take_ended();
    }
    let last = cluster.running().remove(0);
    let has_members = |count: usize| {
        move |status: &Value| {
            problems(status).is_empty() && status["members"].as_array().unwrap().len() == count
        }
    };
    operator.status_when(&last, "that it is a single node", has_members(1)).await;
    let (refusal, has_left) = operator.run(&last, &["leave"]).await;
    assert!(!has_left && refusal.contains("no other member"), "{refusal}");

    let gone: Vec<String> = cluster.ids().into_iter().filter(|id| *id != last).collect();
    cluster.wipe(&gone[0]);
    for id in &gone {
        cluster.restart(id).await;
    }
    operator.status_when(&last, "that all three vote", has_members(3)).await;
}

#[tokio::test]
async fn four_of_seven_nodes_leave_at_once_with_all_voters_among_them() {
    let mut cluster = Cluster::start(3).await;
    for _ in 0..4 {
        cluster.start_new_node();
    }
    cluster.wait_all_ready().await;
    cluster.wait_peers().await;
    let (operator, ids) = (Operator::of(&cluster), cluster.ids());
    let (leaving, staying) = ids.split_at(4);
    let answers = join_all(leaving.iter().map(|id| operator.run(id, &["leave"]))).await;
    assert!(answers.iter().all(|(_, has_left)| *has_left), "{answers:?}\n{}", cluster.logs());
    let has_three_voters = |status: &Value| {
        problems(status).is_empty() && status["members"].as_array().unwrap().len() == 3
    };
    operator.status_when(&staying[0], "that three nodes are left", has_three_voters).await;
}

#[tokio::test]
async fn node_without_the_secret_and_its_cluster_name_the_fix() {
    let secret = "a secret of thirty-two or more characters";
    let mut cluster = Cluster::builder(3).setting(&["cluster", "secret"], secret).start().await;
    let operator = Operator::of(&cluster);
    let (leader, follower) = cluster.roles().await;
    cluster.terminate(&follower).await;
    cluster.set_setting(&["cluster", "secret"], Vec::<String>::new());
    cluster.start_node(&follower);
    cluster.wait_started().await;
    let fix = "set cluster.secret or cluster.tls";
    wait::until("/readyz to name the fix", async || match cluster.ready(&follower).await {
        Err(reason) if reason.contains(fix) => Ok(()),
        other => Err(format!("{other:?}")),
    })
    .await;
    assert!(std::fs::read_to_string(cluster.log(&follower)).unwrap().contains(fix));
    let names_fix = |status: &Value| problems(status).iter().any(|problem| problem.contains(fix));
    for node in [&follower, &leader] {
        operator.status_when(node, "the fix", names_fix).await;
    }
}
