//! Events that are declared with the types of their payload and their ack.

use std::fmt;
use std::future::{Future, IntoFuture};
use std::marker::PhantomData;
use std::ops::Deref;
use std::pin::Pin;
use std::time::Duration;

use serde::de::DeserializeOwned;

use super::ack_emit::{AckEmit, AckError};
use crate::protocol::socketio::from_ack;
use crate::server::base::error::Error;

/// The name of an event, with the types of its payload and its ack. Emitting or handling the event
/// with other types does not compile. At run time, it is only the name.
///
/// A tuple stands for several arguments, and `()` for none.
///
/// ```
/// use flotilla::prelude::*;
///
/// const ADD: TypedEvent<(i64, i64), i64> = TypedEvent::new("add");
/// const ADDED: TypedEvent<i64> = TypedEvent::new("added");
///
/// fn register(io: &Io) {
///     io.of("/").on_typed(ADD, async |io: Io, Data((a, b)): Data<(i64, i64)>| {
///         io.emit(ADDED, a + b);
///         a + b
///     });
/// }
/// ```
pub struct TypedEvent<Payload, Ack = ()> {
    name: &'static str,
    types: PhantomData<fn(Payload) -> Ack>,
}

impl<P, A> TypedEvent<P, A> {
    pub const fn new(name: &'static str) -> Self {
        Self { name, types: PhantomData }
    }

    pub const fn name(&self) -> &'static str {
        self.name
    }
}

impl<P, A> Clone for TypedEvent<P, A> {
    fn clone(&self) -> Self {
        *self
    }
}

impl<P, A> Copy for TypedEvent<P, A> {}

impl<P, A> fmt::Debug for TypedEvent<P, A> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("TypedEvent").field(&self.name).finish()
    }
}

/// The first parameter of `emit`: an event that can carry `Args`.
///
/// A string, such as `&str`, `&String` or `&Arc<str>`, carries any value. A [`TypedEvent`] carries
/// its payload type, or a reference to it.
#[diagnostic::on_unimplemented(
    message = "`{Self}` is not an event that can carry `{Args}`",
    label = "this event does not match the arguments",
    note = "pass a string, or a `TypedEvent` together with its payload type"
)]
pub trait EventFor<Args> {
    /// What `emit_with_ack` returns: [`AckEmit`] for a string, and otherwise [`TypedAckEmit`].
    type AckEmit: From<AckEmit>;

    fn event_name(&self) -> &str;
}

/// Everything that coerces to `&str`. `AsRef<str>` would miss types such as `Arc<String>`.
#[expect(unnameable_types, reason = "programs only pass strings")]
pub trait Text {
    fn text(&self) -> &str;
}

impl Text for str {
    fn text(&self) -> &str {
        self
    }
}

impl<T: Deref<Target: Text>> Text for T {
    fn text(&self) -> &str {
        Text::text(&**self)
    }
}

impl<T: Deref<Target: Text>, Args> EventFor<Args> for T {
    type AckEmit = AckEmit;

    fn event_name(&self) -> &str {
        Text::text(self)
    }
}

macro_rules! carries {
    ($(<$($generic:ident),*> $payload:ty => $args:ty;)*) => {
        $(impl<A, $($generic),*> EventFor<$args> for TypedEvent<$payload, A> {
            type AckEmit = TypedAckEmit<A>;

            fn event_name(&self) -> &str {
                self.name
            }
        })*
    };
}

carries! {
    <P> P => P;
    <P> P => &P;
    <> String => &str;
    <T> Vec<T> => &[T];
}

/// Like [`AckEmit`], for a [`TypedEvent`] whose acks have the type `A`.
///
/// ```
/// use flotilla::prelude::*;
///
/// const READY: TypedEvent<(), bool> = TypedEvent::new("ready?");
///
/// async fn start_game(io: Io, host: Socket) -> Result<bool, AckError> {
///     let is_host_ready = host.emit_with_ack(READY, ()).answer().await?;
///     let players: Vec<bool> = io.to("players").emit_with_ack(READY, ()).await?;
///     Ok(is_host_ready && !players.contains(&false))
/// }
/// ```
#[derive(Debug)]
#[must_use = "the answers are dropped with it; to ask for none, use emit"]
pub struct TypedAckEmit<A>(AckEmit, PhantomData<fn() -> A>);

impl<A> From<AckEmit> for TypedAckEmit<A> {
    fn from(emit: AckEmit) -> Self {
        Self(emit, PhantomData)
    }
}

impl<A: DeserializeOwned> TypedAckEmit<A> {
    /// See [`AckEmit::timeout`].
    pub fn timeout(self, timeout: Duration) -> Self {
        self.0.timeout(timeout).into()
    }

    /// See [`AckEmit::committed`].
    pub async fn committed(self) -> Result<Self, Error> {
        self.0.committed().await.map(Self::from)
    }

    /// Waits for the answer of a single recipient.
    pub async fn answer(self) -> Result<A, AckError> {
        self.0.answer().await
    }

    /// Waits for the answers of all recipients: see [`AckEmit::answers`]. Fails with
    /// [`AckError::Shape`] if an answer has another type.
    pub async fn answers(self) -> Result<Vec<A>, AckError> {
        let answers = self.0.answers().await?;
        answers.iter().map(|answer| from_ack(answer).map_err(AckError::Shape)).collect()
    }
}

impl<A: DeserializeOwned + 'static> IntoFuture for TypedAckEmit<A> {
    type Output = Result<Vec<A>, AckError>;
    type IntoFuture = Pin<Box<dyn Future<Output = Self::Output> + Send>>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(self.answers())
    }
}
