//! Notices that bytes move on a worker's stream, also in the middle of a large message.

use std::io;
use std::mem;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

pub(crate) struct MeteredStream<S> {
    stream: S,
    has_moved: bool,
    is_blocked: bool,
}

impl<S> MeteredStream<S> {
    pub(crate) fn new(stream: S) -> Self {
        Self { stream, has_moved: false, is_blocked: false }
    }

    /// Whether the worker has sent bytes since the last call, or has made room in a full stream.
    /// Other writes show nothing, because the system accepts them for a dead worker, too.
    pub(crate) fn take_has_moved(&mut self) -> bool {
        mem::take(&mut self.has_moved)
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for MeteredStream<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buffer.filled().len();
        ready!(Pin::new(&mut self.stream).poll_read(context, buffer))?;
        self.has_moved |= buffer.filled().len() > before;
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for MeteredStream<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.stream).poll_write(context, bytes);
        let was_blocked = mem::replace(&mut self.is_blocked, written.is_pending());
        self.has_moved |= was_blocked && matches!(written, Poll::Ready(Ok(_)));
        written
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, duplex};

    use super::*;

    #[tokio::test]
    async fn only_bytes_that_the_worker_sends_or_reads_count() {
        let (near, mut worker) = duplex(4);
        let mut stream = MeteredStream::new(near);
        assert!(stream.write_all(b"too much").now_or_never().is_none());
        assert!(!stream.take_has_moved());
        worker.read_exact(&mut [0; 2]).await.unwrap();
        stream.write_all(b"mu").await.unwrap();
        assert!(stream.take_has_moved() && !stream.take_has_moved());
        worker.write_all(b"a").await.unwrap();
        stream.read_exact(&mut [0; 1]).await.unwrap();
        assert!(stream.take_has_moved());
    }
}
