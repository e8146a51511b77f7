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
use crate::util::system::{self, ProcessEntry, Stop};

/// The flag of `try` that runs [`guard`].
pub(super) const GUARD_FLAG: &str = "flotilla-guard";

const MARK_VARIABLE: &str = "FLOTILLA_TRY";

/// How long processes may take to stop. A worker's handlers alone get 5 s by default.
pub(super) const STOP_TIMEOUT: Duration = Duration::from_secs(10);

pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// A detached process belongs to the application only if it runs one of these. So a browser or an
/// editor that the application has opened stays open.
const RUNTIMES: [&str; 5] = ["node", "python", "bun", "deno", "pm2"];

#[derive(Clone)]
pub(super) struct ProcessTree {
    mark: String,
    /// Whether marked processes still join the tree.
    is_open: bool,
    /// Processes that belong to the tree even without the mark.
    known: BTreeSet<u32>,
    /// Processes that [`Self::terminate_orphans`] has signalled.
    terminated: BTreeSet<u32>,
}

impl ProcessTree {
    fn new(id: &str, root: Option<u32>) -> Self {
        // It differs from the guard's argument, which macOS lists together with the environment.
        let mark = format!("trial-{id}");
        Self { mark, is_open: true, known: root.into_iter().collect(), terminated: BTreeSet::new() }
    }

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
        let mut tree = Self::new(&id, None);
        command.env(MARK_VARIABLE, &tree.mark);
        let root = tokio::process::Command::from(command).spawn()?;
        let pid = root.id().expect("nothing has waited for the process");
        // Without the id, the guard still finds the marked processes.
        let _ = pipe.as_mut().map(|pipe| write!(pipe, "{pid}"));
        tree.known.insert(pid);
        Ok((tree, root, pipe))
    }

    /// Returns the running processes of the tree. Remembers them, because their parents may exit.
    pub(super) fn update(&mut self) -> &BTreeSet<u32> {
        self.known = self.select(&system::list_processes(&self.mark));
        &self.known
    }

    /// Whether a worker's process belongs to the tree. `None` if no runtime has this id, as when the
    /// number comes from a name such as `chat-1`, or from a container.
    pub(super) fn contains_worker(&self, pid: u32) -> Option<bool> {
        let all = system::list_processes(&self.mark);
        let is_running = all.iter().any(|it| it.pid == pid && is_runtime(it));
        is_running.then(|| self.select(&all).contains(&pid))
    }

    /// Afterwards, only descendants join the tree. A supervisor outside it, such as an older daemon
    /// of pm2, would otherwise replace each stopped process for ever.
    pub(super) fn send(&mut self, stop: Stop) {
        let all = system::list_processes(&self.mark);
        self.known = self.select(&all);
        self.is_open = false;
        for process in all.iter().filter(|it| self.known.contains(&it.pid)) {
            send_to(process, stop);
        }
    }

    /// Sends one SIGTERM to each process that has missed the first signal and has lost its parent.
    /// A parent that still runs may need its children for its own shutdown. Closes the tree, as
    /// [`Self::send`] does.
    pub(super) fn terminate_orphans(&mut self, has_missed_signal: impl Fn(u32) -> bool) {
        let all = system::list_processes(&self.mark);
        self.known = self.select(&all);
        self.is_open = false;
        for process in &all {
            let is_orphan =
                self.known.contains(&process.pid) && !self.known.contains(&process.parent);
            if is_orphan && has_missed_signal(process.pid) && self.terminated.insert(process.pid) {
                send_to(process, Stop::Terminate);
            }
        }
    }

    /// Selects the marked and the known processes, and their descendants.
    fn select(&self, all: &[ProcessEntry]) -> BTreeSet<u32> {
        let is_known = |it: &ProcessEntry| self.known.contains(&it.pid);
        let roots = all.iter().filter(|it| (it.has_mark && self.is_open) || is_known(it));
        let mut found = BTreeSet::from_iter(roots.map(|it| it.pid));
        while let Some(child) =
            all.iter().find(|it| found.contains(&it.parent) && !found.contains(&it.pid))
        {
            found.insert(child.pid);
        }
        let belongs = |it: &&ProcessEntry| !it.is_detached || is_known(it) || is_runtime(it);
        all.iter().filter(|it| found.contains(&it.pid)).filter(belongs).map(|it| it.pid).collect()
    }
}

fn send_to(process: &ProcessEntry, stop: Stop) {
    // At any other signal, a new daemon of pm2 would overwrite the list of `pm2 save`.
    let is_pm2 = process.is_detached && process.title.starts_with("PM2");
    system::stop_process(process.pid, if is_pm2 { Stop::Kill } else { stop });
}

fn is_runtime(process: &ProcessEntry) -> bool {
    let program = process.program.to_lowercase();
    RUNTIMES.iter().any(|it| program.starts_with(it))
}

/// Stops the tree when standard input ends, so also after `try` was killed or has lost its terminal.
/// The input has the id of the root process.
pub(super) fn guard(id: &str) {
    let root = io::read_to_string(io::stdin()).ok().and_then(|it| it.parse().ok());
    let mut tree = ProcessTree::new(id, root);
    if system::list_processes(&tree.mark).is_empty() {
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tree_has_orphans_and_detached_servers_but_no_detached_browser() {
        let entry = |pid, parent, program: &str, has_mark, is_detached| ProcessEntry {
            pid,
            parent,
            program: program.to_owned(),
            title: String::new(),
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
        assert_eq!(ProcessTree::new("1", Some(10)).select(&all), [10, 11, 12, 20, 30].into());
    }
}
