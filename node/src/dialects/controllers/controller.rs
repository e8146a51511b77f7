//! The trait [`Controller`] and the descriptions of its handlers, which `#[controller]` generates.

use std::borrow::Cow;
use std::fmt;
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;

use super::call::Call;
use super::handler_error::Error;
use super::sequence::Output;

/// A type that is bound to a namespace and has one instance for each socket there.
///
/// The attribute [`controller`](super::controller) implements this trait.
pub trait Controller: Send + Sync + Sized + 'static {
    /// The type's name, for logs and errors.
    const NAME: &'static str;

    /// The namespace of the attribute. [`SocketServer::route`](super::SocketServer::route) can
    /// bind the controller to another one.
    fn namespace() -> Matcher {
        Matcher::from("/")
    }

    /// The name by which [`SocketServer::namespace`](super::SocketServer::namespace) finds the
    /// controller's namespace.
    fn namespace_name() -> Option<&'static str> {
        None
    }

    /// The handlers, in the order of the methods.
    fn description() -> Description<Self>;

    /// Creates the instance for the socket of `call`, which has just connected.
    fn create(call: &Call<'_>) -> Result<Created<Self>, Error>;
}

pub type Created<C> = Pin<Box<dyn Future<Output = Result<C, Error>> + Send>>;
pub type Invoked = Pin<Box<dyn Future<Output = Result<Output, Error>> + Send>>;

/// The handlers of a controller.
pub struct Description<C> {
    pub connect: Vec<Method<C>>,
    pub subscriptions: Vec<Subscription<C>>,
    pub disconnect: Vec<Method<C>>,
}

/// One handler.
pub struct Method<C> {
    pub name: &'static str,
    /// Takes all parameters from the call before it returns. So the future does not borrow the
    /// call.
    pub invoke: fn(Arc<C>, &Call<'_>) -> Result<Invoked, Error>,
}

// Not derived: `derive` would require that the controller `C` is `Clone` too.
impl<C> Clone for Method<C> {
    fn clone(&self) -> Self {
        *self
    }
}

impl<C> Copy for Method<C> {}

/// A handler, and the events for which it runs.
pub struct Subscription<C> {
    pub events: Vec<Matcher>,
    pub method: Method<C>,
}

/// Selects one event or namespace by its name, or several by a regular expression of the crate
/// `regex`.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Matcher {
    Name(Cow<'static, str>),
    Pattern(Cow<'static, str>),
}

impl Matcher {
    /// Selects all names that contain a match. Use `^` and `$` to match the whole name.
    pub fn pattern(pattern: impl Into<Cow<'static, str>>) -> Self {
        Self::Pattern(pattern.into())
    }
}

impl From<&'static str> for Matcher {
    fn from(name: &'static str) -> Self {
        Self::Name(name.into())
    }
}

impl From<String> for Matcher {
    fn from(name: String) -> Self {
        Self::Name(name.into())
    }
}

impl fmt::Display for Matcher {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Name(name) => write!(f, "{name:?}"),
            Self::Pattern(pattern) => write!(f, "/{pattern}/"),
        }
    }
}
