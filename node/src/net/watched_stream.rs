//! Ends a connection between nodes when it falls silent, and never because it is slow.
//!
//! HTTP/2 sends the pings. But a ping or its pong can wait behind megabytes of data, so the time
//! until the pong says nothing. This stream fails only if *no byte at all* arrives while a pong is
//! due, or while the peer accepts no bytes.
//!
//! A sender cannot see its bytes arrive, because systems and proxies buffer them. So the receiver
//! inserts a *receipt* four times a second: an empty frame.
//!
//! Both ends tell their [`Progress`], by which calls judge a large transfer.
//!
//! Calls read the result from `net/progress.rs`. `raft/network/transfers.rs` reports a slow
//! transfer to the cluster, and `raft/proposals/deadlines.rs` then lets changes wait.

use std::io::{self, IoSlice};
use std::mem;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::{Instant, Sleep};
use tonic::transport::server::Connected;

use super::byte_stream::BoxedIo;
use super::frame_cursor::{FrameCursor, SeenFrames, receipt};
use super::patience::Patience;
use super::progress::Progress;

/// HTTP/2's own limit for a pong. It is so long that this stream decides.
pub(super) const PONG_TIMEOUT: Duration = Duration::from_secs(60 * 60);

const RECEIPT_INTERVAL: Duration = Duration::from_millis(250);

/// Fewer bytes of small messages in an interval get no receipt. They do not delay a ping.
const RECEIPT_BYTES: usize = 4 << 10;

/// A connection may be silent this many times longer while it carries a large message. A full link
/// loses segments, and a new connection would have to begin the message again.
const LARGE_FACTOR: u32 = 5;

/// A pong that takes longer than this waits behind data.
const SLOW_PONG: Duration = Duration::from_millis(500);

/// How much this stream reads ahead. Further bytes wait in the system.
const MAX_READ_AHEAD: usize = 64 << 10;

pub(super) struct WatchedStream {
    io: BoxedIo,
    progress: Progress,
    max_silence: Duration,
    patience: Patience,
    /// The start of a silence that has exceeded `max_silence`, and the end of the patience with it.
    overtime: Option<(Instant, BoxFuture<'static, ()>)>,
    incoming: FrameCursor,
    outgoing: FrameCursor,
    /// Since when a pong is due.
    ping_sent: Option<Instant>,
    /// Since when the peer accepts no bytes.
    blocked: Option<Instant>,
    /// When the peer last showed that it is there.
    last_sign: Instant,
    /// When a part of a large message was last read or written.
    last_large: Option<Instant>,
    timer: Pin<Box<Sleep>>,
    arrivals: Arrivals,
    /// The rest of a receipt. It precedes all other bytes.
    unwritten: &'static [u8],
    /// HTTP/2 may stop reading while it cannot write. This stream then reads the receipts itself.
    read_ahead: Vec<u8>,
}

/// What has arrived in the present interval of receipts.
struct Arrivals {
    since: Instant,
    bytes: usize,
    has_large: bool,
}

impl Arrivals {
    fn since(now: Instant) -> Self {
        Self { since: now, bytes: 0, has_large: false }
    }
}

impl WatchedStream {
    /// The end that has opened the connection.
    pub(super) fn of_client(io: BoxedIo, max_silence: Duration, progress: Progress) -> Self {
        let (incoming, outgoing) = (FrameCursor::of_server(), FrameCursor::of_client());
        Self { incoming, outgoing, progress, ..Self::of_server(io, max_silence) }
    }

    /// The end that has accepted the connection. Its calls find the progress in their extensions.
    pub(super) fn of_server(io: BoxedIo, max_silence: Duration) -> Self {
        let now = Instant::now();
        Self {
            io,
            progress: Progress::default(),
            max_silence,
            patience: Patience::default(),
            overtime: None,
            incoming: FrameCursor::of_client(),
            outgoing: FrameCursor::of_server(),
            ping_sent: None,
            blocked: None,
            last_sign: now,
            last_large: None,
            timer: Box::pin(tokio::time::sleep_until(now)),
            arrivals: Arrivals::since(now),
            unwritten: &[],
            read_ahead: Vec::new(),
        }
    }

