//! The error for settings that cannot be read or used.

use std::fmt;
use std::io;
use std::path::PathBuf;

use crate::util::errors::write_with_causes;

/// A wrong setting: which one it is, where it was set, and what is wrong.
#[derive(thiserror::Error)]
pub enum ConfigError {
    #[error("{}: cannot be read", .path.display())]
    Unreadable { path: PathBuf, source: io::Error },
    /// The file is not TOML in UTF-8. The problem begins with the number of the line.
    #[error("{}:{problem}", .path.display())]
    Syntax { path: PathBuf, problem: String },
    #[error("--set {argument}: must be SECTION.KEY=VALUE")]
    NotAnAssignment { argument: String },
    #[error("{place}: {key}: {problem}")]
    Setting { key: String, place: String, problem: String },
}

impl fmt::Debug for ConfigError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write_with_causes(self, f)
    }
}
