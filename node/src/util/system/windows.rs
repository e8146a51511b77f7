//! The items of `unix.rs` for Windows. That file documents them.
//!
//! Files have no mode here, and inherit the permissions of their folder. Open files have no limit,
//! so they are not counted.

use std::fs::{self, File, Metadata};
use std::io::{self, Read as _, Seek as _, SeekFrom, Write as _};
use std::os::windows::fs::MetadataExt as _;
use std::path::Path;

use tokio::net::{TcpSocket, TcpStream};
use tokio::signal::windows::{CtrlBreak, CtrlC, CtrlClose, ctrl_break, ctrl_c, ctrl_close};

use super::{DiskSpace, Stop};

pub(crate) const RENAMES_OPEN_DIRECTORIES: bool = false;

pub(crate) const KILL_COMMAND: &str = "taskkill /F /PID";

/// `ERROR_DISK_FULL` and `ERROR_HANDLE_DISK_FULL`.
pub(super) const FULL_DISK_ERRORS: [i32; 2] = [112, 39];

pub(crate) fn unread_bytes(socket: &socket2::Socket) -> usize {
    let mut byte = [std::mem::MaybeUninit::uninit()];
    match socket.set_nonblocking(true).and_then(|()| socket.peek(&mut byte)) {
        Ok(1..) => socket.recv_buffer_size().unwrap_or(1),
        _ => 0,
    }
}

/// For PowerShell.
pub(crate) fn export_command(name: &str, value: &str) -> String {
    format!("$env:{name}=\"{value}\"")
}

pub(crate) fn command_with(name: &str, value: &str, command: &str) -> String {
    format!("{}; {command}", export_command(name, value))
}

pub(crate) fn read_exact_at(file: &File, bytes: &mut [u8], offset: u64) -> io::Result<()> {
    at_offset(file, offset, |mut file| file.read_exact(bytes))
}

pub(crate) fn write_all_at(file: &File, bytes: &[u8], offset: u64) -> io::Result<()> {
    at_offset(file, offset, |mut file| file.write_all(bytes))
}

/// Restores the position after `access`. Even `seek_write` moves it, and the log would then append
/// its next record in the wrong place. No other thread may use the file meanwhile.
fn at_offset(
    mut file: &File,
    offset: u64,
    access: impl FnOnce(&File) -> io::Result<()>,
) -> io::Result<()> {
    let position = file.stream_position()?;
    file.seek(SeekFrom::Start(offset))?;
    let accessed = access(file);
    file.seek(SeekFrom::Start(position))?;
    accessed
}

/// Windows syncs only a file that is open for writing.
pub(crate) fn sync_file(path: &Path) -> io::Result<()> {
    File::options().write(true).open(path)?.sync_all()
}

/// Windows documents no sync for a directory. So a power cut can lose the newest names.
pub(crate) fn sync_directory(_path: &Path) -> io::Result<()> {
    Ok(())
}

/// Rust's standard library does not offer this.
pub(crate) fn disk_space(_path: &Path) -> io::Result<DiskSpace> {
    Err(io::ErrorKind::Unsupported.into())
}

pub(crate) fn create_file(path: &Path, _mode: u32) -> io::Result<File> {
    File::create_new(path)
}

pub(crate) fn create_directory(path: &Path, _mode: u32) -> io::Result<()> {
    fs::create_dir_all(path)
}

pub(crate) fn make_private(_path: &Path) -> io::Result<()> {
    Ok(())
}

/// Stable Rust does not offer the index of a file.
pub(crate) fn file_id(metadata: &Metadata) -> u64 {
    metadata.creation_time()
}

#[cfg(test)]
pub(crate) fn unwritable_file() -> (File, io::ErrorKind) {
    (File::open(std::env::current_exe().unwrap()).unwrap(), io::ErrorKind::PermissionDenied)
}

pub(crate) fn open_file_limit() -> Option<u64> {
    None
}

pub(crate) fn raise_open_file_limit() -> io::Result<()> {
    Ok(())
}

pub(crate) fn files_before(_stream: &TcpStream) -> u64 {
    0
}

pub(crate) fn files_before_next() -> io::Result<u64> {
    Ok(0)
}

/// Windows allows this by default. Its `SO_REUSEADDR` would let two nodes listen on one port.
pub(crate) fn allow_rebinding(_socket: &TcpSocket) -> io::Result<()> {
    Ok(())
}

/// Receives Ctrl-C, Ctrl-Break, and the closing of the console.
pub(crate) struct StopSignals {
    ctrl_c: CtrlC,
    ctrl_break: CtrlBreak,
    close: CtrlClose,
}

impl StopSignals {
    pub(crate) fn new() -> io::Result<Self> {
        Ok(Self { ctrl_c: ctrl_c()?, ctrl_break: ctrl_break()?, close: ctrl_close()? })
    }

    pub(crate) async fn recv(&mut self) -> Stop {
        tokio::select! {
            _ = self.ctrl_c.recv() => Stop::Interrupt,
            _ = self.ctrl_break.recv() => Stop::Interrupt,
            _ = self.close.recv() => Stop::Terminate,
        }
    }
}

/// Windows has no signal for a reload.
pub(crate) struct Hangups;

impl Hangups {
    pub(crate) fn new() -> io::Result<Self> {
        Ok(Self)
    }

    pub(crate) async fn recv(&mut self) -> Option<()> {
        None
    }
}
