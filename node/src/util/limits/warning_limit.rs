//! Limits the warnings that clients or peers can cause, so that they cannot flood the log.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::time::Duration;

use tokio::time::Instant;

use crate::util::lock::Lock as _;

/// The time between two warnings about the same name.
const INTERVAL: Duration = Duration::from_secs(60);

/// The maximum number of names for which the time of the last warning is kept. Clients can invent
/// names, if a handler gets events of any name. Further names get no warning.
const MAX_NAMES: usize = 256;

/// The maximum length of a name in the log, in characters.
const MAX_NAME_LEN: usize = 100;

/// Admits one warning a minute for each name, such as that of an event or a route. The caller logs
/// the other warnings as debug messages.
pub(crate) struct WarningLimit(Mutex<Warnings>);

impl WarningLimit {
    pub(crate) const fn new() -> Self {
        Self(Mutex::new(Warnings(BTreeMap::new())))
    }

    /// Returns whether to warn about this name now.
    pub(crate) fn admit(&self, name: &str) -> bool {
        let mut warnings = self.0.locked_despite_panics();
        warnings.admit(name, Instant::now())
    }
}

/// The time of the last warning for each name.
struct Warnings(BTreeMap<String, Instant>);

impl Warnings {
    /// Returns whether to warn about this name now. If so, remembers the time.
    fn admit(&mut self, name: &str, now: Instant) -> bool {
        let is_recent = |last: &Instant| now.saturating_duration_since(*last) < INTERVAL;
        if self.0.get(name).is_some_and(is_recent) {
            return false;
        }
        if self.0.len() >= MAX_NAMES {
            self.0.retain(|_name, last| is_recent(last));
        }
        let is_admitted = self.0.len() < MAX_NAMES;
        if is_admitted {
            self.0.insert(name.to_owned(), now);
        }
        is_admitted
    }
}

/// Cuts a name for the log, because clients can invent long ones.
pub(crate) fn shorten(name: &str) -> &str {
    name.char_indices().nth(MAX_NAME_LEN).map_or(name, |(end, _char)| &name[..end])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_name_is_warned_about_once_in_an_interval() {
        let mut warnings = Warnings(BTreeMap::new());
        let start = Instant::now();
        assert!(warnings.admit("a", start));
        assert!(warnings.admit("b", start));
        assert!(!warnings.admit("a", start + INTERVAL / 2));
        assert!(warnings.admit("a", start + INTERVAL));
        assert!(!warnings.admit("a", start + INTERVAL));
    }

    #[test]
    fn invented_names_take_bounded_memory_and_are_forgotten() {
        let mut warnings = Warnings(BTreeMap::new());
        let start = Instant::now();
        let admitted = (0..10 * MAX_NAMES).filter(|n| warnings.admit(&n.to_string(), start));
        assert_eq!(admitted.count(), MAX_NAMES);
        assert!(warnings.admit("a", start + INTERVAL));
        assert_eq!(warnings.0.len(), 1);
    }

    #[test]
    fn long_names_are_cut_between_characters() {
        assert_eq!(shorten("order"), "order");
        assert_eq!(shorten(&"é".repeat(1000)), "é".repeat(MAX_NAME_LEN));
    }
}
