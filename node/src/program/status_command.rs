//! The command `status`, which shows the members and workers of the cluster, and what is wrong.

use std::io::{self, Write as _};

use super::admin_commands::{AdminClient, Configure};
use super::terminal::{Failure, escape};
use crate::config::AskedNode;
use crate::node::admin::{ClusterReport, MemberReport, StatusReport};
use crate::operations::diagnostics::WorkerStatus;

/// With `check`, a problem of the cluster is a failure of the command.
pub(super) fn status(
    node: &AskedNode,
    configure: Configure<'_>,
    json: bool,
    check: bool,
) -> Result<(), Failure> {
    let response = AdminClient::new(node, configure)?.get("/status")?;
    let status: StatusReport = serde_json::from_str(&response)?;
    let lines = if json { response.lines().map(escape).collect() } else { describe(&status) };
    lines.iter().try_for_each(|line| writeln!(io::stdout(), "{line}"))?;
    match status.cluster.problems.first() {
        Some(first) if check => Err(format!("the cluster has a problem: {first}").into()),
        _ => Ok(()),
    }
}

/// Lays out a report for people, and escapes its text.
fn describe(status: &StatusReport) -> Vec<String> {
    let StatusReport { cluster, warnings, workers, workers_unknown, .. } = status;
    let ClusterReport { node, clients, feature_level, members, problems, .. } = cluster;
    let headings = ["NAME", "ROLE", "STATE", "VERSION", "SOCKETS", "LAG", "ADDRESS"];
    let mut members: Vec<&MemberReport> = members.iter().collect();
    members.sort_by_key(|member| natural_order(&member.name));
    let mut lines = table(headings, members.into_iter().map(member_cells));
    if cluster.leader.is_none() && !cluster.members.is_empty() && !problems.is_empty() {
        lines.push(format!("(these figures are outdated, because {node} knows no leader)"));
    }
    if !workers.is_empty() || !workers_unknown.is_empty() {
        let headings =
            ["WORKER", "NODE", "STATE", "VERSION", "SOCKETS", "UNHANDLED", "BACKLOG", "DELAY"];
        lines.push(String::new());
        lines.extend(table(headings, workers.iter().map(worker_cells)));
        lines.extend(workers_unknown.iter().map(|why| format!("(more may exist: {why})")));
    }
    lines.push(String::new());
    lines.push(format!("{node} has {clients} clients. Feature level: {feature_level}"));
    let mut lines: Vec<_> = lines.iter().map(|line| escape(line)).collect();
    if problems.is_empty() {
        lines.extend(verdict(status));
    }
    let list = |(heading, items): (&str, &Vec<String>)| {
        let items = items.iter().map(|item| format!("- {}", escape(item)));
        [heading.to_owned()].into_iter().chain(items).collect::<Vec<_>>()
    };
    let lists = [("Problems:", problems), ("Warnings:", warnings)];
    let mut blocks: Vec<_> =
        lists.into_iter().filter(|(_, items)| !items.is_empty()).map(list).collect();
    blocks.push(lines);
    blocks.join(&String::new())
}

/// The verdict about a cluster without problems.
fn verdict(status: &StatusReport) -> Vec<String> {
    let count = match status.warnings.len() {
        0 => return vec!["All is well".to_owned()],
        1 => "1 warning above needs attention".to_owned(),
        count => format!("{count} warnings above need attention"),
    };
    vec!["No problems".to_owned(), count]
}

/// Sorts `n2` before `n10`.
fn natural_order(name: &str) -> (&str, usize, &str) {
    (name.trim_end_matches(|it: char| it.is_ascii_digit()), name.len(), name)
}

fn table<const N: usize>(
    headings: [&str; N],
    rows: impl Iterator<Item = [String; N]>,
) -> Vec<String> {
    let rows: Vec<_> = [headings.map(str::to_owned)].into_iter().chain(rows).collect();
    let width = |column: usize| rows.iter().map(|row| row[column].chars().count()).max();
    let widths: [usize; N] = std::array::from_fn(|column| width(column).unwrap_or(0));
    let line = |row: &[String; N]| {
        let padded = row.iter().zip(widths).map(|(cell, width)| format!("{cell:width$}"));
        padded.collect::<Vec<_>>().join("  ").trim_end().to_owned()
    };
    rows.iter().map(line).collect()
}

