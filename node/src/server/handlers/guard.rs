//! Middleware that takes extractors, and that can ask its client to retry.

use std::fmt::Display;
use std::future::ready;

use futures_util::future::{BoxFuture, Either};
use futures_util::{FutureExt as _, TryFutureExt as _};
use tracing::{debug, warn};

use super::handler::{HandlerArgs, HandlerFn, explain};
use crate::protocol::engineio::ServerCause;
use crate::raft::ProposeError;
use crate::server::base::connect_error::ConnectError;
use crate::server::base::error::Error;
use crate::server::base::event_values::ExtractError;
use crate::server::base::rejection::{Rejection, Verdict};
use crate::server::base::session_store::session_results::SessionError;
use crate::server::broadcast::ack_emit::AckError;
use crate::server::broadcast::receipts::EmitError;
use crate::server::objects::handler_call::{Context, MiddlewareFuture, Occasion};
use crate::server::objects::socket_object::Socket;
use crate::util::errors::ErrorKind;
use crate::util::limits::WarningLimit;

/// The argument of [`NamespaceHandle::guard`](crate::server::NamespaceHandle::guard): an async
/// function with up to six [extractors](crate::server::FromContext) that returns
/// `Result<(), Rejection>`.
///
/// If an extractor fails, the function does not run, and the client is rejected.
///
/// ```
/// # use flotilla::prelude::*;
/// use flotilla::extractors::Rejection;
///
/// # async fn example(namespace: NamespaceHandle) -> anyhow::Result<()> {
/// async fn require_name(Auth(auth): Auth<serde_json::Value>) -> Result<(), Rejection> {
///     if auth["name"].is_string() { Ok(()) } else { Err(Rejection::new("who are you?")) }
/// }
///
/// namespace.guard(require_name);
/// # Ok(())
/// # }
/// ```
#[diagnostic::on_unimplemented(
    message = "middleware has to be an `async` function that returns `Result<(), Rejection>`",
    label = "this cannot check a client",
    note = "it takes up to six extractors, such as `Socket`, `Auth<T>` and `State<T>`"
)]
pub trait Middleware<Args>: Send + Sync + 'static {
    fn check(&self, context: &Context<'_>, _: Sealed) -> BoxFuture<'static, Result<(), Rejection>>;
}

/// Keeps programs from implementing or calling [`Middleware`], so that its method can change.
#[expect(unnameable_types, reason = "this seals the trait")]
pub struct Sealed(());

impl<F, Args> Middleware<Args> for F
where
    F: HandlerFn<Args> + Send + Sync + 'static,
    F::Returned: Future<Output = Result<(), Rejection>> + Send + 'static,
    Args: HandlerArgs,
{
    fn check(&self, context: &Context<'_>, _: Sealed) -> BoxFuture<'static, Result<(), Rejection>> {
        Box::pin(match Args::extract(context) {
            Ok(args) => Either::Left(self.call_with(args)),
            Err(error) => Either::Right(ready(Err(error.into()))),
        })
    }
}

impl Rejection {
    fn of(error: &impl Display, is_temporary: bool) -> Self {
        if is_temporary { Self::retry(error) } else { Self::new(error.to_string()) }
    }

    /// Acts on the rejection, and returns the error that ends the socket.
    fn apply_to(self, socket: &Socket) -> ConnectError {
        match self.verdict() {
            Verdict::Refuse(error) => error.clone(),
            Verdict::Retry(cause) => {
                log_failure(&RETRY_WARNINGS, socket, cause);
                // A closed outbox drops the `connect_error`, after which the client would give up.
                if socket.recipient().is_connecting() {
                    socket.recipient().outbox.close_because(ServerCause::MiddlewareRetry);
                }
                ConnectError::new("middleware has asked the client to try again")
            }
            Verdict::Internal(description) => {
                log_failure(&BUG_WARNINGS, socket, description);
                ConnectError::new("internal server error")
            }
        }
    }
}

/// Apart from [`BUG_WARNINGS`], so that clients without an extension cannot hide an outage.
static RETRY_WARNINGS: WarningLimit = WarningLimit::new();
static BUG_WARNINGS: WarningLimit = WarningLimit::new();

/// Logs a warning once a minute for each namespace, and otherwise a debug message.
fn log_failure(warnings: &WarningLimit, socket: &Socket, error: &str) {
    let namespace = socket.namespace_name();
    let sid = &socket.handshake().sid;
    if warnings.admit(namespace) {
        warn!(namespace, socket = %socket.id(), error, "middleware failed");
    } else {
        debug!(namespace, %sid, socket = %socket.id(), error, "middleware failed");
    }
}

/// Converts `middleware` to the function that `with` takes.
pub(crate) fn adapt<Args>(
    middleware: impl Middleware<Args>,
) -> impl Fn(Socket) -> MiddlewareFuture + Send + Sync + 'static {
    let check: Box<Check> = Box::new(move |context| middleware.check(context, Sealed(())));
    erased(check)
}

