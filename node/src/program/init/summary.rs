//! Tells the user what `init` has written, what is missing, and what to run next.

use std::fs;
use std::path::Path;

use super::Backend;
use super::app_machine;
use super::files::{self, MERGED_SETTINGS, SECRETS, SETTINGS, TOKEN_SECRET, shell_word};
use super::folder::Folder;
use super::machine_changes;
use super::machines::{Machines, Nodes};
use crate::config::{FullConfig, Placement, SETTINGS_OF_INIT};
use crate::program::terminal::program_name;

const RECOVERY: &str = "\
Recovery is on, so a client that reconnects misses no emit. It adds an argument to each event, and a
returning client keeps its id and rooms. Both can break ordinary code, also in JavaScript: check yours
with docs/guides/connection-state-recovery.md#checklist. Recovery does not work while you keep a Redis adapter.
To leave it out, add --no-recovery.";

const NO_RECOVERY: &str = "\
Recovery is off, so a client that reconnects gets a new socket, and misses the emits in between.";

const TURN_ON: &str = "To turn it on, check your code with docs/guides/connection-state-recovery.md#checklist, and add --recovery.";

const STANDBYS: &str = "\
One worker serves all clients. When it stops or fails, a standby restarts to load the current data, and takes over.
Each machine has its own files, so keep that data in an external database: docs/guides/stateful-and-single-process-apps.md.";

/// Returns paragraphs. `before` has the machines of the last run.
pub(super) fn describe(
    folder: &Folder,
    settings: &FullConfig,
    before: Option<&Machines>,
) -> String {
    let backend = folder.record.backend;
    let dir = folder.dir.display();
    let mut parts = vec![if folder.written.is_empty() {
        format!("Changed no file in {dir}.")
    } else {
        format!("Wrote into {dir}: {}", folder.written.join(", "))
    }];
    for name in folder.record.files.keys() {
        if folder.path(&format!("{name}.new")).exists() {
            parts.push(format!(
                "Kept {name}, because you have edited it. Merge the changes from {name}.new, \
                 delete that file, and run init again."
            ));
            parts.extend(merged_settings(folder).filter(|_| name == SETTINGS));
        }
    }
    if settings.recovery.is_some() {
        parts.push(RECOVERY.to_owned());
    } else if settings.base.namespaces.values().all(|it| it.recovery.is_none()) {
        // The user may just have added the flag, and then has to merge the new file.
        let is_proposed = folder.path(&format!("{SETTINGS}.new")).exists();
        parts.push(if is_proposed {
            NO_RECOVERY.to_owned()
        } else {
            [NO_RECOVERY, TURN_ON].join("\n")
        });
    }
    parts.extend(workers(folder, settings));
    parts.push(development(folder, settings));
    match &folder.record.machines {
        Some(machines) => {
            let deploy = script(folder, "deploy");
            let with_workers = before.filter(|_| backend.has_workers());
            let moving = with_workers.and_then(|it| app_machine::move_steps(it, machines, &deploy));
            let steps = before.and_then(|it| machine_changes::steps(&it.nodes, machines, &deploy));
            parts.extend(production(
                folder,
                machines,
                settings,
                steps.is_none() || moving.is_some(),
            ));
            let nodes = machines.nodes.with_first(machines.app_on);
            parts.push(moving.or(steps).unwrap_or_else(|| installation(folder, &nodes)));
            if before.is_some_and(|it| machines.nodes.split_by(&it.nodes).0.is_empty()) {
                parts.push(machine_changes::NO_SHARED_MACHINE.to_owned());
            }
        }
        None => parts.push("For production, add --nodes and --domain.".to_owned()),
    }
    parts.join("\n\n") + "\n"
}

/// Says what the workers of this set-up do not share.
fn workers(folder: &Folder, settings: &FullConfig) -> Option<String> {
    let has_standbys = settings.base.gateway.placement == Some(Placement::Single);
    match folder.record.machines.as_ref().and_then(|it| it.app_on) {
        _ if !folder.record.backend.has_workers() => None,
        Some(address) => Some(app_machine::describe(address, has_standbys)),
        None => has_standbys.then(|| STANDBYS.to_owned()),
    }
}

/// Offers the merged file, unless the user has edited the settings since it was written.
fn merged_settings(folder: &Folder) -> Option<String> {
    let expected = files::with_recovery(&folder.read(SETTINGS).ok()??)?;
    let from = shell_path(folder, MERGED_SETTINGS);
    let to = shell_path(folder, SETTINGS);
    let proposal = shell_path(folder, &format!("{SETTINGS}.new"));
    (folder.read(MERGED_SETTINGS).ok()?? == expected.as_bytes()).then(|| {
        format!(
            "{MERGED_SETTINGS} contains your settings and the new [recovery] section. To use \
             it:\n  mv {from} {to} && rm {proposal}"
        )
    })
}

fn development(folder: &Folder, settings: &FullConfig) -> String {
    let backend = folder.record.backend;
    let program = if backend == Backend::Rust { "cargo run --".to_owned() } else { program_name() };
    let flag = match backend {
        Backend::Http => " --no-workers",
        // A Rust program may enable tokens in its code, and then needs the secret of `dev`.
        Backend::Rust => "",
        _ if settings.auth.is_on() => "",
        _ => " --no-tokens",
    };
    let is_default = folder.path(SETTINGS) == Path::new(SETTINGS_OF_INIT);
    let trial = fs::read_to_string(super::last_trial()).ok();
    let mut text = match trial.filter(|_| is_default && backend.has_workers()) {
        Some(command) => format!("To try these settings:\n  {program} try {command}"),
        None => {
            let file = shell_word(&folder.path(SETTINGS).to_string_lossy());
            let config = if is_default { String::new() } else { format!(" --config {file}") };
            format!(
                "For development, this starts three nodes:\n  {program} dev{config} --nodes 3{flag}"
            )
        }
    };
    if backend == Backend::Node {
        text += "\nIf you installed Flotilla with npm, put npx before it.";
    }
    text
}

