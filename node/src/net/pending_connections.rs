//! Accepts connections on the port for nodes, and holds each one back until it has sent the
//! preface of HTTP/2. If nodes encrypt their streams, the handshake of TLS comes first.
//!
//! Anyone may connect to this port, so the number of pending connections and their time are
//! limited.

use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::future::{AbortHandle, Abortable, Aborted, BoxFuture};
use futures_util::stream::FuturesUnordered;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::timeout;
use tracing::debug;

use super::tls::{NodeTls, begins_with_tls};
use super::{Acceptor, BoxedIo};
use crate::metrics::NODE_CONNECTIONS_REFUSED;

/// The first bytes of the preface with which a client begins every HTTP/2 connection (RFC 9113,
/// section 3.4). A SETTINGS frame follows.
const PREFACE_START: &[u8; 24] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
/// [`PREFACE_START`] and the header of the SETTINGS frame: its length (3 bytes), type, flags and
/// stream (section 4.1).
const PREFACE_LEN: usize = PREFACE_START.len() + 9;
const SETTINGS: u8 = 4;

/// How long a connection may take until it has sent the preface. A node needs a few round trips.
const PREFACE_TIMEOUT: Duration = Duration::from_secs(5);

/// How many connections may be pending. One more closes the oldest of them, so that a node does
/// not have to wait until silent connections time out.
const MAX_PENDING: usize = 128;

/// How many connections may be open. Each other node has about eight. Further ones wait to be
/// accepted.
const MAX_CONNECTIONS: usize = 512;

type Permit = OwnedSemaphorePermit;
type Checked = (u64, Result<Option<BoxedIo>, Aborted>);

/// Accepts connections, and returns those that have sent the preface.
pub(super) struct PendingConnections {
    acceptor: Acceptor,
    tls: Option<NodeTls>,
    permits: Arc<Semaphore>,
    waiting: FuturesUnordered<BoxFuture<'static, Checked>>,
    /// Ends a pending connection. The keys are in the order of arrival.
    handles: BTreeMap<u64, AbortHandle>,
    next_number: u64,
}

impl PendingConnections {
    pub(super) fn new(listener: TcpListener, tls: Option<NodeTls>) -> Self {
        Self {
            acceptor: Acceptor::new(listener, "nodes"),
            tls,
            permits: Arc::new(Semaphore::new(MAX_CONNECTIONS)),
            waiting: FuturesUnordered::new(),
            handles: BTreeMap::new(),
            next_number: 0,
        }
    }

    /// Returns the next connection that has sent the preface. Failed connections, or a lack of
    /// file descriptors, must not end the server. So this function waits, and never returns an
    /// error.
    pub(super) async fn next(&mut self) -> BoxedIo {
        loop {
            tokio::select! {
                Some((number, checked)) = self.waiting.next() => {
                    self.handles.remove(&number);
                    match checked {
                        Ok(Some(stream)) => return stream,
                        Ok(None) => {}
                        Err(Aborted) => {
                            NODE_CONNECTIONS_REFUSED.silent.add(1);
                            debug!("too many pending connections to the cluster port; closed the oldest");
                        }
                    }
                }
                (stream, peer, permit) = accept(&mut self.acceptor, &self.permits) => {
                    self.watch(stream, peer, permit);
                }
            }
        }
    }

    fn watch(&mut self, stream: TcpStream, peer: SocketAddr, permit: Permit) {
        if self.handles.len() >= MAX_PENDING
            && let Some((_, oldest)) = self.handles.pop_first()
        {
            oldest.abort();
        }
        let number = self.next_number;
        self.next_number += 1;
        let (handle, registration) = AbortHandle::new_pair();
        self.handles.insert(number, handle);
        let checked = check_preface(stream, peer, self.tls.clone(), permit);
        let checked = Abortable::new(checked, registration);
        self.waiting.push(Box::pin(async move { (number, checked.await) }));
    }
}

/// Waits for a free permit, then accepts a connection. Cancel-safe.
async fn accept(
    acceptor: &mut Acceptor,
    permits: &Arc<Semaphore>,
) -> (TcpStream, SocketAddr, Permit) {
    let permit = permits.clone().acquire_owned().await.expect("the semaphore is never closed");
    let (stream, peer) = acceptor.accept().await;
    (stream, peer, permit)
}

