//! Reads the settings of this machine's service, for the commands of an operator.

use std::fs;
use std::path::{Path, PathBuf};

use super::sources::{Reader, merge_with};
use super::{Args, ConfigError, SettingsReport};

/// The `EnvironmentFile` of the unit, with the secrets.
pub(crate) const VARIABLES: &str = "/etc/flotilla.env";

/// The files that the script `install` writes, in the order of its unit.
const OF_INIT: [&str; 3] =
    ["/etc/flotilla/cluster.toml", "/etc/flotilla/settings.toml", "/etc/flotilla/machine.toml"];

/// The file of a set-up by hand.
const OF_PACKAGE: &str = "/etc/flotilla.toml";

fn is_set_up_by_init() -> bool {
    OF_INIT.iter().all(|file| Path::new(file).exists())
}

/// Names the installed files, for a command that shows settings without them.
pub(crate) fn notice() -> Option<String> {
    is_set_up_by_init().then(|| {
        format!(
            "these are not the settings of the installed node. To use those, export the \
             environment variables in {VARIABLES}, and add --config {}",
            OF_INIT.join(" --config ")
        )
    })
}

impl SettingsReport {
    /// Reads `files` with the variables of an `EnvironmentFile`, in place of those of this process.
    /// Leaves the variables out if this user cannot read them.
    pub(crate) fn of_service(files: &[PathBuf], variables: &Path) -> Result<Self, ConfigError> {
        let bytes = fs::read(variables).unwrap_or_default();
        let text = String::from_utf8_lossy(&bytes);
        let variables = text.lines().filter_map(parse_variable);
        merge_with(&Args::default(), files, variables, Vec::new(), Reader::Command)
    }

    /// Returns the settings of the installed node, unless these have a key of `[admin]`.
    pub(crate) fn or_installed(self) -> Self {
        if self.given.contains("admin") {
            return self;
        }
        let variables = Path::new(VARIABLES);
        if is_set_up_by_init() {
            return Self::of_service(&OF_INIT.map(PathBuf::from), variables).unwrap_or(self);
        }
        // The package's file may be unused, so it must not send the command to another node.
        let default = self.config.base.admin.address;
        let is_at_default = |installed: &Self| {
            let address = installed.config.base.admin.address;
            address == default
                || (address.ip().is_unspecified() && address.port() == default.port())
        };
        Self::of_service(&[OF_PACKAGE.into()], variables).ok().filter(is_at_default).unwrap_or(self)
    }
}

/// Like systemd, this removes the quotes around a value. A comment has no name of a setting.
fn parse_variable(line: &str) -> Option<(String, String)> {
    let (name, value) = line.split_once('=')?;
    let value = value.trim();
    let unquoted = ['"', '\''].into_iter().find_map(|it| value.strip_prefix(it)?.strip_suffix(it));
    Some((name.trim().to_owned(), unquoted.unwrap_or(value).to_owned()))
}
