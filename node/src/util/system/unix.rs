//! Files, sockets, signals and shell commands on Linux and macOS.

use std::fs::{self, DirBuilder, File, Metadata, Permissions};
use std::io;
use std::os::fd::{AsFd as _, AsRawFd as _};
use std::os::unix::fs::{
    DirBuilderExt as _, FileExt as _, MetadataExt as _, OpenOptionsExt as _, PermissionsExt as _,
};
use std::path::Path;

use rustix::io::Errno;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use tokio::net::{TcpSocket, TcpStream};
use tokio::signal::unix::{Signal, SignalKind, signal};

use super::{DiskSpace, Stop};

/// Whether a directory can be renamed while a file in it is open.
pub(crate) const RENAMES_OPEN_DIRECTORIES: bool = true;

/// The shell command that kills a process, without the process id.
pub(crate) const KILL_COMMAND: &str = "kill -9";

/// The codes of the errors for a full disk and an exhausted quota.
pub(super) const FULL_DISK_ERRORS: [i32; 2] =
    [Errno::NOSPC.raw_os_error(), Errno::DQUOT.raw_os_error()];

/// `OPEN_MAX` of macOS.
const MACOS_OPEN_FILES: u64 = 10_240;

/// An upper bound of the bytes that a socket has received and nobody has read. 0 if there are none,
/// or if the socket has failed.
pub(crate) fn unread_bytes(socket: &socket2::Socket) -> usize {
    rustix::io::ioctl_fionread(socket).map_or(0, |bytes| bytes as usize)
}

/// The shell command that sets an environment variable. `value` must need no quotes.
pub(crate) fn export_command(name: &str, value: &str) -> String {
    format!("export {name}={value}")
}

/// The shell command that runs `command` with an environment variable.
pub(crate) fn command_with(name: &str, value: &str, command: &str) -> String {
    format!("{name}=\"{value}\" {command}")
}

/// Keeps the position of the file.
pub(crate) fn read_exact_at(file: &File, bytes: &mut [u8], offset: u64) -> io::Result<()> {
    file.read_exact_at(bytes, offset)
}

/// Keeps the position of the file, also after a failure.
pub(crate) fn write_all_at(file: &File, bytes: &[u8], offset: u64) -> io::Result<()> {
    file.write_all_at(bytes, offset)
}

pub(crate) fn sync_file(path: &Path) -> io::Result<()> {
    File::open(path)?.sync_all()
}

/// Makes the names of new and renamed files durable.
pub(crate) fn sync_directory(path: &Path) -> io::Result<()> {
    File::open(path)?.sync_all()
}

/// The space of the file system that holds `path`. This blocks while the disk hangs.
pub(crate) fn disk_space(path: &Path) -> io::Result<DiskSpace> {
    let disk = rustix::fs::statvfs(path)?;
    Ok(DiskSpace {
        free_bytes: disk.f_bavail.saturating_mul(disk.f_frsize),
        size_bytes: disk.f_blocks.saturating_mul(disk.f_frsize),
    })
}

/// Fails if the file exists.
pub(crate) fn create_file(path: &Path, mode: u32) -> io::Result<File> {
    File::options().write(true).create_new(true).mode(mode).open(path)
}

/// An existing directory keeps its mode.
pub(crate) fn create_directory(path: &Path, mode: u32) -> io::Result<()> {
    DirBuilder::new().recursive(true).mode(mode).create(path)
}

/// Takes all permissions from the group and from other users.
pub(crate) fn make_private(path: &Path) -> io::Result<()> {
    let mode = fs::metadata(path)?.permissions().mode();
    fs::set_permissions(path, Permissions::from_mode(mode & !0o077))
}

/// Distinguishes a file from another one that has replaced it.
pub(crate) fn file_id(metadata: &Metadata) -> u64 {
    metadata.ino()
}

/// Returns a file that refuses each write, and the kind of that error.
#[cfg(test)]
pub(crate) fn unwritable_file() -> (File, io::ErrorKind) {
    (File::options().write(true).open("/dev/full").unwrap(), io::ErrorKind::StorageFull)
}

/// `None` if the number is unlimited.
pub(crate) fn open_file_limit() -> Option<u64> {
    getrlimit(Resource::Nofile).current
}

/// Raises the soft limit to the hard limit.
pub(crate) fn raise_open_file_limit() -> io::Result<()> {
    let Rlimit { current, maximum } = getrlimit(Resource::Nofile);
    let set = |current| setrlimit(Resource::Nofile, Rlimit { current, maximum });
    match set(maximum) {
        // macOS reports no hard limit, but can refuse an unlimited soft limit.
        Err(_) if cfg!(target_os = "macos") => Ok(set(current.max(Some(MACOS_OPEN_FILES)))?),
        raised => Ok(raised?),
    }
}

/// At least this many files were open before `stream`, because the system assigns the lowest free
/// descriptor.
pub(crate) fn files_before(stream: &TcpStream) -> u64 {
    stream.as_raw_fd().unsigned_abs().into()
}

/// Like [`files_before`], for the next stream. Fails if no descriptor is free.
pub(crate) fn files_before_next() -> io::Result<u64> {
    let file = io::stderr().as_fd().try_clone_to_owned()?;
    Ok(file.as_raw_fd().unsigned_abs().into())
}

/// Lets a node that restarts bind its port again at once.
pub(crate) fn allow_rebinding(socket: &TcpSocket) -> io::Result<()> {
    socket.set_reuseaddr(true)
}

/// Receives SIGTERM and SIGINT.
pub(crate) struct StopSignals {
    terminate: Signal,
    interrupt: Signal,
}

impl StopSignals {
    pub(crate) fn new() -> io::Result<Self> {
        Ok(Self {
            terminate: signal(SignalKind::terminate())?,
            interrupt: signal(SignalKind::interrupt())?,
        })
    }

    /// Cancel-safe.
    pub(crate) async fn recv(&mut self) -> Stop {
        tokio::select! {
            _ = self.terminate.recv() => Stop::Terminate,
            _ = self.interrupt.recv() => Stop::Interrupt,
        }
    }
}

/// Receives SIGHUP.
pub(crate) struct Hangups(Signal);

impl Hangups {
    pub(crate) fn new() -> io::Result<Self> {
        signal(SignalKind::hangup()).map(Self)
    }

    /// `None` if no further signal can come.
    pub(crate) async fn recv(&mut self) -> Option<()> {
        self.0.recv().await
    }
}
