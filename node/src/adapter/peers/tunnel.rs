//! Carries the byte stream of one client between two nodes, in one gRPC call.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Poll, ready};

use bytes::{Buf, Bytes, BytesMut};
use flotilla_proto::relay as proto;
use futures_util::Stream as _;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::mpsc;
use tokio_util::sync::PollSender;
use tonic::{Status, Streaming};

use crate::metrics::Counter;

/// The maximum number of bytes that one write takes.
const MAX_CHUNK_BYTES: usize = 32 << 10;

/// How many chunks may wait to be sent. Beyond that, writes to the tunnel wait, as for a TCP
/// stream with a slow reader.
const MAX_QUEUED_CHUNKS: usize = 4;

/// One end of a tunnel.
///
/// It reads nothing in advance. If its reader is slow, HTTP/2's flow control for this call makes
/// the other end wait.
pub(crate) struct Tunnel {
    inbound: Option<Streaming<proto::Chunk>>,
    unread: Bytes,
    outbound: PollSender<proto::Chunk>,
    /// Called once, when the other end announces that its node is stopping.
    on_stopping: Option<Box<dyn FnOnce() + Send>>,
    counts: ByteCounters,
    _open: Option<OpenGuard>,
}

/// The metrics that count the bytes of a tunnel.
#[derive(Clone, Copy, Default)]
pub(super) struct ByteCounters {
    pub(super) received: Option<&'static Counter>,
    pub(super) sent: Option<&'static Counter>,
}

/// Counts a tunnel as open while this exists.
pub(super) struct OpenGuard(Arc<AtomicUsize>);

impl OpenGuard {
    pub(super) fn new(count: &Arc<AtomicUsize>) -> Self {
        count.fetch_add(1, Ordering::Relaxed);
        Self(Arc::clone(count))
    }
}

impl Drop for OpenGuard {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

/// Tells the other end of a tunnel that this node is stopping.
pub(crate) struct StopNotifier(mpsc::WeakSender<proto::Chunk>);

impl StopNotifier {
    /// Whether this end of the tunnel can still send.
    pub(crate) fn is_open(&self) -> bool {
        self.0.upgrade().is_some()
    }

    /// Sends the announcement. Waits while the tunnel is full.
    pub(crate) async fn announce_stop(&self) {
        let Some(outbound) = self.0.upgrade() else { return };
        // This fails only if the tunnel is closed.
        let _ = outbound.send(proto::Chunk { leaving: true, ..Default::default() }).await;
    }
}

impl Tunnel {
    /// The queue for outgoing chunks. It begins with `opening`, if there is one.
    pub(super) fn queue(
        opening: Option<proto::Opening>,
    ) -> (mpsc::Sender<proto::Chunk>, mpsc::Receiver<proto::Chunk>) {
        let (outbound, queue) = mpsc::channel(MAX_QUEUED_CHUNKS);
        if opening.is_some() {
            let chunk = proto::Chunk { opening, ..Default::default() };
            outbound.try_send(chunk).expect("a new queue is empty");
        }
        (outbound, queue)
    }

    pub(super) fn new(
        inbound: Streaming<proto::Chunk>,
        outbound: mpsc::Sender<proto::Chunk>,
        counts: ByteCounters,
        open: Option<OpenGuard>,
    ) -> Self {
        Self {
            inbound: Some(inbound),
            unread: Bytes::new(),
            outbound: PollSender::new(outbound),
            on_stopping: None,
            counts,
            _open: open,
        }
    }

    /// Sets what to do when the other end announces that its node is stopping. This is noticed
    /// only while the tunnel is read.
    pub(crate) fn on_stopping(&mut self, call: impl FnOnce() + Send + 'static) {
        self.on_stopping = Some(Box::new(call));
    }

    /// A handle with which this end can announce that its node is stopping.
    pub(crate) fn stop_notifier(&self) -> StopNotifier {
        let outbound = self.outbound.get_ref().expect("the tunnel is not finished yet");
        StopNotifier(outbound.downgrade())
    }

    /// Waits until the tunnel accepts bytes.
    pub(crate) fn poll_send_ready(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.outbound.poll_reserve(context).map_err(|_closed| io::ErrorKind::BrokenPipe.into())
    }

    /// Sends bytes. Call this only after [`poll_send_ready`](Self::poll_send_ready) was ready.
    pub(crate) fn send(&mut self, bytes: Bytes) -> io::Result<()> {
        if let Some(sent) = self.counts.sent {
            sent.add(bytes.len() as u64);
        }
        let chunk = proto::Chunk { bytes, ..Default::default() };
        self.outbound.send_item(chunk).map_err(|_closed| io::ErrorKind::BrokenPipe.into())
    }

    /// Ends the outgoing direction. Bytes that were sent before still arrive.
    pub(crate) fn finish(&mut self) {
        self.outbound.abort_send();
        self.outbound.close();
    }

    /// Receives bytes from the other end. Empty at the end of the stream.
    pub(crate) fn poll_receive(&mut self, context: &mut Context<'_>) -> Poll<io::Result<Bytes>> {
        while self.unread.is_empty() {
            let Some(inbound) = &mut self.inbound else { return Poll::Ready(Ok(Bytes::new())) };
            match ready!(Pin::new(inbound).poll_next(context)) {
                Some(Ok(chunk)) => self.take(chunk),
                Some(Err(status)) => {
                    self.inbound = None;
                    return Poll::Ready(Err(connection_reset(&status)));
                }
                None => self.inbound = None,
            }
        }
        Poll::Ready(Ok(std::mem::take(&mut self.unread)))
    }

    fn take(&mut self, chunk: proto::Chunk) {
        if chunk.leaving
            && let Some(call) = self.on_stopping.take()
        {
            call();
        }
        if let Some(received) = self.counts.received {
            received.add(chunk.bytes.len() as u64);
        }
        self.unread = chunk.bytes;
    }
}

fn connection_reset(status: &Status) -> io::Error {
    io::Error::new(io::ErrorKind::ConnectionReset, status.message())
}

impl AsyncRead for Tunnel {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let mut bytes = ready!(self.poll_receive(context))?;
        let taken = bytes.len().min(buffer.remaining());
        buffer.put_slice(&bytes[..taken]);
        bytes.advance(taken);
        self.unread = bytes;
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for Tunnel {
    fn poll_write(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(context, &[IoSlice::new(bytes)])
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        ready!(self.poll_send_ready(context))?;
        let all: usize = slices.iter().map(|slice| slice.len()).sum();
        if all == 0 {
            return Poll::Ready(Ok(0));
        }
        let mut chunk = BytesMut::with_capacity(all.min(MAX_CHUNK_BYTES));
        for slice in slices {
            let free_bytes = MAX_CHUNK_BYTES - chunk.len();
            chunk.extend_from_slice(&slice[..slice.len().min(free_bytes)]);
        }
        let taken = chunk.len();
        self.send(chunk.freeze())?;
        Poll::Ready(Ok(taken))
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(self: Pin<&mut Self>, _context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, _context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.finish();
        Poll::Ready(Ok(()))
    }
}
