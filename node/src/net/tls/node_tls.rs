//! Opens and accepts encrypted streams between nodes, and logs with which nodes this fails.
//!
//! `cluster.allow_plain` is for the time in which encryption is switched on node by node. A node
//! with this setting accepts streams without encryption, too, and opens one if TLS fails.

use std::io;
use std::net::IpAddr;
use std::sync::Arc;

use tokio::net::TcpStream;
use tokio::time::Instant;
use tokio_rustls::rustls::pki_types::ServerName;
use tokio_rustls::rustls::{AlertDescription, CertificateError, Error};
use tokio_rustls::server::TlsStream;
use tracing::{info, warn};

use super::chain_status::ChainStatus;
use super::link_configs::{LinkConfigs, LinkFiles};
use super::peer_failures::PeerFailures;
use super::pem_file::PemFile;
use super::reloaded::Reloaded;
use super::{ClusterSecret, ClusterTls, FileError};
use crate::metrics::NODE_CONNECTIONS_REFUSED;
use crate::net::{BoxedIo, dns};

/// How a node encrypts its streams to other nodes. Clones share the state.
#[derive(Clone)]
pub(crate) struct NodeTls(Arc<NodeTlsState>);

struct NodeTlsState {
    configs: Reloaded<LinkConfigs>,
    allow_plain: bool,
    /// By the address to which this node connects.
    dialled: PeerFailures,
    /// By the IP address of the other node.
    accepted: PeerFailures,
}

impl NodeTls {
    /// Nodes recognise each other by a shared secret. There is at least one.
    pub(crate) fn with_secrets(secrets: &[ClusterSecret], allow_plain: bool) -> Self {
        Self::new(Reloaded::fixed(LinkConfigs::from_secrets(secrets)), allow_plain)
    }

    /// Nodes recognise each other by certificates.
    pub(crate) fn with_files(settings: &ClusterTls, allow_plain: bool) -> Result<Self, FileError> {
        let files = LinkFiles {
            ca: PemFile::new("cluster.tls.ca", &settings.ca),
            certificate: PemFile::new("cluster.tls.certificate", &settings.certificate),
            key: PemFile::new("cluster.tls.key", &settings.key),
        };
        let paths = vec![files.ca.path(), files.certificate.path(), files.key.path()];
        let configs = Reloaded::new(paths, move || LinkConfigs::from_files(&files))?;
        Ok(Self::new(configs, allow_plain))
    }

    fn new(configs: Reloaded<LinkConfigs>, allow_plain: bool) -> Self {
        let (dialled, accepted) = (PeerFailures::default(), PeerFailures::default());
        Self(Arc::new(NodeTlsState { configs, allow_plain, dialled, accepted }))
    }

    pub(super) fn reload(&self) {
        self.0.configs.reload();
    }

    /// `None` if nodes recognise each other by a secret.
    pub(super) fn status(&self) -> Option<Arc<ChainStatus>> {
        self.0.configs.current().status
    }

    /// Connects to a node.
    pub(in crate::net) async fn connect(&self, address: &str) -> io::Result<BoxedIo> {
        let dialled = &self.0.dialled;
        let stream = dns::connect(address).await?;
        let error = match self.handshake(stream).await {
            Ok(stream) => {
                if dialled.clear(address) {
                    info!(peer = address, "connection to a node is encrypted now");
                }
                return Ok(BoxedIo::new(stream));
            }
            Err(error) => error,
        };
        let reason = reason(&error);
        if self.0.allow_plain {
            let stream = dns::connect(address).await?;
            if dialled.add(address, true, Instant::now()) {
                warn!(peer = address, reason, "connection to a node is not encrypted");
            }
            return Ok(BoxedIo::new(stream));
        }
        if dialled.add(address, tls_error(&error).is_some(), Instant::now()) {
            warn!(peer = address, reason, "no encrypted connection to a node");
        }
        Err(error)
    }

    pub(super) async fn handshake(
        &self,
        stream: TcpStream,
    ) -> io::Result<tokio_rustls::client::TlsStream<TcpStream>> {
        // Nodes are not known by a name, but the function needs one.
        let name = ServerName::try_from("flotilla").expect("it is a valid name");
        let connector = self.0.configs.current().connector;
        connector.connect(name, stream).await
    }

    pub(super) fn allows_plain(&self) -> bool {
        self.0.allow_plain
    }

    /// Waits for the handshake of a node that has connected.
    pub(in crate::net) async fn accept(
        &self,
        stream: TcpStream,
        peer: IpAddr,
    ) -> io::Result<TlsStream<TcpStream>> {
        let acceptor = self.0.configs.current().acceptor;
        let accepted = acceptor.accept(stream).await;
        match &accepted {
            Ok(_) if self.0.accepted.clear(&peer.to_string()) => {
                info!(%peer, "connection from a node is accepted again");
            }
            Err(error) if tls_error(error).is_some() => self.refuse(peer, &reason(error)),
            // All is well, or the stream has ended.
            _ => {}
        }
        accepted
    }

    /// Whether a node that has connected without encryption may stay. Logs it if not.
    pub(in crate::net) fn admits_plain(&self, peer: IpAddr) -> bool {
        if !self.0.allow_plain {
            self.refuse(peer, NOT_ENCRYPTED);
        }
        self.0.allow_plain
    }

    fn refuse(&self, peer: IpAddr, reason: &str) {
        NODE_CONNECTIONS_REFUSED.unauthenticated.add(1);
        if self.0.accepted.add(&peer.to_string(), true, Instant::now()) {
            warn!(%peer, reason, "connection from a node is rejected");
        }
    }
}

pub(super) const NOT_ENCRYPTED: &str = "the other node does not encrypt: set cluster.secret or cluster.tls on that node to match \
     this one";

/// The error of TLS, if the stream itself has not failed.
pub(super) fn tls_error(error: &io::Error) -> Option<&Error> {
    error.get_ref()?.downcast_ref()
}

/// Says what an operator can do about a failed handshake.
pub(super) fn reason(error: &io::Error) -> String {
    let Some(error) = tls_error(error) else {
        return format!("the other node closes the connection; if this continues, {NOT_ENCRYPTED}");
    };
    match error {
        Error::InvalidCertificate(CertificateError::ApplicationVerificationFailure)
        | Error::AlertReceived(AlertDescription::AccessDenied) => {
            "the other node has a different secret: set the same cluster.secret on both".to_owned()
        }
        Error::InvalidMessage(_) => NOT_ENCRYPTED.to_owned(),
        Error::PeerIncompatible(_) | Error::AlertReceived(AlertDescription::HandshakeFailure) => {
            "only one node has cluster.secret, or cluster.tls: set the same on both".to_owned()
        }
        Error::AlertReceived(alert) => {
            format!("the other node rejects the certificate in cluster.tls: {alert:?}")
        }
        // The library's messages contain the current time, so each would count as a new reason.
        Error::InvalidCertificate(CertificateError::ExpiredContext { .. }) => {
            "the certificate in cluster.tls of the other node has expired: renew it".to_owned()
        }
        Error::InvalidCertificate(CertificateError::NotValidYetContext { .. }) => {
            "the certificate in cluster.tls of the other node is not valid yet: check the clocks"
                .to_owned()
        }
        error => format!("check cluster.tls on both nodes: {error}"),
    }
}
