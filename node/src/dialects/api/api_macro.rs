//! Support for the code that `#[api]` generates. Applications do not use it directly.
//!
//! The type of a parameter decides whether the server injects it or the client sends it.
//! `dialects/by_type.rs` explains how the compiler chooses.

use std::any::Any;
use std::fmt::Display;

use serde::Serialize;

pub use super::function::Answer;
use super::function::{Exported, NamedArguments, invalid_argument};
use super::{ApiError, Exports};
pub use crate::dialects::by_type::{Answerable, Argument, Parameter, Returned};
use crate::protocol::socketio::{Payload, from_element, to_payload};
use crate::server::{Context, Disclosure, FromContext};

/// A call of an exported function.
pub struct Call<'a> {
    pub(super) context: &'a Context<'a>,
    pub(super) payload: &'a Payload,
    pub(super) named: NamedArguments<'a>,
}

/// Adds a function to `exports`. `names` has one entry for each parameter: the name of a client's
/// argument, or `None` for an injected parameter.
pub fn function<F>(exports: Exports, name: &str, names: &[Option<&'static str>], call: F) -> Exports
where
    F: Fn(&Call<'_>) -> Result<Answer, ApiError> + Send + Sync + 'static,
{
    let names = names.iter().flatten().map(|name| (*name).to_owned());
    exports.with_function(name, Exported::by_call(names.collect(), call))
}

pub trait TakeInjected<T> {
    fn argument_name(&self, name: &'static str) -> Option<&'static str>;
    fn take(&self, call: &Call<'_>, name: &str) -> Result<T, ApiError>;
}

impl<T: FromContext> TakeInjected<T> for &Parameter<T> {
    fn argument_name(&self, _: &'static str) -> Option<&'static str> {
        None
    }

    fn take(&self, call: &Call<'_>, _: &str) -> Result<T, ApiError> {
        Ok(T::from_context(call.context)?)
    }
}

pub trait TakeSent<T> {
    fn argument_name(&self, name: &'static str) -> Option<&'static str>;
    fn take(&self, call: &Call<'_>, name: &str) -> Result<T, ApiError>
    where
        T: Argument;
}

impl<T> TakeSent<T> for Parameter<T> {
    fn argument_name(&self, name: &'static str) -> Option<&'static str> {
        Some(name)
    }

    fn take(&self, call: &Call<'_>, name: &str) -> Result<T, ApiError>
    where
        T: Argument,
    {
        let text = call.named.get(name).map_or("null", |value| value.get());
        from_element(call.payload, text)
            .map_err(|error| invalid_argument(&call.named, name, &error))
    }
}

/// Encodes the ack of a function that returns a `Result`.
pub fn result<T: Serialize>(returned: Result<T, ApiError>) -> Result<Payload, ApiError> {
    (&Returned(&returned?)).answer()
}

/// For a string that may borrow, so that its type cannot be looked up.
pub trait FromBorrowedText {
    fn api_error(&self) -> ApiError;
}

impl FromBorrowedText for &Returned<'_, &str> {
    fn api_error(&self) -> ApiError {
        ApiError::new(*self.0)
    }
}

pub trait FromAnyError {
    fn api_error(&self) -> ApiError;
}

impl<E: Display + 'static> FromAnyError for Returned<'_, E> {
    fn api_error(&self) -> ApiError {
        let own = (self.0 as &dyn Any).downcast_ref::<ApiError>().cloned();
        own.unwrap_or_else(|| ApiError::of(self.0, Disclosure::of(self.0)))
    }
}

/// Handles return types that are a `Result` behind an alias, which the macro cannot recognize.
pub trait AnswerResult {
    fn answer(&self) -> Result<Payload, ApiError>;
}

impl<T: Serialize, E: Display + 'static> AnswerResult for Returned<'_, Result<T, E>> {
    fn answer(&self) -> Result<Payload, ApiError> {
        match self.0 {
            Ok(value) => (&Returned(value)).answer(),
            Err(error) => Err(Returned(error).api_error()),
        }
    }
}

pub trait AnswerValue<T> {
    fn answer(&self) -> Result<Payload, ApiError>
    where
        T: Answerable;
}

impl<T> AnswerValue<T> for &Returned<'_, T> {
    fn answer(&self) -> Result<Payload, ApiError>
    where
        T: Answerable,
    {
        Ok(to_payload(None, &((), self.0))?)
    }
}
