//! Creates the directories that hold messages and sessions.

use std::path::Path;
use std::{fs, io};

use crate::util::system;

/// Gives other users no access. The group keeps what the umask allows, for backups. An existing
/// directory keeps its mode, and parents get the usual one, because tools read `addresses.json`.
pub(in crate::raft) fn create(directory: &Path) -> io::Result<()> {
    directory.parent().map_or(Ok(()), fs::create_dir_all)?;
    system::create_directory(directory, 0o770)
}
