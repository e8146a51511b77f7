//! Words the warnings of `flotilla status` about failing, slow and unanswered events.
//!
//! The status needs no token, and clients choose the names. So it shows no error message.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use super::redaction::hide_in_text;
use crate::metrics::events::{Finding, Symptom};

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
    texts.into_iter().filter_map(|(symptom, problem, advice)| {
        let events = list_events(findings, symptom)?;
        Some(format!("{problem} for {events}; flotilla watch --event NAME {advice}"))
    })
}

fn list_events(findings: &[Finding], symptom: Symptom) -> Option<String> {
    let mut counts = BTreeMap::<&str, u64>::new();
    for finding in findings.iter().filter(|finding| finding.symptom == symptom) {
        *counts.entry(&finding.event).or_default() += finding.count;
    }
    let mut counts = Vec::from_iter(counts);
    counts.sort_by_key(|(_, count)| Reverse(*count));
    let describe = |(name, count): &(&str, u64)| format!("{} ({count} recent events)", quote(name));
    let mut listed: Vec<_> = counts.iter().take(MAX_NAMES).map(describe).collect();
    if counts.len() > MAX_NAMES {
        listed.push(format!("and {} more", counts.len() - MAX_NAMES));
    }
    (!listed.is_empty()).then(|| listed.join(", "))
}

/// Also escapes the phrases for which scripts search the status.
fn quote(name: &str) -> String {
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
}
