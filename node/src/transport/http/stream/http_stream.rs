//! A stream that fails if the client does not read for too long. It carries HTTP, or a WebSocket
//! that this node relays.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::Sleep;

use super::Stream;

/// hyper limits how long a request's head may take. This type limits how long a response may make
/// no progress.
pub(crate) struct HttpStream {
    stream: Stream,
    write_timeout: Duration,
    /// The timer that runs while the stream takes no bytes.
    stall_timer: Option<Pin<Box<Sleep>>>,
}

impl HttpStream {
    pub(crate) fn new(stream: Stream, write_timeout: Duration) -> Self {
        Self { stream, write_timeout, stall_timer: None }
    }

    pub(crate) fn into_inner(self) -> Stream {
        self.stream
    }

    fn fail_if_stalled<T>(
        &mut self,
        written: Poll<io::Result<T>>,
        context: &mut Context<'_>,
    ) -> Poll<io::Result<T>> {
        if written.is_ready() {
            self.stall_timer = None;
            return written;
        }
        let timeout = self.write_timeout;
        let stall_timer =
            self.stall_timer.get_or_insert_with(|| Box::pin(tokio::time::sleep(timeout)));
        stall_timer.as_mut().poll(context).map(|()| Err(io::ErrorKind::TimedOut.into()))
    }
}

impl AsyncRead for HttpStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_read(context, buffer)
    }
}

impl AsyncWrite for HttpStream {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.stream).poll_write(context, bytes);
        self.fail_if_stalled(written, context)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.stream).poll_write_vectored(context, slices);
        self.fail_if_stalled(written, context)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let flushed = Pin::new(&mut self.stream).poll_flush(context);
        self.fail_if_stalled(flushed, context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let ended = Pin::new(&mut self.stream).poll_shutdown(context);
        self.fail_if_stalled(ended, context)
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncWriteExt as _, BufWriter, duplex};
    use tokio::time::timeout;

    use super::*;

    /// TLS has such a buffer.
    #[tokio::test(start_paused = true)]
    async fn bytes_in_the_buffer_of_a_stream_have_the_write_timeout_too() {
        const TIMEOUT: Duration = Duration::from_secs(1);
        let (server, _client) = duplex(1);
        let mut stream = HttpStream::new(Stream::boxed(BufWriter::new(server)), TIMEOUT);
        stream.write_all(b"response").await.unwrap();
        assert!(timeout(TIMEOUT * 2, stream.flush()).await.unwrap().is_err());
        assert!(timeout(TIMEOUT * 2, stream.shutdown()).await.unwrap().is_err());
    }
}
