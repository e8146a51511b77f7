//! Accepts clients on a port with TLS (`listen.tls`).

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio_rustls::server::TlsStream;
use tracing::debug;

use super::{Stream, StreamSource};
use crate::metrics;
use crate::net::{ClientTls, begins_with_tls};
use crate::transport::Transport;

/// The answer to clients that use HTTP without TLS.
const NEEDS_TLS: &[u8] = b"HTTP/1.1 400 Bad Request\r\nContent-Type: text/plain\r\n\
    Connection: close\r\n\r\nThis port needs TLS: use https:// or wss://\n";

/// How much is read of a request without TLS. If some of it remained unread, the system would
/// reset the stream, and the client could lose the answer.
const MAX_PLAIN_BYTES: usize = 16 * 1024;

impl Transport {
    /// Serves the requests of one stream after the handshake of TLS.
    pub(in crate::transport) async fn serve_tls(
        self: Arc<Self>,
        stream: TcpStream,
        address: SocketAddr,
        tls: ClientTls,
    ) {
        let phases = self.connections.phases.clone();
        // The handshake may take as long as the head of a request.
        let accepted = tokio::time::timeout(self.config.ping_timeout, accept(stream, &tls));
        match phases.until_cut_off(accepted).await {
            Some(Ok(Ok(stream))) => {
                self.serve_http(Stream::tls(stream), address, StreamSource::Client).await
            }
            Some(Ok(Err(error))) => {
                if error.kind() == io::ErrorKind::InvalidData {
                    metrics::PROTOCOL_ERRORS.http.add(1);
                }
                debug!(%error, %address, "TLS handshake failed");
            }
            Some(Err(_elapsed)) => {
                debug!(%address, "TLS handshake took longer than engine.ping_timeout")
            }
            None => debug!(%address, "TLS handshake cut off by the shutdown"),
        }
    }
}

async fn accept(mut stream: TcpStream, tls: &ClientTls) -> io::Result<TlsStream<TcpStream>> {
    if begins_with_tls(&stream).await? {
        return tls.accept(stream).await;
    }
    if stream.read(&mut vec![0; MAX_PLAIN_BYTES]).await? == 0 {
        return Err(io::ErrorKind::UnexpectedEof.into());
    }
    stream.write_all(NEEDS_TLS).await?;
    stream.shutdown().await?;
    Err(io::Error::new(io::ErrorKind::InvalidData, "the client does not use TLS"))
}
