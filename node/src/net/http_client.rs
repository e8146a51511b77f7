//! Sends single HTTP requests, with TLS if the URL asks for it.

use std::error::Error;
use std::sync::Arc;

use bytes::Bytes;
use http::{Request, Response};
use http_body_util::Full;
use hyper::body::Incoming;
use hyper_rustls::HttpsConnectorBuilder;
use hyper_util::client::legacy::Client;
use hyper_util::rt::TokioExecutor;
use tokio_rustls::rustls::crypto::ring;
use tokio_rustls::rustls::{ClientConfig, RootCertStore};

use super::tls::{FileError, PemFile};

const AUTHORITIES_VARIABLE: &str = "SSL_CERT_FILE";

/// Sends a request on a connection of its own. The server's certificate must come from one of the
/// system's authorities, or from those in the file `SSL_CERT_FILE`. The caller sets the timeout.
#[doc(hidden)]
pub async fn send_request(
    request: Request<Full<Bytes>>,
) -> Result<Response<Incoming>, Box<dyn Error + Send + Sync>> {
    let mut client = Client::builder(TokioExecutor::new());
    client.pool_max_idle_per_host(0);
    if request.uri().scheme_str() != Some("https") {
        return Ok(client.build_http().request(request).await?);
    }
    // This reads files.
    let authorities = tokio::task::spawn_blocking(authorities).await??;
    let tls = ClientConfig::builder_with_provider(Arc::new(ring::default_provider()))
        .with_safe_default_protocol_versions()?
        .with_root_certificates(authorities)
        .with_no_client_auth();
    let connector =
        HttpsConnectorBuilder::new().with_tls_config(tls).https_only().enable_http1().build();
    Ok(client.build(connector).request(request).await?)
}

fn authorities() -> Result<RootCertStore, FileError> {
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
    #[expect(clippy::disallowed_methods, reason = "a convention of OpenSSL, not a setting")]
    let path = std::env::var(AUTHORITIES_VARIABLE).ok();
    // The loader above reads this file too, but skips what `pem_text.rs` describes.
    match path.map(|path| PemFile::new(AUTHORITIES_VARIABLE, path.as_ref()).certificates()) {
        Some(Ok(certificates)) => _ = roots.add_parsable_certificates(certificates),
        Some(Err(error)) if roots.is_empty() => return Err(error),
        _ => {}
    }
    if roots.is_empty() {
        let problem = "must name a file with certificate authorities, because the system has none";
        return Err(FileError { setting: AUTHORITIES_VARIABLE, problem: problem.to_owned() });
    }
    Ok(roots)
}
