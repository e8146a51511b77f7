//! The error that a client gets if it may not connect to a namespace.

use serde::Serialize;
use serde_json::Value;

use crate::protocol::socketio::to_json;

/// The error with which middleware rejects a client. The client gets it as `connect_error`.
///
/// ```
/// # use flotilla::prelude::*;
/// # async fn example(namespace: NamespaceHandle) -> anyhow::Result<()> {
/// namespace.with(async |_socket: Socket| Err(ConnectError::new("closed for maintenance")));
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug, PartialEq, Serialize, thiserror::Error)]
#[error("{message}")]
pub struct ConnectError {
    pub message: String,
    /// Additional details (`err.data` in Socket.IO).
    #[serde(skip_serializing_if = "Option::is_none")]
    pub data: Option<Value>,
}

impl ConnectError {
    pub fn new(message: impl Into<String>) -> Self {
        Self { message: message.into(), data: None }
    }

    pub fn with_data(message: impl Into<String>, data: Value) -> Self {
        Self { message: message.into(), data: Some(data) }
    }

    pub(crate) fn to_json(&self) -> String {
        to_json(self).expect("a message and JSON data are JSON")
    }
}
