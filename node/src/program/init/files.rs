//! Fills the templates of `init`. A placeholder in a template is a name between two `@`.

use std::fs;
use std::net::{IpAddr, SocketAddr};

use figment::Figment;
use figment::providers::{Format as _, Toml};
use regex::{Captures, Regex};

use super::Backend;
use super::app_folders::FolderNames;
use super::folder::Folder;
use super::machines::{Machines, Nodes};
use crate::config::{FullConfig, Placement};
use crate::program::terminal::{Failure, random_digits};

pub(super) const SETTINGS: &str = "settings.toml";
/// The user's settings, and the block for recovery. Git ignores this file like all proposals.
pub(super) const MERGED_SETTINGS: &str = "settings.toml.merged.new";
pub(super) const SECRETS: &str = "secrets.env";
pub(super) const TOKEN_SECRET: &str = "FLOTILLA_AUTH__SECRETS";
const WORKER_KEYS: &str = "FLOTILLA_GATEWAY__KEYS";
const PUSH_KEYS: &str = "FLOTILLA_PUSH__KEYS";

#[derive(Clone, Copy, Default, PartialEq)]
pub(super) struct SettingsChoices {
    pub(super) has_recovery: bool,
    pub(super) has_shared_state: bool,
    pub(super) has_tokens: bool,
}

/// The lines for `recovery.max_bytes`. `old` is a file that has recovery already. It keeps its value,
/// or the default, because its machines may lack the memory for a larger window.
pub(super) fn window_limit(old: Option<&[u8]>) -> String {
    let Some(old) = old else {
        return include_str!("templates/window.toml").to_owned();
    };
    let value = parse_toml(old).extract_inner::<serde_json::Value>("recovery.max_bytes");
    let Ok(line) = value.map(|value| format!("max_bytes = {value}\n")) else {
        return String::new();
    };
    Some(window_limit(None)).filter(|commented| commented.ends_with(&line)).unwrap_or(line)
}

fn parse_toml(file: &[u8]) -> Figment {
    Figment::from(Toml::string(String::from_utf8_lossy(file).trim_start_matches('\u{feff}')))
}

pub(super) fn settings(window_limit: &str, choices: SettingsChoices) -> String {
    let recovery = recovery_block(window_limit);
    let mut text = include_str!("templates/settings.toml").to_owned();
    let blocks = [
        (choices.has_recovery, &*recovery),
        (choices.has_shared_state, include_str!("templates/shared-state.toml")),
        (choices.has_tokens, include_str!("templates/tokens.toml")),
    ];
    text.extend(blocks.into_iter().filter_map(|(is_chosen, block)| is_chosen.then_some(block)));
    text
}

fn recovery_block(window_limit: &str) -> String {
    fill(include_str!("templates/recovery.toml"), &[("MAX_BYTES", window_limit)])
}

/// The user's text, followed by the block for recovery. Returns `None` if that is no valid TOML, as
/// after `recovery = false`.
pub(super) fn with_recovery(old: &[u8]) -> Option<String> {
    let block = recovery_block(&window_limit(None));
    let old = str::from_utf8(old).ok()?;
    let line_end = if old.contains("\r\n") { "\r\n" } else { "\n" };
    let text = old.to_owned() + &block.replace('\n', line_end);
    parse_toml(text.as_bytes()).extract::<serde_json::Value>().is_ok().then_some(text)
}

