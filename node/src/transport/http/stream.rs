//! The byte stream of a client: plain TCP, or a boxed stream such as TLS.

use std::io::{self, IoSlice};
use std::net::IpAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Wake, Waker, ready};
use std::time::Duration;

use futures_util::task::AtomicWaker;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio::time::Sleep;
use tokio_rustls::server::TlsStream;

use super::proxy_protocol::warn_of_unexpected_header;
use crate::net::{BoxedIo, ByteStream};
use crate::util::system;

/// Who has opened a stream to this node.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(in crate::transport) enum StreamSource {
    Client,
    /// A proxy that has ended the TLS of its client, and says so by the PROXY protocol.
    TlsProxy,
    RelayingNode,
}

/// The stream of one client. For TCP, this type adds no cost.
pub(crate) enum Stream {
    Tcp(TcpStream),
    Boxed(Box<BoxedStream>),
}

/// A stream that can only be polled with a waker, such as TLS or one that another node relays.
pub(crate) struct BoxedStream {
    io: Box<dyn ClientIo>,
    readiness: Arc<WriteReadiness>,
}

/// What a stream in a box can do besides reading and writing.
trait ClientIo: ByteStream {
    /// The TCP stream below TLS, if this is TLS.
    fn below_tls(&self) -> Option<&TcpStream> {
        None
    }
}

impl ClientIo for BoxedIo {}

impl ClientIo for TlsStream<TcpStream> {
    fn below_tls(&self) -> Option<&TcpStream> {
        Some(self.get_ref().0)
    }
}

/// Remembers that a full stream may take bytes again, and wakes the task that waits for this.
#[derive(Default)]
struct WriteReadiness {
    is_ready: AtomicBool,
    task: AtomicWaker,
}

impl Wake for WriteReadiness {
    fn wake(self: Arc<Self>) {
        self.is_ready.store(true, Ordering::Release);
        self.task.wake();
    }
}

impl Stream {
    pub(crate) fn boxed(io: impl ByteStream + 'static) -> Self {
        Self::in_box(Box::new(BoxedIo::new(io)))
    }

    pub(crate) fn tls(stream: TlsStream<TcpStream>) -> Self {
        Self::in_box(Box::new(stream))
    }

    fn in_box(io: Box<dyn ClientIo>) -> Self {
        Self::Boxed(Box::new(BoxedStream { io, readiness: Arc::default() }))
    }

    pub(crate) fn is_tls(&self) -> bool {
        matches!(self, Self::Boxed(boxed) if boxed.io.below_tls().is_some())
    }

    /// Writes what the stream takes at once, from one or more slices. Returns `WouldBlock` if the
    /// stream takes nothing. Then wait for [`poll_writable`](Self::poll_writable).
    pub(crate) fn try_write(&mut self, slices: &[IoSlice<'_>]) -> io::Result<usize> {
        match (self, slices) {
            (Self::Tcp(stream), [slice]) => stream.try_write(slice),
            (Self::Tcp(stream), slices) => stream.try_write_vectored(slices),
            (Self::Boxed(boxed), slices) => {
                boxed.poll_once(|io, context| io.poll_write_vectored(context, slices))
            }
        }
    }

    /// Flushes the stream's own buffer. Returns `WouldBlock` if some bytes remain in it.
    pub(crate) fn try_flush(&mut self) -> io::Result<()> {
        match self {
            Self::Tcp(_) => Ok(()),
            Self::Boxed(boxed) => boxed.poll_once(|io, context| io.poll_flush(context)),
        }
    }

    /// Ready once a full stream takes bytes again.
    pub(crate) fn poll_writable(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self {
            Self::Tcp(stream) => stream.poll_write_ready(context),
            Self::Boxed(boxed) => {
                boxed.readiness.task.register(context.waker());
                let is_ready = boxed.readiness.is_ready.swap(false, Ordering::AcqRel);
                if is_ready { Poll::Ready(Ok(())) } else { Poll::Pending }
            }
        }
    }

    /// Lets the last bytes share a TCP segment with the end of the stream, which must follow at once.
    /// This saves about 9 % of the CPU time of a short connection.
    pub(crate) fn cork(&self) {
        if let Self::Tcp(stream) = self {
            system::cork(stream);
        }
    }

    /// Drops the stream, and the bytes that its client has not read.
    pub(crate) fn abort(self) {
        let stream = match &self {
            Self::Tcp(stream) => Some(stream),
            Self::Boxed(boxed) => boxed.io.below_tls(),
        };
        if let Some(stream) = stream {
            // Otherwise the system would continue to send these bytes.
            let _ = stream.set_zero_linger();
        }
    }
}

impl BoxedStream {
    fn poll_once<T>(
        &mut self,
        poll: impl FnOnce(Pin<&mut Box<dyn ClientIo>>, &mut Context<'_>) -> Poll<io::Result<T>>,
    ) -> io::Result<T> {
        let waker = Waker::from(Arc::clone(&self.readiness));
        match poll(Pin::new(&mut self.io), &mut Context::from_waker(&waker)) {
            Poll::Ready(result) => result,
            Poll::Pending => Err(io::ErrorKind::WouldBlock.into()),
        }
    }
}

impl AsyncRead for Stream {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Self::Tcp(stream) => Pin::new(stream).poll_read(context, buffer),
            Self::Boxed(boxed) => Pin::new(&mut boxed.io).poll_read(context, buffer),
        }
    }
}