fn production(
    folder: &Folder,
    machines: &Machines,
    settings: &FullConfig,
    needs_app: bool,
) -> Vec<String> {
    let Machines { nodes, domain, .. } = machines;
    let backend = folder.record.backend;
    let dir = folder.dir.display();
    let mut parts = Vec::new();
    if folder.written.iter().any(|name| name == SECRETS) {
        parts.push(format!(
            "The secrets in {SECRETS} are new. Git ignores them, so keep a copy in a safe place. \
             A cluster\nthat is already running needs its existing secrets, which are in \
             /etc/flotilla.env on its machines."
        ));
    }
    if !settings.auth.is_on() && files::secret(folder, TOKEN_SECRET).is_ok_and(|it| it.is_some()) {
        parts.push(format!("Tokens are off, so remove {TOKEN_SECRET} from {SECRETS}."));
    }
    let missing = missing_files(folder, domain, settings, needs_app);
    if !missing.is_empty() {
        let row = |(name, what): &(&str, String)| format!("\n  {name:22}{what}");
        let rows: String = missing.iter().map(row).collect();
        parts.push(format!("For production, {dir} still lacks:{rows}"));
    }
    let addresses = nodes.list(" ", |it| it.to_string());
    let app_port = if backend.has_workers() { "3000, " } else { "" };
    let worker_port = if backend.has_workers() { "6001, " } else { "" };
    parts.push(format!(
        "Point {domain} at all machines. Let the firewall open only these TCP ports:\n  \
         443 to everybody\n  \
         8443 (HTTP API) to your backends\n  \
         22 (SSH) and 9090 (alerts) to you\n  \
         {app_port}3001, 4001, 5001, {worker_port}7001 to the machines themselves: {addresses}"
    ));
    parts
}

/// The command that runs a script of the folder.
fn script(folder: &Folder, name: &str) -> String {
    // Git for Windows loses the permission to execute a file.
    format!("bash {}", shell_path(folder, name))
}

fn shell_path(folder: &Folder, name: &str) -> String {
    // Git Bash needs slashes.
    let path = folder.path(name).to_string_lossy().replace(std::path::MAIN_SEPARATOR, "/");
    let prefix = if path.starts_with('-') { "./" } else { "" };
    format!("{prefix}{}", shell_word(&path))
}

fn installation(folder: &Folder, nodes: &Nodes) -> String {
    let copy = script(folder, "copy");
    let deploy = script(folder, "deploy");
    let addresses = nodes.list(" ", |it| it.to_string());
    format!(
        "This installs all machines, with the application in the generated directory. ssh must reach their \
         private addresses:\n  \
         for N in {addresses}; do {copy} $N && ssh root@$N bash flotilla/install || break; done\n\
         `{deploy}` runs such a loop for you.\n\
         Later, `{deploy} --keep-app` applies changed files, and keeps the running application.\n\
         For other tasks, see docs/operations/deploying-with-systemd.md#routine-tasks."
    )
}

/// Returns the name and the description of each.
fn missing_files(
    folder: &Folder,
    domain: &str,
    settings: &FullConfig,
    needs_app: bool,
) -> Vec<(&'static str, String)> {
    let names_in = |name: &str| -> Vec<String> {
        let entries = fs::read_dir(folder.path(name)).into_iter().flatten().flatten();
        entries.map(|entry| entry.file_name().to_string_lossy().into_owned()).collect()
    };
    let certificate = format!("the certificate of {domain}, followed by its issuers");
    let mut files = vec![("fullchain.pem", &*certificate), ("privkey.pem", "its private key")];
    files.extend_from_slice(match folder.record.backend {
        _ if !needs_app => &[],
        Backend::Node => &[
            ("app/", "your application, with @flotilla/socket.io in its package.json"),
            ("start", "its command, such as: exec node -r @flotilla/socket.io/register app.js"),
        ],
        Backend::Python => &[
            ("app/", "your application"),
            ("app/requirements.txt", "its packages, with flotilla_worker"),
            (
                "start",
                "its command, such as: exec python -m flotilla_socketio uvicorn main:app \
                 --host 0.0.0.0 --port 3000",
            ),
        ],
        Backend::Http => &[],
        Backend::Rust => &[("program", "your binary, built for the machines")],
    });
    files.retain(|(name, _)| !folder.path(name).is_file() && names_in(name).is_empty());
    if !names_in("").iter().any(|name| name.starts_with("flotilla_") && name.ends_with(".deb")) {
        files.insert(0, ("flotilla_*.deb", "Flotilla's package for Debian"));
    }
    let lacks_secret = files::secret(folder, TOKEN_SECRET).is_ok_and(|it| it.is_none());
    if files::needs_token_secret(settings) && lacks_secret {
        files.push((TOKEN_SECRET, " in secrets.env, with a value from `flotilla secret`"));
    }
    files.into_iter().map(|(name, what)| (name, what.to_owned())).collect()
}
