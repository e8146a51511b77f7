//! Lists and stops other processes on Linux and macOS.

use std::fs;
use std::os::unix::process::ExitStatusExt as _;
use std::path::Path;
use std::process::ExitStatus;

use rustix::process::{Pid, Signal, getpgid, getpgrp, getsid, kill_process};
use tokio::process::Command;

use super::{ProcessEntry, Stop};

/// What a shell appends to the name of a command to find its file.
pub(crate) const PROGRAM_SUFFIXES: &[&str] = &[""];

/// The interpreter in a virtual environment of Python.
pub(crate) const PYTHON_IN_VENV: &str = "bin/python";

/// Keeps the terminal's Ctrl-C from the process.
pub(crate) fn leave_process_group(command: &mut Command) {
    command.process_group(0);
}

/// The exit code that a shell would report.
pub(crate) fn shell_exit_code(status: ExitStatus) -> i32 {
    status.code().or_else(|| status.signal().map(|signal| 128 + signal)).unwrap_or(1)
}

pub(crate) fn stop_process(pid: u32, stop: Stop) {
    let signal = match stop {
        Stop::Interrupt => Signal::INT,
        Stop::Terminate => Signal::TERM,
        Stop::Kill => Signal::KILL,
    };
    // The process may have ended already.
    let _ = to_pid(pid).map(|pid| kill_process(pid, signal));
}

/// Whether a signal to the group of this process, such as Ctrl-C, also goes to `pid`.
pub(crate) fn is_in_own_group(pid: u32) -> bool {
    to_pid(pid).is_some_and(|pid| getpgid(Some(pid)).is_ok_and(|group| group == getpgrp()))
}

/// Whether the process ignores SIGINT, as the background jobs of a shell script do. Only Linux
/// reports this, so it is false on macOS.
pub(crate) fn ignores_interrupt(pid: u32) -> bool {
    const SIGINT_BIT: u64 = 0b10;
    let bytes = fs::read(format!("/proc/{pid}/status")).unwrap_or_default();
    let status = String::from_utf8_lossy(&bytes);
    let mask = status.lines().find_map(|line| line.strip_prefix("SigIgn:")).unwrap_or_default();
    u64::from_str_radix(mask.trim(), 16).is_ok_and(|ignored| ignored & SIGINT_BIT != 0)
}

/// Lists the running processes. `mark` has no spaces.
pub(crate) fn list_processes(mark: &str) -> Vec<ProcessEntry> {
    if !cfg!(target_os = "linux") {
        return list_with_ps(mark);
    }
    let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
    let pids = entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok());
    let own_session = read_stat(std::process::id()).map(|it| it.session);
    let read = |pid| {
        let Stat { title, parent, session } = read_stat(pid)?;
        let variables = fs::read(format!("/proc/{pid}/environ")).unwrap_or_default();
        Some(ProcessEntry {
            pid,
            parent,
            program: file_name(&fs::read_link(format!("/proc/{pid}/exe")).unwrap_or_default()),
            title,
            has_mark: String::from_utf8_lossy(&variables).contains(mark),
            is_detached: Some(session) != own_session,
        })
    };
    pids.filter_map(read).collect()
}

struct Stat {
    title: String,
    parent: u32,
    session: u32,
}

/// `None` if the process has ended, also for a zombie.
fn read_stat(pid: u32) -> Option<Stat> {
    let bytes = fs::read(format!("/proc/{pid}/stat")).ok()?;
    let text = String::from_utf8_lossy(&bytes);
    // The title is in brackets, and may contain any character.
    let (title, fields) = text.split_once('(')?.1.rsplit_once(") ")?;
    let fields = Vec::from_iter(fields.split(' '));
    let [state, parent, _, session, ..] = fields[..] else { return None };
    let parent = parent.parse().ok()?;
    let session = session.parse().ok()?;
    (state != "Z").then(|| Stat { title: title.to_owned(), parent, session })
}

/// With `-E`, the `ps` of macOS appends the environment to the command.
fn list_with_ps(mark: &str) -> Vec<ProcessEntry> {
    let mut ps = std::process::Command::new("/bin/ps");
    let output = ps.args(["-AEww", "-o", "pid=,ppid=,state=,command="]).output();
    let output = output.map(|it| it.stdout).unwrap_or_default();
    let read = |line: &str| {
        let mut words = line.split_whitespace();
        let pid = words.next()?.parse().ok()?;
        let parent = words.next()?.parse().ok()?;
        words.next().filter(|state| !state.starts_with('Z'))?;
        let title = file_name(Path::new(words.next()?));
        Some(ProcessEntry {
            pid,
            parent,
            program: title.clone(),
            title,
            has_mark: words.any(|word| word.contains(mark)),
            is_detached: getsid(Some(to_pid(pid)?)) != getsid(None),
        })
    };
    String::from_utf8_lossy(&output).lines().filter_map(read).collect()
}

fn to_pid(pid: u32) -> Option<Pid> {
    Pid::from_raw(pid.try_into().ok()?)
}

fn file_name(path: &Path) -> String {
    path.file_name().unwrap_or_default().to_string_lossy().into_owned()
}
