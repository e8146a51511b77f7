//! Blocks the connections that one machine opens to others. The opposite direction still works.

use std::collections::BTreeMap;
use std::io;
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard};
use std::task::{Context, Poll};

use flotilla::internals::net::BoxedIo;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

#[derive(Clone, Copy, Debug)]
pub(super) enum Block {
    Drop,
    Refuse,
}

/// The rules of one machine, by the name of the target.
#[derive(Clone, Default)]
pub(super) struct Firewall(Arc<Mutex<BTreeMap<String, Block>>>);

impl Firewall {
    pub(super) fn rules(&self) -> MutexGuard<'_, BTreeMap<String, Block>> {
        self.0.lock().expect("nothing panics while it holds the rules")
    }

    pub(super) async fn connect(
        self,
        host: String,
        connect: impl Future<Output = io::Result<BoxedIo>>,
    ) -> io::Result<BoxedIo> {
        let block = self.rules().get(&host).copied();
        match block {
            Some(Block::Drop) => std::future::pending().await,
            Some(Block::Refuse) => Err(io::ErrorKind::ConnectionRefused.into()),
            None => {
                let io = Some(connect.await?);
                Ok(BoxedIo::new(FilteredStream { io, firewall: self, host, block: None }))
            }
        }
    }
}

struct FilteredStream {
    io: Option<BoxedIo>,
    firewall: Firewall,
    host: String,
    /// A connection that has met a rule never works again.
    block: Option<Block>,
}

impl FilteredStream {
    fn filter<T>(
        &mut self,
        poll: impl FnOnce(Pin<&mut BoxedIo>) -> Poll<io::Result<T>>,
        dropped: Poll<io::Result<T>>,
    ) -> Poll<io::Result<T>> {
        self.block = self.block.or_else(|| self.firewall.rules().get(&self.host).copied());
        match self.block {
            Some(Block::Drop) => dropped,
            Some(Block::Refuse) => Poll::Ready(Err(io::ErrorKind::ConnectionReset.into())),
            None => poll(Pin::new(self.io.as_mut().expect("only `drop` takes it"))),
        }
    }
}

impl Drop for FilteredStream {
    fn drop(&mut self) {
        if let Some(Block::Drop) = self.block {
            // The firewall also drops the segment that closes the connection.
            std::mem::forget(self.io.take());
        }
    }
}

impl AsyncRead for FilteredStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.filter(|io| io.poll_read(context, buffer), Poll::Pending)
    }
}

impl AsyncWrite for FilteredStream {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.filter(|io| io.poll_write(context, bytes), Poll::Ready(Ok(bytes.len())))
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.filter(|io| io.poll_flush(context), Poll::Ready(Ok(())))
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.filter(|io| io.poll_shutdown(context), Poll::Ready(Ok(())))
    }
}
