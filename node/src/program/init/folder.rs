//! Writes the folder of `init`, and keeps the secrets and the files that the user has edited.

use std::collections::BTreeMap;
use std::fs;
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};

use super::Backend;
use super::machines::Machines;
use crate::program::terminal::{Failure, hex};
use crate::util::system;

const RECORD: &str = "init.json";

/// What the last run has chosen and written. Git may keep it, so it has nothing secret.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Record {
    pub(super) backend: Backend,
    pub(super) machines: Option<Machines>,
    /// The SHA-256 of the text that `init` has made last for each file.
    pub(super) files: BTreeMap<String, String>,
}

pub(super) struct Folder {
    pub(super) dir: PathBuf,
    pub(super) record: Record,
    /// The files that this run has created or changed.
    pub(super) written: Vec<String>,
}

impl Folder {
    /// Creates nothing yet.
    pub(super) fn open(dir: &Path) -> Result<Self, Failure> {
        if is_foreign(dir) {
            let dir = dir.display();
            return Err(format!(
                "{dir} is a file or a project; choose another directory with --dir"
            )
            .into());
        }
        let mut folder = Self { dir: dir.to_owned(), record: Record::default(), written: vec![] };
        if let Some(bytes) = folder.read(RECORD)? {
            folder.record = serde_json::from_slice(&bytes).map_err(|error| {
                let path = folder.path(RECORD);
                format!("{}: {error}; remove this file, and give all flags again", path.display())
            })?;
        }
        Ok(folder)
    }

    pub(super) fn path(&self, name: &str) -> PathBuf {
        self.dir.join(name)
    }

    pub(super) fn read(&self, name: &str) -> Result<Option<Vec<u8>>, Failure> {
        match fs::read(self.path(name)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            read => self.explain(name, read.map(Some)),
        }
    }

    /// Writes a file, unless the user has edited it. If the text for an edited file has changed
    /// since the last run, it goes into `NAME.new`.
    pub(super) fn write(&mut self, name: &str, text: &str) -> Result<(), Failure> {
        let wanted = hash(text.as_bytes());
        // A folder of the user with this name counts as an edited file.
        let bytes = if self.path(name).is_dir() { Some(Vec::new()) } else { self.read(name)? };
        // Git for Windows changes the line ends. That is no edit.
        let unix_text =
            bytes.as_deref().map(|it| String::from_utf8_lossy(it).replace("\r\n", "\n"));
        let found = unix_text.map(|it| hash(it.as_bytes()));
        let last = self.record.files.get(name).cloned();
        let mode = if text.starts_with("#!") { 0o755 } else { 0o644 };
        if bytes.as_deref() != Some(text.as_bytes()) {
            if found.is_none() || found == last || found.as_ref() == Some(&wanted) {
                self.replace(name, text, mode)?;
                self.written.push(name.to_owned());
            } else if last.as_ref() != Some(&wanted) {
                self.replace(&format!("{name}.new"), text, mode)?;
            }
        }
        self.record.files.insert(name.to_owned(), wanted);
        Ok(())
    }

    /// Lets [`write`](Self::write) propose `text` for an edited file again.
    pub(super) fn forget_proposal(&mut self, name: &str, text: &str) {
        if self.record.files.get(name) == Some(&hash(text.as_bytes())) {
            self.record.files.remove(name);
        }
    }

    /// Writes a file only if it does not exist. Only its owner may read it.
    pub(super) fn write_secret(&mut self, name: &str, text: &str) -> Result<(), Failure> {
        if self.path(name).symlink_metadata().is_ok() {
            return self.make_private(name);
        }
        self.written.push(name.to_owned());
        self.replace(name, text, 0o600)
    }

    /// Writes a file with the permissions of `model`, whose text may contain secrets.
    pub(super) fn replace_like(&self, name: &str, text: &str, model: &str) -> Result<(), Failure> {
        let permissions = self.explain(model, fs::metadata(self.path(model)))?.permissions();
        self.replace(name, text, 0o600)?;
        self.explain(name, fs::set_permissions(self.path(name), permissions))
    }

    pub(super) fn remove(&self, name: &str) -> Result<(), Failure> {
        let path = self.path(name);
        if path.is_file() { self.explain(name, fs::remove_file(path)) } else { Ok(()) }
    }

    /// Takes all permissions from other users. An empty name is the folder itself.
    pub(super) fn make_private(&self, name: &str) -> Result<(), Failure> {
        self.explain(name, system::make_private(&self.path(name)))
    }

    pub(super) fn save_record(&self) -> Result<(), Failure> {
        let text = serde_json::to_string_pretty(&self.record)? + "\n";
        if self.read(RECORD)?.as_deref() == Some(text.as_bytes()) {
            return Ok(());
        }
        self.replace(RECORD, &text, 0o644)
    }

    /// An interrupted run leaves no half of a file, which the next run would take for an edit.
    fn replace(&self, name: &str, text: &str, mode: u32) -> Result<(), Failure> {
        let partial = self.path(&format!("partial-{}.new", std::process::id()));
        let write = || {
            fs::create_dir_all(&self.dir)?;
            system::create_file(&partial, mode)?.write_all(text.as_bytes())?;
            fs::rename(&partial, self.path(name))
        };
        self.explain(name, write())
    }

    pub(super) fn explain<T>(&self, name: &str, result: io::Result<T>) -> Result<T, Failure> {
        result.map_err(|error| format!("{}: {error}", self.path(name).display()).into())
    }
}

/// The program and a clone of its repository have the default name of the folder, too.
pub(super) fn is_foreign(dir: &Path) -> bool {
    dir.is_file() || dir.join("Cargo.toml").exists()
}

fn hash(bytes: &[u8]) -> String {
    hex(&Sha256::digest(bytes))
}
