//! The return types of handlers: nothing, a `Result`, or the outcome of a call such as `emit`.

use std::fmt::Display;

use bytestring::ByteString;
use futures_util::FutureExt as _;
use serde_json::json;
use tracing::{debug, warn};

use super::ack::ErrorAck;
use super::disclosure::Disclosure;
use crate::adapter::{Activity, EventProblem};
use crate::metrics::events::CONNECT_EVENT;
use crate::server::base::event_values::ExtractError;
use crate::server::broadcast::receipts::Agreed;
use crate::server::objects::handler_call::{Context, HandlerFuture, Occasion};
use crate::server::objects::socket_object::Socket;
use crate::server::session::SessionUpdate;
use crate::util::limits::{WarningLimit, shorten};

/// The return type of a [`Handler`](crate::server::Handler).
///
/// - `()`: the usual case.
/// - `Result<(), E>` with any error that implements `Display`. The node logs the error with the
///   name of the event, and with `{:#}`, which shows the causes of an `anyhow` error. If the client
///   waits for an ack, and no handler sends one, the client gets `{"error": {"message": …}}`. The
///   message is `internal server error`, unless the error is a string or a type of this library,
///   or contains a [`Rejection`](crate::extractors::Rejection).
///   After a temporary failure, the client gets no ack. Errors of catch-all listeners are only logged.
/// - [`Agreed`] or [`SessionUpdate`], which `emit`, `join` and similar calls return. The node
///   drops this value, and logs a failure.
///
/// The node logs an error as a warning once a minute for each event, and otherwise at `debug`. For
/// several kinds of errors, use `Box<dyn Error + Send + Sync>`.
///
/// ```
/// # use flotilla::prelude::*;
/// async fn enter(socket: Socket, Data(room): Data<String>, ack: Ack) -> Result<(), EmitError> {
///     socket.join(room).await?;
///     ack.send("entered")
/// }
/// ```
#[diagnostic::on_unimplemented(
    message = "a handler cannot return `{Self}`",
    label = "this handler returns `{Self}`",
    note = "end the last line of the handler with `;` to return nothing",
    note = "a `Result` has to be a `Result<(), E>`; take an `Ack` to answer the client"
)]
pub trait HandlerResult: Sized + 'static {
    /// Calls a handler, and returns the future that the node runs.
    #[doc(hidden)]
    fn start<Fut>(
        context: &Context<'_>,
        call: impl FnOnce(&Context<'_>) -> Result<Fut, ExtractError>,
    ) -> Result<HandlerFuture, ExtractError>
    where
        Fut: Future<Output = Self> + Send + 'static,
    {
        Ok(Box::pin(call(context)?.map(drop)))
    }
}

impl HandlerResult for () {
    /// Boxes the future of the handler directly, because there is no result to drop.
    fn start<Fut>(
        context: &Context<'_>,
        call: impl FnOnce(&Context<'_>) -> Result<Fut, ExtractError>,
    ) -> Result<HandlerFuture, ExtractError>
    where
        Fut: Future<Output = Self> + Send + 'static,
    {
        Ok(Box::pin(call(context)?))
    }
}

impl HandlerResult for Agreed {}

impl HandlerResult for SessionUpdate {}

/// A handler that never returns, for example because it ends in a `loop`.
impl HandlerResult for Never {}

impl<E: Display + 'static> HandlerResult for Result<(), E> {
    fn start<Fut>(
        context: &Context<'_>,
        call: impl FnOnce(&Context<'_>) -> Result<Fut, ExtractError>,
    ) -> Result<HandlerFuture, ExtractError>
    where
        Fut: Future<Output = Self> + Send + 'static,
    {
        let report = ErrorReport::new(context);
        let running = call(&report.share_ack(context))?;
        Ok(Box::pin(running.map(move |result| {
            if let Err(error) = result {
                report.send(&error);
            }
        })))
    }
}

static WARNINGS: WarningLimit = WarningLimit::new();

/// Reports the error of a handler: in the log, and as the ack. It is created before each call of
/// the handler, so creating it must be cheap.
pub(super) struct ErrorReport {
    socket: Socket,
    event: ByteString,
    /// False for a connect or a disconnect, which the metrics of events do not count.
    is_event: bool,
    is_connect: bool,
    ack: Option<ErrorAck>,
}

impl ErrorReport {
    pub(super) fn new(context: &Context<'_>) -> Self {
        let event = context.occasion.name();
        let is_event = matches!(context.occasion, Occasion::Event { .. });
        Self {
            socket: context.socket.clone(),
            event,
            is_event,
            is_connect: matches!(context.occasion, Occasion::Connect),
            ack: ErrorAck::of(&context.occasion),
        }
    }

    /// Returns the context for the handler, which may send an ack and then return an error.
    pub(super) fn share_ack<'a>(&'a self, context: &Context<'a>) -> Context<'a> {
        self.ack.as_ref().map_or(*context, |ack| context.answered_once(ack.answered()))
    }

    pub(super) fn send(self, error: &(impl Display + 'static)) {
        // Formatting comes first, because it reveals a rejection that another task has created.
        let message = format!("{error:#}");
        self.send_text(&message, &Disclosure::of(error));
    }

    fn send_text(self, error: &str, disclosure: &Disclosure) {
        let event = shorten(&self.event);
        let namespace = self.socket.namespace_name();
        let (sid, socket) = (&self.socket.handshake().sid, self.socket.id());
        // Most of these errors are messages of the application for its clients. The node cannot
        // know how severe they are.
        if WARNINGS.admit(event) {
            warn!(event, namespace, %socket, error, "handler failed");
        } else {
            debug!(event, namespace, %sid, %socket, error, "handler failed");
        }
        let failure = Activity::EventProblem(&self.event, EventProblem::Failed(error));
        if self.is_event {
            self.socket.report(failure);
        } else if self.is_connect {
            self.socket.report(Activity::EventProblem(CONNECT_EVENT, EventProblem::Failed(error)));
        } else {
            self.socket.tell_watchers(failure);
        }
        let Some(ack) = self.ack else { return };
        match disclosure {
            Disclosure::Temporary => ack.ask_for_retry(self.socket),
            Disclosure::Chosen(chosen) => ack.send_object(self.socket, &json!({"error": chosen})),
            _ => ack.send(self.socket, disclosure.message(error)),
        }
    }
}

/// Every future has this trait. It makes the compiler choose `()` if nothing else decides the
/// output, as in a handler that ends with `std::future::pending().await`.
///
/// A trait object has the trait that it is named after, and the compiler tries that before the
/// general implementation. This fits `()` and an open type, which becomes `()`. The bound is here
/// and not on `Handler`, so that the compiler looks at it only when it knows the future.
#[expect(unnameable_types, reason = "no program has to name a trait that all futures have")]
pub trait UnitByDefault {}

impl<Fut: Future> UnitByDefault for Fut where
    dyn OutputHint<(), Any = ()>: OutputHint<Fut::Output, Any = ()>
{
}

#[expect(unnameable_types, reason = "only `UnitByDefault` uses it")]
pub trait OutputHint<Output> {
    /// The compiler prefers the trait object only when it resolves an associated type.
    type Any;
}

impl<T: ?Sized, Output> OutputHint<Output> for T {
    type Any = ();
}

/// The type `!`. Stable Rust can name it only as the return type of a function.
type Never = <fn() -> ! as Returning>::Returned;

trait Returning {
    type Returned;
}

impl<R> Returning for fn() -> R {
    type Returned = R;
}
