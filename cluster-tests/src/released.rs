//! The program of the last release, and the data that each release has written.

use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::{env, fs, thread};

use serde_json::Value;

const TABLE: &str = include_str!("../released/releases.toml");

#[derive(Clone, Copy, Debug)]
pub struct Release {
    pub version: &'static str,
    pub commit: &'static str,
}

/// All releases, the oldest first.
fn all() -> impl Iterator<Item = Release> {
    let rows = TABLE.lines().skip_while(|line| *line != "[releases]").skip(1);
    rows.map_while(|row| row.trim_matches('"').split_once(r#"" = ""#))
        .map(|(version, commit)| Release { version, commit })
}

pub fn newest() -> Release {
    all().last().expect("releases.toml lists the releases")
}

/// Each folder with a `data` that a release has written, and its `state.json`.
pub fn data_folders() -> Vec<PathBuf> {
    let mut folders: Vec<_> = all().map(|release| folder(release.commit)).collect();
    folders.extend(["d3bca7c6-old-values", "dab94be0-workers"].map(folder));
    folders
}

/// What the release's own `flotilla inspect` has printed for the data in this folder.
pub fn recorded_state(folder: &Path) -> Value {
    let text = fs::read(folder.join("state.json")).expect("each folder has a state");
    serde_json::from_slice(&text).expect("inspect prints JSON")
}

fn folder(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("released").join(name)
}

impl Release {
    /// Its highest feature level.
    pub fn level(self) -> u32 {
        let state = recorded_state(&folder(self.commit));
        state["feature_level"].as_u64().expect("inspect prints the level") as u32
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
