//! Sends single HTTP requests, with TLS if the URL asks for it.

use std::error::Error;

use bytes::Bytes;
use http::{Request, Response};
use http_body_util::Full;
use hyper::body::Incoming;
use hyper_rustls::HttpsConnectorBuilder;
use hyper_util::client::legacy::Client;
use hyper_util::rt::TokioExecutor;
use tokio_rustls::rustls::crypto::ring;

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
    let tls =
        || HttpsConnectorBuilder::new().with_provider_and_native_roots(ring::default_provider());
    let connector = tokio::task::spawn_blocking(tls).await??.https_only().enable_http1().build();
    Ok(client.build(connector).request(request).await?)
}
