//! Wrappers that let the generated code of `#[api]` and `#[controller]` treat a value by its type.
//!
//! A macro cannot see types. So the generated code calls a method on several references to a
//! wrapper, for example `(&&Parameter::<T>::new()).take(…)`. Several traits define this method,
//! each for a different number of references. The compiler first tries the implementation with the
//! most references, and takes the first one whose bounds hold for `T`. This technique is known as
//! autoref specialization.

use std::marker::PhantomData;

use serde::Serialize;
use serde::de::DeserializeOwned;

/// Stands for a parameter of type `T`.
pub struct Parameter<T>(PhantomData<T>);

impl<T> Parameter<T> {
    pub const fn new() -> Self {
        Self(PhantomData)
    }
}

impl<T> Default for Parameter<T> {
    fn default() -> Self {
        Self::new()
    }
}

/// The value that a function or a handler returned.
pub struct Returned<'a, T>(pub &'a T);

/// A type that can be decoded from an argument of a client.
///
/// The traits with the lowest priority require this in their methods, and not in their
/// implementations. So a type that fits no trait gets the error message below.
#[diagnostic::on_unimplemented(
    message = "`{Self}` cannot be a parameter here",
    label = "the server cannot inject it, and clients cannot send it",
    note = "injected types implement `FromContext`",
    note = "types that clients send implement `Deserialize`, and borrow nothing"
)]
pub trait Argument: DeserializeOwned {}

impl<T: DeserializeOwned> Argument for T {}

/// A type that clients can get as a result.
#[diagnostic::on_unimplemented(
    message = "`{Self}` cannot be the result of a call",
    label = "clients get the result as JSON, so its type has to implement `Serialize`",
    note = "add `#[derive(serde::Serialize)]` to the type, or return nothing"
)]
pub trait Answerable: Serialize {}

impl<T: Serialize> Answerable for T {}
