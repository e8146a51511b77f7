//! The text that tells a user where the nodes are, and what to try with them.

use std::path::Path;

use cluster_tests::http;
use cluster_tests::nodes_file::NodeEntry;

use crate::Arguments;

/// A call of push whose message the demo page shows.
const DEMO_EMIT: &str = concat!(
    r#"{"to": {"namespace": "/relay-demo", "everyone": true}, "event": "msg", "#,
    r#""args": [{"from": "curl", "text": "Ahoy from a shell", "node": "push"}]}"#
);

pub(crate) async fn text(
    arguments: &Arguments,
    nodes: &[NodeEntry],
    list: &Path,
    scrape_command: &str,
    admin_password: Option<&str>,
) -> String {
    let mut lines = vec![String::new()];
    lines.push(match nodes.len() {
        1 => "One node is ready.\n".to_owned(),
        several => format!("{several} nodes have formed a cluster.\n"),
    });
    lines.push(format!("  {:<6}{:<25}{:<33}to simulate a crash", "node", "clients", "metrics"));
    for NodeEntry { id, url, admin, pid, .. } in nodes {
        let metrics = format!("{admin}/metrics");
        lines.push(format!("  {id:<6}{url:<25}{metrics:<33}kill -9 {pid}"));
    }
    lines.push(String::new());
    let gateways: Vec<&str> = nodes.iter().filter_map(|node| node.gateway.as_deref()).collect();
    if !gateways.is_empty() {
        lines.push(format!("For workers: FLOTILLA_URL={}", gateways.join(",")));
    }
    lines.push(format!("For tools: {}; logs and data are in the same directory.", list.display()));
    if arguments.exec.is_empty() {
        lines.push(format!("To scrape all nodes, with alerts:\n  {scrape_command}"));
        lines.extend(next_steps(arguments, &nodes[0], admin_password).await);
    }
    lines.join("\n")
}

async fn next_steps(
    arguments: &Arguments,
    node: &NodeEntry,
    admin_password: Option<&str>,
) -> Vec<String> {
    let (url, mut lines) = (&node.url, Vec::new());
    if arguments.slow_build {
        lines.push(
            "This build is not optimised, and several times slower. To measure: make cluster PROFILE=release"
                .to_owned(),
        );
    }
    let client = http::get(&format!("{url}/socket.io/socket.io.js")).await;
    if client.is_ok_and(|answer| !answer.status.is_success()) {
        lines.push(
            "The demo page's Socket.IO client and the admin UI's files are missing, because the build needs npm to fetch them.\n\
             Install npm, and run the same command again. Your own clients can already connect."
                .to_owned(),
        );
    }
    lines.push(format!("\n  Open      {url}/"));
    if let Some(password) = admin_password {
        lines.push(format!("  Admin UI  {url}/admin/   username: admin   password: {password}"));
    }
    lines.push(format!("  Status    {}/   each node has this page on its own port", node.admin));
    if let Some(push) = node.push.as_ref().filter(|_| arguments.push) {
        lines.push(format!(
            "\nTo emit to the demo page from a backend:\n  curl {push}/v1/emit -d '{DEMO_EMIT}'"
        ));
    }
    lines.push(match arguments.restart_after {
        0 => "\nA killed node stays dead. Ctrl-C stops all nodes.".to_owned(),
        seconds => {
            format!("\nA killed node restarts after {seconds} s. Ctrl-C stops all nodes.")
        }
    });
    lines
}
