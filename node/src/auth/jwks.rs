//! Loads the public keys of an identity provider, and keeps the last good set.

use std::error::Error;
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwapOption;
use bytes::Bytes;
use http::{Request, header};
use http_body_util::{BodyExt as _, Full, Limited};
use jsonwebtoken::Header;
use tokio::io::AsyncReadExt as _;
use tokio::sync::Mutex;
use tokio::time::Instant;
use tracing::{info, warn};

use super::TokenRefusal;
use super::config::AuthConfig;
use super::key_set::KeySet;
use crate::limits::WarningLimit;
use crate::metrics::push_metrics::JWKS_LOADS;
use crate::net::send_request;

const INTERVAL: Duration = Duration::from_secs(10 * 60);
/// The time between two attempts while the last one has failed.
const RETRY: Duration = Duration::from_secs(2);
/// Any client can name an unknown key. So that causes a load at most this often.
const UNKNOWN_KEY_INTERVAL: Duration = Duration::from_secs(30);
const TIMEOUT: Duration = Duration::from_secs(5);
const MAX_BYTES: usize = 256 << 10;

static WARNINGS: WarningLimit = WarningLimit::new();

type Failure = Box<dyn Error + Send + Sync>;

pub(super) struct Jwks {
    config: AuthConfig,
    keys: ArcSwapOption<KeySet>,
    /// Locked during a load.
    loads: Mutex<Loads>,
}

#[derive(Default)]
struct Loads {
    has_failed: bool,
    /// When the last load has ended.
    last: Option<Instant>,
    last_for_unknown_key: Option<Instant>,
}

impl Jwks {
    pub(super) fn new(config: &AuthConfig) -> Option<Self> {
        config.jwks.as_ref()?;
        Some(Self { config: config.clone(), keys: ArcSwapOption::empty(), loads: Mutex::default() })
    }

    pub(super) async fn keep_loading(&self) {
        loop {
            let mut loads = self.loads.lock().await;
            let interval = if loads.has_failed { RETRY } else { INTERVAL };
            if loads.last.is_none_or(|last| last.elapsed() >= interval) {
                self.load(&mut loads).await;
            }
            drop(loads);
            tokio::time::sleep(RETRY).await;
        }
    }

    pub(super) async fn reload(&self) {
        self.load(&mut *self.loads.lock().await).await;
    }

    /// The keys for a token. Loads them first if none fits it.
    pub(super) async fn keys_for(&self, header: &Header) -> Result<Arc<KeySet>, TokenRefusal> {
        let fitting = || self.keys.load_full().filter(|keys| keys.has_key_for(header));
        if let Some(keys) = fitting() {
            return Ok(keys);
        }
        let mut loads = self.loads.lock().await;
        let is_due =
            loads.last_for_unknown_key.is_none_or(|last| last.elapsed() >= UNKNOWN_KEY_INTERVAL);
        // After a failure, `keep_loading` tries again soon.
        if fitting().is_none() && is_due && !loads.has_failed {
            loads.last_for_unknown_key = loads.last.map(|_| Instant::now());
            self.load(&mut loads).await;
        }
        let keys = if loads.has_failed { fitting() } else { self.keys.load_full() };
        keys.ok_or(TokenRefusal::NoKeys)
    }

    async fn load(&self, loads: &mut Loads) {
        let json = tokio::time::timeout(TIMEOUT, self.read()).await;
        let json = json.unwrap_or_else(|_elapsed| Err("no complete answer within 5 s".into()));
        let keys = json.and_then(|json| Ok(KeySet::of_jwks(&json, &self.config)?));
        let is_news = loads.has_failed || loads.last.is_none();
        (loads.has_failed, loads.last) = (keys.is_err(), Some(Instant::now()));
        match keys {
            Ok(keys) => {
                JWKS_LOADS.loaded.add(1);
                self.keys.store(Some(Arc::new(keys)));
                if is_news {
                    info!("loaded the keys of auth.jwks");
                }
            }
            Err(error) => {
                JWKS_LOADS.failed.add(1);
                if WARNINGS.admit("jwks") {
                    let causes =
                        std::iter::successors(Some::<&dyn Error>(&*error), |&error| error.source());
                    let reason = causes.map(ToString::to_string).collect::<Vec<_>>().join(": ");
                    let has_old_keys = self.keys.load().is_some();
                    warn!(reason, has_old_keys, "cannot load the keys of auth.jwks");
                }
            }
        }
    }

    async fn read(&self) -> Result<Bytes, Failure> {
        let too_large = "the keys exceed 256 KiB";
        let Some(url) = self.config.jwks_url() else {
            let file =
                tokio::fs::File::open(self.config.jwks.as_deref().unwrap_or_default()).await?;
            let mut json = Vec::new();
            file.take(MAX_BYTES as u64 + 1).read_to_end(&mut json).await?;
            return if json.len() > MAX_BYTES { Err(too_large.into()) } else { Ok(json.into()) };
        };
        let request = Request::get(url?)
            .header(header::ACCEPT, "application/json")
            .header(header::USER_AGENT, concat!("flotilla/", env!("CARGO_PKG_VERSION")));
        let response = send_request(request.body(Full::default())?).await?;
        if !response.status().is_success() {
            let status = response.status();
            return Err(format!("the answer is {status}; redirects are not followed").into());
        }
        let body = Limited::new(response.into_body(), MAX_BYTES).collect().await;
        Ok(body
            .map_err(|error| format!("{too_large}, or their transfer has failed: {error}"))?
            .to_bytes())
    }
}
