//! Encrypts the streams of clients and workers with the certificate of `listen.tls`.

use std::io;
use std::sync::Arc;

use tokio::net::TcpStream;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::rustls::ServerConfig;
use tokio_rustls::rustls::crypto::ring;
use tokio_rustls::server::TlsStream;

use super::chain_status::ChainStatus;
use super::identity::Identity;
use super::pem_file::PemFile;
use super::provider::provider;
use super::reloaded::Reloaded;
use super::x509::SERVER_AUTH;
use super::{FileError, ListenTls};

/// The server's side of TLS with clients. Clones share the certificate.
#[derive(Clone)]
pub(crate) struct ClientTls(Arc<Reloaded<Served>>);

#[derive(Clone)]
struct Served {
    acceptor: TlsAcceptor,
    status: Arc<ChainStatus>,
}

impl ClientTls {
    pub(crate) fn new(settings: &ListenTls) -> Result<Self, FileError> {
        let certificate = PemFile::new("listen.tls.certificate", &settings.certificate);
        let key = PemFile::new("listen.tls.key", &settings.key);
        let files = vec![certificate.path(), key.path()];
        Ok(Self(Arc::new(Reloaded::new(files, move || read(&certificate, &key))?)))
    }

    /// Waits for the handshake.
    pub(crate) async fn accept(&self, stream: TcpStream) -> io::Result<TlsStream<TcpStream>> {
        let acceptor = self.0.current().acceptor;
        acceptor.accept(stream).await
    }

    pub(super) fn reload(&self) {
        self.0.reload();
    }

    pub(super) fn status(&self) -> Arc<ChainStatus> {
        self.0.current().status
    }
}

fn read(certificate: &PemFile, key: &PemFile) -> Result<Served, FileError> {
    let identity = Identity::read(certificate, key)?;
    let mut config = ServerConfig::builder_with_provider(Arc::new(provider()))
        .with_safe_default_protocol_versions()
        .expect("the provider has all versions")
        .with_no_client_auth()
        .with_cert_resolver(identity.resolver());
    config.alpn_protocols = vec![b"http/1.1".to_vec()];
    // With a ticket, a client resumes its session. This costs less than a full handshake.
    config.ticketer = ring::Ticketer::new().expect("the operating system has random numbers");
    let status = Arc::new(ChainStatus::new(certificate, identity.chain(), &[SERVER_AUTH]));
    Ok(Served { acceptor: Arc::new(config).into(), status })
}
