//! Waits for the acks with which clients answer an emit.

use std::future::{Future, IntoFuture};
use std::pin::Pin;
use std::time::Duration;

use serde::de::DeserializeOwned;

use super::receipts::{Agreed, EmitError};
use crate::adapter::AnswersFuture;
use crate::protocol::socketio::{Payload, from_ack};
use crate::raft::Receipt;
use crate::server::base::error::Error;

/// Why an emit with ack did not get all answers.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum AckError {
    /// The emit failed.
    #[error(transparent)]
    Emit(#[from] EmitError),
    /// The timeout ended, a node could not be reached, or a node left a server-side event
    /// unanswered. `answers` has the answers that arrived. The text is that of Socket.IO.
    #[error("operation has timed out")]
    Partial { answers: Vec<Payload> },
    /// The socket has disconnected, or no socket was selected. Only [`AckEmit::answer`] returns
    /// this.
    #[error("nobody to answer")]
    Gone,
    /// An answer is not of the expected type. Only the calls that decode answers return this.
    #[error("answer has another shape")]
    Shape(#[source] serde_json::Error),
}

/// An emit that expects an ack from each recipient (`emitWithAck` in Socket.IO).
///
/// The event has been sent already. Await this value to get the answers of all recipients, or call
/// [`answer`](Self::answer) if there is one recipient.
///
/// ```
/// # use flotilla::prelude::*;
/// # async fn example(socket: Socket) -> anyhow::Result<()> {
/// let sum: i64 = socket.emit_with_ack("add", (1, 2)).answer().await?;
/// # Ok(())
/// # }
/// ```
#[derive(Debug)]
#[must_use = "the answers are dropped with it; to ask for none, use emit"]
pub struct AckEmit {
    sent: Result<(Receipt, AnswersFuture), Error>,
    timeout: Duration,
}

impl AckEmit {
    pub(crate) fn new(sent: Result<(Receipt, AnswersFuture), Error>, timeout: Duration) -> Self {
        Self { sent, timeout }
    }

    /// Sets how long to wait for the answers. The default is five seconds. With `Duration::MAX`,
    /// waits until each recipient has answered or disconnected.
    pub fn timeout(self, timeout: Duration) -> Self {
        Self { timeout, ..self }
    }

    /// Waits only for the outcome of the emit, like [`Agreed::detailed`]. Await the result to get
    /// the answers.
    pub async fn committed(self) -> Result<Self, Error> {
        let (receipt, answers) = self.sent?;
        Agreed::from(receipt).detailed().await?;
        Ok(Self::new(Ok((Receipt::done(), answers)), self.timeout))
    }

    /// Waits for the answers of all recipients, and returns them in the order in which they
    /// arrived. Read one of them with [`from_ack`](crate::protocol::socketio::from_ack).
    ///
    /// Does not wait for sockets that disconnect, nor for nodes that die. The timeout begins when
    /// you await this call, but for a replicated emit not before its commit. When the timeout
    /// ends, the result is [`AckError::Partial`].
    pub async fn answers(self) -> Result<Vec<Payload>, AckError> {
        let (receipt, collector) = self.sent.map_err(EmitError::of)?;
        Agreed::from(receipt).await?;
        collector.skip_lapsed_peers_within(self.timeout);
        let answers = collector.answers(self.timeout).await;
        if answers.is_complete {
            Ok(answers.answers)
        } else {
            Err(AckError::Partial { answers: answers.answers })
        }
    }

    /// Waits for the answer of a single recipient, and decodes it. A tuple takes several
    /// arguments, any other type takes the first.
    pub async fn answer<T: DeserializeOwned>(self) -> Result<T, AckError> {
        let answers = self.answers().await?;
        let answer = answers.first().ok_or(AckError::Gone)?;
        from_ack(answer).map_err(AckError::Shape)
    }
}

impl IntoFuture for AckEmit {
    type Output = Result<Vec<Payload>, AckError>;
    type IntoFuture = Pin<Box<dyn Future<Output = Self::Output> + Send>>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(self.answers())
    }
}
