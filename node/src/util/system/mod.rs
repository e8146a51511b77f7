//! Holds the code that differs between operating systems.
//!
//! `unix.rs` and `windows.rs` offer the same items, and so do `unix_processes.rs` and
//! `windows_processes.rs`. `linux.rs` has the features that other systems lack.

mod linux;
#[cfg(unix)]
mod unix;
#[cfg(unix)]
mod unix_processes;
#[cfg(windows)]
mod windows;
#[cfg(windows)]
mod windows_processes;

pub(crate) use linux::{cork, listening_ports, machine_boot, reserve_port, set_batch_policy};
#[cfg(unix)]
pub(crate) use unix::*;
#[cfg(unix)]
pub(crate) use unix_processes::*;
#[cfg(windows)]
pub(crate) use windows::*;
#[cfg(windows)]
pub(crate) use windows_processes::*;

/// A signal that stops a process: SIGINT, SIGTERM or SIGKILL.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Stop {
    Interrupt,
    Terminate,
    Kill,
}

/// A running process of this machine.
#[derive(Debug)]
pub(crate) struct ProcessEntry {
    pub(crate) pid: u32,
    pub(crate) parent: u32,
    /// The name of its executable file.
    pub(crate) program: String,
    /// The start of the name that the process has given itself.
    pub(crate) title: String,
    /// Whether its environment contains the string that the caller looks for.
    pub(crate) has_mark: bool,
    /// Whether it is in another session than this process, as a daemon is.
    pub(crate) is_detached: bool,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct DiskSpace {
    /// Without the space that is reserved for root.
    pub(crate) free_bytes: u64,
    pub(crate) size_bytes: u64,
}

/// Whether `text` contains the system's error for a full disk. openraft keeps only such texts.
pub(crate) fn names_full_disk(text: &str) -> bool {
    let message = |code| std::io::Error::from_raw_os_error(code).to_string();
    FULL_DISK_ERRORS.into_iter().any(|code| text.contains(&message(code)))
}

#[cfg(test)]
mod tests {
    use std::fs::{self, File};
    use std::io::Write as _;

    use super::*;

    #[test]
    fn access_at_an_offset_keeps_the_position_of_the_file() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("file");
        let mut file = File::create_new(&path).unwrap();
        file.write_all(b"a").unwrap();
        write_all_at(&file, b"1234", 1).unwrap();
        file.write_all(b"b").unwrap();
        let mut read = [0; 2];
        read_exact_at(&file, &mut read, 3).unwrap();
        assert_eq!(&read, b"34");
        read_exact_at(&file, &mut read, 4).unwrap_err();
        file.write_all(b"c").unwrap();
        sync_file(&path).unwrap();
        sync_directory(directory.path()).unwrap();
        assert_eq!(fs::read(path).unwrap(), b"abc34");
    }
}