    pub(super) fn with_patience(self, patience: Patience) -> Self {
        Self { patience, ..self }
    }

    fn note_read(&mut self, bytes: &[u8], context: &mut Context<'_>) -> io::Result<()> {
        let (mut seen, now) = (SeenFrames::default(), Instant::now());
        self.incoming.advance(bytes, &mut seen);
        self.last_sign = now;
        if seen.large || seen.receipt_for_large {
            self.last_large = Some(now);
            self.progress.note(now);
        }
        let is_pong_slow = self.ping_sent.is_some_and(|sent| now > sent + SLOW_PONG);
        if seen.receipt && (is_pong_slow || self.blocked.is_some()) {
            self.progress.note_backlog(now);
        }
        if seen.pong {
            self.ping_sent = None;
        }
        self.arrivals.bytes += bytes.len();
        self.arrivals.has_large |= seen.large;
        if now < self.arrivals.since + RECEIPT_INTERVAL {
            return Ok(());
        }
        self.progress.note_heard(now);
        let Arrivals { bytes, has_large, .. } =
            mem::replace(&mut self.arrivals, Arrivals::since(now));
        // Inside a frame, the rest of that frame is the sign of life.
        let may_write = self.unwritten.is_empty() && self.outgoing.is_between_frames();
        if may_write && (has_large || bytes >= RECEIPT_BYTES) {
            self.unwritten = receipt(has_large);
            if let Poll::Ready(Err(error)) = self.poll_receipt(context) {
                return Err(error);
            }
        }
        Ok(())
    }

    fn poll_receipt(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        while !self.unwritten.is_empty() {
            match ready!(Pin::new(&mut self.io).poll_write(context, self.unwritten))? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                written => self.unwritten = &self.unwritten[written..],
            }
        }
        Poll::Ready(Ok(()))
    }

