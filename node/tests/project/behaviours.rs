//! Compares the tables of behaviours in the node and in the worker packages with the manual.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use regex::Regex;

const PAGE: &str = "docs/compatibility.md";

/// Each behaviour as its name, in lower case and without underscores, and its version.
type Rows = BTreeSet<(String, String)>;

fn read(file: &str) -> String {
    fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join("..").join(file)).unwrap()
}

fn row(name: &str, version: &str) -> (String, String) {
    (name.replace('_', "").to_lowercase(), version.replace(", ", "."))
}

fn rows_of_code(file: &str, pattern: &str) -> Rows {
    let text = read(file);
    let pattern = Regex::new(pattern).unwrap();
    let rows: Rows = pattern.captures_iter(&text).map(|it| row(&it[1], &it[2])).collect();
    assert!(!rows.is_empty(), "{file} has no table");
    rows
}

/// Each row of the page begins with the name of its behaviour, in a comment.
fn rows_of_manual() -> Rows {
    let mut rows = Rows::new();
    let mut version = None;
    for line in read(PAGE).lines() {
        if line.starts_with('#') {
            version = line.strip_prefix("## Behaviour of ");
        }
        let is_heading = line.starts_with("| Case |") || line.starts_with("| --- |");
        if let Some(version) = version.filter(|_| line.starts_with('|') && !is_heading) {
            let name = line.strip_prefix("| <!-- ").and_then(|rest| rest.split_once(" -->"));
            let (name, _) = name.unwrap_or_else(|| panic!("this row has no name: {line}"));
            assert!(rows.insert(row(name, version)), "{name} has two rows");
        }
    }
    rows
}

#[test]
fn manual_has_the_same_behaviours_as_the_node_and_the_workers() {
    let tables = [
        ("node/src/compatibility.rs", r"(?m)^    (\w+) = \[(\d+, \d+, \d+)\],$"),
        ("workers/node/lib/compatibility.js", r#"(?m)^  (\w+): "([\d.]+)","#),
        ("workers/python/flotilla_worker/compatibility.py", r#"(?m)^    "(\w+)": "([\d.]+)","#),
    ];
    let of_code: Rows = tables.iter().flat_map(|(file, rows)| rows_of_code(file, rows)).collect();
    let of_manual = rows_of_manual();
    let differences: Vec<_> = of_code.symmetric_difference(&of_manual).collect();
    assert!(differences.is_empty(), "only in the code or in {PAGE}: {differences:?}");
}

#[test]
fn page_on_upgrades_links_to_the_table_of_each_version() {
    let page = read("docs/upgrading.md");
    for (_, version) in rows_of_manual() {
        let link = format!("(compatibility.md#behaviour-of-{})", version.replace('.', ""));
        assert!(page.contains(&link), "docs/upgrading.md lacks the link {link}");
    }
}
