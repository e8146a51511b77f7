//! The flag `--app-on`, which runs the application as one process on one machine.
//!
//! `templates/one-process.sh` has the steps on the machines.

use std::net::IpAddr;
use std::str::FromStr;

use super::app_folders::DATA;
use super::folder::Folder;
use super::machines::{Machines, Nodes};
use super::{Backend, InitFlags};
use crate::program::terminal::Failure;

pub(super) const CHOICES: &str = "\
say how your application runs, with one of these flags:
  --app-on all      it already runs in several processes, as with Redis
  --app-on ADDRESS  it must run as a single process, because it keeps data in files or has timers that write or send
  --shared-state    it keeps state in one process's memory, and any persistent data in an external database. Standbys provide failover";

#[derive(Clone, Copy)]
pub(super) enum AppOn {
    All,
    One(IpAddr),
}

impl FromStr for AppOn {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        match text.trim().parse::<IpAddr>() {
            Ok(address) => Ok(Self::One(address.to_canonical())),
            Err(_) if text == "all" => Ok(Self::All),
            Err(_) => Err("expected one IP address of --nodes, such as 10.0.0.1, or `all`"),
        }
    }
}

/// Returns the application's machine. Without the flag, that is the one of the last run.
pub(super) fn choose(
    flags: &InitFlags,
    backend: Backend,
    nodes: &Nodes,
    last: Option<&Machines>,
) -> Result<Option<IpAddr>, String> {
    let list = nodes.list(", ", |it| it.to_string());
    match (flags.app_on, last.and_then(|it| it.app_on)) {
        (Some(AppOn::One(_)), _) if !backend.has_workers() => {
            Err("--app-on is for workers in Node.js or Python; leave it out".to_owned())
        }
        (Some(AppOn::One(address)), _) if nodes.contains(address) => Ok(Some(address)),
        (Some(AppOn::One(address)), _) => {
            Err(format!("{address} is not among the machines; give --app-on one of {list}"))
        }
        (Some(AppOn::All), _) | (None, None) => Ok(None),
        (None, Some(_)) if !backend.has_workers() => Ok(None),
        (None, Some(address)) if flags.shared_state => Err(format!(
            "the application runs only on {address}, so it has no standbys; first run init with \
             --app-on all"
        )),
        (None, Some(address)) if nodes.contains(address) => Ok(Some(address)),
        (None, Some(address)) => Err(format!(
            "the application runs on {address}, which --nodes leaves out; add --app-on with one \
             of {list}"
        )),
    }
}

/// Fails while an edited script would run the application on other machines, so that
/// `init && deploy` stops.
pub(super) fn check_edited_files(folder: &Folder) -> Result<(), Failure> {
    let Some(address) = folder.record.machines.as_ref().and_then(|it| it.app_on) else {
        return Ok(());
    };
    let line = format!("app_on='{address}'");
    for name in ["install", "deploy"] {
        let text = folder.read(name)?.unwrap_or_default();
        if !String::from_utf8_lossy(&text).lines().any(|it| it.starts_with(&line)) {
            let path = folder.path(name);
            return Err(format!(
                "do not deploy yet: your edited {} lacks the line {line}. Merge the changes from \
                 {name}.new, or delete {name}, and run init again",
                path.display()
            )
            .into());
        }
    }
    Ok(())
}

pub(super) fn describe(address: IpAddr, has_standbys: bool) -> String {
    let mut text = format!(
        "The application runs as one process on {address}, and has no failover.\n\
         The --data and --scratch directories are kept in {DATA}. Back up that directory."
    );
    if has_standbys {
        text += "\nOnce it runs there, remove `placement` from settings.toml, run init, and deploy \
             again.\nThat setting is for standbys, and makes clients wait longer after a crash.";
    }
    text
}

/// The steps that take a running application to its new machines. `deploy` runs that script.
pub(super) fn move_steps(before: &Machines, after: &Machines, deploy: &str) -> Option<String> {
    let steps = match (before.app_on, after.app_on) {
        (from, to) if from == to => return None,
        _ if !before.nodes.has_same_addresses(&after.nodes) => {
            return Some(format!(
                "Both --nodes and --app-on have changed. If the cluster is already running, do not \
                 deploy. Run init with\nthe previous values, and make one change at a time: add \
                 machines, move the application, remove machines.\n\
                 If it is not running yet, add your application, and run `{deploy}`."
            ));
        }
        (Some(from), Some(to)) => {
            let others = after.nodes.without(from);
            format!(
                "The application moves from {from} to {to}. Stop it, copy its data, and deploy \
                 it:\n  ssh root@{from} systemctl disable --now flotilla-app\n  {}\n  \
                 {deploy} --force\n\
                 If that fails on {to}, go back with `ssh root@{from} systemctl enable --now \
                 flotilla-app`.\n\
                 If {from} is dead, keep it switched off, restore your backup on {to}, and run \
                 `{deploy} {others} --force`.",
                copy_command(&from.to_string(), to)
            )
        }
        // All machines stop at once, because a standby would take over.
        (None, Some(to)) => format!(
            "So far, each machine has its own {DATA}. Stop the application on all machines:\n  \
             for N in {}; do ssh -n root@$N systemctl disable --now flotilla-app & done; wait\n\
             If a machine other than {to} has the current data, copy it from there:\n  {}\n\
             Then deploy the application:\n  {deploy} --force",
            before.nodes.list(" ", |it| it.to_string()),
            copy_command("ADDRESS", to)
        ),
        (_, None) => format!(
            "The application will run on each machine, but only one has its data in {DATA}.\n\
             Move that data to a shared database or store, and then deploy the application:\n  \
             {deploy} --force"
        ),
    };
    Some(format!("If the cluster is not running yet, just run `{deploy}`. Otherwise:\n{steps}"))
}

/// Sets older data aside. SQLite would apply an old journal to the copied database.
fn copy_command(from: &str, to: IpAddr) -> String {
    format!(
        "ssh root@{from} tar -c -C {DATA}/ . | ssh root@{to} \
         'D={DATA}; mkdir -p $D && mv -T --backup=numbered $D $D.old && mkdir $D && tar -x -C $D'"
    )
}
