//! Middleware of a namespace, which decides whether a client may connect.

use std::future::Future;
use std::sync::Arc;

use crate::server::base::connect_error::ConnectError;
use crate::server::objects::handler_call::BoxMiddleware;
use crate::server::objects::socket_object::Socket;

pub(crate) fn boxed<F, Fut>(middleware: F) -> BoxMiddleware
where
    F: Fn(Socket) -> Fut + Send + Sync + 'static,
    Fut: Future<Output = Result<(), ConnectError>> + Send + 'static,
{
    Arc::new(move |socket| Box::pin(middleware(socket)))
}