/// Writes the files for production.
pub(super) fn write_cluster(
    folder: &mut Folder,
    backend: Backend,
    machines: &Machines,
    settings: &FullConfig,
) -> Result<(), Failure> {
    let Machines { nodes, domain, app_on, folders } = machines;
    // The user adds the key of the certificate, and an application that may contain secrets.
    folder.make_private("")?;
    folder.write(".gitignore", include_str!("templates/gitignore"))?;
    folder.write(".gitattributes", include_str!("templates/gitattributes"))?;
    write_secrets(folder, backend, settings)?;
    let cluster = cluster_settings(backend, machines);
    folder.write("cluster.toml", &cluster)?;
    folder.write("flotilla.conf", &node_unit(backend))?;
    if backend.has_workers() {
        folder.write("flotilla-app.service", &app_unit(backend, machines, settings))?;
        folder.explain("app", fs::create_dir_all(folder.path("app")))?;
    }
    let own_worker = own_worker_lines(backend, folder.read("haproxy.cfg")?.as_deref());
    folder.write("haproxy.cfg", &balancer(backend, machines, settings, own_worker))?;
    let targets = nodes.list_at(4001, ", ", |it| format!("\"{it}\""));
    let prometheus = fill(include_str!("templates/prometheus.yml"), &[("TARGETS", &targets)]);
    folder.write("prometheus.yml", &prometheus)?;
    let name = serde_json::to_value(backend)?;
    let words = |names: &FolderNames| Vec::from_iter(names.iter().map(shell_word)).join(" ");
    let values = [
        ("BACKEND", name.as_str().unwrap_or_default()),
        ("DATA", &words(&folders.data)),
        ("SCRATCH", &words(&folders.scratch)),
        ("BIND_PATHS", &folders.bind_paths()),
        ("DOMAIN", domain),
        ("PREFERS_OWN_NODE", &prefers_own_node(folder).to_string()),
        // If the application cannot start, `deploy` stops before it has changed another machine.
        ("NODES", &nodes.with_first(*app_on).list(" ", |it| format!("'{it}'"))),
        ("APP_ON", &app_on.map(|it| it.to_string()).unwrap_or_default()),
    ];
    if app_on.is_some() {
        folder.write("one-process.sh", include_str!("templates/one-process.sh"))?;
    }
    // Emptied files take the last folders away on the machines.
    if folders.iter().next().is_some() || folder.path("folders.sh").exists() {
        folder.write("folders.sh", &fill(include_str!("templates/folders.sh"), &values))?;
        folder.write("folders.conf", &fill(include_str!("templates/folders.conf"), &values))?;
    }
    let scripts = [
        ("install", include_str!("templates/install")),
        ("releases.sh", include_str!("templates/releases.sh")),
        ("check-variables.sh", include_str!("templates/check-variables.sh")),
        ("uninstall", include_str!("templates/uninstall")),
        ("copy", include_str!("templates/copy")),
        ("deploy", include_str!("templates/deploy")),
    ];
    scripts.into_iter().try_for_each(|(name, text)| folder.write(name, &fill(text, &values)))
}

/// The nodes do not spread workers that prefer a node, so an old `install` keeps its choice.
fn prefers_own_node(folder: &Folder) -> bool {
    let old = folder.read("install").ok().flatten();
    old.is_none_or(|it| String::from_utf8_lossy(&it).contains("\nprefers_own_node='true'"))
}

/// A node refuses a secret for tokens if it checks none.
pub(super) fn needs_token_secret(settings: &FullConfig) -> bool {
    settings.auth.is_on() && settings.auth.jwks.is_none() && settings.auth.secrets.is_empty()
}

fn write_secrets(
    folder: &mut Folder,
    backend: Backend,
    settings: &FullConfig,
) -> Result<(), Failure> {
    let mut names =
        vec!["FLOTILLA_CLUSTER__SECRET", "FLOTILLA_ADMIN__TOKEN", WORKER_KEYS, PUSH_KEYS];
    names.extend(needs_token_secret(settings).then_some(TOKEN_SECRET));
    let lines: Vec<_> = names.iter().map(|name| format!("{name}={}", random_digits())).collect();
    let text = fill(include_str!("templates/secrets.env"), &[("SECRETS", &lines.join("\n"))]);
    folder.write_secret(SECRETS, &text)?;
    if !backend.has_workers() {
        return Ok(());
    }
    let first_key = |name| -> Result<String, Failure> {
        let keys = secret(folder, name)?.unwrap_or_default();
        Ok(keys.split(',').next().unwrap_or_default().to_owned())
    };
    let (worker_key, push_key) = (first_key(WORKER_KEYS)?, first_key(PUSH_KEYS)?);
    let values = [("WORKER_KEY", &*worker_key), ("PUSH_KEY", &*push_key)];
    folder.write_secret("app.env", &fill(include_str!("templates/app.env"), &values))
}

