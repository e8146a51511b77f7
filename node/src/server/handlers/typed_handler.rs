//! The handlers of typed events, which return their ack.

use std::error::Error;
use std::fmt::Display;
use std::ops::Deref;
use std::sync::Arc;

use futures_util::FutureExt as _;
use serde::Serialize;

use super::ack::Ack;
use super::disclosure::Disclosure;
use super::extract::{Auth, Data, EventName, FromContext as _};
use super::handler::{HandlerArgs, HandlerFn};
use super::handler_result::ErrorReport;
use super::stored_values::{Extension, HttpExtension, State};
use crate::server::base::event_values::{Args, ExtractError};
use crate::server::base::rejection::Rejection;
use crate::server::broadcast::receipts::Agreed;
use crate::server::objects::handler_call::{BoxHandler, Context, HandlerFuture};
use crate::server::objects::namespace_object::NamespaceHandle;
use crate::server::objects::server_object::Io;
use crate::server::objects::socket_object::Socket;
use crate::server::session::{Session, SessionUpdate};

/// The argument of [`NamespaceHandle::on_typed`]: an async function with up to six
/// [extractors](FitsPayload) that returns a [`TypedResult`]. The compiler infers `Signature`.
#[diagnostic::on_unimplemented(
    message = "a handler has to be an `async` function with up to six arguments",
    label = "this cannot handle an event"
)]
pub trait TypedHandler<Payload, Ack, Signature>: Send + Sync + 'static {
    fn call(&self, context: &Context<'_>) -> Result<HandlerFuture, ExtractError>;
}

impl<F, P, A, Extractors, Kind> TypedHandler<P, A, (Extractors, Kind)> for F
where
    F: HandlerFn<Extractors> + Send + Sync + 'static,
    F::Returned: Future<Output: TypedResult<A, Kind>> + Send + 'static,
    Extractors: HandlerArgs + FitsPayload<P>,
    A: Serialize,
{
    fn call(&self, context: &Context<'_>) -> Result<HandlerFuture, ExtractError> {
        let report = ErrorReport::new(context);
        let context = &report.share_ack(context);
        let running = self.call_with(Extractors::extract(context)?);
        let ack = Ack::from_context(context)?;
        Ok(Box::pin(running.map(move |returned| {
            let answer = TypedResult::<A, Kind>::into_result(returned);
            let sent = answer.and_then(|answer| ack.send(answer).map_err(Rejection::internal));
            if let Err(rejection) = sent {
                report.send(&rejection);
            }
        })))
    }
}

pub(in crate::server) fn boxed<P, A, S>(handler: impl TypedHandler<P, A, S>) -> BoxHandler {
    Arc::new(move |context| handler.call(context))
}

/// An extractor that the handler of a [`TypedEvent`](crate::server::TypedEvent) with this payload
/// can take. [`Data`] fits only its own type, and [`Ack`] never fits, because the handler returns
/// its ack.
///
/// An extractor of your own needs one more line:
///
/// ```
/// # struct CurrentUser;
/// impl<Payload> flotilla::server::FitsPayload<Payload> for CurrentUser {}
/// ```
#[diagnostic::on_unimplemented(
    message = "the handler of an event with the payload `{Payload}` cannot take `{Self}`",
    note = "take the payload as `Data<{Payload}>`, and return the ack instead of taking `Ack`",
    note = "for an extractor of your own, add `impl<P> FitsPayload<P> for MyExtractor {{}}`"
)]
pub trait FitsPayload<Payload> {}

impl<P> FitsPayload<P> for Data<P> {}
impl<P> FitsPayload<P> for Args {}
impl<P> FitsPayload<P> for EventName {}
impl<P> FitsPayload<P> for Io {}
impl<P> FitsPayload<P> for NamespaceHandle {}
impl<P> FitsPayload<P> for Session {}
impl<P> FitsPayload<P> for Socket {}
impl<P, T> FitsPayload<P> for Auth<T> {}
impl<P, T> FitsPayload<P> for Extension<T> {}
impl<P, T> FitsPayload<P> for HttpExtension<T> {}
impl<P, T> FitsPayload<P> for State<T> {}
impl<P, T: FitsPayload<P>> FitsPayload<P> for Result<T, ExtractError> {}

