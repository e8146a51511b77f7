//! The webhook: sends signed requests to the backend, as Standard Webhooks describes them.
//!
//! `presence/notifier.rs` sends the events of presence with it, and `push/client_events/` those
//! of clients. `failure_log` reports the failures of both.

use std::error::Error;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, SystemTime};

use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD, STANDARD_PAD_INDIFFERENT};
use bytes::Bytes;
use hmac::{Hmac, KeyInit as _, Mac as _};
use http::{HeaderMap, Request, Response, StatusCode, Uri, header};
use http_body_util::{BodyExt as _, Full, LengthLimitError, Limited};
use hyper::body::Incoming;
use sha2::{Digest as _, Sha256};

use crate::net::PooledClient;
use crate::raft::{Clock, system_clock};
use crate::server::Secret;
use crate::state::iso_time;
use crate::util::failure_log::Failure;

/// The least that Standard Webhooks allows.
const MIN_KEY_BYTES: usize = 24;

pub(crate) struct Webhook {
    url: Uri,
    keys: Vec<Vec<u8>>,
    client: PooledClient,
    clock: Clock,
    is_unavailable: AtomicBool,
}

/// `None` unless `text` is a URL of HTTP or HTTPS.
pub(crate) fn read_url(text: &str) -> Option<Uri> {
    let url: Uri = text.trim().parse().ok()?;
    let (host, authority) = (url.host()?, url.authority()?.as_str());
    let has_valid_port = url.port().is_some() || authority.ends_with(host);
    let is_http = matches!(url.scheme_str(), Some("http" | "https"));
    (is_http && !host.is_empty() && has_valid_port).then_some(url)
}

/// The bytes with which a secret signs. The libraries of Standard Webhooks decode it like this.
pub(crate) fn read_key(secret: &Secret) -> Option<Vec<u8>> {
    let text = secret.as_bytes().trim_ascii();
    let key = STANDARD_PAD_INDIFFERENT.decode(text.strip_prefix(b"whsec_").unwrap_or(text));
    key.ok().filter(|key| key.len() >= MIN_KEY_BYTES)
}

impl Webhook {
    /// `None` if the URL is invalid. The check of the settings has refused that, and invalid keys.
    pub(crate) fn new(url: &str, secrets: &[Secret]) -> Option<Self> {
        let keys = secrets.iter().filter_map(read_key).collect();
        Some(Self {
            url: read_url(url)?,
            keys,
            client: PooledClient::default(),
            clock: Arc::new(system_clock),
            is_unavailable: AtomicBool::new(false),
        })
    }

    /// Signs with the time of `clock`. Backends refuse a request whose time is minutes off.
    pub(crate) fn with_clock(self, clock: Clock) -> Self {
        Self { clock, ..self }
    }

    /// The host and the port, for log lines. The rest of the URL may be secret.
    pub(super) fn host(&self) -> String {
        let port = self.url.port().map(|port| format!(":{port}")).unwrap_or_default();
        format!("{}{port}", self.url.host().unwrap_or_default())
    }

    /// Identifies the URL without its scheme, name and password. Never 0.
    pub(super) fn url_hash(&self) -> u64 {
        let (path, query) = (self.url.path(), self.url.query().unwrap_or_default());
        let hash = Sha256::digest(format!("{}{path}?{query}", self.host()));
        u64::from_be_bytes(*hash.first_chunk().expect("the hash has 32 bytes")).max(1)
    }