fn member_cells(member: &MemberReport) -> [String; 7] {
    let MemberReport { name, role, state, version, address, .. } = member;
    let lag = member.lag.map_or_else(|| "?".to_owned(), |lag| lag.to_string());
    let sockets = member.sockets.to_string();
    [name, role, state, version, &sockets, &lag, address].map(String::clone)
}

fn worker_cells(worker: &WorkerStatus) -> [String; 8] {
    [
        worker.name.clone(),
        worker.node.clone(),
        worker.state.clone(),
        worker.version.as_deref().unwrap_or("?").to_owned(),
        worker.sockets.to_string(),
        worker.unhandled.to_string(),
        format!("{} kB", worker.backlog_bytes.div_ceil(1000)),
        format!("{} ms", worker.delay_ms),
    ]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn report_has_tables_with_the_problems_and_warnings_above() {
        let member = |name: &str, state: &str, lag| MemberReport {
            name: name.to_owned(),
            role: "voter".to_owned(),
            state: state.to_owned(),
            version: "0.1.1".to_owned(),
            address: "10.0.0.1:5001".to_owned(),
            sockets: 12,
            lag,
            ..MemberReport::default()
        };
        let cluster = ClusterReport {
            node: "n1".to_owned(),
            clients: 7,
            feature_level: 2,
            members: vec![member("n1", "alive", Some(0)), member("long-name", "down", None)],
            ..ClusterReport::default()
        };
        let mut status = StatusReport { cluster, ..StatusReport::default() };
        let text = |status: &StatusReport| describe(status).join("\n");
        let table = "\
NAME       ROLE   STATE  VERSION  SOCKETS  LAG  ADDRESS
long-name  voter  down   0.1.1    12       ?    10.0.0.1:5001
n1         voter  alive  0.1.1    12       0    10.0.0.1:5001

n1 has 7 clients. Feature level: 2
";
        assert_eq!(text(&status), format!("{table}All is well"));
        status.warnings = vec!["no worker".to_owned()];
        let count = "1 warning above needs attention";
        let list = "Warnings:\n- no worker\n\n";
        assert_eq!(text(&status), format!("{list}{table}No problems\n{count}"));
        status.warnings.clear();
        status.cluster.problems = vec!["long-name is down".to_owned()];
        let problem = format!("Problems:\n- long-name is down\n\n{}", table.trim_end());
        let old = "5001\n(these figures are outdated, because n1 knows no leader)\n\n";
        assert_eq!(text(&status), problem.replace("5001\n\n", old));
        status.cluster.leader = Some("n1".to_owned());
        assert_eq!(text(&status), problem);
    }

    #[test]
    fn text_of_the_cluster_cannot_overwrite_a_line() {
        let status = StatusReport {
            cluster: ClusterReport { node: "n\r1".to_owned(), ..ClusterReport::default() },
            warnings: vec!["event \rfails".to_owned()],
            ..StatusReport::default()
        };
        let text = describe(&status).join("\n");
        assert!(text.contains("n\\u000d1 has") && text.contains("event \\u000dfails"), "{text}");
    }

    #[test]
    fn report_begins_with_its_warnings_and_lists_the_nodes_in_order() {
        let member = |name: &str| MemberReport { name: name.to_owned(), ..MemberReport::default() };
        let members = ["n10", "n3", "n1"].map(member).into();
        let status = StatusReport {
            cluster: ClusterReport { members, ..ClusterReport::default() },
            warnings: vec!["no worker".to_owned()],
            degraded: true,
            ..StatusReport::default()
        };
        let lines = describe(&status);
        let first_words: Vec<_> = lines.iter().filter_map(|line| line.split(' ').next()).collect();
        assert_eq!(first_words[..7], ["Warnings:", "-", "", "NAME", "n1", "n3", "n10"]);
        assert_eq!(lines.last().unwrap(), "1 warning above needs attention");
    }
}
