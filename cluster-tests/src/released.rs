//! The releases, for tests of clusters and data that two versions share.

use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::{env, thread};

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
pub const V0_1_4: Release = Release { commit: "18187299", level: 5 };
pub const V0_1_5: Release = Release { commit: "489b8fb5", level: 6 };
pub const V0_1_6: Release = Release { commit: "b7ceb755", level: 7 };
pub const V0_1_7: Release = Release { commit: "2bd671e3", level: 8 };
pub const V0_1_8: Release = Release { commit: "064c9540", level: 9 };

/// The releases for a test that takes each in turn. `FLOTILLA_RELEASES=last` leaves only the last.
pub fn selected(releases: &[Release]) -> &[Release] {
    #[expect(clippy::disallowed_methods, reason = "an option of the tests, not of a node")]
    let is_only_last = env::var("FLOTILLA_RELEASES").is_ok_and(|value| value == "last");
    if is_only_last { &releases[releases.len().saturating_sub(1)..] } else { releases }
}

impl Release {
    /// The folder with what the release has written.
    pub fn folder(self) -> PathBuf {
        Path::new(env!("CARGO_MANIFEST_DIR")).join("released").join(self.commit)
    }

    /// The released program. If it is missing, this reports the test as skipped, and the test must
    /// return.
    ///
    /// # Panics
    ///
    /// When it is missing, and `FLOTILLA_REQUIRE_RELEASES` is 1.
    pub fn binary(self) -> Option<PathBuf> {
        let commit = self.commit;
        let releases = Path::new(env!("CARGO_MANIFEST_DIR")).join("../target/released");
        let binary = releases.join(commit).join("flotilla");
        if binary.exists() {
            return Some(binary);
        }
        let reason = format!(
            "{} needs the program of a release: run cluster-tests/released/binary.sh {commit}",
            thread::current().name().unwrap_or("a test")
        );
        #[expect(clippy::disallowed_methods, reason = "an option of the tests, not of a node")]
        let is_required = env::var("FLOTILLA_REQUIRE_RELEASES").is_ok_and(|value| value == "1");
        assert!(!is_required, "{reason}");
        // A running test cannot become an ignored one, and the harness hides its `eprintln!`.
        let line = format!("skipped '{reason}'\n");
        io::stderr().write_all(line.as_bytes()).expect("the standard error is open");
        None
    }
}