macro_rules! tuples_fit {
    ($(($($extractor:ident),*))*) => {
        $(impl<P, $($extractor: FitsPayload<P>),*> FitsPayload<P> for ($($extractor,)*) {})*
    };
}

tuples_fit! { () (A) (A, B) (A, B, C) (A, B, C, D) (A, B, C, D, E) (A, B, C, D, E, F) }

/// The return type of a [`TypedHandler`]: the ack, or a `Result` with the ack. The compiler infers
/// `Kind`.
///
/// The error is a string, a boxed error, an `anyhow::Error`, or a type that converts into a
/// [`Rejection`]. With that conversion, your error type chooses what the client sees:
///
/// ```
/// use flotilla::extractors::Rejection;
/// use flotilla::prelude::*;
///
/// enum ShopError {
///     SoldOut,
///     Database(std::io::Error),
/// }
///
/// impl From<ShopError> for Rejection {
///     fn from(error: ShopError) -> Self {
///         match error {
///             ShopError::SoldOut => Self::new("sold out"),
///             ShopError::Database(cause) => Self::retry(cause),
///         }
///     }
/// }
///
/// const ORDER: TypedEvent<String, u64> = TypedEvent::new("order");
///
/// async fn order(Data(item): Data<String>) -> Result<u64, ShopError> {
///     if item == "soup" { Err(ShopError::SoldOut) } else { Ok(7) }
/// }
///
/// fn register(io: &Io) {
///     io.of("/").on_typed(ORDER, order);
/// }
/// ```
#[diagnostic::on_unimplemented(
    message = "the handler of an event with the ack `{Ack}` cannot return `{Self}`",
    note = "return `{Ack}` or `Result<{Ack}, E>`",
    note = "`E` is a string, a boxed error, `anyhow::Error`, or has `impl From<E> for Rejection`"
)]
pub trait TypedResult<Ack, Kind> {
    fn into_result(self) -> Result<Ack, Rejection>;
}

impl<A> TypedResult<A, ()> for A {
    fn into_result(self) -> Result<A, Rejection> {
        Ok(self)
    }
}

/// The ack waits for this call, like for every call that the handler has not awaited.
impl TypedResult<(), ()> for Agreed {
    fn into_result(self) -> Result<(), Rejection> {
        Ok(())
    }
}

impl TypedResult<(), ()> for SessionUpdate {
    fn into_result(self) -> Result<(), Rejection> {
        Ok(())
    }
}

impl<A, E: Into<Rejection>> TypedResult<A, Rejection> for Result<A, E> {
    fn into_result(self) -> Result<A, Rejection> {
        self.map_err(Into::into)
    }
}

impl<A> TypedResult<A, String> for Result<A, String> {
    fn into_result(self) -> Result<A, Rejection> {
        self.map_err(Rejection::new)
    }
}

impl<A> TypedResult<A, String> for Result<A, &str> {
    fn into_result(self) -> Result<A, Rejection> {
        self.map_err(Rejection::new)
    }
}

/// Boxed errors, and those of `anyhow` and `eyre`.
impl<A, E> TypedResult<A, Box<dyn Error>> for Result<A, E>
where
    E: Deref<Target: Error> + Display + 'static,
{
    fn into_result(self) -> Result<A, Rejection> {
        self.map_err(|error| {
            let text = format!("{error:#}");
            match Disclosure::of(&error) {
                Disclosure::Shown => Rejection::new(text),
                Disclosure::Chosen(error) => error.into(),
                Disclosure::Hidden => Rejection::internal(text),
                Disclosure::Temporary => Rejection::retry(text),
            }
        })
    }
}
