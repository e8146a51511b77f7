//! Writes the configuration with which Prometheus scrapes a local cluster.
//!
//! The program of `make cluster` includes this file too, so it uses only the standard library.

use std::path::Path;
use std::{fs, io};

/// A copy of `deploy/alerts.yml`, because `cargo vendor` takes only this crate. A test compares the two.
const ALERTS: &str = include_str!("alerts.yml");

const HEAD: &str = "\
# This file is overwritten each time the cluster starts.
global: { scrape_interval: 5s, evaluation_interval: 5s }
";

const JOB: &str = "\
scrape_configs:
  - job_name: flotilla
    static_configs:
";

/// Debian's package starts a service of its own at the usual port, 9090.
const ADDRESS: &str = "127.0.0.1:9190";

/// `nodes` has the name and the admin address of each node. Returns the command that starts
/// Prometheus.
pub(crate) fn write_config(
    dir: &Path,
    nodes: impl Iterator<Item = (String, String)>,
) -> io::Result<String> {
    let dir = std::path::absolute(dir)?;
    let mut config = format!("{HEAD}rule_files: [{}]\n{JOB}", alerts_pattern(&dir));
    for (name, admin) in nodes {
        // The ports can differ in the next run, which must not look like further nodes.
        config +=
            &format!("      - {{ targets: [\"{admin}\"], labels: {{ instance: {name} }} }}\n");
    }
    fs::write(dir.join("alerts.yml"), ALERTS)?;
    fs::write(dir.join("prometheus.yml"), config)?;
    let file = flag("config.file", &dir.join("prometheus.yml"));
    let data = flag("storage.tsdb.path", &dir.join("prometheus-data"));
    Ok(format!("prometheus {file} {data} --web.listen-address={ADDRESS}"))
}

/// Returns the entry of `rule_files`, as YAML. Prometheus joins a relative entry to `dir`, and then
/// reads the whole path as a glob pattern. So special characters in `dir` need an absolute entry.
fn alerts_pattern(dir: &Path) -> String {
    let path = dir.join("alerts.yml").display().to_string();
    let mut pattern = String::new();
    for character in path.chars() {
        match character {
            '[' => pattern.push_str("[[]"),
            '?' => pattern.push_str("[?]"),
            // Prometheus refuses a `*` in a folder, even in brackets. This range contains it.
            '*' => pattern.push_str("[)-+]"),
            '\\' if !cfg!(windows) => pattern.push_str(r"\\"),
            _ => pattern.push(character),
        }
    }
    if pattern == path {
        return "alerts.yml".to_owned();
    }
    format!("'{}'", pattern.replace('\'', "''"))
}

/// Quotes the flag for a POSIX shell or PowerShell, if the path needs that.
fn flag(name: &str, path: &Path) -> String {
    let flag = format!("--{name}={}", path.display());
    if flag.chars().all(|it| it.is_ascii_alphanumeric() || "/._-=".contains(it)) {
        return flag;
    }
    format!("'{}'", flag.replace('\'', if cfg!(windows) { "''" } else { r"'\''" }))
}