/// Waits for the preface. Returns `None` if it does not come, if something else comes, or if the
/// connection lacks the required encryption.
async fn check_preface(
    stream: TcpStream,
    peer: SocketAddr,
    tls: Option<NodeTls>,
    permit: Permit,
) -> Option<BoxedIo> {
    match timeout(PREFACE_TIMEOUT, admit(stream, peer.ip(), tls, permit)).await {
        Ok(Ok(PrefaceOutcome::Admitted(stream))) => Some(stream),
        Ok(Ok(PrefaceOutcome::NotEncrypted)) => None,
        Ok(Ok(PrefaceOutcome::Garbage)) => {
            NODE_CONNECTIONS_REFUSED.garbage.add(1);
            debug!(%peer, "connection to the cluster port does not use HTTP/2");
            None
        }
        Ok(Err(error)) => {
            debug!(%peer, %error, "connection to the cluster port failed before its preface");
            None
        }
        Err(_elapsed) => {
            NODE_CONNECTIONS_REFUSED.silent.add(1);
            debug!(%peer, "connection to the cluster port sent no HTTP/2 preface in time");
            None
        }
    }
}

enum PrefaceOutcome {
    Admitted(BoxedIo),
    Garbage,
    /// The other node does not encrypt, and `cluster.allow_plain` is not set.
    NotEncrypted,
}

/// Reads the preface, and before it the handshake of TLS.
async fn admit(
    mut stream: TcpStream,
    peer: IpAddr,
    tls: Option<NodeTls>,
    permit: Permit,
) -> io::Result<PrefaceOutcome> {
    if let Some(tls) = &tls
        && begins_with_tls(&stream).await?
    {
        let mut stream = tls.accept(stream, peer).await?;
        let Some(preface) = read_preface(&mut stream).await? else {
            return Ok(PrefaceOutcome::Garbage);
        };
        let (reader, writer) = tokio::io::split(stream);
        return Ok(PrefaceOutcome::Admitted(with_preface(preface, reader, writer, permit)));
    }
    let Some(preface) = read_preface(&mut stream).await? else {
        return Ok(PrefaceOutcome::Garbage);
    };
    if tls.is_some_and(|tls| !tls.admits_plain(peer)) {
        return Ok(PrefaceOutcome::NotEncrypted);
    }
    let (reader, writer) = stream.into_split();
    Ok(PrefaceOutcome::Admitted(with_preface(preface, reader, writer, permit)))
}

/// Returns a stream that yields `preface` again, followed by the unread bytes.
fn with_preface(
    preface: [u8; PREFACE_LEN],
    reader: impl AsyncRead + Send + Unpin + 'static,
    writer: impl AsyncWrite + Send + Unpin + 'static,
    permit: Permit,
) -> BoxedIo {
    let reader = io::Cursor::new(preface).chain(reader);
    BoxedIo::with_permit(tokio::io::join(reader, writer), permit)
}

/// Reads the preface. Returns `None` at the first byte that differs.
async fn read_preface(
    stream: &mut (impl AsyncRead + Unpin),
) -> io::Result<Option<[u8; PREFACE_LEN]>> {
    let mut bytes = [0; PREFACE_LEN];
    let mut len = 0;
    while len < bytes.len() {
        match stream.read(&mut bytes[len..]).await? {
            0 if len == 0 => return Err(io::ErrorKind::UnexpectedEof.into()),
            0 => return Ok(None),
            read => len += read,
        }
        if !is_preface_start(&bytes[..len]) {
            return Ok(None);
        }
    }
    Ok(Some(bytes))
}

/// Whether a preface may begin with `bytes`.
fn is_preface_start(bytes: &[u8]) -> bool {
    let (preface, head) = bytes.split_at(bytes.len().min(PREFACE_START.len()));
    // The SETTINGS frame must have no flags, and belong to stream 0. Its length may differ.
    let kind = head.get(3..).unwrap_or_default();
    PREFACE_START.starts_with(preface) && [SETTINGS, 0, 0, 0, 0, 0].starts_with(kind)
}

#[cfg(test)]
mod tests {
    use tokio::io::AsyncWriteExt;
    use tokio::time::Instant;

    use super::*;

