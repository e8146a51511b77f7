//! Creates the directories that hold messages and sessions.

use std::fs::{self, DirBuilder};
use std::io;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::Path;

/// Gives other users no access. The group keeps what the umask allows, for backups. An existing
/// directory keeps its mode, and parents get the usual one, because tools read `addresses.json`.
pub(in crate::raft) fn create(directory: &Path) -> io::Result<()> {
    directory.parent().map_or(Ok(()), fs::create_dir_all)?;
    DirBuilder::new().recursive(true).mode(0o770).create(directory)
}
