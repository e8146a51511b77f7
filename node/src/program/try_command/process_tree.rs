//! Finds and stops the processes that an application has started.
//!
//! They share the process group of `try`, so that they keep the terminal. A variable in their
//! environment marks them instead, also after their parent has exited.

use std::collections::BTreeSet;
use std::io::{self, Write as _};
use std::process::{ChildStdin, Command, Stdio};
use std::time::Duration;

use tokio::time::Instant;

use crate::program::terminal::random_digits;
use crate::system::{self, ProcessEntry, Stop};

/// The flag of `try` that runs [`guard`].
pub(super) const GUARD_FLAG: &str = "flotilla-guard";

const MARK: &str = "FLOTILLA_TRY";

/// How long processes may take to stop. A worker's handlers alone get 5 s by default.
pub(super) const STOP_TIMEOUT: Duration = Duration::from_secs(10);

pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// A detached process belongs to the application only if it runs one of these. So a browser or an
/// editor that the application has opened stays open.
const RUNTIMES: [&str; 5] = ["node", "python", "bun", "deno", "pm2"];

#[derive(Clone)]
pub(super) struct ProcessTree {
    id: String,
    /// Processes that belong to the tree even without the mark.
    known: BTreeSet<u32>,
}

impl ProcessTree {
    /// Starts `command` as the root of a tree. A guard stops the tree when the returned pipe closes.
    pub(super) fn spawn(
        mut command: Command,
    ) -> io::Result<(Self, tokio::process::Child, Option<ChildStdin>)> {
        let id = random_digits()[..16].to_owned();
        let mut guard = tokio::process::Command::new(std::env::current_exe()?);
        guard.args([super::NAME, &format!("--{GUARD_FLAG}"), &id]);
        guard.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::null());
        system::leave_process_group(&mut guard);
        let mut pipe = guard.into_std().spawn()?.stdin;
        command.env(MARK, &id);
        let root = tokio::process::Command::from(command).spawn()?;
        let pid = root.id().expect("nothing has waited for the process");
        // Without the id, the guard still finds the marked processes.
        let _ = pipe.as_mut().map(|pipe| write!(pipe, "{pid}"));
        Ok((Self { id, known: [pid].into() }, root, pipe))
    }

    /// The running processes of the tree.
    pub(super) fn members(&self) -> BTreeSet<u32> {
        select_members(&self.list(), &self.known)
    }

    /// Like [`members`](Self::members), and remembers them, because their parents may exit.
    pub(super) fn update(&mut self) -> &BTreeSet<u32> {
        self.known = self.members();
        &self.known
    }

    /// Whether this process runs on this machine, outside the tree.
    pub(super) fn is_stranger(&self, pid: u32) -> bool {
        let all = self.list();
        all.iter().any(|it| it.pid == pid) && !select_members(&all, &self.known).contains(&pid)
    }

    pub(super) fn send(&mut self, stop: Stop) {
        self.update().iter().for_each(|pid| system::stop_process(*pid, stop));
    }

    fn list(&self) -> Vec<ProcessEntry> {
        system::list_processes(&format!("{MARK}={}", self.id))
    }
}

/// Stops the tree when standard input ends, so also after `try` was killed or has lost its terminal.
/// The input has the id of the root process.
pub(super) fn guard(id: &str) {
    let root = io::read_to_string(io::stdin()).ok().and_then(|it| it.parse().ok());
    let mut tree = ProcessTree { id: id.to_owned(), known: root.into_iter().collect() };
    if tree.list().is_empty() {
        // This system lists no processes.
        return root.into_iter().for_each(|pid| system::stop_process(pid, Stop::Kill));
    }
    tree.send(Stop::Terminate);
    let deadline = Instant::now() + STOP_TIMEOUT;
    while !tree.update().is_empty() && Instant::now() < deadline {
        std::thread::sleep(POLL_INTERVAL);
    }
    tree.send(Stop::Kill);
}

/// Selects the marked and the known processes, and their descendants.
fn select_members(all: &[ProcessEntry], known: &BTreeSet<u32>) -> BTreeSet<u32> {
    let roots = all.iter().filter(|it| it.has_mark || known.contains(&it.pid));
    let mut found = BTreeSet::from_iter(roots.map(|it| it.pid));
    while let Some(child) =
        all.iter().find(|it| found.contains(&it.parent) && !found.contains(&it.pid))
    {
        found.insert(child.pid);
    }
    let is_runtime = |program: &str| RUNTIMES.iter().any(|it| program.starts_with(it));
    let belongs = |it: &&ProcessEntry| {
        !it.is_detached || known.contains(&it.pid) || is_runtime(&it.program.to_lowercase())
    };
    all.iter().filter(|it| found.contains(&it.pid)).filter(belongs).map(|it| it.pid).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tree_has_orphans_and_detached_servers_but_no_detached_browser() {
        let entry = |pid, parent, program: &str, has_mark, is_detached| ProcessEntry {
            pid,
            parent,
            program: program.to_owned(),
            has_mark,
            is_detached,
        };
        let all = [
            entry(2, 1, "node", false, false),
            entry(12, 11, "esbuild", false, false),
            entry(11, 10, "sh", false, false),
            entry(10, 3, "env", false, false),
            entry(20, 1, "sleep", true, false),
            entry(30, 1, "python3.13", true, true),
            entry(40, 10, "firefox", true, true),
        ];
        assert_eq!(select_members(&all, &[10].into()), [10, 11, 12, 20, 30].into());
    }
}
