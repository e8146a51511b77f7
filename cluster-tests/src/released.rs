//! The releases, for tests of clusters and data that two versions share.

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
pub fn all() -> impl Iterator<Item = Release> {
    let rows = TABLE.lines().skip_while(|line| *line != "[releases]").skip(1);
    rows.map_while(|row| row.trim_matches('"').split_once(r#"" = ""#))
        .map(|(version, commit)| Release { version, commit })
}

pub fn newest() -> Release {
    all().last().expect("releases.toml lists the releases")
}

pub fn release(version: &str) -> Release {
    all().find(|it| it.version == version).expect("releases.toml lists this release")
}

/// The releases for a test that takes each in turn. `FLOTILLA_RELEASES=last` leaves only the last.
pub fn selected() -> Vec<Release> {
    #[expect(clippy::disallowed_methods, reason = "an option of the tests, not of a node")]
    let is_only_last = env::var("FLOTILLA_RELEASES").is_ok_and(|value| value == "last");
    if is_only_last { vec![newest()] } else { all().collect() }
}

impl Release {
    /// The output of the release's `flotilla inspect` for its own data.
    pub fn state(self) -> Value {
        let text = fs::read(self.folder().join("state.json")).expect("each release has a state");
        serde_json::from_slice(&text).expect("inspect prints JSON")
    }

    /// Its highest feature level. 0.1.0 prints none.
    pub fn level(self) -> u32 {
        self.state()["feature_level"].as_u64().unwrap_or(1) as u32
    }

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
