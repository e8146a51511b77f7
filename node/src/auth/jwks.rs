//! Loads the public keys of an identity provider, and keeps the last good set.

use std::error::Error;
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwapOption;
use bytes::Bytes;
use http::{Request, header};
use http_body_util::{BodyExt as _, Full, Limited};
use jsonwebtoken::Header;
use serde_json::{Map, Value};
use tokio::io::AsyncReadExt as _;
use tokio::sync::Mutex;
use tokio::time::Instant;
use tracing::{info, warn};

use super::TokenRefusal;
use super::config::AuthConfig;
use super::grant::{Grant, now};
use super::key_set::{KeySet, unverified_claims};
use super::unknown_keys::{Loaded, UnknownKeys, max_age};
use crate::limits::WarningLimit;
use crate::metrics::push_metrics::JWKS_LOADS;
use crate::net::send_request;

const INTERVAL: Duration = Duration::from_secs(10 * 60);
/// The time between two attempts while the last one has failed.
const RETRY: Duration = Duration::from_secs(2);
/// Any client can name an unknown key. So that causes a load at most this often.
const UNKNOWN_KEY_INTERVAL: Duration = Duration::from_secs(10);
const TIMEOUT: Duration = Duration::from_secs(5);
const MAX_BYTES: usize = 256 << 10;

static WARNINGS: WarningLimit = WarningLimit::new();

type Failure = Box<dyn Error + Send + Sync>;
type Claims = Result<Map<String, Value>, TokenRefusal>;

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
    last_good: Option<Loaded>,
    unknown_keys: UnknownKeys,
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

    /// Verifies a token. Loads the keys first if another key than the known ones may have signed
    /// it.
    pub(super) async fn verify(&self, token: &str, header: &Header) -> Claims {
        let decide = |keys: &Option<Arc<KeySet>>| {
            let keys = keys.as_ref()?;
            if keys.names_key_of(header) {
                return Some(keys.verify(token, header));
            }
            keys.verify_if_signed(token, header)
        };
        let tried = self.keys.load_full();
        if let Some(claims) = decide(&tried) {
            return claims;
        }
        let (token_age, arrived) = (self.check_unverified(token)?, Instant::now());
        let mut loads = self.loads.lock().await;
        let is_due =
            loads.last_for_unknown_key.is_none_or(|last| last.elapsed() >= UNKNOWN_KEY_INTERVAL);
        // After a failure, `keep_loading` tries again soon.
        if is_due && !loads.has_failed {
            loads.last_for_unknown_key = loads.last.map(|_| Instant::now());
            self.load(&mut loads).await;
        }
        let keys = self.keys.load_full();
        let is_new = keys.as_ref().map(Arc::as_ptr) != tried.as_ref().map(Arc::as_ptr);
        if is_new && let Some(claims) = decide(&keys) {
            return claims;
        }
        let known = keys.zip(loads.last_good).filter(|_| !loads.has_failed);
        let (keys, loaded) = known.ok_or(TokenRefusal::NoKeys)?;
        let (name, token_age, loaded) = match &header.kid {
            Some(kid) => (kid.as_str(), token_age, loaded),
            // Such a token is more likely forged, so one load after its arrival decides.
            None => (token, arrived.elapsed(), Loaded { max_age: Duration::ZERO, ..loaded }),
        };
        if !loads.unknown_keys.may_come(name, token_age, loaded, Instant::now()) {
            drop(loads);
            return keys.verify(token, header);
        }
        if WARNINGS.admit("unknown key") {
            let kid = header.kid.as_deref().map(|kid| kid.chars().take(64).collect::<String>());
            warn!(?kid, "a token has a key that auth.jwks lacks; its client will try again");
        }
        Err(TokenRefusal::UnknownKey)
    }

    /// Refuses a token that no new key would make valid. Returns the age of any other.
    fn check_unverified(&self, token: &str) -> Result<Duration, TokenRefusal> {
        let claims = unverified_claims(token)?;
        if let (Some(wanted), Some(Value::String(issuer))) =
            (&self.config.issuer, claims.get("iss"))
            && issuer != wanted
        {
            return Err(TokenRefusal::bad("its iss is not auth.issuer"));
        }
        let issued = claims.get("iat").and_then(Value::as_f64);
        let age = issued.and_then(|at| Duration::try_from_secs_f64(now().as_secs_f64() - at).ok());
        Grant::of(claims, &[], now()).map(|_| age.unwrap_or_default())
    }

    async fn load(&self, loads: &mut Loads) {
        let began = Instant::now();
        let read = tokio::time::timeout(TIMEOUT, self.read()).await;
        let read = read.unwrap_or_else(|_elapsed| Err("no complete answer within 5 s".into()));
        let keys = read.and_then(|(json, age)| Ok((KeySet::of_jwks(&json, &self.config)?, age)));
        let is_news = loads.has_failed || loads.last.is_none();
        (loads.has_failed, loads.last) = (keys.is_err(), Some(Instant::now()));
        match keys {
            Ok((keys, max_age)) => {
                loads.last_good = Some(Loaded { began, max_age });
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

    /// Returns the keys, and how long caches may have kept them.
    async fn read(&self) -> Result<(Bytes, Duration), Failure> {
        let too_large = "the keys exceed 256 KiB";
        let Some(url) = self.config.jwks_url() else {
            let file =
                tokio::fs::File::open(self.config.jwks.as_deref().unwrap_or_default()).await?;
            let mut json = Vec::new();
            file.take(MAX_BYTES as u64 + 1).read_to_end(&mut json).await?;
            let fits = json.len() <= MAX_BYTES;
            return if fits { Ok((json.into(), max_age(""))) } else { Err(too_large.into()) };
        };
        let request = Request::get(url?)
            .header(header::ACCEPT, "application/json")
            .header(header::USER_AGENT, concat!("flotilla/", env!("CARGO_PKG_VERSION")));
        let response = send_request(request.body(Full::default())?).await?;
        if !response.status().is_success() {
            let status = response.status();
            return Err(format!("the answer is {status}; redirects are not followed").into());
        }
        let cache_control = response.headers().get(header::CACHE_CONTROL);
        let max_age =
            max_age(cache_control.and_then(|text| text.to_str().ok()).unwrap_or_default());
        let body = Limited::new(response.into_body(), MAX_BYTES).collect().await;
        let body =
            body.map_err(|error| format!("{too_large}, or their transfer has failed: {error}"))?;
        Ok((body.to_bytes(), max_age))
    }
}
