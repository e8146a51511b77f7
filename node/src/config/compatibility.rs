//! Checks the setting `compatibility`, which has no effect. A rollback to 0.1.11 needs it.

use super::setting_checks::{SettingProblem, require};

/// How this version behaves, in the terms of 0.1.11.
pub(super) const DEFAULT: &str = "0.1.9";

/// Never empty, because the `install` of a folder takes an empty value for that of 0.1.4.
pub(super) fn listed(value: Option<&str>) -> &str {
    value.filter(|it| !it.is_empty()).unwrap_or(DEFAULT)
}

/// An older value asks for behaviour that this version lacks.
pub(super) fn check(value: Option<&str>) -> Result<(), SettingProblem> {
    let value = listed(value);
    let version = parse(value);
    require(version.is_some(), "compatibility", "must be a version such as 0.1.9; or remove it")?;
    let problem = format!(
        "compatibility {value} is not supported: this version always behaves like {DEFAULT}. Set \
         \"{DEFAULT}\" on Flotilla 0.1.11 first, and follow the upgrade steps of 0.2.0 in \
         CHANGELOG.md"
    );
    require(version >= parse(DEFAULT), "compatibility", &problem)
}

fn parse(version: &str) -> Option<[u32; 3]> {
    let numbers = version.split('.').map(|part| part.parse().ok()).collect::<Option<Vec<_>>>()?;
    numbers.try_into().ok()
}

#[cfg(test)]
mod tests {
    use crate::config::{Args, FullConfig};

    fn load(value: &str) -> Result<FullConfig, String> {
        let variable = ("FLOTILLA_COMPATIBILITY".to_owned(), value.to_owned());
        FullConfig::from_sources(&Args::default(), [variable]).map_err(|error| error.to_string())
    }

    #[test]
    fn only_values_from_0_1_9_on_are_accepted() {
        for value in ["", "0.1.9", "0.1.10", "0.2.0"] {
            assert!(load(value).is_ok(), "{value}");
        }
        for value in ["0.1.0", "0.1.4", "0.1.8"] {
            let error = load(value).unwrap_err();
            assert!(error.contains(value) && error.contains("upgrade steps"), "{error}");
        }
        for value in ["0.1", "v0.1.9", "0.1.9.0", "true"] {
            let error = load(value).unwrap_err();
            assert!(error.contains("a version such as"), "{error}");
        }
    }
}
