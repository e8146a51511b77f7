//! Reads and writes single keys of a session.

use serde::Serialize;
use serde_json::Value;
use tracing::debug;

use super::{Session, SessionUpdate};
use crate::server::base::session_store::session_results::SessionError;

impl Session {
    /// Returns the value of one key, as this node knows it. It is `null` if the session does not
    /// have the key.
    pub fn value(&self, key: &str) -> Value {
        self.get().get(key).cloned().unwrap_or_default()
    }

    /// Sets one key to `value`. A reference counts as its value. The other keys stay as they are.
    ///
    /// Resolves like [`update`](Self::update). If the new value depends on the old one, use
    /// `update`, so that no write of another node is lost.
    pub fn set(&self, key: &str, value: impl Serialize) -> SessionUpdate {
        let value = match serde_json::to_value(value) {
            Ok(value) => value,
            Err(error) => {
                debug!(key, %error, "value for a session cannot be written as JSON");
                return SessionUpdate::done(Err(SessionError::TooDeep));
            }
        };
        let key = key.to_owned();
        self.update(move |object| {
            object.insert(key.clone(), value.clone());
        })
    }

    /// Removes one key. The other keys stay as they are.
    pub fn remove(&self, key: &str) -> SessionUpdate {
        let key = key.to_owned();
        self.update(move |object| {
            object.remove(&key);
        })
    }
}
