//! The items of `unix_processes.rs` for Windows. That file documents them.

use std::process::{ExitStatus, Stdio};

use tokio::process::Command;

use super::{ProcessEntry, Stop};

pub(crate) const PROGRAM_SUFFIXES: &[&str] = &[".exe", ".cmd", ".bat", ""];

pub(crate) const PYTHON_IN_VENV: &str = r"Scripts\python.exe";

const CREATE_NEW_PROCESS_GROUP: u32 = 0x200;

pub(crate) fn leave_process_group(command: &mut Command) {
    command.creation_flags(CREATE_NEW_PROCESS_GROUP);
}

pub(crate) fn shell_exit_code(status: ExitStatus) -> i32 {
    status.code().unwrap_or(1)
}

/// Only the console can interrupt a process. Otherwise this kills it, with its descendants.
pub(crate) fn stop_process(pid: u32, stop: Stop) {
    if stop != Stop::Interrupt {
        let mut taskkill = std::process::Command::new("taskkill");
        taskkill.args(["/F", "/T", "/PID", &pid.to_string()]);
        // The process may have ended already.
        let _ = taskkill.stdout(Stdio::null()).stderr(Stdio::null()).status();
    }
}

pub(crate) fn is_in_own_group(_pid: u32) -> bool {
    true
}

pub(crate) fn ignores_interrupt(_pid: u32) -> bool {
    false
}

/// Rust's standard library does not offer this.
pub(crate) fn list_processes(_mark: &str) -> Vec<ProcessEntry> {
    Vec::new()
}
