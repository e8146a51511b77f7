//! Writes the configuration with which Prometheus scrapes a local cluster.
//!
//! The program of `make cluster` includes this file too, so it uses only the standard library.

use std::path::Path;
use std::{fs, io};

/// A copy of `deploy/alerts.yml`, because `cargo vendor` takes only this crate. A test compares the two.
const ALERTS: &str = include_str!("alerts.yml");

const HEAD: &str = "\
# Written again at each start of the cluster.
global: { scrape_interval: 5s, evaluation_interval: 5s }
rule_files: [alerts.yml]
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
    let mut config = HEAD.to_owned();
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

/// Quotes the flag for a POSIX shell or PowerShell, if the path needs that.
fn flag(name: &str, path: &Path) -> String {
    let flag = format!("--{name}={}", path.display());
    if flag.chars().all(|it| it.is_ascii_alphanumeric() || "/._-=".contains(it)) {
        return flag;
    }
    format!("'{}'", flag.replace('\'', if cfg!(windows) { "''" } else { r"'\''" }))
}
