//! Joins a client's WebSocket with the tunnel to the connection's owner.

use std::future::poll_fn;
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::{Buf, Bytes};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use super::super::websocket::{CLOSE_TIMEOUT, is_dropped};
use crate::adapter::peers::Tunnel;
use crate::transport::websocket::frames::Scratch;

/// Passes bytes on in both directions. From each side it reads only what the other side takes at
/// once, plus one chunk. An idle splice holds no buffer.
pub(super) struct Splice<S> {
    stream: S,
    tunnel: Tunnel,
    to_owner: Bytes,
    to_client: Bytes,
    /// The client has not ended its side of the stream.
    is_open: bool,
}

impl<S: AsyncRead + AsyncWrite + Unpin> Splice<S> {
    /// `from_client` and `from_owner` are bytes that were already read.
    pub(super) fn new(stream: S, from_client: Bytes, tunnel: Tunnel, from_owner: Bytes) -> Self {
        Self { stream, tunnel, to_owner: from_client, to_client: from_owner, is_open: true }
    }

    /// Runs until both sides have ended the connection, or one side is lost.
    pub(super) async fn run(mut self) -> io::Result<()> {
        let ended = poll_fn(|context| {
            if let Poll::Ready(failed @ Err(_)) = self.poll_to_owner(context) {
                return Poll::Ready(failed);
            }
            self.poll_to_client(context)
        })
        .await;
        if let Err(error) = ended {
            if is_dropped(&error) {
                let passed = poll_fn(|context| self.poll_last_input(context));
                let _ = tokio::time::timeout(CLOSE_TIMEOUT, passed).await;
            }
            return Err(error);
        }
        let rest = async {
            // After a planned close, the owner handles events until the client has closed.
            if poll_fn(|context| self.poll_to_owner(context)).await.is_err() {
                // If a stream is dropped with unread bytes in it, the system resets it, and the
                // client may lose the last bytes that were sent to it.
                let _ = poll_fn(|context| self.poll_rest(context)).await;
            }
        };
        // Boxed, because each relayed stream has memory for this future.
        let _ = Box::pin(tokio::time::timeout(CLOSE_TIMEOUT, rest)).await;
        Ok(())
    }

    /// Ready when the client has ended its side and the owner has been told.
    fn poll_to_owner(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        while self.is_open {
            ready!(self.tunnel.poll_send_ready(context))?;
            let mut bytes = std::mem::take(&mut self.to_owner);
            if bytes.is_empty() {
                bytes = ready!(self.poll_read(context))?;
            }
            if bytes.is_empty() {
                self.is_open = false;
                self.tunnel.finish();
            } else {
                self.tunnel.send(bytes)?;
            }
        }
        Poll::Ready(Ok(()))
    }

    /// Ready when the owner has ended its side and the client has all bytes.
    fn poll_to_client(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        loop {
            ready!(poll_write_all(&mut self.stream, &mut self.to_client, context))?;
            self.to_client = ready!(self.tunnel.poll_receive(context))?;
            if self.to_client.is_empty() {
                return Pin::new(&mut self.stream).poll_shutdown(context);
            }
        }
    }

    /// Passes on the last bytes of a client that has dropped its stream. Ready when the owner has
    /// ended its side: a tunnel that is dropped earlier loses the bytes in it.
    fn poll_last_input(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        if let Poll::Ready(Err(_)) = self.poll_to_owner(context) {
            self.is_open = false;
            self.tunnel.finish();
        }
        while !ready!(self.tunnel.poll_receive(context))?.is_empty() {}
        Poll::Ready(Ok(()))
    }

    /// Drops what the client still sends. Ready when the client has ended its side.
    fn poll_rest(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        while self.is_open {
            self.is_open = !ready!(self.poll_read(context))?.is_empty();
        }
        Poll::Ready(Ok(()))
    }

    fn poll_read(&mut self, context: &mut Context<'_>) -> Poll<io::Result<Bytes>> {
        let mut scratch = Scratch::take();
        let mut buffer = ReadBuf::new(&mut scratch);
        ready!(Pin::new(&mut self.stream).poll_read(context, &mut buffer))?;
        Poll::Ready(Ok(Bytes::copy_from_slice(buffer.filled())))
    }
}

/// Writes `bytes` and flushes the stream. Without the flush, TLS would keep the last bytes in its
/// buffer until the owner sends more.
fn poll_write_all(
    stream: &mut (impl AsyncWrite + Unpin),
    bytes: &mut Bytes,
    context: &mut Context<'_>,
) -> Poll<io::Result<()>> {
    while !bytes.is_empty() {
        let written = ready!(Pin::new(&mut *stream).poll_write(context, bytes))?;
        if written == 0 {
            return Poll::Ready(Err(io::ErrorKind::WriteZero.into()));
        }
        bytes.advance(written);
    }
    Pin::new(stream).poll_flush(context)
}

#[cfg(test)]
mod tests {
    use tokio::io::BufWriter;

    use super::*;

    #[tokio::test]
    async fn no_bytes_stay_in_the_buffer_of_a_stream() {
        let (mut stream, mut bytes) = (BufWriter::new(Vec::new()), Bytes::from("last"));
        poll_fn(|context| poll_write_all(&mut stream, &mut bytes, context)).await.unwrap();
        assert_eq!(stream.get_ref(), b"last");
    }
}
