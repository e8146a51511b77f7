//! Keeps a value that is read from files, and reads it again when the files change.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Mutex;
use std::time::{Duration, SystemTime};

use tokio::time::Instant;
use tracing::{info, warn};

use super::FileError;
use crate::util::lock::Lock as _;
use crate::util::system;

/// The minimum time between two checks of the files.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

type ReadFiles<T> = dyn Fn() -> Result<T, FileError> + Send + Sync;

pub(super) struct Reloaded<T> {
    files: Vec<PathBuf>,
    read: Box<ReadFiles<T>>,
    state: Mutex<Loaded<T>>,
}

struct Loaded<T> {
    value: T,
    versions: Vec<Option<Version>>,
    checked_at: Instant,
    /// Why the last attempt to read has failed. Each check then tries again, because a change of
    /// the permissions, also of a directory, does not change the version.
    failure: Option<FileError>,
}

/// Differs after a file was written, or replaced by another one.
#[derive(PartialEq, Eq)]
struct Version {
    modified: Option<SystemTime>,
    len: u64,
    file_id: u64,
}

impl<T: Clone> Reloaded<T> {
    /// `read` reads the value from `files`.
    pub(super) fn new(
        files: Vec<PathBuf>,
        read: impl Fn() -> Result<T, FileError> + Send + Sync + 'static,
    ) -> Result<Self, FileError> {
        // If a file changes while it is read, the next check finds a newer version.
        let versions = versions_of(&files);
        let state = Loaded { value: read()?, versions, checked_at: Instant::now(), failure: None };
        Ok(Self { files, read: Box::new(read), state: Mutex::new(state) })
    }

    /// A value that does not come from files.
    pub(super) fn fixed(value: T) -> Self
    where
        T: Send + Sync + 'static,
    {
        Self::new(Vec::new(), move || Ok(value.clone())).expect("no file is read")
    }

    /// Returns the value. Checks the files at most once in [`CHECK_INTERVAL`], and reads them if
    /// they have changed. If they cannot be used, the value stays as it is.
    ///
    /// This blocks for as long as it takes to read a few small files, after each change of them,
    /// and at each check while they cannot be used.
    pub(super) fn current(&self) -> T {
        let mut state = self.state.locked();
        if state.checked_at.elapsed() >= CHECK_INTERVAL {
            state.checked_at = Instant::now();
            if state.failure.is_some() || versions_of(&self.files) != state.versions {
                self.read_into(&mut state);
            }
        }
        state.value.clone()
    }

    /// Reads the files now, and logs the result even if it is the same as before.
    pub(super) fn reload(&self) {
        if !self.files.is_empty() {
            let mut state = self.state.locked();
            state.failure = None;
            self.read_into(&mut state);
        }
    }

    fn read_into(&self, state: &mut Loaded<T>) {
        state.versions = versions_of(&self.files);
        match (self.read)() {
            Ok(value) => {
                (state.value, state.failure) = (value, None);
                info!(files = ?self.files, "certificate was read again, and is in use");
            }
            Err(error) if state.failure.as_ref() == Some(&error) => {}
            Err(error) => {
                warn!(%error, "changed certificate cannot be used; keeping the old one");
                state.failure = Some(error);
            }
        }
    }
}

fn versions_of(files: &[PathBuf]) -> Vec<Option<Version>> {
    files.iter().map(|file| version(file)).collect()
}

/// `None` if the file cannot be found.
fn version(file: &Path) -> Option<Version> {
    let metadata = fs::metadata(file).ok()?;
    let modified = metadata.modified().ok();
    Some(Version { modified, len: metadata.len(), file_id: system::file_id(&metadata) })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn value_follows_its_file_and_survives_a_bad_one() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("number");
        fs::write(&file, "1").unwrap();
        let path = file.clone();
        let read = move || {
            let text = fs::read_to_string(&path).unwrap();
            let problem = format!("{text:?} is no number");
            text.parse::<u32>().map_err(|_| FileError { setting: "number", problem })
        };
        let number = Reloaded::new(vec![file.clone()], read).unwrap();
        let mut seen = Vec::new();
        for text in ["22", "none", "333"] {
            fs::write(&file, text).unwrap();
            assert_eq!(Some(&number.current()), seen.last().or(Some(&1)), "it was just checked");
            tokio::time::advance(CHECK_INTERVAL).await;
            seen.push(number.current());
        }
        assert_eq!(seen, [22, 22, 333]);
    }

    #[tokio::test(start_paused = true)]
    async fn failed_read_is_repeated_without_a_new_version() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let denied = FileError { setting: "key", problem: "cannot be read".to_owned() };
        let results = Mutex::new(vec![Ok(3), Ok(2), Err(denied.clone()), Err(denied), Ok(1)]);
        let read = move || results.lock().unwrap().pop().unwrap();
        let number = Reloaded::new(vec![file.path().to_owned()], read).unwrap();
        fs::write(&file, "renewed").unwrap();
        for expected in [1, 1, 2, 2] {
            tokio::time::advance(CHECK_INTERVAL).await;
            assert_eq!(number.current(), expected);
        }
        number.reload();
        assert_eq!(number.current(), 3);
    }
}
