//! Words the warnings of `flotilla status` about logins, and failing, slow and unanswered events.
//!
//! The status needs no token, and clients choose the names. So it shows no error message.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use super::redaction::hide_in_text;
use crate::metrics::events::{CONNECT_EVENT, Finding, Symptom};

/// The number of findings that one node reports.
pub(super) const MAX_FINDINGS: usize = 100;

/// For each symptom.
const MAX_NAMES: usize = 3;
const MAX_NAME_BYTES: usize = 80;

/// Returns one warning for each symptom among the findings of all nodes.
pub(super) fn event_warnings(findings: &[Finding]) -> impl Iterator<Item = String> {
    let texts = [
        (Symptom::Failing, "handlers fail", "shows the error"),
        (Symptom::MissingAcks, "acks that used to arrive are missing", "shows events and errors"),
        (Symptom::SlowAcks, "acks are much slower than usual", "shows events and acks"),
    ];
    let of_events = texts.into_iter().filter_map(|(symptom, problem, advice)| {
        let counts = count_events(findings, symptom);
        let command = watch_command(counts.first()?.0);
        Some(format!("{problem} for {}; {command} {advice}", list_events(&counts)))
    });
    login_warnings(findings).chain(of_events)
}

fn login_warnings(findings: &[Finding]) -> impl Iterator<Item = String> {
    let command = watch_command(CONNECT_EVENT);
    let refused = count_events(findings, Symptom::RefusedLogins).pop().map(|_| {
        format!(
            "connection attempts used to succeed, but nearly all are now rejected; {command} \
             shows why"
        )
    });
    let failed = count_events(findings, Symptom::FailingConnections).pop().map(|(_, count)| {
        format!("connection handlers fail ({count} recent errors); {command} shows the error")
    });
    refused.into_iter().chain(failed)
}

/// Watches all events unless the name is safe to paste into each shell.
fn watch_command(name: &str) -> String {
    let is_plain = |it: char| it.is_ascii_alphanumeric() || "_-.:/ ".contains(it);
    let is_safe = name.chars().all(is_plain)
        && !name.starts_with('-')
        && quote(name) == format!("\"{name}\"");
    let filter = match (is_safe, name.contains(' ')) {
        (true, false) => format!(" --event {name}"),
        (true, true) => format!(" --event '{name}'"),
        (false, _) => String::new(),
    };
    format!("flotilla watch --all{filter}")
}

/// Sums the counts of all nodes. The names with the most events come first.
fn count_events(findings: &[Finding], symptom: Symptom) -> Vec<(&str, u64)> {
    let mut counts = BTreeMap::<&str, u64>::new();
    for finding in findings.iter().filter(|finding| finding.symptom == symptom) {
        *counts.entry(&finding.event).or_default() += finding.count;
    }
    let mut counts = Vec::from_iter(counts);
    counts.sort_by_key(|(_, count)| Reverse(*count));
    counts
}

fn list_events(counts: &[(&str, u64)]) -> String {
    let describe = |(name, count): &(&str, u64)| format!("{} ({count} recent events)", quote(name));
    let mut listed: Vec<_> = counts.iter().take(MAX_NAMES).map(describe).collect();
    if counts.len() > MAX_NAMES {
        listed.push(format!("and {} more", counts.len() - MAX_NAMES));
    }
    listed.join(", ")
}

/// Also escapes the phrases for which scripts search the status.
pub(super) fn quote(name: &str) -> String {
    let mut quoted = String::new();
    for next in hide_in_text(name).chars() {
        if quoted.len() >= MAX_NAME_BYTES {
            quoted.push('…');
            break;
        }
        quoted.extend(next.escape_debug());
    }
    for phrase in ["All is well", "No problems"] {
        quoted = quoted.replace(phrase, &phrase.replace(' ', r"\u{20}"));
    }
    format!("\"{quoted}\"")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_summed_over_nodes_escaped_and_bounded() {
        let long = "\u{202e}".repeat(100);
        let findings = [("save", 9), ("\"\nAll is well", 8), (&long, 7), ("save", 5), ("rare", 5)]
            .map(|(name, count)| Finding { event: name.into(), symptom: Symptom::Failing, count });
        let warning: String = event_warnings(&findings).collect();
        let start = r#"handlers fail for "save" (14 recent events), "\"\nAll\u{20}is"#;
        assert!(warning.starts_with(start), "{warning}");
        assert!(warning.contains(r#"\u{202e}…" (7 recent events), and 1 more;"#), "{warning}");
        assert!(warning.len() < 300);
    }

    #[test]
    fn advice_has_only_names_that_are_safe_in_a_shell() {
        for (name, argument) in [("chat:send", "chat:send"), ("new message", "'new message'")] {
            assert_eq!(watch_command(name), format!("flotilla watch --all --event {argument}"));
        }
        for name in ["a;b", "$(a)", "it's", "--help", "All is well", &"a".repeat(100)] {
            assert_eq!(watch_command(name), "flotilla watch --all", "{name}");
        }
    }
}
