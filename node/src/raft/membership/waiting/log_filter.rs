//! Decides when a waiting node logs its reasons. It does no I/O, and time is an argument.
//!
//! The first line comes after [`PATIENCE`]. A further one needs an error that is new, and has
//! lasted as long. So machines that are installed one by one cause no further line.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tokio::time::Instant;

const PATIENCE: Duration = Duration::from_secs(10);

/// After this many different errors, only the status shows further ones.
const MAX_LOGGED: usize = 64;

#[derive(Debug)]
pub(super) struct LogFilter {
    /// None once the first line is logged.
    first_line_at: Option<Instant>,
    logged: BTreeSet<String>,
    /// Since when each of the other present errors has lasted.
    new_since: BTreeMap<String, Instant>,
}

impl LogFilter {
    pub(super) fn new(now: Instant) -> Self {
        let first_line_at = Some(now + PATIENCE);
        Self { first_line_at, logged: BTreeSet::new(), new_since: BTreeMap::new() }
    }

    /// Whether to log a line with the present `errors` now.
    pub(super) fn admits(&mut self, errors: &[String], now: Instant) -> bool {
        self.new_since.retain(|error, _| errors.contains(error));
        for error in errors.iter().filter(|error| !self.logged.contains(*error)) {
            self.new_since.entry(error.clone()).or_insert(now);
        }
        let has_news = self.new_since.values().any(|since| now >= *since + PATIENCE);
        let is_due = match self.first_line_at {
            Some(at) => now >= at,
            None => has_news && self.logged.len() < MAX_LOGGED,
        };
        if is_due {
            self.first_line_at = None;
            self.logged.extend(std::mem::take(&mut self.new_since).into_keys());
        }
        is_due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn waiting_node_logs_once_and_again_only_for_a_new_error_that_lasts() {
        let start = Instant::now();
        let mut filter = LogFilter::new(start);
        let errors_at = |second| match second {
            0..100 => vec!["n2 refuses", "n3 refuses"],
            150..155 => vec!["n3 is silent"],
            200..300 => vec!["n3 has another secret"],
            _ => vec!["n3 refuses"],
        };
        let lines = (0..400).filter(|second| {
            let errors: Vec<_> = errors_at(*second).into_iter().map(str::to_owned).collect();
            filter.admits(&errors, start + Duration::from_secs(*second))
        });
        assert_eq!(lines.collect::<Vec<u64>>(), [10, 210]);
    }
}
