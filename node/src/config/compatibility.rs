//! The setting `compatibility`: the release whose behaviour the application expects.

use std::sync::LazyLock;

use super::FullConfig;
use crate::compatibility::Compatibility;

pub(super) fn is_valid(config: &FullConfig) -> bool {
    config.expected_version().is_none_or(|version| Compatibility::parse(version).is_some())
}

impl FullConfig {
    pub(crate) fn expected_version(&self) -> Option<&str> {
        self.compatibility.as_deref().filter(|version| !version.is_empty())
    }

    /// A later version is no error, because a rollback must work with the same settings.
    pub(super) fn compatibility_warning(&self) -> Option<(&'static str, &'static str)> {
        static PROBLEM: LazyLock<String> = LazyLock::new(|| {
            format!(
                "is above this node's version, so an upgrade can change the behaviour; the newest \
                 value is {}",
                Compatibility::newest()
            )
        });
        let own = Compatibility::parse(env!("CARGO_PKG_VERSION"))?;
        (self.selected_release() > own).then(|| ("compatibility", PROBLEM.as_str()))
    }

    pub(crate) fn selected_release(&self) -> Compatibility {
        self.expected_version().and_then(Compatibility::parse).unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::compatibility::Behaviour;
    use crate::config::{Args, Config};

    #[test]
    fn program_with_only_a_config_gets_the_setting() {
        // This value changes nothing for the other tests of the process.
        let args = Args { set: vec!["compatibility=0.1.4".to_owned()], ..Args::default() };
        let config = FullConfig::from(std::sync::Arc::new(Config::load(&args).unwrap()));
        assert_eq!(config.expected_version(), Some("0.1.4"));
    }

    #[test]
    fn values_above_the_last_one_select_the_last_one() {
        for value in ["0.1.9", "0.1.10", "0.2.0"] {
            let in_effect = Compatibility::parse(value).unwrap().in_effect();
            assert_eq!(in_effect.describe(), "0.1.9, the newest value");
        }
    }

    #[test]
    fn behaviour_applies_from_its_release_on() {
        let load = |value: &str| {
            let variable = ("FLOTILLA_COMPATIBILITY".to_owned(), value.to_owned());
            FullConfig::from_sources(&Args::default(), [variable])
        };
        for (value, expected) in
            [("0.1.0", false), ("0.1.2", false), ("0.1.3", true), ("0.1.10", true), ("", true)]
        {
            let release = load(value).unwrap().selected_release();
            assert_eq!(release.has(Behaviour::RetryWithoutWorker), expected, "{value}");
        }
        assert_eq!(FullConfig::default().selected_release().to_string(), "0.1.4");
        for value in ["0.1", "v0.1.2", "0.1.2.0", "true"] {
            let error = load(value).unwrap_err().to_string();
            assert!(error.contains("a version such as"), "{error}");
        }
    }
}