impl AsyncWrite for Stream {
    fn poll_write(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        match self.get_mut() {
            Self::Tcp(stream) => Pin::new(stream).poll_write(context, bytes),
            Self::Boxed(boxed) => Pin::new(&mut boxed.io).poll_write(context, bytes),
        }
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        match self.get_mut() {
            Self::Tcp(stream) => Pin::new(stream).poll_write_vectored(context, slices),
            Self::Boxed(boxed) => Pin::new(&mut boxed.io).poll_write_vectored(context, slices),
        }
    }

    fn is_write_vectored(&self) -> bool {
        match self {
            Self::Tcp(stream) => stream.is_write_vectored(),
            Self::Boxed(boxed) => boxed.io.is_write_vectored(),
        }
    }

    fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Self::Tcp(stream) => Pin::new(stream).poll_flush(context),
            Self::Boxed(boxed) => Pin::new(&mut boxed.io).poll_flush(context),
        }
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Self::Tcp(stream) => Pin::new(stream).poll_shutdown(context),
            Self::Boxed(boxed) => Pin::new(&mut boxed.io).poll_shutdown(context),
        }
    }
}

/// A stream that fails if the client does not read for too long. It carries HTTP, or a WebSocket
/// that this node relays.
///
/// hyper limits how long a request's head may take. This type limits how long a response may make
/// no progress.
pub(crate) struct HttpStream {
    stream: Stream,
    write_timeout: Duration,
    /// The timer that runs while the stream takes no bytes.
    stall_timer: Option<Pin<Box<Sleep>>>,
    /// The other end, until its first bytes are read.
    unread_peer: Option<IpAddr>,
}

impl HttpStream {
    pub(crate) fn new(stream: Stream, write_timeout: Duration) -> Self {
        Self { stream, write_timeout, stall_timer: None, unread_peer: None }
    }

    /// Warns if `peer` begins with a header of the PROXY protocol. hyper would refuse that like any
    /// invalid request.
    pub(crate) fn checking_first_bytes(self, peer: IpAddr) -> Self {
        Self { unread_peer: Some(peer), ..self }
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
        ready!(Pin::new(&mut self.stream).poll_read(context, buffer))?;
        if let Some(peer) = self.unread_peer.take() {
            warn_of_unexpected_header(buffer.filled(), peer);
        }
        Poll::Ready(Ok(()))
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
    use std::future::poll_fn;

    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, BufWriter, duplex};
    use tokio::time::timeout;

    use super::*;

    #[tokio::test]
    async fn boxed_stream_blocks_when_full_and_wakes_when_it_takes_bytes() {
        let (ours, mut theirs) = duplex(8);
        let mut stream = Stream::boxed(ours);
        let slices = [IoSlice::new(b"123456"), IoSlice::new(b"78")];
        let mut written = 0;
        while written < 8 {
            let rest = &b"12345678"[written..];
            written += stream.try_write(&[IoSlice::new(rest)]).unwrap();
        }
        let full = stream.try_write(&slices).unwrap_err();
        assert_eq!(full.kind(), io::ErrorKind::WouldBlock);
        let is_waiting =
            poll_fn(|context| Poll::Ready(stream.poll_writable(context).is_pending())).await;
        assert!(is_waiting, "nothing was read");

        let mut read = [0; 8];
        theirs.read_exact(&mut read).await.unwrap();
        assert_eq!(&read, b"12345678");
        poll_fn(|context| stream.poll_writable(context)).await.unwrap();
        assert!(stream.try_write(&slices).unwrap() > 0);
        assert!(stream.try_flush().is_ok());
    }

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
