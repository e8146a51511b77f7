//! Reads the JWKS from its URL or its file, and explains a failure.

use std::error::Error;
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use http::{Request, header};
use http_body_util::{BodyExt as _, Full, Limited};
use tokio::io::AsyncReadExt as _;

use super::config::AuthConfig;
use super::unknown_keys::max_age;
use crate::net::send_request_through;

const TIMEOUT: Duration = Duration::from_secs(5);
pub(super) const MAX_BYTES: usize = 256 << 10;

/// A wrong header must not keep all clients out for days.
const MAX_RETRY_AFTER: Duration = Duration::from_secs(60 * 60);

pub(super) const TOO_LARGE: &str = "the keys exceed 256 KiB";

/// The text of the keys.
pub(super) struct Document {
    pub(super) json: Bytes,
    /// How long caches may have kept it.
    pub(super) max_age: Duration,
}

pub(super) struct LoadFailure {
    pub(super) reason: String,
    /// How long the provider wants no further request.
    pub(super) retry_after: Duration,
}

impl From<String> for LoadFailure {
    fn from(reason: String) -> Self {
        Self { reason, retry_after: Duration::ZERO }
    }
}

pub(super) async fn read(config: &AuthConfig) -> Result<Document, LoadFailure> {
    let read = async {
        match config.jwks_url() {
            Some(url) => request(url.map_err(|error| error.to_string())?, config).await,
            None => read_file(config.jwks.as_deref().unwrap_or_default()).await,
        }
    };
    let late = |_elapsed| Err(with_advice("no complete response within 5 s", config).into());
    tokio::time::timeout(TIMEOUT, read).await.unwrap_or_else(late)
}

async fn read_file(path: &str) -> Result<Document, LoadFailure> {
    let mut json = Vec::new();
    let file = tokio::fs::File::open(path).await.map_err(|error| error.to_string())?;
    let read = file.take(MAX_BYTES as u64 + 1).read_to_end(&mut json).await;
    if read.map_err(|error| error.to_string())? > MAX_BYTES {
        return Err(TOO_LARGE.to_owned().into());
    }
    Ok(Document { json: json.into(), max_age: max_age("") })
}

async fn request(url: http::Uri, config: &AuthConfig) -> Result<Document, LoadFailure> {
    let request = Request::get(url)
        .header(header::ACCEPT, "application/json")
        .header(header::USER_AGENT, concat!("flotilla/", env!("CARGO_PKG_VERSION")))
        .body(Full::default())
        .map_err(|error| error.to_string())?;
    let proxy = config.jwks_proxy.as_ref().and_then(|url| url.parse().ok());
    let response = send_request_through(proxy, request).await.map_err(|error| {
        let causes = std::iter::successors(Some::<&dyn Error>(&*error), |&error| error.source());
        with_advice(&causes.map(ToString::to_string).collect::<Vec<_>>().join(": "), config)
    })?;
    let (head, body) = response.into_parts();
    let text = |name| head.headers.get(name).and_then(|it| it.to_str().ok()).unwrap_or_default();
    if !head.status.is_success() {
        let retry_after = retry_after(text(header::RETRY_AFTER), SystemTime::now());
        let advice = if head.status.is_redirection() {
            format!(
                "; redirects are not followed, so set auth.jwks to {:?}",
                text(header::LOCATION)
            )
        } else if retry_after.is_zero() {
            String::new()
        } else {
            format!(", and asks to wait {} s", retry_after.as_secs())
        };
        let reason = format!("the response is {}{advice}", head.status);
        return Err(LoadFailure { reason, retry_after });
    }
    let body = Limited::new(body, MAX_BYTES).collect().await;
    let body =
        body.map_err(|error| format!("{TOO_LARGE}, or their transfer has failed: {error}"))?;
    Ok(Document { json: body.to_bytes(), max_age: max_age(text(header::CACHE_CONTROL)) })
}

/// Adds the usual fix to the reason why there is no answer.
fn with_advice(reason: &str, config: &AuthConfig) -> String {
    let advice = if reason.contains("CaUsedAsEndEntity") {
        "the server's certificate is a CA certificate: issue one with basicConstraints=CA:FALSE"
    } else if reason.contains("UnknownIssuer") {
        "name the file of your certificate authority in SSL_CERT_FILE"
    } else if reason.contains("certificate") || config.jwks_url().is_none() {
        return reason.to_owned();
    } else if config.jwks_proxy.is_some() {
        "the request went to auth.jwks_proxy"
    } else {
        "if this machine needs a proxy, set auth.jwks_proxy: HTTPS_PROXY is not read"
    };
    format!("{reason}; {advice}")
}

/// Reads the header `Retry-After`: seconds, or a date (RFC 9110, section 10.2.3).
pub(super) fn retry_after(header: &str, now: SystemTime) -> Duration {
    let seconds = header.trim().parse().ok().map(Duration::from_secs);
    let until = || httpdate::parse_http_date(header.trim()).ok()?.duration_since(now).ok();
    seconds.or_else(until).unwrap_or_default().min(MAX_RETRY_AFTER)
}