    fn note_written(&mut self, slices: &[IoSlice<'_>], mut written: usize) {
        let mut seen = SeenFrames::default();
        for slice in slices {
            let len = slice.len().min(written);
            self.outgoing.advance(&slice[..len], &mut seen);
            written -= len;
        }
        if seen.large {
            self.last_large = Some(Instant::now());
        }
        if seen.ping {
            self.ping_sent.get_or_insert_with(Instant::now);
        }
    }

    /// Runs a write or a flush of the inner stream, after the receipt that must precede it.
    fn poll_output<T>(
        &mut self,
        context: &mut Context<'_>,
        output: impl FnOnce(Pin<&mut BoxedIo>, &mut Context<'_>) -> Poll<io::Result<T>>,
    ) -> Poll<io::Result<T>> {
        if self.poll_receipt(context)?.is_ready()
            && let Poll::Ready(done) = output(Pin::new(&mut self.io), context)?
        {
            if self.blocked.take().is_some() {
                self.last_sign = Instant::now();
            }
            return Poll::Ready(Ok(done));
        }
        self.blocked.get_or_insert_with(Instant::now);
        self.read_ahead(context)?;
        self.poll_silence(context).map(Err)
    }

    fn read_ahead(&mut self, context: &mut Context<'_>) -> io::Result<()> {
        let mut bytes = [0; 1024];
        while self.read_ahead.len() < MAX_READ_AHEAD {
            let mut buffer = ReadBuf::new(&mut bytes);
            let read = Pin::new(&mut self.io).poll_read(context, &mut buffer)?;
            if read.is_pending() || buffer.filled().is_empty() {
                break;
            }
            self.read_ahead.extend_from_slice(buffer.filled());
            self.note_read(buffer.filled(), context)?;
            // HTTP/2 may be waiting for these bytes.
            context.waker().wake_by_ref();
        }
        Ok(())
    }

    /// Sets the timer, if the peer owes an answer. Returns whether it has expired.
    fn is_overdue(&mut self, context: &mut Context<'_>) -> bool {
        let Some(since) = self.ping_sent.into_iter().chain(self.blocked).min() else {
            return false;
        };
        let long = self.max_silence * LARGE_FACTOR;
        let is_large = self.last_large.is_some_and(|last| last + long > since);
        let silent_since = since.max(self.last_sign);
        let deadline = silent_since + if is_large { long } else { self.max_silence };
        if self.timer.deadline() != deadline {
            self.timer.as_mut().reset(deadline);
        }
        self.timer.as_mut().poll(context).is_ready() && self.is_patience_over(silent_since, context)
    }

    fn is_patience_over(&mut self, silent_since: Instant, context: &mut Context<'_>) -> bool {
        let mut end = match self.overtime.take() {
            Some((since, end)) if since == silent_since => end,
            _ => self.patience.clone().run_out(silent_since).boxed(),
        };
        self.overtime = end.poll_unpin(context).is_pending().then_some((silent_since, end));
        self.overtime.is_none()
    }

    /// Call this only after a read has found nothing. Otherwise a pause of this process would look
    /// like silence of the peer.
    fn poll_silence(&mut self, context: &mut Context<'_>) -> Poll<io::Error> {
        if self.is_overdue(context) {
            Poll::Ready(io::Error::new(io::ErrorKind::TimedOut, "the other node is silent"))
        } else {
            Poll::Pending
        }
    }
}

impl AsyncRead for WatchedStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if !self.read_ahead.is_empty() {
            let len = self.read_ahead.len().min(buffer.remaining());
            buffer.put_slice(self.read_ahead.drain(..len).as_slice());
            return Poll::Ready(Ok(()));
        }
        let start = buffer.filled().len();
        if Pin::new(&mut self.io).poll_read(context, buffer)?.is_pending() {
            return self.poll_silence(context).map(Err);
        }
        Poll::Ready(self.note_read(&buffer.filled()[start..], context))
    }
}

impl AsyncWrite for WatchedStream {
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
        let written = ready!(self.poll_output(context, |io, context| match slices {
            [only] => io.poll_write(context, only),
            _ => io.poll_write_vectored(context, slices),
        }))?;
        self.note_written(slices, written);
        if self.is_overdue(context) {
            // The next read decides.
            context.waker().wake_by_ref();
        }
        Poll::Ready(Ok(written))
    }

    fn is_write_vectored(&self) -> bool {
        self.io.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.poll_output(context, AsyncWrite::poll_flush)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.poll_output(context, AsyncWrite::poll_shutdown)
    }
}

impl Connected for WatchedStream {
    type ConnectInfo = Progress;

    fn connect_info(&self) -> Progress {
        self.progress.clone()
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, duplex};
    use tokio::time::{sleep, timeout};

    use super::*;

    const SILENCE: Duration = Duration::from_secs(1);
    const SETTINGS: [u8; 9] = [0, 0, 0, 4, 0, 0, 0, 0, 0];
    const PING: [u8; 17] = [0, 0, 8, 6, 0, 0, 0, 0, 0, 1, 2, 3, 4, 5, 6, 7, 8];
    const PONG: [u8; 17] = [0, 0, 8, 6, 1, 0, 0, 0, 0, 1, 2, 3, 4, 5, 6, 7, 8];

    /// Both ends after their first frames. The link between them holds `buffered` bytes.
    async fn connect(buffered: usize) -> (WatchedStream, WatchedStream) {
        let (near, far) = duplex(buffered);
        let mut client = WatchedStream::of_client(BoxedIo::new(near), SILENCE, Progress::default());
        let mut server = WatchedStream::of_server(BoxedIo::new(far), SILENCE);
        client.write_all(&[&[0; 24][..], &SETTINGS].concat()).await.unwrap();
        server.read_exact(&mut [0; 33]).await.unwrap();
        server.write_all(&SETTINGS).await.unwrap();
        client.read_exact(&mut [0; 9]).await.unwrap();
        (client, server)
    }

