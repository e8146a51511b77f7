//! Lets new streams begin at the pace at which the threads for clients serve them.
//!
//! A handshake costs as much as dozens of messages. If thousands were ready to run, every task of
//! a connected client would wait for all of them. So a few begin, and the next ones only after all
//! ready tasks have had a turn. The limit of open files bounds the streams that wait.

use tokio::net::TcpStream;
use tokio::sync::{Notify, Semaphore};

use crate::util::fairness::yield_to_all;

const STREAMS_AT_ONCE: usize = 32;

/// Enough for a header of the PROXY protocol, and the line of a request.
const PEEK_BYTES: usize = 384;

pub(in crate::transport) struct StreamPacer {
    starts: Semaphore,
    used_up: Notify,
}

impl StreamPacer {
    pub(in crate::transport) fn new() -> Self {
        Self { starts: Semaphore::new(STREAMS_AT_ONCE), used_up: Notify::new() }
    }

    /// Must run while streams wait. It never ends.
    pub(super) async fn run(&self) {
        loop {
            self.used_up.notified().await;
            yield_to_all().await;
            self.starts
                .add_permits(STREAMS_AT_ONCE.saturating_sub(self.starts.available_permits()));
        }
    }

    pub(super) async fn wait(&self) {
        self.starts.acquire().await.expect("the semaphore is never closed").forget();
        if self.starts.available_permits() == 0 {
            self.used_up.notify_one();
        }
    }

    /// For a stream that has bytes to read. A request of a connected client does not wait, unless
    /// TLS hides that.
    pub(super) async fn wait_unless_connected(&self, stream: &TcpStream) {
        if self.starts.available_permits() == 0 {
            let mut bytes = vec![0; PEEK_BYTES];
            let len = stream.peek(&mut bytes).await.unwrap_or(0);
            if names_connection(&bytes[..len]) {
                return;
            }
        }
        self.wait().await;
    }
}

/// Resolves when a stream has bytes, or has ended. Only then it may take its turn: in a storm,
/// thousands of clients connect first, and then send their requests together.
///
/// `TcpStream::readable` cannot tell, because tokio assumes that an accepted stream is readable.
pub(super) async fn first_bytes(stream: &TcpStream) {
    // The first read reports an error of the stream.
    let _ = stream.peek(&mut [0]).await;
}

fn names_connection(request: &[u8]) -> bool {
    request.windows(5).any(|part| matches!(part, b"?sid=" | b"&sid="))
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;
    use futures_util::future::join_all;
    use tokio::io::AsyncWriteExt as _;
    use tokio::net::TcpListener;

    use super::*;

    #[tokio::test]
    async fn few_streams_begin_at_once_and_all_in_the_end() {
        let pacer = StreamPacer::new();
        let begun = (0..100).filter_map(|_| pacer.wait().now_or_never()).count();
        assert_eq!(begun, STREAMS_AT_ONCE);
        tokio::select! {
            () = pacer.run() => unreachable!(),
            begun = join_all((0..1000).map(|_| pacer.wait())) => assert_eq!(begun.len(), 1000),
        }
    }

    #[tokio::test]
    async fn accepted_stream_waits_until_its_client_has_sent_something() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let mut client = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        let (stream, _) = listener.accept().await.unwrap();
        assert!(first_bytes(&stream).now_or_never().is_none());
        client.write_all(b"G").await.unwrap();
        first_bytes(&stream).await;
    }

    #[test]
    fn poll_names_its_connection_and_a_handshake_does_not() {
        assert!(names_connection(b"GET /socket.io/?EIO=4&transport=polling&sid=abc HTTP/1.1"));
        assert!(!names_connection(b"GET /socket.io/?EIO=4 HTTP/1.1\r\nCookie: connect.sid=abc"));
    }
}