    async fn listen() -> (PendingConnections, SocketAddr) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        (PendingConnections::new(listener, None), address)
    }

    /// The preface of an HTTP/2 client that changes no settings.
    const PREFACE: &[u8; PREFACE_LEN] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0";

    async fn closed(mut stream: TcpStream) {
        let mut answer = Vec::new();
        // If the other side has not read everything, the stream ends with a reset.
        let _ = stream.read_to_end(&mut answer).await;
        assert_eq!(answer, b"");
    }

    #[tokio::test]
    async fn connection_with_a_preface_is_returned_with_all_its_bytes() {
        let (mut pending, address) = listen().await;
        let mut stream = TcpStream::connect(address).await.unwrap();
        let sending = async {
            // In two parts. More bytes follow the second one.
            stream.write_all(&PREFACE[..10]).await.unwrap();
            tokio::task::yield_now().await;
            stream.write_all(&PREFACE[10..]).await.unwrap();
            stream.write_all(b"and more").await.unwrap();
        };
        let (mut accepted, ()) = tokio::join!(pending.next(), sending);
        let mut bytes = [0; PREFACE.len() + 8];
        accepted.read_exact(&mut bytes).await.unwrap();
        assert_eq!(bytes.strip_prefix(PREFACE).unwrap(), b"and more");
        accepted.write_all(b"welcome").await.unwrap();
        drop(accepted);
        let mut answer = String::new();
        stream.read_to_string(&mut answer).await.unwrap();
        assert_eq!(answer, "welcome");
        assert_eq!(pending.permits.available_permits(), MAX_CONNECTIONS, "its place is free again");
    }

    #[tokio::test]
    async fn other_protocols_are_closed_at_once_and_counted() {
        let (mut pending, address) = listen().await;
        let before = NODE_CONNECTIONS_REFUSED.garbage.total();
        let unset = [PREFACE_START.as_slice(), b"\0\0\x08\x06\0\0\0\0\0ping"].concat();
        let unknown_frame = [PREFACE_START.as_slice(), b"what is this"].concat();
        let http1 = b"GET / HTTP/1.1\r\n\r\n".as_slice();
        let whole = [http1, &[0xff; 3], &unset, &unknown_frame].map(|garbage| (garbage, false));
        // These could still become a preface, but the stream ends.
        let halves = [&PREFACE[..23], &PREFACE[..30]].map(|garbage| (garbage, true));
        for (garbage, ends) in whole.into_iter().chain(halves) {
            let mut stream = TcpStream::connect(address).await.unwrap();
            stream.write_all(garbage).await.unwrap();
            if ends {
                stream.shutdown().await.unwrap();
            }
            tokio::select! {
                _ = pending.next() => panic!("it was let in"),
                () = closed(stream) => {}
            }
        }
        // A connection that stays open and sends no more counts as silent.
        assert!(NODE_CONNECTIONS_REFUSED.garbage.total() >= before + 6);
    }

    #[tokio::test(start_paused = true)]
    async fn connection_without_a_whole_preface_is_closed_in_time() {
        for sent in [0, 10, PREFACE_START.len(), PREFACE_LEN - 1] {
            let (mut pending, address) = listen().await;
            let mut stream = TcpStream::connect(address).await.unwrap();
            stream.write_all(&PREFACE[..sent]).await.unwrap();
            let began = Instant::now();
            tokio::select! {
                _ = pending.next() => panic!("it was let in"),
                () = closed(stream) => {}
            }
            assert!(began.elapsed() >= PREFACE_TIMEOUT);
            assert_eq!(pending.permits.available_permits(), MAX_CONNECTIONS);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn time_limit_includes_the_handshake_of_tls() {
        let (mut pending, address) = listen().await;
        pending.tls = Some(NodeTls::with_secrets(&["a secret".into()], false));
        let mut stream = TcpStream::connect(address).await.unwrap();
        // The start of a record with a handshake.
        stream.write_all(&[22, 3, 1]).await.unwrap();
        tokio::select! {
            _ = pending.next() => panic!("it was let in"),
            () = closed(stream) => {}
        }
        assert_eq!(pending.permits.available_permits(), MAX_CONNECTIONS);
    }

    #[tokio::test]
    async fn silent_connections_do_not_keep_a_node_out() {
        let (mut pending, address) = listen().await;
        let mut silent = Vec::new();
        for _ in 0..MAX_PENDING + 20 {
            silent.push(TcpStream::connect(address).await.unwrap());
            let came = pending.next_number;
            while pending.next_number == came {
                tokio::select! {
                    biased;
                    _ = pending.next() => panic!("it was let in"),
                    () = tokio::task::yield_now() => {}
                }
            }
        }
        let mut node = TcpStream::connect(address).await.unwrap();
        node.write_all(PREFACE).await.unwrap();
        let accepted = pending.next().await;
        assert!(pending.handles.len() < MAX_PENDING);
        // The oldest connections were closed. The newest ones may still send a preface.
        closed(silent.remove(0)).await;
        let mut late = silent.pop().unwrap();
        late.write_all(PREFACE).await.unwrap();
        drop((accepted, pending.next().await));
    }
}
