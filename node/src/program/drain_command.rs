//! The command `drain`, which stops a node gracefully.

use std::time::Duration;

use http::{Method, StatusCode};
use tokio::time::Instant;

use super::admin_commands::{AdminClient, Configure, RequestError};
use super::terminal::{Failure, print_escaped, print_warnings};
use crate::config::AskedNode;
use crate::node::admin::{ClusterReport, MemberReport};

const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// The timeout of the requests that only read.
const READ_TIMEOUT: Duration = Duration::from_secs(3);

/// How long `--wait` bears with a node that neither responds nor refuses connections.
const MAX_SILENCE: Duration = Duration::from_secs(60);

/// Warns, but also stops the last voters, because scripts stop whole clusters in this way.
pub(super) fn drain(node: &AskedNode, configure: Configure<'_>, wait: bool) -> Result<(), Failure> {
    let client = AdminClient::of_one_node(node, configure)?;
    if let Ok((_, status)) = client.request(Method::GET, "/status", "", READ_TIMEOUT)
        && let Ok(report) = serde_json::from_str(&status)
    {
        print_warnings(quorum_warning(&report).as_slice());
    }
    print_escaped(client.post_text("/drain", "")?.trim_end())?;
    if wait {
        wait_for_end(&client)?;
        print_escaped("stopped")?;
    }
    Ok(())
}

/// Says if the cluster has a quorum now, and will have none without the asked node.
fn quorum_warning(report: &ClusterReport) -> Option<String> {
    let ClusterReport { node, members, .. } = report;
    let count = |is_voter: bool, state: &str| {
        let counts = |it: &&MemberReport| (it.role != "learner") == is_voter && it.state == state;
        members.iter().filter(counts).count()
    };
    let is_voter = |member: &&MemberReport| member.role != "learner";
    let own = members.iter().filter(is_voter).find(|it| it.name == *node && it.state == "alive");
    own.filter(|_| members.len() > 1)?;
    let voters = members.iter().filter(is_voter).count();
    // One of two voters lets the other one vote alone.
    if voters == 2 && count(true, "alive") == 2 {
        return None;
    }
    let running = count(true, "alive") + count(true, "draining");
    // The leader gives the vote of each node that stops to a learner, as long as there is one.
    let successors = count(false, "alive").min(count(true, "draining") + 1);
    let staying = count(true, "alive") - 1 + successors;
    (running * 2 > voters && staying * 2 <= voters).then(|| {
        format!(
            "without {node}, only {staying} of {voters} voters are running, and the cluster has \
             no quorum: joins, emits and new clients fail until another voter is back"
        )
    })
}

fn wait_for_end(client: &AdminClient) -> Result<(), Failure> {
    let get = |path| client.request(Method::GET, path, "", READ_TIMEOUT);
    let mut last_response = Instant::now();
    let mut was_refused = false;
    loop {
        std::thread::sleep(POLL_INTERVAL);
        let readiness = get("/readyz");
        let is_refused = matches!(readiness, Err(RequestError::Connect(..)));
        // The port closes just before the node's files do, so the second refusal counts.
        if is_refused && was_refused {
            return Ok(());
        }
        was_refused = is_refused;
        match readiness {
            Ok((_, reason)) if reason.trim() == "draining" => last_response = Instant::now(),
            // A supervisor has started a new process between two polls.
            Ok(_) if get("/healthz").is_ok_and(|(it, _)| it != StatusCode::SERVICE_UNAVAILABLE) => {
                return Ok(());
            }
            Ok(_) => last_response = Instant::now(),
            Err(error) if last_response.elapsed() >= MAX_SILENCE => {
                return Err(format!("{error}; the node may still be running").into());
            }
            Err(_) => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_drain_that_ends_the_quorum_warns() {
        let warns = |members: &str| {
            let member = |(at, text): (usize, &str)| {
                let (role, state) = text.split_once('/').unwrap_or(("voter", text));
                let [role, state] = [role, state].map(str::to_owned);
                MemberReport { name: format!("n{at}"), role, state, ..MemberReport::default() }
            };
            let members = members.split(' ').enumerate().map(member).collect();
            let report = ClusterReport { node: "n0".to_owned(), members, ..Default::default() };
            quorum_warning(&report).is_some()
        };
        for members in ["alive alive down", "alive alive draining", "alive draining"] {
            assert!(warns(members), "{members}");
        }
        for members in [
            "leader/alive",
            "alive alive",
            "alive alive alive",
            "alive down unreachable",
            "draining alive down",
            "alive alive down learner/alive",
            "learner/alive alive alive down",
        ] {
            assert!(!warns(members), "{members}");
        }
    }
}
