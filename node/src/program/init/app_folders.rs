//! The flags `--data` and `--scratch`, which name the folders that the application writes to.
//!
//! `templates/folders.sh` has the steps on the machines.

use std::path::Path;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

pub(super) const DATA: &str = "/var/lib/flotilla-app";

/// Paths below the application's folder.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub(super) struct FolderNames(Vec<String>);

impl FolderNames {
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &str> {
        self.0.iter().map(String::as_str)
    }
}

impl FromStr for FolderNames {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let names = text.split(',').map(str::trim).filter(|name| !name.is_empty());
        names.map(parse_name).collect::<Result<_, _>>().map(Self)
    }
}

impl TryFrom<String> for FolderNames {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        text.parse()
    }
}

impl From<FolderNames> for String {
    fn from(names: FolderNames) -> Self {
        names.0.join(",")
    }
}

fn parse_name(text: &str) -> Result<String, String> {
    let parts: Vec<_> = text.split(['/', '\\']).filter(|it| !matches!(*it, "" | ".")).collect();
    let is_outside = text.starts_with(['/', '\\', '~']) || text.contains(':');
    if is_outside || parts.is_empty() || parts.contains(&"..") || parts == ["node_modules"] {
        return Err(format!(
            "{text:?} is not a valid data directory inside the application's directory; use a \
             relative path, such as db or public/uploads"
        ));
    }
    match text.chars().find(|c| c.is_control() || "\"'%$*?".contains(*c)) {
        Some(c) => {
            Err(format!("{text:?} has the character {c:?}; give the full name of each directory"))
        }
        None => Ok(parts.join("/")),
    }
}

#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct AppFolders {
    #[serde(skip_serializing_if = "FolderNames::is_empty")]
    pub(super) data: FolderNames,
    #[serde(skip_serializing_if = "FolderNames::is_empty")]
    pub(super) scratch: FolderNames,
}

impl AppFolders {
    /// `dir` is the folder of `init`.
    pub(super) fn check(&self, dir: &Path, runs_once: bool) -> Result<(), String> {
        if !self.data.is_empty() && !runs_once {
            return Err("--data needs --app-on ADDRESS, or each machine would have its own data. \
                        Add that flag, or clear the list with --data="
                .to_owned());
        }
        let names: Vec<_> = self.iter().collect();
        for (index, name) in names.iter().enumerate() {
            if dir.join("app").join(name).is_file() || Path::new(name).is_file() {
                return Err(format!(
                    "{name} is a file. Move it into a directory, and name that directory. SQLite \
                     also needs a directory for its journal"
                ));
            }
            let overlaps = |other: &&&str| {
                Path::new(name).starts_with(other) || Path::new(other).starts_with(name)
            };
            if let Some(other) = names[..index].iter().find(overlaps) {
                return Err(format!("{other} and {name} overlap; name only the outer directory"));
            }
        }
        Ok(())
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &str> {
        self.data.iter().chain(self.scratch.iter())
    }

    /// The lines for systemd.
    pub(super) fn bind_paths(&self) -> String {
        let line = |name: &str| {
            let quote = if name.contains(char::is_whitespace) { "\"" } else { "" };
            let place = format!("/opt/flotilla/current/app/{name}");
            format!("BindPaths={quote}{DATA}/{name}{quote}:{quote}{place}{quote}\n")
        };
        self.iter().map(line).collect()
    }
}