/// The value of a variable in the file of secrets.
pub(super) fn secret(folder: &Folder, name: &str) -> Result<Option<String>, Failure> {
    let bytes = folder.read(SECRETS)?.unwrap_or_default();
    let text = String::from_utf8_lossy(&bytes);
    let value = text.lines().rev().find_map(|line| line.strip_prefix(name)?.strip_prefix('='));
    Ok(value.map(|value| value.trim().trim_matches(['"', '\'']).to_owned()))
}

fn cluster_settings(backend: Backend, machines: &Machines) -> String {
    let Machines { nodes, app_on, .. } = machines;
    let apps = match backend {
        Backend::Node | Backend::Python => "\"gateway\"",
        Backend::Http => "\"push\"",
        Backend::Rust => "",
    };
    let values = [
        ("APPS", apps),
        ("SEEDS", &nodes.list_at(5001, ", ", |it| format!("\"{it}\""))),
        ("VOTERS", &nodes.voters().to_string()),
        ("ADDRESSES", &nodes.list(", ", |it| format!("\"{it}\""))),
    ];
    let one_process = app_on.map(|_| include_str!("templates/one-process.toml"));
    fill(include_str!("templates/cluster.toml"), &values) + one_process.unwrap_or_default()
}

fn node_unit(backend: Backend) -> String {
    let (program, directory) = match backend {
        Backend::Rust => ("/opt/flotilla/current/program", "/opt/flotilla/current/app"),
        _ => ("/usr/bin/flotilla", "/"),
    };
    fill(include_str!("templates/flotilla.conf"), &[("PROGRAM", program), ("DIRECTORY", directory)])
}

fn app_unit(backend: Backend, machines: &Machines, settings: &FullConfig) -> String {
    let Machines { nodes, app_on, .. } = machines;
    let mut variables = vec![if backend == Backend::Python {
        "PYTHONUNBUFFERED=1 PATH=/opt/flotilla/current/venv/bin:/usr/local/bin:/usr/bin:/bin"
    } else {
        "NODE_ENV=production"
    }];
    // With this variable, a worker knows of its standby role before its first link.
    variables.extend(is_single(settings).then_some("FLOTILLA_STANDBY_EMITS=local"));
    // Clients wait while the only process stops or is down.
    variables.extend(app_on.map(|_| "FLOTILLA_WORKER_DRAIN_TIMEOUT=1000"));
    let restart_seconds = match app_on {
        Some(_) => "1",
        // A standby restarts at each failover.
        None if is_single(settings) => "0.5",
        None => "3",
    };
    let values = [
        ("VARIABLES", &*variables.join(" ")),
        ("WORKER_URLS", &nodes.list_at(6001, ",", |it| format!("ws://{it}"))),
        ("PUSH_URLS", &nodes.list_at(7001, ",", |it| format!("http://{it}"))),
        ("BALANCERS", &nodes.list(",", |it| it.to_string())),
        ("RESTART_SECONDS", restart_seconds),
    ];
    fill(include_str!("templates/flotilla-app.service"), &values)
}

fn is_single(settings: &FullConfig) -> bool {
    settings.base.gateway.placement == Some(Placement::Single)
}

/// Only the active worker responds with 200 there.
fn check_path(settings: &FullConfig) -> String {
    format!("{}/active", settings.base.engine.path.trim_end_matches('/'))
}

/// These lines change how a deployment spreads the clients, so an `old` file keeps its choice.
fn own_worker_lines(backend: Backend, old: Option<&[u8]>) -> &'static str {
    let is_chosen = old.is_none_or(|it| String::from_utf8_lossy(it).contains("Flotilla-Retry"));
    if is_chosen && backend.has_workers() { include_str!("templates/own-worker.cfg") } else { "" }
}