    /// Sends `data`, which is JSON. Follows no redirect. The caller sets the timeout.
    pub(super) async fn send(
        &self,
        id: &str,
        kind: &str,
        data: &str,
    ) -> Result<Response<Incoming>, Failure> {
        let now = Duration::from_millis((self.clock)());
        let time = iso_time(now.as_millis() as u64).to_string();
        let body = format!(r#"{{"type":"{kind}","timestamp":"{time}","data":{data}}}"#);
        let request = Request::post(&self.url)
            .header(header::CONTENT_TYPE, "application/json")
            // Without this, Laravel responds to a failed validation with a redirect.
            .header(header::ACCEPT, "application/json, */*;q=0.5")
            .header(header::USER_AGENT, concat!("flotilla/", env!("CARGO_PKG_VERSION")))
            .header("webhook-id", id)
            .header("webhook-timestamp", now.as_secs())
            .header("webhook-signature", self.signatures(id, now.as_secs(), &body))
            .body(Full::from(body))
            .expect("the URL is checked, and the headers are ASCII");
        let response = self.client.send(request).await;
        let response = response.map_err(|error| unreachable_backend(&*error))?;
        let status = response.status();
        if status.is_success() || status == StatusCode::SERVICE_UNAVAILABLE {
            self.is_unavailable.store(!status.is_success(), Ordering::Relaxed);
        }
        Ok(response)
    }

    /// Whether the backend has responded to this node with 503, and with no success since then.
    pub(super) fn is_unavailable(&self) -> bool {
        self.is_unavailable.load(Ordering::Relaxed)
    }

    fn signatures(&self, id: &str, seconds: u64, body: &str) -> String {
        let sign = |key: &Vec<u8>| {
            let mac = Hmac::<Sha256>::new_from_slice(key).expect("HMAC takes keys of any length");
            let mac = mac.chain_update(format!("{id}.{seconds}.")).chain_update(body);
            format!("v1,{}", STANDARD.encode(mac.finalize().into_bytes()))
        };
        self.keys.iter().map(sign).collect::<Vec<_>>().join(" ")
    }
}

pub(super) async fn read_body(body: Incoming, max_bytes: usize) -> Result<Bytes, Failure> {
    match Limited::new(body, max_bytes).collect().await {
        Ok(body) => Ok(body.to_bytes()),
        Err(error) if error.is::<LengthLimitError>() => {
            Err(Failure::new("size", format!("its response has more than {max_bytes} bytes")))
        }
        Err(error) => Err(unreachable_backend(&*error)),
    }
}

/// For a status that is no success.
pub(super) fn wrong_status(status: StatusCode) -> Failure {
    let (kind, advice) = match status.as_u16() {
        300..=399 => (
            "redirect",
            "; nodes do not follow redirects, so put its target into webhook.url, or exempt the \
             route from authentication",
        ),
        400 => (
            "host",
            "; if your handler did not send this status, allow the host of webhook.url \
             (ALLOWED_HOSTS)",
        ),
        401 => ("access", "; check that it has one of webhook.secrets"),
        403 => (
            "forbidden",
            "; if your handler did not send this status, exempt the route from CSRF and host \
             checks, and check webhook.secrets",
        ),
        419 | 422 => (
            "csrf",
            "; if your handler did not send this status, exempt the route from the CSRF check",
        ),
        413 => ("request size", "; raise its request size limit"),
        404 | 405 => ("path", "; check that webhook.url accepts POST"),
        _ => ("status", ""),
    };
    Failure::new(kind, format!("it responds with {status}{advice}"))
}

/// The header `Retry-After` has seconds or a date.
pub(super) fn retry_after(headers: &HeaderMap, now: SystemTime) -> Option<Duration> {
    let text = headers.get(header::RETRY_AFTER)?.to_str().ok()?;
    match text.parse() {
        Ok(seconds) => Duration::try_from_secs_f64(seconds).ok(),
        Err(_) => httpdate::parse_http_date(text).ok()?.duration_since(now).ok(),
    }
}

fn unreachable_backend(error: &(dyn Error + 'static)) -> Failure {
    let causes = std::iter::successors(Some(error), |&error| error.source());
    let causes: Vec<_> = causes.map(ToString::to_string).collect();
    Failure::new("connection", format!("the request has failed: {}", causes.join(": ")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_secret_signs_with_its_decoded_bytes() {
        let secrets = ["whsec_".to_owned() + &"A".repeat(32), "/".repeat(32)].map(Secret::from);
        let webhook = Webhook::new("http://127.0.0.1:1/", &secrets).unwrap();
        // From `openssl dgst -sha256 -mac HMAC -macopt hexkey:…`.
        assert_eq!(
            webhook.signatures("id", 7, "{}"),
            "v1,l0TznKaXg65rFcc2f8tKNurTI7ivkLvsJfKDiA7U9xU= v1,Cuym1aLUDtIVEL0tWUFp7VkxlbE/PpPNYhwWw65uaoo="
        );
    }

    #[test]
    fn retry_after_has_seconds_or_a_date() {
        let read = |text: &str| {
            let headers = HeaderMap::from_iter([(header::RETRY_AFTER, text.parse().unwrap())]);
            retry_after(&headers, SystemTime::UNIX_EPOCH).map(|wait| wait.as_secs())
        };
        assert_eq!(["7", "Thu, 01 Jan 1970 00:01:00 GMT"].map(read), [Some(7), Some(60)]);
        assert_eq!(["", "-1", "soon", "NaN", "1e99"].map(read), [None; 5]);
    }

    #[test]
    fn new_password_is_no_new_url() {
        let hash = |url| Webhook::new(url, &[]).unwrap().url_hash();
        assert_eq!(hash("http://a:b@shop/x"), hash("http://a:c@shop/x"));
        assert_ne!(hash("http://shop/x"), hash("http://shop/y"));
    }

    #[test]
    fn only_urls_of_http_and_long_keys_are_read() {
        for url in ["shop.example/x", "/x", "ftp://shop.example", "http://", "http://a:port/"] {
            assert_eq!(read_url(url), None, "{url}");
        }
        for url in ["https://shop.example", "http://[::1]:80/x?y", "http://a:b@c/\n"] {
            assert!(read_url(url).is_some(), "{url}");
        }
        assert_eq!(read_key(&"whsec_c2hvcnQ=".into()), None);
        assert_eq!(read_key(&"a passphrase that is long enough, but no base64".into()), None);
    }
}
