//! The program of the last release, for tests of clusters and data that two versions share.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::OnceLock;

/// Returns the path in `FLOTILLA_RELEASED` if it is set. Otherwise builds the released program from
/// its commit, which takes minutes.
///
/// # Panics
///
/// When there is none and it cannot be built.
pub fn binary() -> PathBuf {
    static FOUND: OnceLock<PathBuf> = OnceLock::new();
    FOUND
        .get_or_init(|| {
            let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("released/binary.sh");
            let output = Command::new(script).stderr(Stdio::inherit()).output();
            let output = output.expect("the script can be started");
            let path = PathBuf::from(String::from_utf8_lossy(&output.stdout).trim());
            let is_there = output.status.success() && path.is_file();
            assert!(is_there, "no released program at {path:?}: set FLOTILLA_RELEASED");
            path
        })
        .clone()
}
