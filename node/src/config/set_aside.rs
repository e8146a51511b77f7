//! Loads the settings of programs that know only [`Config`], which cannot carry `drain_handlers`.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use super::{Args, Config, ConfigError, FullConfig, SettingsReport};

/// The value that [`Config::load`] has read last.
static DRAIN_HANDLERS: AtomicBool = AtomicBool::new(true);

impl Config {
    /// Like [`FullConfig::load`]. Fails if a key is set that only a [`FullConfig`] has, except
    /// `compatibility` and `drain_handlers`.
    pub fn load(args: &Args) -> Result<Self, ConfigError> {
        let mut report = SettingsReport::read(args)?;
        report.set_aside_for_closed_config()?;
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

impl SettingsReport {
    /// Moves `drain_handlers` to the nodes that start with only a `Config`.
    fn set_aside_for_closed_config(&mut self) -> Result<(), ConfigError> {
        super::compatibility::check(self.config.compatibility.as_deref())
            .map_err(|problem| self.places.error(problem))?;
        self.config.compatibility = FullConfig::default().compatibility;
        let drain_handlers = std::mem::replace(&mut self.config.drain_handlers, true);
        DRAIN_HANDLERS.store(drain_handlers, Ordering::Relaxed);
        Ok(())
    }
}

impl From<Arc<Config>> for FullConfig {
    fn from(base: Arc<Config>) -> Self {
        let drain_handlers = DRAIN_HANDLERS.load(Ordering::Relaxed);
        Self { drain_handlers, ..Arc::unwrap_or_clone(base).into() }
    }
}
