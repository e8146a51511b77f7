//! Support for the code that `#[controller]` generates. Applications do not use it directly.
//!
//! The type of a parameter decides whether the server injects it or the client sends it. The
//! return type of a handler decides how its ack is made. `dialects/by_type.rs` explains how the
//! compiler chooses.

use std::any::type_name;
use std::fmt::Display;

use serde::Serialize;
use tracing::error;

pub use inventory;

pub use super::controller::{Created, Invoked};
use super::{Arguments, Call, Error, Inject, Output};
pub use crate::dialects::by_type::{Answerable, Argument, Parameter, Returned};
use crate::server::{Disclosure, ExtractError};

pub trait TakeInjected<T> {
    fn take(&self, call: &Call<'_>, arguments: &mut Arguments<'_>) -> Result<T, Error>;
}

impl<T: Inject> TakeInjected<T> for &Parameter<T> {
    fn take(&self, call: &Call<'_>, _: &mut Arguments<'_>) -> Result<T, Error> {
        inject(call)
    }
}

pub trait TakeSent<T> {
    fn take(&self, call: &Call<'_>, arguments: &mut Arguments<'_>) -> Result<T, Error>
    where
        T: Argument;
}

impl<T> TakeSent<T> for Parameter<T> {
    fn take(&self, _: &Call<'_>, arguments: &mut Arguments<'_>) -> Result<T, Error>
    where
        T: Argument,
    {
        arguments.take()
    }
}

pub fn inject<T: Inject>(call: &Call<'_>) -> Result<T, Error> {
    T::inject(call).map_err(|error| {
        if let ExtractError::Absent(_) = error {
            let parameter = type_name::<T>();
            error!(
                socket = %call.context().socket.id(),
                parameter,
                "handler not called: its parameter has no value; provide a State with \
                 SocketServer::state"
            );
        }
        Error::injecting(&error)
    })
}

/// For an error that implements `Serialize` and `Error`: the ack has the serialized error. If that
/// has no `message`, the text of the error is added as one.
pub trait FromErrorObject {
    fn output(&self) -> Result<Output, Error>;
}

impl<T, E> FromErrorObject for &&&Returned<'_, Result<T, E>>
where
    T: Serialize,
    E: Serialize + std::error::Error,
{
    fn output(&self) -> Result<Output, Error> {
        match self.0 {
            Ok(value) => Output::new(value),
            Err(error) => Err(Error::from_serialize(error).with_message_of(error)),
        }
    }
}

impl<T: Serialize> FromErrorObject for &&&Returned<'_, Result<T, Error>> {
    fn output(&self) -> Result<Output, Error> {
        Output::new(self.0.as_ref().map_err(Error::clone)?)
    }
}

/// For an error that implements `Serialize`: the ack has the serialized error.
pub trait FromSerializedError {
    fn output(&self) -> Result<Output, Error>;
}

impl<T: Serialize, E: Serialize> FromSerializedError for &&Returned<'_, Result<T, E>> {
    fn output(&self) -> Result<Output, Error> {
        match self.0 {
            Ok(value) => Output::new(value),
            Err(error) => Err(Error::from_serialize(error)),
        }
    }
}

/// For an error that implements only `Display`.
pub trait FromDisplayedError {
    fn output(&self) -> Result<Output, Error>;
}

impl<T: Serialize, E: Display + 'static> FromDisplayedError for &Returned<'_, Result<T, E>> {
    fn output(&self) -> Result<Output, Error> {
        match self.0 {
            Ok(value) => Output::new(value),
            Err(error) => Err(Error::of(error, Disclosure::of(error))),
        }
    }
}

/// For a return type that is not a `Result` with such an error: the value is the result.
pub trait FromValue<T> {
    fn output(&self) -> Result<Output, Error>
    where
        T: Answerable;
}

impl<T> FromValue<T> for Returned<'_, T> {
    fn output(&self) -> Result<Output, Error>
    where
        T: Answerable,
    {
        Output::new(self.0)
    }
}

/// Takes the error out of `output`, which the macro made from the error that `#[create]` returned.
pub fn failed<T>(output: Result<Output, Error>) -> Result<T, Error> {
    Err(output.err().unwrap_or_else(Error::internal))
}

/// Creates a controller that has no `#[create]` function.
#[diagnostic::on_unimplemented(
    message = "`{Self}` is not `Default`, and has no `#[create]`",
    label = "nothing says how to make an instance for a socket"
)]
pub trait MadeByDefault: Sized {
    fn make() -> Self;
}

impl<T: Default> MadeByDefault for T {
    fn make() -> Self {
        T::default()
    }
}

pub fn make<C: MadeByDefault>() -> C {
    C::make()
}
