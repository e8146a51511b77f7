//! The methods for the application's settings: express.io's `app.io.set`, `get` and `enable`.

use serde_json::Value;

use super::Routes;
use super::settings::NotHere;

/// Settings of the application on this node.
///
/// The settings of Socket.IO 0.9 cannot be changed here, because a node reads its settings only
/// when it starts. [`set`](Routes::set) refuses them, and the error says what to use instead.
impl Routes {
    pub fn set(&self, key: &str, value: impl Into<Value>) -> Result<&Self, NotHere> {
        self.state.values.set(key, value.into()).map(|()| self)
    }

    pub fn get(&self, key: &str) -> Option<Value> {
        self.state.values.get(key)
    }

    /// Sets a setting to `true`.
    pub fn enable(&self, key: &str) -> Result<&Self, NotHere> {
        self.set(key, true)
    }

    /// Sets a setting to `false`.
    pub fn disable(&self, key: &str) -> Result<&Self, NotHere> {
        self.set(key, false)
    }

    /// Returns whether a setting has a value that JavaScript treats as true.
    pub fn enabled(&self, key: &str) -> bool {
        self.state.values.is_enabled(key)
    }

    pub fn disabled(&self, key: &str) -> bool {
        !self.enabled(key)
    }

    /// Calls `configure` in every environment: `configure(f)` in express.io.
    pub fn configure_all(&self, configure: impl FnOnce(&Self)) -> &Self {
        configure(self);
        self
    }

    /// Calls `configure` if `environment` is `None` or equals the setting `env`. The default of
    /// `env` is `development`. The node does not read it from `NODE_ENV` or another environment
    /// variable.
    pub fn configure<'a>(
        &self,
        environment: impl Into<Option<&'a str>>,
        configure: impl FnOnce(&Self),
    ) -> &Self {
        let environment = environment.into();
        if environment.is_none_or(|wanted| self.state.values.is_environment(wanted)) {
            configure(self);
        }
        self
    }
}
