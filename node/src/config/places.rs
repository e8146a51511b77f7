//! Remembers where each key was set, for errors, warnings and `flotilla settings`.

use std::collections::BTreeMap;
use std::iter::successors;

use figment::error::Kind;

use super::setting_checks::SettingProblem;
use super::settings_file::SettingsFile;
use super::{ConfigError, error_texts};

/// A later source overrides an earlier one.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Source {
    /// With the index among the files.
    File(usize),
    Environment,
    Flag,
}

/// One key that the environment, a flag or the file of a secret sets.
pub(super) struct Override {
    pub(super) key: String,
    pub(super) text: String,
    pub(super) place: String,
    pub(super) source: Source,
}

pub(super) struct Places {
    files: Vec<SettingsFile>,
    overrides: BTreeMap<String, Override>,
}

impl Places {
    pub(super) fn new(files: Vec<SettingsFile>) -> Self {
        Self { files, overrides: BTreeMap::new() }
    }

    pub(super) fn add(&mut self, set: Override) {
        self.overrides.insert(set.key.clone(), set);
    }

    /// Gives `key` the place of the key from which it has its value.
    pub(super) fn inherit(&mut self, key: String, from: &str) {
        let text = self.text_of(from).unwrap_or_default().to_owned();
        self.add(Override { key, text, place: self.of(from), source: self.source_of(from) });
    }

    /// The text that was given for exactly this key, unless it stands in the settings file.
    pub(super) fn text_of(&self, key: &str) -> Option<&str> {
        self.overrides.get(key).map(|set| set.text.as_str())
    }

    /// A list or a section may have been set as a whole.
    fn override_of(&self, key: &str) -> Option<&Override> {
        successors(Some(key), |&key| key.rsplit_once('.').map(|(parent, _)| parent))
            .find_map(|whole| self.overrides.get(whole))
    }

    /// The source of a key that is set.
    pub(super) fn source_of(&self, key: &str) -> Source {
        let file = || self.files.iter().rposition(|file| file.sets(key)).unwrap_or_default();
        self.override_of(key).map_or_else(|| Source::File(file()), |set| set.source)
    }

    /// Returns where a key was set. If its whole section was set, returns where that was done.
    pub(super) fn of(&self, key: &str) -> String {
        if let Some(set) = self.override_of(key) {
            return set.place.clone();
        }
        // An inline table has a line even for the keys that it lacks.
        let files = self.files.iter().rev();
        let mut files = files.clone().filter(|file| file.sets(key)).chain(files);
        if let Some(place) = files.find_map(|file| file.place_of(key)) {
            return place;
        }
        let section = format!("{key}.");
        let within = self.overrides.values().find(|set| set.key.starts_with(&section));
        within.map_or_else(|| "default".to_owned(), |set| set.place.clone())
    }

    pub(super) fn warning(&self, key: &str, problem: &str) -> String {
        format!("{}: {key}: {problem}", self.of(key))
    }

    pub(super) fn error(&self, SettingProblem { key, problem }: SettingProblem) -> ConfigError {
        ConfigError::Setting { place: self.of(&key), key, problem }
    }

    pub(super) fn explain(&self, error: &figment::Error) -> ConfigError {
        let mut path = error.path.clone();
        if let Kind::UnknownField(name, _) = &error.kind
            && path.last() != Some(name)
        {
            path.push(name.clone());
        }
        let key = path.join(".");
        let problem = error_texts::problem(&key, &error.kind);
        self.error(SettingProblem { key, problem })
    }
}
