//! The settings of the admin UI: the section `[admin_ui]`.

use std::path::PathBuf;

use serde::Deserialize;

use crate::protocol::engineio::InvalidSetting;
use crate::server::Secret;

/// The settings of the built-in application `admin`: the section `[admin_ui]`.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct AdminUiConfig {
    /// The name with which admins log in.
    pub username: String,
    /// The password with which admins log in. The application `admin` does not start without one.
    pub password: Secret,
    pub mode: AdminUiMode,
    /// Whether admins can look, but change nothing.
    pub readonly: bool,
    /// The directory `ui/dist` of the npm package `@socket.io/admin-ui`. By default, the node
    /// serves the files that the build has put into the program.
    pub dir: Option<PathBuf>,
    /// Adds the application `admin` to `apps`. Loading the settings does so, and resets this field.
    pub enabled: bool,
}

/// How much admins see.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum AdminUiMode {
    /// The numbers of each node, and its sockets, rooms and events.
    #[default]
    Development,
    /// Only the numbers of each node.
    Production,
}

/// Admins can disconnect every client. So the password must be hard to guess.
pub(crate) const MIN_PASSWORD_BYTES: usize = 12;

impl Default for AdminUiConfig {
    fn default() -> Self {
        Self {
            username: "admin".to_owned(),
            password: Secret::from(""),
            mode: AdminUiMode::default(),
            readonly: false,
            dir: None,
            enabled: false,
        }
    }
}

impl AdminUiConfig {
    /// Checks the settings. `is_served` tells whether the node runs the application.
    pub fn check(&self, is_served: bool) -> Result<(), InvalidSetting> {
        let require = |holds: bool, key, reason| {
            if holds { Ok(()) } else { Err(InvalidSetting { key, reason }) }
        };
        require(!self.username.is_empty(), "username", "must not be empty")?;
        let password_bytes = self.password.as_bytes().len();
        let is_unused = password_bytes == 0 && !is_served;
        let is_long = password_bytes >= MIN_PASSWORD_BYTES;
        require(is_unused || is_long, "password", "must have at least 12 characters")?;
        let is_page = self.dir.as_ref().is_none_or(|dir| dir.join("index.html").is_file());
        let problem = "has no index.html; set `ui/dist` of the npm package `@socket.io/admin-ui`";
        require(is_page, "dir", problem)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn application_needs_a_password() {
        let unset = AdminUiConfig::default();
        assert_eq!(unset.check(false), Ok(()));
        assert_eq!(unset.check(true).unwrap_err().key, "password");
        let set = |password: &str| AdminUiConfig { password: password.into(), ..unset.clone() };
        assert_eq!(set("short").check(false).unwrap_err().key, "password");
        assert_eq!(set("a long password").check(true), Ok(()));
    }
}
