//! The guards that the ports for operators, backends and workers share: against silent connections,
//! large heads, web pages, and proxies that make a local port public.

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use http::{HeaderMap, header};
use hyper::server::conn::http1;
use hyper_util::rt::TokioTimer;
use tokio::net::{TcpListener, TcpStream};
use tokio_util::sync::CancellationToken;

use super::Acceptor;

/// The head of a request must fit in, as at the port for clients. By default hyper would use up to
/// 400 KiB, before the caller has shown a key.
const MAX_BUFFER_BYTES: usize = 24 << 10;

/// Browsers add the first one to each POST and each WebSocket. Proxies add the others.
const RELAY_HEADERS: [&str; 7] = [
    "origin",
    "forwarded",
    "via",
    "x-forwarded-for",
    "x-forwarded-host",
    "x-forwarded-proto",
    "x-real-ip",
];

/// The header which shows that a browser or a proxy has sent the request for somebody else. Such a
/// request is not trusted without a key, although its connection may come from this machine.
pub(crate) fn relay_header(headers: &HeaderMap) -> Option<&'static str> {
    RELAY_HEADERS.into_iter().find(|name| headers.contains_key(*name))
}

/// The key or token in the header `Authorization`.
pub(crate) fn bearer(headers: &HeaderMap) -> Option<&[u8]> {
    let (scheme, key) = headers.get(header::AUTHORIZATION)?.as_bytes().split_at_checked(7)?;
    scheme.eq_ignore_ascii_case(b"Bearer ").then(|| key.trim_ascii())
}

/// A server of HTTP that waits for each head for `head_timeout`.
pub(crate) fn http_server(head_timeout: Duration) -> http1::Builder {
    let mut builder = http1::Builder::new();
    builder.timer(TokioTimer::new()).header_read_timeout(head_timeout);
    builder.max_buf_size(MAX_BUFFER_BYTES);
    builder
}

/// Accepts connections, and limits those that are not [admitted](Admission::admit) yet. One more
/// displaces the oldest of them, so silent connections keep nobody out.
pub(crate) struct GuardedAcceptor {
    acceptor: Acceptor,
    waiting: VecDeque<Weak<Admission>>,
    max_waiting: usize,
}

/// Whether one connection may stay. Its task drops this value when the connection ends.
#[derive(Default)]
pub(crate) struct Admission {
    is_admitted: AtomicBool,
    displaced: CancellationToken,
}

impl GuardedAcceptor {
    /// `port` says who connects, for the log.
    pub(crate) fn new(listener: TcpListener, port: &'static str, max_waiting: usize) -> Self {
        Self { acceptor: Acceptor::new(listener, port), waiting: VecDeque::new(), max_waiting }
    }

    /// Cancel-safe.
    pub(crate) async fn accept(&mut self) -> (TcpStream, SocketAddr, Arc<Admission>) {
        if self.waiting.len() >= self.max_waiting {
            // In a burst, a connection must get to read its request before others displace it.
            tokio::task::yield_now().await;
        }
        let (stream, address) = self.acceptor.accept().await;
        if self.waiting.len() >= self.max_waiting {
            self.waiting.retain(|other| other.upgrade().is_some_and(|other| !other.is_admitted()));
        }
        if self.waiting.len() >= self.max_waiting
            && let Some(oldest) = self.waiting.pop_front().and_then(|oldest| oldest.upgrade())
        {
            oldest.displaced.cancel();
        }
        let admission = Arc::default();
        self.waiting.push_back(Arc::downgrade(&admission));
        (stream, address, admission)
    }
}

impl Admission {
    /// The connection has shown that it may use the port. Nothing displaces it any more.
    pub(crate) fn admit(&self) {
        self.is_admitted.store(true, Ordering::Relaxed);
    }

    fn is_admitted(&self) -> bool {
        self.is_admitted.load(Ordering::Relaxed)
    }

    /// Resolves if the connection must close: it is not admitted when newer ones displace it, or
    /// when `deadline` resolves.
    pub(crate) async fn denied(&self, deadline: impl Future<Output = ()>) {
        self.displaced.run_until_cancelled(deadline).await;
        if self.is_admitted() {
            std::future::pending::<()>().await;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::future::{pending, ready};

    use futures_util::FutureExt as _;

    use super::*;

    #[tokio::test]
    async fn only_the_oldest_open_connection_without_admission_is_displaced() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let mut acceptor = GuardedAcceptor::new(listener, "test", 2);
        let mut connect = async || {
            let _client = TcpStream::connect(address).await.unwrap();
            acceptor.accept().await.2
        };
        let is_denied =
            |admission: &Admission| admission.denied(pending()).now_or_never().is_some();
        let (admitted, oldest) = (connect().await, connect().await);
        admitted.admit();
        drop(connect().await);
        let newer = connect().await;
        assert!(!is_denied(&oldest), "admitted and closed connections do not count");
        let newest = connect().await;
        assert_eq!(
            [&admitted, &oldest, &newer, &newest].map(|admission| is_denied(admission)),
            [false, true, false, false]
        );
        assert!(admitted.denied(ready(())).now_or_never().is_none());
        assert!(newest.denied(ready(())).now_or_never().is_some());
    }
}