fn balancer(
    backend: Backend,
    machines: &Machines,
    settings: &FullConfig,
    own_worker: &str,
) -> String {
    let Machines { nodes, app_on, .. } = machines;
    let silent_nodes = include_str!("templates/silent-nodes.cfg");
    let servers = |port, check, interval| {
        let line = |it: SocketAddr| {
            format!("  server {} {it} check port {check} inter {interval}", it.ip())
        };
        nodes.list_at(port, "\n", line)
    };
    // The interval is also the time in which a check must connect. Two checks must outlast a
    // network that pauses for 2 s.
    let node_servers = servers(3001, 4001, "2s");
    let (default_backend, pages) = match backend {
        Backend::Node | Backend::Python => {
            let options = page_options(backend);
            let targets = match *app_on {
                Some(address) => only_page_server(address),
                None => standby_options(nodes, settings) + &servers(3000, 3000, "1s") + "\n",
            };
            ("pages", format!("\nbackend pages\n{options}{targets}"))
        }
        Backend::Rust => {
            let values = [("SILENT_NODES", silent_nodes), ("SERVERS", &node_servers)];
            ("pages", fill(include_str!("templates/rust-pages.cfg"), &values))
        }
        Backend::Http => ("nodes", String::new()),
    };
    let unready_rule = match backend {
        Backend::Rust => "  use_backend unready_pages if { nbsrv(pages) eq 0 }\n",
        _ => "",
    };
    let path = settings.base.engine.path.trim_end_matches('/');
    let values = [
        ("ANY", if nodes.are_ipv6() { "[::]" } else { "" }),
        // HAProxy has the quotes of the shell.
        ("PATH", &shell_word(path)),
        ("PATH_PREFIX", &shell_word(&format!("{path}/"))),
        ("UNREADY_RULE", unready_rule),
        ("DEFAULT_BACKEND", default_backend),
        ("SILENT_NODES", silent_nodes),
        ("OWN_WORKER", own_worker),
        ("NODE_SERVERS", &node_servers),
        ("PAGES", &pages),
        ("PUSH_SERVERS", &servers(7001, 4001, "1s")),
    ];
    fill(include_str!("templates/haproxy.cfg"), &values)
}

/// HAProxy's lines for the application's own HTTP requests.
fn page_options(backend: Backend) -> &'static str {
    if backend == Backend::Python { include_str!("templates/python-pages.cfg") } else { "" }
}

fn standby_options(nodes: &Nodes, settings: &FullConfig) -> String {
    if !is_single(settings) {
        return String::new();
    }
    let check_path = shell_word(&check_path(settings));
    let loopback = if nodes.are_ipv6() { "[::1]" } else { "127.0.0.1" };
    let values = [("CHECK_PATH", &*check_path), ("LOOPBACK", loopback)];
    fill(include_str!("templates/active-worker.cfg"), &values)
}

fn only_page_server(address: IpAddr) -> String {
    let server = format!("{address} {}", SocketAddr::new(address, 3000));
    fill(include_str!("templates/one-process.cfg"), &[("SERVER", &server)])
}

/// Quotes a text if a shell would not read it as one literal word.
pub(in crate::program) fn shell_word(text: &str) -> String {
    if !text.is_empty() && text.chars().all(|c| c.is_ascii_alphanumeric() || "/._-:".contains(c)) {
        text.to_owned()
    } else {
        format!("'{}'", text.replace('\'', r"'\''"))
    }
}

/// Replaces in one pass, so that a placeholder inside a value stays text.
fn fill(template: &str, values: &[(&str, &str)]) -> String {
    let placeholder = Regex::new("@([A-Z_]+)@").expect("the pattern is valid");
    let value = |found: &Captures<'_>| {
        let pair = values.iter().find(|(name, _)| *name == &found[1]);
        pair.expect("each placeholder of a template has a value").1
    };
    placeholder.replace_all(template, value).into_owned()
}
