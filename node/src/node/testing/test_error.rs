//! The error of the test client.

use std::error::Error;
use std::fmt;
use std::time::Duration;

use serde_json::Value;

use crate::node::StartError;
use crate::server::ConnectError;
use crate::util::errors::write_with_causes;

/// Why a call of a [`TestClient`](super::TestClient) or a [`TestCluster`](super::TestCluster) failed.
#[derive(thiserror::Error)]
#[non_exhaustive]
pub enum TestError {
    /// The client got a `connect_error`.
    #[error("the server has rejected the client")]
    Rejected(#[source] ConnectError),
    /// The server has disconnected the socket, or has closed the connection.
    #[error("the server has disconnected the client")]
    Disconnected,
    #[error("nothing has arrived from the server within {0:?}")]
    Timeout(Duration),
    /// The ack is `{"error": {"message": …}}`, which the expected type cannot hold.
    #[error("the handler has failed: {message}")]
    #[non_exhaustive]
    ErrorAck { message: String, data: Option<Value> },
    /// An event or an ack does not fit the type that the test expects.
    #[error("{json} does not fit the expected type")]
    #[non_exhaustive]
    Shape { json: String, source: serde_json::Error },
    #[error("the arguments cannot be encoded")]
    Encode(#[source] serde_json::Error),
    /// The server is unreachable, has refused the HTTP request, or does not speak the protocol.
    #[error("the connection failed")]
    Connection(#[source] Box<dyn Error + Send + Sync>),
    #[error("a node of the test cluster could not start")]
    Start(#[source] Box<dyn Error + Send + Sync>),
}

impl From<StartError> for TestError {
    fn from(error: StartError) -> Self {
        Self::Start(error.into())
    }
}

impl TestError {
    pub(super) fn connection(error: impl Into<Box<dyn Error + Send + Sync>>) -> Self {
        Self::Connection(error.into())
    }
}

impl fmt::Debug for TestError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write_with_causes(self, f)
    }
}
