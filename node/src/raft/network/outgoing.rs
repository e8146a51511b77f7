//! Gives the requests of a streaming call a plain type.

use std::pin::Pin;
use std::task::{Context, Poll};

use futures_util::stream::BoxStream;
use futures_util::{Stream, StreamExt as _};

/// A boxed stream without a lifetime in its type. With one, the compiler cannot prove that a
/// future which passes the stream to tonic is `Send`.
pub(super) struct Outgoing<T>(BoxStream<'static, T>);

impl<T> Outgoing<T> {
    pub(super) fn new(requests: impl Stream<Item = T> + Send + 'static) -> Self {
        Self(requests.boxed())
    }
}

impl<T> Stream for Outgoing<T> {
    type Item = T;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<T>> {
        self.0.poll_next_unpin(context)
    }
}