type Check = dyn Fn(&Context<'_>) -> BoxFuture<'static, Result<(), Rejection>> + Send + Sync;

fn erased(check: Box<Check>) -> impl Fn(Socket) -> MiddlewareFuture + Send + Sync + 'static {
    move |socket| {
        let checking = check(&Context { socket: &socket, occasion: Occasion::Connect });
        checking.map_err(move |rejection| rejection.apply_to(&socket)).boxed()
    }
}

impl From<ExtractError> for Rejection {
    fn from(error: ExtractError) -> Self {
        match error {
            ExtractError::Shape(_) => Self::new(explain(&error)),
            ExtractError::Absent(_) => Self::internal(error),
        }
    }
}

impl From<ProposeError> for Rejection {
    fn from(error: ProposeError) -> Self {
        Self::retry(error)
    }
}

impl From<EmitError> for Rejection {
    fn from(error: EmitError) -> Self {
        Self::of(&error, error.kind().is_temporary())
    }
}

impl From<SessionError> for Rejection {
    fn from(error: SessionError) -> Self {
        Self::of(&error, error.kind().is_temporary())
    }
}

impl From<AckError> for Rejection {
    fn from(error: AckError) -> Self {
        match error {
            AckError::Emit(error) => error.into(),
            _ => Self::of(&error, matches!(error, AckError::Partial { .. })),
        }
    }
}

impl From<Error> for Rejection {
    fn from(error: Error) -> Self {
        match error.kind() {
            ErrorKind::Token => Self::internal(error),
            kind => Self::of(&error, kind.is_temporary()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_temporary_failures_ask_for_a_retry_in_each_type_of_error() {
        let retries = |kind: ErrorKind| {
            [
                Rejection::from(Error::from(kind)).is_retry(),
                Rejection::from(EmitError::of(kind.into())).is_retry(),
                Rejection::from(AckError::Emit(EmitError::of(kind.into()))).is_retry(),
            ]
        };
        for kind in
            [ErrorKind::NoQuorum, ErrorKind::Timeout, ErrorKind::Draining, ErrorKind::QueueFull]
        {
            assert_eq!(retries(kind), [true; 3], "{kind}");
            assert!(Rejection::from(SessionError::of(kind)).is_retry(), "{kind}");
        }
        for kind in [ErrorKind::TooManyRooms, ErrorKind::Reserved, ErrorKind::ChangeTooLarge] {
            assert_eq!(retries(kind), [false; 3], "{kind}");
        }
        for (kind, is_retry) in [
            (ErrorKind::SessionsFull, true),
            (ErrorKind::SessionContended, true),
            (ErrorKind::SessionOver, false),
            (ErrorKind::Panicked, false),
            (ErrorKind::SessionTooDeep, false),
        ] {
            assert_eq!(Rejection::from(SessionError::of(kind)).is_retry(), is_retry, "{kind}");
            assert_eq!(Rejection::from(Error::from(kind)).is_retry(), is_retry, "{kind}");
        }
    }
}
