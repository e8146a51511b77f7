//! The command `rebalance`, which spreads the connections evenly over the nodes.

use std::time::Duration;

use serde_json::json;
use tokio::time::Instant;

use super::admin_commands::{AdminClient, Configure};
use super::terminal::{Failure, print_escaped};
use crate::config::AskedNode;
use crate::operations::rebalance::{Progress, RebalanceRequest, Stage};

const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// How long the asked node or the leader may be away during a run, as for a restart.
const MAX_OUTAGE: Duration = Duration::from_secs(60);

#[derive(clap::Args)]
#[command(
    after_help = "Nodes with more than their share close connections, and those clients reconnect through the \
     load balancer.\nWithout connection state recovery, a client misses emits while it \
     reconnects."
)]
pub(super) struct RebalanceFlags {
    /// Show each node's connection count and how many connections would move, without closing any
    #[arg(long)]
    dry_run: bool,
    /// Print each line as a JSON object
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    node: AskedNode,
}

/// The leader continues only while this function polls it.
pub(super) fn rebalance(flags: RebalanceFlags, configure: Configure<'_>) -> Result<(), Failure> {
    let client = AdminClient::new(&flags.node, configure)?;
    let mut request = RebalanceRequest { dry_run: flags.dry_run, run: None };
    let (mut shown, mut has_responded, mut leader_seen) = (Vec::new(), false, Instant::now());
    loop {
        let mut progress: Progress = match client.post("/rebalance", &json!(request)) {
            Ok(response) => serde_json::from_str(&response)?,
            Err(failure) if has_responded => Progress {
                state: Stage::Waiting,
                reason: Some(failure.to_string()),
                ..Progress::default()
            },
            Err(failure) => return Err(failure),
        };
        if progress.run.is_some() {
            (request.run, leader_seen) = (progress.run, Instant::now());
        } else if leader_seen.elapsed() >= MAX_OUTAGE {
            progress.state = Stage::Stopped;
        }
        let lines = match flags.json {
            true => vec![json!(progress).to_string()],
            false => describe(&progress, flags.dry_run),
        };
        lines.iter().filter(|line| !shown.contains(*line)).try_for_each(|it| print_escaped(it))?;
        (shown, has_responded) = (lines, true);
        match progress.state {
            Stage::Stopped => return Err(progress.reason.unwrap_or_default().into()),
            Stage::Uneven | Stage::Waiting if !flags.dry_run => std::thread::sleep(POLL_INTERVAL),
            _ => return Ok(()),
        }
    }
}

fn describe(progress: &Progress, is_dry_run: bool) -> Vec<String> {
    let Progress { state, reason, closed, nodes, .. } = progress;
    let mut nodes: Vec<_> = nodes.iter().collect();
    nodes.sort_by_key(|node| (node.name.len(), &node.name));
    let counts: Vec<_> = nodes.iter().map(|it| format!("{}={}", it.name, it.connections)).collect();
    let surplus: usize = nodes.iter().map(|node| node.surplus).sum();
    let reason = reason.as_deref().unwrap_or_default();
    let mut lines = Vec::new();
    if !nodes.is_empty() {
        lines.push(format!("{}  surplus: {surplus}  closed: {closed}", counts.join(" ")));
    }
    lines.extend(match state {
        Stage::Even => Some("The connections are evenly distributed.".to_owned()),
        Stage::Waiting if is_dry_run => Some(format!("A rebalance would wait: {reason}")),
        Stage::Waiting => Some(format!("Waiting: {reason}")),
        Stage::Uneven if is_dry_run => {
            let total: usize = nodes.iter().map(|node| node.connections).sum();
            Some(format!("A rebalance would move {surplus} of {total} connections."))
        }
        Stage::Uneven | Stage::Stopped => None,
    });
    lines
}
