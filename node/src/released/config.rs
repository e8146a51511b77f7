//! Loads the settings of programs that know only [`Config`].

use crate::config::{Args, Config, ConfigError, FullConfig, SettingsReport};

impl Config {
    /// Like [`FullConfig::load`]. Fails if a key is set that only a [`FullConfig`] has, except
    /// `compatibility` and `drain_handlers`.
    pub fn load(args: &Args) -> Result<Self, ConfigError> {
        let mut report = SettingsReport::read(args)?;
        report.set_aside_for_closed_config();
        // A node that ignored `[auth]` would let everybody in.
        report.require_only_base(
            "this program does not read this setting; it must call flotilla::main, or \
             FullConfig::load and Node::start_full",
        )?;
        Ok(report.into_checked()?.base)
    }

    /// Like [`FullConfig::load_for_command`].
    pub fn load_for_command(args: &Args) -> Result<Self, ConfigError> {
        Ok(FullConfig::load_for_command(args)?.base)
    }
}