    fn data(frames: usize, len: u16) -> Vec<u8> {
        let [high, low] = len.to_be_bytes();
        [vec![0, high, low, 0, 0, 0, 0, 0, 1], vec![7; len.into()]].concat().repeat(frames)
    }

    /// Reads about 40 kB a second.
    async fn read_slowly(stream: &mut WatchedStream, len: usize) -> Vec<u8> {
        let mut bytes = vec![0; len];
        for chunk in bytes.chunks_mut(4096) {
            sleep(Duration::from_millis(100)).await;
            stream.read_exact(chunk).await.unwrap();
        }
        bytes
    }

    /// Reads until the stream fails.
    async fn failure(stream: &mut WatchedStream) -> io::ErrorKind {
        stream.read_to_end(&mut Vec::new()).await.unwrap_err().kind()
    }

    #[tokio::test(start_paused = true)]
    async fn silence_ends_a_connection_only_while_a_pong_is_due() {
        let (mut client, mut server) = connect(1 << 20).await;
        client.write_all(&PING).await.unwrap();
        server.write_all(&PONG).await.unwrap();
        assert!(timeout(60 * SILENCE, failure(&mut client)).await.is_err());
        client.write_all(&PING).await.unwrap();
        let start = Instant::now();
        assert_eq!(failure(&mut client).await, io::ErrorKind::TimedOut);
        assert_eq!(start.elapsed(), SILENCE);
    }

    #[tokio::test(start_paused = true)]
    async fn patience_lasts_until_its_limit_or_the_end_of_the_peer() {
        for (peer_ends_after, expected) in [(0, 1), (3, 3), (60, 8)] {
            let (client, _server) = connect(1 << 20).await;
            let patience = Patience { max_silence: 8 * SILENCE, ..Patience::default() };
            let mut client = client.with_patience(patience.clone());
            client.write_all(&PING).await.unwrap();
            let start = Instant::now();
            let ends = sleep(peer_ends_after * SILENCE).map(|()| patience.peer_ended.cancel());
            let fails = failure(&mut client).map(|kind| (kind, start.elapsed()));
            assert_eq!(tokio::join!(ends, fails).1, (io::ErrorKind::TimedOut, expected * SILENCE));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn ping_may_wait_behind_data_as_long_as_that_arrives() {
        for (frames, len, is_large) in [(100, 16_384, true), (10_000, 100, false)] {
            let (mut client, mut server) = connect(4 << 20).await;
            let sent = [data(frames, len), PING.to_vec()].concat();
            client.write_all(&sent).await.unwrap();
            tokio::select! {
                received = read_slowly(&mut server, sent.len()) => assert!(received == sent),
                failure = failure(&mut client) => panic!("{failure}"),
            }
            assert!(client.progress.had_backlog_within(SILENCE));
            assert_eq!(client.progress.has_moved_within(SILENCE), is_large);
            assert_eq!(server.progress.has_moved_within(SILENCE), is_large);
            assert_eq!(failure(&mut client).await, io::ErrorKind::TimedOut, "no pong comes");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn blocked_writer_sees_receipts_and_fails_once_they_end() {
        let (mut client, mut server) = connect(64 << 10).await;
        let sent = data(100, 16_384);
        let (written, _) = tokio::join!(client.write_all(&sent), read_slowly(&mut server, 1 << 20));
        assert_eq!(written.unwrap_err().kind(), io::ErrorKind::TimedOut);
        let silence = client.progress.last().unwrap().elapsed();
        assert!((SILENCE * LARGE_FACTOR..SILENCE * (LARGE_FACTOR + 1)).contains(&silence));
        let mut first = [0; 9];
        client.read_exact(&mut first).await.unwrap();
        assert_eq!(first, receipt(true), "bytes that were read ahead are passed on");
    }
}
