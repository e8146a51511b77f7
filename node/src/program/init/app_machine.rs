//! The flag `--app-on`, which runs the application as one process on one machine.
//!
//! `templates/one-process.sh` has the steps on the machines.

use std::net::IpAddr;
use std::str::FromStr;

use super::folder::Folder;
use super::machines::{Machines, Nodes};
use super::{Backend, InitFlags};
use crate::program::terminal::Failure;

const DATA: &str = "/var/lib/flotilla-app";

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
                "do not deploy yet: your edited {} lacks the line {line}. Take over the changes \
                 from {name}.new, or delete {name}, and run init again",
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
         Let it keep its data in {DATA}, and back that folder up."
    );
    if has_standbys {
        text += "\nOnce it runs there, remove `placement` from settings.toml, run init, and deploy \
                 again.\nThat setting is for standbys, and lets clients wait longer after a crash.";
    }
    text
}

/// The steps before a deployment that changes the application's machines.
pub(super) fn move_steps(before: &Machines, after: Option<IpAddr>) -> Option<String> {
    let copy = |from: &str, to| {
        format!(
            "ssh root@{from} tar -c -C {DATA}/ . | \
             ssh root@{to} 'mkdir -p {DATA} && tar -x -C {DATA}/'"
        )
    };
    match (before.app_on, after) {
        (Some(from), Some(to)) if from != to => Some(format!(
            "The application moves from {from} to {to}. If it runs already, stop it, and copy its \
             data:\n  ssh root@{from} systemctl disable --now flotilla-app\n  {}\n\
             If {from} is dead, restore your backup instead, and keep that machine switched off.",
            copy(&from.to_string(), to)
        )),
        (None, Some(to)) => Some(format!(
            "If the application runs already, each machine has its own {DATA}. Stop it on all:\n  \
             for N in {}; do ssh root@$N systemctl stop flotilla-app; done\n\
             If another machine than {to} has the current data, copy it from that machine:\n  {}",
            before.nodes.list(" ", |it| it.to_string()),
            copy("ADDRESS", to)
        )),
        (Some(from), None) => Some(format!(
            "The application will run on each machine, but only {from} has its data in {DATA}.\n\
             First move that data to a shared database or store."
        )),
        _ => None,
    }
}
