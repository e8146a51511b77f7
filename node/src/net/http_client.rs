//! Sends HTTP requests, with TLS if the URL asks for it, and through a proxy if there is one.

use std::error::Error;
use std::sync::Arc;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use http::{HeaderValue, Request, Response, Uri, header};
use http_body_util::Full;
use hyper::body::Incoming;
use hyper::rt::Executor as _;
use hyper_rustls::{HttpsConnector, HttpsConnectorBuilder};
use hyper_util::client::legacy::Client;
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::client::legacy::connect::proxy::Tunnel;
use hyper_util::rt::{TokioExecutor, TokioTimer};
use percent_encoding::percent_decode_str;
use tokio::sync::OnceCell;
use tokio_rustls::rustls::{ClientConfig, RootCertStore};
use tower::ServiceExt as _;

use super::tls::provider::provider;
use super::tls::{FileError, PemFile};

const AUTHORITIES_VARIABLE: &str = "SSL_CERT_FILE";

/// A request is lost if its server closes the idle connection at that moment. Common servers wait
/// for two seconds or longer.
const MAX_IDLE: Duration = Duration::from_secs(1);

type Sent = Result<Response<Incoming>, Box<dyn Error + Send + Sync>>;

/// Sends a request on a connection of its own. The server's certificate must come from one of the
/// system's authorities, or from those in the file `SSL_CERT_FILE`. The caller sets the timeout.
pub(crate) async fn send_request(
    request: Request<Full<Bytes>>,
) -> Result<Response<Incoming>, Box<dyn Error + Send + Sync>> {
    send_request_through(None, request).await
}

/// Like [`send_request`]. `proxy` is a URL with `http://`, and may have a name and a password.
pub(crate) async fn send_request_through(
    proxy: Option<Uri>,
    request: Request<Full<Bytes>>,
) -> Sent {
    let mut client = Client::builder(TokioExecutor::new());
    client.pool_max_idle_per_host(0);
    if request.uri().scheme_str() != Some("https") {
        return match proxy {
            Some(proxy) => forward(proxy, request).await,
            None => Ok(client.build_http().request(request).await?),
        };
    }
    // This reads files.
    let tls = tls_config(tokio::task::spawn_blocking(authorities).await??)?;
    let tls = HttpsConnectorBuilder::new().with_tls_config(tls).https_only().enable_http1();
    let Some(proxy) = proxy else { return Ok(client.build(tls.build()).request(request).await?) };
    let mut tunnel = Tunnel::new(proxy.clone(), HttpConnector::new());
    if let Some(credentials) = credentials(&proxy) {
        tunnel = tunnel.with_auth(credentials);
    }
    Ok(client.build(tls.wrap_connector(tunnel)).request(request).await?)
}

/// Keeps its connections for the next requests. All requests must go to one server.
#[derive(Default)]
pub(crate) struct PooledClient(OnceCell<Client<HttpsConnector<HttpConnector>, Full<Bytes>>>);

impl PooledClient {
    /// Like [`send_request`]. A name and a password in the URL become the header `Authorization`.
    pub(crate) async fn send(&self, mut request: Request<Full<Bytes>>) -> Sent {
        let has_tls = request.uri().scheme_str() == Some("https");
        let client = self.0.get_or_try_init(|| async move {
            let roots = match has_tls {
                true => tokio::task::spawn_blocking(authorities).await??,
                false => RootCertStore::empty(),
            };
            let mut tcp = HttpConnector::new();
            tcp.enforce_http(false);
            tcp.set_nodelay(true);
            let tls = HttpsConnectorBuilder::new().with_tls_config(tls_config(roots)?);
            let mut client = Client::builder(TokioExecutor::new());
            client.pool_timer(TokioTimer::new()).pool_idle_timeout(MAX_IDLE);
            let connector = tls.https_or_http().enable_http1().wrap_connector(tcp);
            Ok::<_, Box<dyn Error + Send + Sync>>(client.build(connector))
        });
        let client = client.await?;
        let authorization = credentials(request.uri());
        request.headers_mut().extend(authorization.map(|it| (header::AUTHORIZATION, it)));
        Ok(client.request(request).await?)
    }
}

fn tls_config(authorities: RootCertStore) -> Result<ClientConfig, tokio_rustls::rustls::Error> {
    let builder = ClientConfig::builder_with_provider(Arc::new(provider()));
    let builder = builder.with_safe_default_protocol_versions()?;
    Ok(builder.with_root_certificates(authorities).with_no_client_auth())
}

/// Sends a request without TLS to a proxy. Most proxies open tunnels only to port 443.
async fn forward(proxy: Uri, mut request: Request<Full<Bytes>>) -> Sent {
    let authority = request.uri().authority().ok_or("the URL has no host")?.as_str();
    let host = authority.rsplit_once('@').map_or(authority, |(_, host)| host).parse()?;
    request.headers_mut().insert(header::HOST, host);
    request.headers_mut().extend(credentials(&proxy).map(|it| (header::PROXY_AUTHORIZATION, it)));
    let stream = HttpConnector::new().oneshot(proxy).await?;
    let (mut sender, connection) = hyper::client::conn::http1::handshake(stream).await?;
    // The connection ends with the response, or when the caller drops that.
    TokioExecutor::new().execute(connection);
    Ok(sender.send_request(request).await?)
}

/// The value of an authorization header for the name and the password in a URL.
fn credentials(url: &Uri) -> Option<HeaderValue> {
    let (user, _) = url.authority()?.as_str().rsplit_once('@')?;
    let encoded = STANDARD.encode(percent_decode_str(user).collect::<Vec<_>>());
    format!("Basic {encoded}").parse().ok()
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
