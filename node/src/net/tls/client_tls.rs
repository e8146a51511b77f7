//! Encrypts the streams of clients and workers with the certificate of `listen.tls`.

use std::io;
use std::sync::Arc;

use tokio::net::TcpStream;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::rustls::ServerConfig;
use tokio_rustls::rustls::crypto::ring;
use tokio_rustls::server::TlsStream;

use super::pem_file::PemFile;
use super::reloaded::Reloaded;
use super::{FileError, ListenTls};

/// The server's side of TLS with clients. Clones share the certificate.
#[derive(Clone)]
pub(crate) struct ClientTls(Arc<Reloaded<TlsAcceptor>>);

impl ClientTls {
    pub(crate) fn new(settings: &ListenTls) -> Result<Self, FileError> {
        let certificate = PemFile::new("listen.tls.certificate", &settings.certificate);
        let key = PemFile::new("listen.tls.key", &settings.key);
        let files = vec![certificate.path(), key.path()];
        Ok(Self(Arc::new(Reloaded::new(files, move || acceptor(&certificate, &key))?)))
    }

    /// Waits for the handshake.
    pub(crate) async fn accept(&self, stream: TcpStream) -> io::Result<TlsStream<TcpStream>> {
        let acceptor = self.0.current();
        acceptor.accept(stream).await
    }
}

fn acceptor(certificate: &PemFile, key: &PemFile) -> Result<TlsAcceptor, FileError> {
    let (chain, private_key) = (certificate.certificates()?, key.private_key()?);
    let mut config = ServerConfig::builder_with_provider(Arc::new(ring::default_provider()))
        .with_safe_default_protocol_versions()
        .expect("the provider has all versions")
        .with_no_client_auth()
        .with_single_cert(chain, private_key)
        .map_err(|error| key.error(&format!("does not fit the certificate: {error}")))?;
    config.alpn_protocols = vec![b"http/1.1".to_vec()];
    // With a ticket, a client resumes its session. This costs less than a full handshake.
    config.ticketer = ring::Ticketer::new().expect("the operating system has random numbers");
    Ok(Arc::new(config).into())
}
