//! Keeps the settings that `Config::load` accepts, although the closed `Config` cannot carry them to
//! the node. The programs that need them must not have to change.

use std::sync::{Arc, Mutex, PoisonError};

use super::{Config, FullConfig, SettingsReport};

#[derive(Clone)]
struct SetAside {
    compatibility: Option<String>,
    drain_handlers: bool,
}

/// The values that `Config::load` has read last.
static SET_ASIDE: Mutex<SetAside> =
    Mutex::new(SetAside { compatibility: None, drain_handlers: false });

impl SettingsReport {
    /// Moves some settings to the nodes that start with only a `Config`.
    pub(crate) fn set_aside_for_closed_config(&mut self) {
        *SET_ASIDE.lock().unwrap_or_else(PoisonError::into_inner) = SetAside {
            compatibility: self.config.compatibility.take(),
            drain_handlers: std::mem::take(&mut self.config.drain_handlers),
        };
    }
}

impl From<Arc<Config>> for FullConfig {
    fn from(base: Arc<Config>) -> Self {
        let SetAside { compatibility, drain_handlers } =
            SET_ASIDE.lock().unwrap_or_else(PoisonError::into_inner).clone();
        Self { compatibility, drain_handlers, ..Arc::unwrap_or_clone(base).into() }
    }
}
