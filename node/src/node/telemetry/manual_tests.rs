//! Holds the tables in docs/reference/metrics.md to the declarations. With `UPDATE_MANUAL=1`, writes them.
//!
//! The page only decides in which table a metric stands. A new one goes beside a similar name.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;

use regex::Regex;

use super::Exporter;
use crate::metrics::{self, NodeGauges};

const PAGE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/reference/metrics.md");

/// The row of each metric, by its name.
fn rows() -> BTreeMap<String, String> {
    // A gauge shows its label only if it has a value.
    metrics::set_certificate_expiry("manual", 0);
    let members = || vec![("voter", 0.0)];
    let gauges = move || NodeGauges {
        members: members(),
        members_down: members(),
        event_waits: vec![("workers", 0.0)],
        tables: vec![metrics::Table::SESSIONS.usage(0, 1)],
        ..Default::default()
    };
    let text = Exporter::of_node(gauges).render();
    let head = Regex::new(r"# HELP (\w+) (.*)\n# TYPE \w+ (\w+)\n(?:\w+\{(\w+)=)?").unwrap();
    let row = |found: regex::Captures<'_>| {
        let (name, help, kind) = (&found[1], found[2].trim_end_matches('.'), &found[3]);
        let label = found.get(4).filter(|_| kind != "histogram");
        let label = label.map(|label| format!("{{{}}}", label.as_str())).unwrap_or_default();
        (name.to_owned(), format!("| `{name}{label}` | {kind} | {help} |"))
    };
    head.captures_iter(&text).map(row).collect()
}

fn name_in(line: &str) -> Option<&str> {
    line.strip_prefix("| `")?.split(['`', '{']).next()
}

fn with_rows(page: &str, rows: &BTreeMap<String, String>) -> String {
    let renewed = |line| name_in(line).map_or(Some(line), |name| Some(rows.get(name)?.as_str()));
    let mut lines: Vec<&str> = page.lines().filter_map(renewed).collect();
    let present: BTreeSet<_> = page.lines().filter_map(name_in).collect();
    for (name, row) in rows.iter().filter(|(name, _)| !present.contains(name.as_str())) {
        let shared =
            |other: &str| name.bytes().zip(other.bytes()).take_while(|(a, b)| a == b).count();
        let place = (0..lines.len()).max_by_key(|at| name_in(lines[*at]).map(shared)).unwrap();
        lines.insert(place + 1, row);
    }
    lines.join("\n") + "\n"
}

#[test]
fn manual_has_the_row_of_each_declaration() {
    let page = fs::read_to_string(PAGE).unwrap();
    let wanted = with_rows(&page, &rows());
    if std::env::var_os("UPDATE_MANUAL").is_some() {
        return fs::write(PAGE, wanted).unwrap();
    }
    let differing = wanted.lines().zip(page.lines()).find(|(row, found)| row != found);
    assert!(wanted == page, "run this test with UPDATE_MANUAL=1: {differing:#?}");
}

#[test]
fn rows_are_renewed_added_and_removed() {
    let rows = ["a_x", "a_y", "b_x"].map(|name| (name.to_owned(), format!("| `{name}` | new |")));
    let page = "# A\n| `a_x{label}` | old |\n# B\n| `b_x` | old |\n| `gone` | old |\n";
    let wanted = "# A\n| `a_x` | new |\n| `a_y` | new |\n# B\n| `b_x` | new |\n";
    assert_eq!(with_rows(page, &rows.into()), wanted);
}
