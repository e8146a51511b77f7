//! The section `[log]`.

use serde::Deserialize;
use tracing_subscriber::EnvFilter;

#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct LogConfig {
    /// The filter, such as `warn,flotilla::raft=debug`. The default hides most messages of
    /// openraft. They are written for its authors, and at `warn` they report many times a second
    /// that a member is silent. This node logs that once.
    pub filter: String,
    pub format: LogFormat,
}

impl Default for LogConfig {
    fn default() -> Self {
        Self { filter: "info,openraft=error".to_owned(), format: LogFormat::Text }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum LogFormat {
    /// Lines for people.
    Text,
    /// One JSON object in each line, for programs.
    Json,
}

/// Levels of other loggers. `EnvFilter` takes each for the name of a crate, and the log would stay
/// empty.
const FOREIGN_LEVELS: [&str; 6] = ["all", "critical", "fatal", "notice", "verbose", "warning"];

impl LogConfig {
    /// The filter without spaces around its parts. `EnvFilter` misreads a part that begins with one.
    pub(crate) fn directives(&self) -> String {
        self.filter.split(',').map(str::trim).collect::<Vec<_>>().join(",")
    }

    /// Returns what is wrong with the filter.
    pub(super) fn check_filter(&self) -> Result<(), String> {
        let directives = self.directives();
        let is_foreign =
            |part: &&str| FOREIGN_LEVELS.iter().any(|level| part.eq_ignore_ascii_case(level));
        if let Some(part) = directives.split(',').find(is_foreign) {
            return Err(format!("{part:?} is not one of error, warn, info, debug, trace, off"));
        }
        EnvFilter::try_new(&directives).map(drop).map_err(|error| {
            format!("must be a filter such as info or warn,flotilla::raft=debug: {error}")
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(filter: &str) -> Result<(), String> {
        LogConfig { filter: filter.to_owned(), ..LogConfig::default() }.check_filter()
    }

    #[test]
    fn filter_may_have_spaces_and_levels_in_any_case() {
        let filter = " Info, openraft=error ".to_owned();
        let config = LogConfig { filter, ..LogConfig::default() };
        assert_eq!(config.directives(), "Info,openraft=error");
        for filter in ["", "Info", "WARN, flotilla=Debug", "flotilla", "off"] {
            assert_eq!(check(filter), Ok(()), "{filter}");
        }
    }

    #[test]
    fn levels_of_other_loggers_are_refused() {
        let error = check("info, Warning").unwrap_err();
        assert_eq!(error, "\"Warning\" is not one of error, warn, info, debug, trace, off");
        assert!(check("flotilla=loud").unwrap_err().contains("expected one of"));
    }
}
