//! Tracks the bytes on a worker's stream: whether they move, and whether those that had arrived are read.

use std::io;
use std::mem;
use std::pin::Pin;
use std::task::{Context, Poll};

use socket2::Socket;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::task::coop::has_budget_remaining;

use crate::util::system::unread_bytes;

/// TLS holds fewer bytes than this between the socket and its reader: about two records.
const TLS_BUFFER_BYTES: usize = 64 << 10;

pub(crate) struct MeteredStream<S> {
    stream: S,
    /// A second handle of the socket below `stream`. `None` in the simulation.
    socket: Option<Socket>,
    /// At most this many bytes before the mark are unread. `None` once the mark is reached.
    until_mark: Option<usize>,
    has_moved: bool,
    is_blocked: bool,
}

impl<S> MeteredStream<S> {
    pub(crate) fn new(stream: S, socket: Option<Socket>) -> Self {
        Self { stream, socket, until_mark: None, has_moved: false, is_blocked: false }
    }

    /// Marks the end of the bytes that have reached this machine so far.
    pub(crate) fn mark_arrived_bytes(&mut self) {
        self.until_mark = Some(self.bytes_in_socket() + TLS_BUFFER_BYTES);
    }

    /// Whether the reader has got all bytes before the mark, and has then asked for more. The
    /// WebSocket library asks only when it has no whole frame left.
    pub(crate) fn has_reached_mark(&self) -> bool {
        self.until_mark.is_none()
    }

    fn bytes_in_socket(&self) -> usize {
        self.socket.as_ref().map_or(0, unread_bytes)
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
        let result = Pin::new(&mut self.stream).poll_read(context, buffer);
        let read = buffer.filled().len() - before;
        self.has_moved |= read > 0;
        if let Some(left) = self.until_mark {
            // A read is also pending if tokio has not noticed new bytes yet, or makes the task
            // yield. In both cases, the task is woken again.
            let is_empty =
                result.is_pending() && has_budget_remaining() && self.bytes_in_socket() == 0;
            self.until_mark = (left > 0 && !is_empty).then_some(left.saturating_sub(read));
        }
        result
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
        let mut stream = MeteredStream::new(near, None);
        assert!(stream.write_all(b"too much").now_or_never().is_none());
        assert!(!stream.take_has_moved());
        worker.read_exact(&mut [0; 2]).await.unwrap();
        stream.write_all(b"mu").await.unwrap();
        assert!(stream.take_has_moved() && !stream.take_has_moved());
        worker.write_all(b"a").await.unwrap();
        stream.read_exact(&mut [0; 1]).await.unwrap();
        assert!(stream.take_has_moved());
    }

    #[tokio::test]
    async fn mark_is_not_reached_while_tokio_has_not_noticed_the_bytes() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let mut worker = std::net::TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        let (near, _) = listener.accept().await.unwrap();
        let socket = socket2::SockRef::from(&near).try_clone().unwrap();
        let mut stream = MeteredStream::new(near, Some(socket));
        // tokio assumes that a new stream is readable, until a read finds nothing.
        assert!(stream.read(&mut [0; 4]).now_or_never().is_none());
        io::Write::write_all(&mut worker, b"join").unwrap();
        // The runtime does not poll its sockets meanwhile.
        while stream.bytes_in_socket() == 0 {
            std::thread::yield_now();
        }
        stream.mark_arrived_bytes();
        assert!(stream.read(&mut [0; 4]).now_or_never().is_none() && !stream.has_reached_mark());
        stream.read_exact(&mut [0; 4]).await.unwrap();
        assert!(!stream.has_reached_mark(), "the reader may not have handled these bytes");
        assert!(stream.read(&mut [0; 4]).now_or_never().is_none() && stream.has_reached_mark());
    }

    #[tokio::test]
    async fn mark_is_reached_on_a_stream_that_is_never_empty() {
        let mut stream = MeteredStream::new(tokio::io::repeat(0), None);
        stream.mark_arrived_bytes();
        stream.read_exact(&mut vec![0; TLS_BUFFER_BYTES]).await.unwrap();
        assert!(!stream.has_reached_mark());
        stream.read_exact(&mut [0; 1]).await.unwrap();
        assert!(stream.has_reached_mark());
    }
}
