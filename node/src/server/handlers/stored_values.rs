//! The extractors for values that the application has stored by their type.

use std::any::type_name;

use super::extract::FromContext;
use crate::server::base::event_values::ExtractError;
use crate::server::objects::handler_call::Context;

/// A clone of the value that [`Io::set_state`](crate::server::Io::set_state) has stored, such as a
/// database pool. Put a value that is expensive to clone into an `Arc`.
///
/// ```
/// # use flotilla::prelude::*;
/// use flotilla::extractors::State;
///
/// # async fn example(io: Io) -> anyhow::Result<()> {
/// #[derive(Clone)]
/// struct Motto(&'static str);
///
/// io.set_state(Motto("carpe diem"));
/// io.of("/").on("motto", async |State(motto): State<Motto>, ack: Ack| ack.send(motto.0));
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug)]
pub struct State<T>(pub T);

/// A clone of the value that [`Socket::set_extension`](crate::server::Socket::set_extension) has
/// stored, such as the user that middleware has authenticated.
///
/// A recovered socket has lost its extensions. Middleware sets them again only if the recovery has
/// `skip_middlewares = false`.
///
/// ```
/// # use flotilla::prelude::*;
/// use flotilla::extractors::Extension;
///
/// # async fn example(socket: Socket) -> anyhow::Result<()> {
/// #[derive(Clone)]
/// struct User(u64);
///
/// socket.set_extension(User(7));
/// socket.on("who", async |Extension(user): Extension<User>, ack: Ack| ack.send(user.0));
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug)]
pub struct Extension<T>(pub T);

/// A clone of an extension of the HTTP request that opened the connection. A tower layer around
/// [`Node::layer`](crate::node::Node::layer) inserts it, or a hook of
/// [`Io::engine`](crate::server::Io::engine).
///
/// ```
/// # use flotilla::prelude::*;
/// use flotilla::extractors::HttpExtension;
///
/// # async fn example(namespace: NamespaceHandle) -> anyhow::Result<()> {
/// #[derive(Clone)]
/// struct Tenant(String);
///
/// namespace.on_connect(async |socket: Socket, HttpExtension(tenant): HttpExtension<Tenant>| {
///     socket.join(tenant.0)
/// });
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug)]
pub struct HttpExtension<T>(pub T);

impl<T: Clone + Send + Sync + 'static> FromContext for State<T> {
    fn from_context(context: &Context<'_>) -> Result<Self, ExtractError> {
        require(context.socket.io().get_state::<T>().as_deref().cloned().map(Self))
    }
}

impl<T: Clone + Send + Sync + 'static> FromContext for Extension<T> {
    fn from_context(context: &Context<'_>) -> Result<Self, ExtractError> {
        require(context.socket.extension::<T>().as_deref().cloned().map(Self))
    }
}

impl<T: Clone + Send + Sync + 'static> FromContext for HttpExtension<T> {
    fn from_context(context: &Context<'_>) -> Result<Self, ExtractError> {
        require(context.socket.handshake().extensions.get::<T>().cloned().map(Self))
    }
}

fn require<E>(extracted: Option<E>) -> Result<E, ExtractError> {
    extracted.ok_or_else(|| ExtractError::Absent(type_name::<E>()))
}
