//! The releases, for tests of clusters and data that two versions share.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

#[derive(Clone, Copy, Debug)]
pub struct Release {
    pub commit: &'static str,
    /// Its highest feature level.
    pub level: u32,
}

pub const V0_1_0: Release = Release { commit: "c4527106", level: 1 };
pub const V0_1_1: Release = Release { commit: "da1669d1", level: 2 };
pub const V0_1_2: Release = Release { commit: "b0d1682f", level: 3 };
pub const V0_1_3: Release = Release { commit: "2e9e23e7", level: 4 };

impl Release {
    /// The folder with what the release has written.
    pub fn folder(self) -> PathBuf {
        Path::new(env!("CARGO_MANIFEST_DIR")).join("released").join(self.commit)
    }

    /// The released program. If it is missing, this builds it from its commit, which takes minutes.
    ///
    /// # Panics
    ///
    /// When there is none and it cannot be built.
    pub fn binary(self) -> PathBuf {
        let mut script = Command::new(self.folder().with_file_name("binary.sh"));
        let output = script.arg(self.commit).stderr(Stdio::inherit()).output();
        let output = output.expect("the script can be started");
        assert!(output.status.success(), "the program of {} cannot be built", self.commit);
        PathBuf::from(String::from_utf8_lossy(&output.stdout).trim())
    }
}
