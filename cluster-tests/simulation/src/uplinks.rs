//! Limits the rate at which each machine sends to all others together.
//!
//! The receiver takes the bytes at the pace of the sender's link. So the network holds whatever
//! was written, as the buffers of a real one do, and a ping waits behind that.

use std::collections::BTreeMap;
use std::io;
use std::net::IpAddr;
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use flotilla::internals::net::BoxedIo;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::{Sleep, sleep};
use turmoil::net::TcpStream;

/// The connections of a machine take turns with at most this many bytes.
const TURN_BYTES: usize = 8 << 10;

/// A shorter wait is not worth a tick. The next turn makes up for it.
const MIN_WAIT: Duration = Duration::from_millis(2);

/// The links of all machines. By default they have no limit.
#[derive(Clone, Default)]
pub(super) struct Uplinks {
    bytes_per_second: Option<u32>,
    only_sender: Option<IpAddr>,
    usage: Arc<Mutex<Usage>>,
}

#[derive(Default)]
struct Usage {
    /// The simulated time until which each machine's link is taken.
    busy_until: BTreeMap<IpAddr, Duration>,
    bytes: u64,
}

impl Uplinks {
    pub(super) fn limited_to(bytes_per_second: u32) -> Self {
        Self { bytes_per_second: Some(bytes_per_second), ..Self::default() }
    }

    /// Limits only the link of this machine.
    pub(super) fn only_of(self, sender: IpAddr) -> Self {
        Self { only_sender: Some(sender), ..self }
    }

    /// How many bytes the limited links have carried.
    pub(super) fn bytes(&self) -> u64 {
        self.usage().bytes
    }

    pub(super) fn attach(&self, stream: TcpStream) -> io::Result<BoxedIo> {
        let Some(bytes_per_second) = self.bytes_per_second else { return Ok(BoxedIo::new(stream)) };
        let (sender, uplinks) = (stream.peer_addr()?.ip(), self.clone());
        if self.only_sender.is_some_and(|only| only != sender) {
            return Ok(BoxedIo::new(stream));
        }
        let (turn, wait) = (Vec::new(), None);
        Ok(BoxedIo::new(LimitedStream { stream, sender, uplinks, bytes_per_second, turn, wait }))
    }

    fn usage(&self) -> MutexGuard<'_, Usage> {
        self.usage.lock().expect("nothing panics while it holds the links")
    }
}

struct LimitedStream {
    stream: TcpStream,
    sender: IpAddr,
    uplinks: Uplinks,
    bytes_per_second: u32,
    /// The bytes that arrive when `wait` has passed.
    turn: Vec<u8>,
    wait: Option<Pin<Box<Sleep>>>,
}

impl LimitedStream {
    /// Takes the sender's link for `turn`, and returns how long it is until that has arrived.
    fn reserve(&self) -> Duration {
        let (mut usage, now) = (self.uplinks.usage(), turmoil::sim_elapsed().unwrap_or_default());
        usage.bytes += self.turn.len() as u64;
        let busy_until = usage.busy_until.entry(self.sender).or_default();
        let time = Duration::from_secs(self.turn.len() as u64) / self.bytes_per_second;
        *busy_until = now.max(*busy_until) + time;
        *busy_until - now
    }
}

impl AsyncRead for LimitedStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if self.turn.is_empty() {
            let mut bytes = [0; TURN_BYTES];
            let mut read = ReadBuf::new(&mut bytes);
            ready!(Pin::new(&mut self.stream).poll_read(context, &mut read))?;
            self.turn.extend_from_slice(read.filled());
            let wait = self.reserve();
            self.wait = (wait >= MIN_WAIT).then(|| Box::pin(sleep(wait)));
        }
        if let Some(wait) = &mut self.wait {
            ready!(wait.as_mut().poll(context));
        }
        let len = self.turn.len().min(buffer.remaining());
        buffer.put_slice(self.turn.drain(..len).as_slice());
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for LimitedStream {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}
