//! The file that brings the options of an application to the nodes of `try`.
//!
//! A node writes what a worker has sent. The command then restarts all nodes, which read the file
//! before the project's settings.

use std::path::{Path, PathBuf};
use std::{fs, io};

#[derive(Clone, Debug, PartialEq)]
pub(crate) struct TrialOptions {
    pub(crate) path: PathBuf,
    /// The text of the file when it was read.
    pub(crate) applied: String,
    /// Whether the node belongs to one test process. Its presence then ends with its last worker.
    pub(crate) is_for_tests: bool,
}

impl TrialOptions {
    const FILE: &str = "options.toml";

    pub(crate) fn clear(nodes_dir: &Path) -> io::Result<()> {
        fs::write(nodes_dir.join(Self::FILE), "")
    }

    pub(crate) fn read(nodes_dir: &Path) -> io::Result<Self> {
        let path = nodes_dir.join(Self::FILE);
        Ok(Self { applied: fs::read_to_string(&path)?, path, is_for_tests: false })
    }

    /// Replaces the file in one step, because the command polls it.
    pub(crate) fn request(&self, node: &str, options: &str) -> io::Result<()> {
        let temporary = self.path.with_extension(node);
        fs::write(&temporary, options)?;
        fs::rename(temporary, &self.path)
    }
}
