//! Configures rustls for the streams between nodes: with a shared secret, or with certificates.

use std::sync::Arc;
use std::time::{SystemTime, UNIX_EPOCH};

use tokio_rustls::rustls::client::danger::{
    HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier,
};
use tokio_rustls::rustls::client::{Resumption, verify_server_cert_signed_by_trust_anchor};
use tokio_rustls::rustls::crypto::{
    WebPkiSupportedAlgorithms, verify_tls12_signature, verify_tls13_signature,
};
use tokio_rustls::rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use tokio_rustls::rustls::server::danger::ClientCertVerifier;
use tokio_rustls::rustls::server::{
    NoServerSessionStorage, ParsedCertificate, WebPkiClientVerifier,
};
use tokio_rustls::rustls::version::TLS13;
use tokio_rustls::rustls::{
    CertificateError, ClientConfig, DigitallySignedStruct, Error, RootCertStore, ServerConfig,
    SignatureScheme,
};
use tokio_rustls::{TlsAcceptor, TlsConnector};

use super::chain_status::ChainStatus;
use super::identity::Identity;
use super::pem_file::PemFile;
use super::provider::provider;
use super::secret_keys::SecretKeys;
use super::x509::{CLIENT_AUTH, SERVER_AUTH};
use super::{ClusterSecret, FileError};

/// The two ends of a stream between nodes. Both sides prove who they are.
#[derive(Clone)]
pub(super) struct LinkConfigs {
    pub(super) connector: TlsConnector,
    pub(super) acceptor: TlsAcceptor,
    /// `None` with a secret.
    pub(super) status: Option<Arc<ChainStatus>>,
}

/// The files of `cluster.tls`.
pub(super) struct LinkFiles {
    pub(super) ca: PemFile,
    pub(super) certificate: PemFile,
    pub(super) key: PemFile,
}

const HAS_TLS13: &str = "the provider has TLS 1.3";

impl LinkConfigs {
    pub(super) fn from_secrets(secrets: &[ClusterSecret]) -> Self {
        let keys = Arc::new(SecretKeys::new(secrets));
        let provider = Arc::new(provider());
        let server = ServerConfig::builder_with_provider(provider.clone())
            .with_protocol_versions(&[&TLS13])
            .expect(HAS_TLS13)
            .with_client_cert_verifier(keys.clone())
            .with_cert_resolver(keys.clone());
        let client = ClientConfig::builder_with_provider(provider)
            .with_protocol_versions(&[&TLS13])
            .expect(HAS_TLS13)
            .dangerous()
            .with_custom_certificate_verifier(keys.clone())
            .with_client_cert_resolver(keys);
        Self::new(client, server)
    }

    pub(super) fn from_files(files: &LinkFiles) -> Result<Self, FileError> {
        let mut roots = RootCertStore::empty();
        for certificate in files.ca.certificates()? {
            let added = roots.add(certificate);
            added.map_err(|error| files.ca.error(&format!("has no valid certificate: {error}")))?;
        }
        let (roots, provider) = (Arc::new(roots), Arc::new(provider()));
        let clients = WebPkiClientVerifier::builder_with_provider(roots.clone(), provider.clone());
        let clients = clients.build().expect("there is a CA, and no list of revocations");
        let algorithms = provider.signature_verification_algorithms;
        let servers = Arc::new(SignedByCa { roots, algorithms });

        let identity = Identity::read(&files.certificate, &files.key)?;
        let status =
            ChainStatus::new(&files.certificate, identity.chain(), &[SERVER_AUTH, CLIENT_AUTH]);
        let refusal = || own_refusal(&*clients, identity.chain(), status.start());
        if let Some(fault) = status.faults.first().cloned().or_else(refusal) {
            return Err(files.certificate.error(&fault));
        }
        let server = ServerConfig::builder_with_provider(provider.clone())
            .with_protocol_versions(&[&TLS13])
            .expect(HAS_TLS13)
            .with_client_cert_verifier(clients)
            .with_cert_resolver(identity.resolver());
        let client = ClientConfig::builder_with_provider(provider)
            .with_protocol_versions(&[&TLS13])
            .expect(HAS_TLS13)
            .dangerous()
            .with_custom_certificate_verifier(servers)
            .with_client_cert_resolver(identity.resolver());
        Ok(Self { status: Some(Arc::new(status)), ..Self::new(client, server) })
    }

    fn new(mut client: ClientConfig, mut server: ServerConfig) -> Self {
        // A resumed session would skip the check of the other side, whose secret or certificate
        // may have been replaced since.
        client.resumption = Resumption::disabled();
        server.session_storage = Arc::new(NoServerSessionStorage {});
        server.send_tls13_tickets = 0;
        // Nodes are not known by a name.
        client.enable_sni = false;
        Self { connector: Arc::new(client).into(), acceptor: Arc::new(server).into(), status: None }
    }
}

/// Why a node with the same CA would refuse `chain`, apart from its dates.
fn own_refusal(
    verifier: &dyn ClientCertVerifier,
    chain: &[CertificateDer<'_>],
    valid_at: SystemTime,
) -> Option<String> {
    let time = UnixTime::since_unix_epoch(valid_at.duration_since(UNIX_EPOCH).ok()?);
    let error = verifier.verify_client_cert(&chain[0], &chain[1..], time).err()?;
    let Error::InvalidCertificate(error) = error else { return None };
    let problem = match error {
        CertificateError::Expired | CertificateError::ExpiredContext { .. } => return None,
        CertificateError::UnknownIssuer | CertificateError::BadSignature => {
            "is not issued by a CA in cluster.tls.ca; add the intermediate certificates to this \
             file, or its CA to that one"
        }
        CertificateError::UnsupportedSignatureAlgorithmContext { .. }
        | CertificateError::UnsupportedSignatureAlgorithmForPublicKeyContext { .. } => {
            "has a signature that nodes cannot verify; have it signed by a CA with an RSA, P-256 \
             or P-384 key, using SHA-256 or SHA-384"
        }
        // rustls has no variant for this error of webpki.
        CertificateError::Other(other) if format!("{other:?}").contains("CaUsedAsEndEntity") => {
            "is the certificate of a CA; issue one with basicConstraints = CA:FALSE"
        }
        error => return Some(format!("is rejected by other nodes ({error}); issue it again")),
    };
    Some(problem.to_owned())
}

/// Accepts each node with a certificate from the CA. The name in the certificate does not count,
/// because nodes connect to the addresses to which a name resolves. The nodes that connect to this
/// one are not known by a name either.
#[derive(Debug)]
struct SignedByCa {
    roots: Arc<RootCertStore>,
    algorithms: WebPkiSupportedAlgorithms,
}

impl ServerCertVerifier for SignedByCa {
    fn verify_server_cert(
        &self,
        presented: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        _name: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let presented = ParsedCertificate::try_from(presented)?;
        let algorithms = self.algorithms.all;
        verify_server_cert_signed_by_trust_anchor(
            &presented,
            &self.roots,
            intermediates,
            now,
            algorithms,
        )?;
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls12_signature(message, certificate, signature, &self.algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature(message, certificate, signature, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}
