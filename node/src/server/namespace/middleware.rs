//! Middleware of a namespace, which decides whether a client may connect.

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;

use super::connect_error::ConnectError;
use crate::server::socket::Socket;

pub(crate) type MiddlewareFuture = Pin<Box<dyn Future<Output = Result<(), ConnectError>> + Send>>;

/// Type-erased middleware.
pub(crate) type BoxMiddleware = Arc<dyn Fn(Socket) -> MiddlewareFuture + Send + Sync>;

pub(crate) fn boxed<F, Fut>(middleware: F) -> BoxMiddleware
where
    F: Fn(Socket) -> Fut + Send + Sync + 'static,
    Fut: Future<Output = Result<(), ConnectError>> + Send + 'static,
{
    Arc::new(move |socket| Box::pin(middleware(socket)))
}
