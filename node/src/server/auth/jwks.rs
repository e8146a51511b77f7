//! Decides when to load the public keys of an identity provider, and keeps the last good set.

use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwapOption;
use tokio::sync::Mutex;
use tokio::time::Instant;
use tracing::{info, warn};

use super::config::AuthConfig;
use super::grant::{Grant, issued_at};
use super::jwks_source::{self, LoadFailure};
use super::jwt::Jwt;
use super::key_set::KeySet;
use super::refusal::TokenRefusal;
use super::unknown_keys::{Loaded, UnknownKeys};
use crate::metrics::push_metrics::JWKS_LOADS;
use crate::util::limits::WarningLimit;

const INTERVAL: Duration = Duration::from_secs(10 * 60);
/// The time between two attempts while the last one has failed, unless the provider asks for more.
const RETRY: Duration = Duration::from_secs(2);
/// Any client can name an unknown key. So that causes a load at most this often.
const UNKNOWN_KEY_INTERVAL: Duration = Duration::from_secs(10);

static WARNINGS: WarningLimit = WarningLimit::new();

pub(super) struct Jwks {
    config: AuthConfig,
    keys: ArcSwapOption<KeySet>,
    /// Why the last load has failed.
    failure: ArcSwapOption<String>,
    /// Locked during a load.
    loads: Mutex<Loads>,
}

#[derive(Default)]
struct Loads {
    /// When the next load is due. `None` before the first one.
    next: Option<Instant>,
    last_for_unknown_key: Option<Instant>,
    last_good: Option<Loaded>,
    unknown_keys: UnknownKeys,
}

/// What operators see of the JWKS.
#[derive(Default)]
pub(crate) struct KeysStatus {
    pub(crate) usable: usize,
    /// Each key that is not used, with the reason.
    pub(crate) skipped: Vec<String>,
    /// Why the last load has failed.
    pub(crate) failure: Option<Arc<String>>,
}

impl KeysStatus {
    /// The line for the status of a node.
    pub(crate) fn problem(&self, node: &str) -> Option<String> {
        let effect = match self.usable {
            0 => "rejects all tokens from the provider",
            _ => "keeps using the previous keys",
        };
        Some(format!("{node} cannot load auth.jwks, and {effect}: {}", self.failure.as_ref()?))
    }
}

impl Jwks {
    pub(super) fn new(config: &AuthConfig) -> Option<Self> {
        config.jwks.as_ref()?;
        let (keys, failure, loads) = Default::default();
        Some(Self { config: config.clone(), keys, failure, loads })
    }

    pub(super) async fn keep_loading(&self) {
        loop {
            let mut loads = self.loads.lock().await;
            if loads.next.is_none_or(|next| next <= Instant::now()) {
                self.load(&mut loads).await;
            }
            drop(loads);
            tokio::time::sleep(RETRY).await;
        }
    }

    pub(super) async fn reload(&self) {
        self.load(&mut *self.loads.lock().await).await;
    }

    pub(super) fn status(&self) -> KeysStatus {
        let keys = self.keys.load_full().unwrap_or_default();
        let skipped = keys.skipped.iter().map(ToString::to_string).collect();
        KeysStatus { usable: keys.len(), skipped, failure: self.failure.load_full() }
    }

    fn has_failed(&self) -> bool {
        self.failure.load().is_some()
    }

    /// Verifies the signature of a token. Loads the keys first if another key than the known ones
    /// may have made it.
    pub(super) async fn verify(&self, jwt: &Jwt<'_>, now: Duration) -> Result<(), TokenRefusal> {
        let decide = |keys: &Option<Arc<KeySet>>| {
            let keys = keys.as_ref()?;
            if keys.names_key_of(jwt) {
                return Some(keys.verify(jwt));
            }
            keys.has_signed(jwt).then_some(Ok(()))
        };
        let tried = self.keys.load_full();
        if let Some(verdict) = decide(&tried) {
            return verdict;
        }
        // No new key would make a token with wrong claims valid.
        Grant::of(&jwt.claims, &self.config, now)?;
        let (token_age, arrived) = (age_of(jwt, &self.config, now), Instant::now());
        let mut loads = self.loads.lock().await;
        let is_due =
            loads.last_for_unknown_key.is_none_or(|last| last.elapsed() >= UNKNOWN_KEY_INTERVAL);
        // After a failure, `keep_loading` tries again.
        if is_due && !self.has_failed() {
            loads.last_for_unknown_key = loads.next.map(|_| Instant::now());
            self.load(&mut loads).await;
        }
        let keys = self.keys.load_full();
        let is_new = keys.as_ref().map(Arc::as_ptr) != tried.as_ref().map(Arc::as_ptr);
        if is_new && let Some(verdict) = decide(&keys) {
            return verdict;
        }
        let known = keys.zip(loads.last_good).filter(|_| !self.has_failed());
        let (keys, loaded) = known.ok_or(TokenRefusal::NoKeys)?;
        let (name, token_age, loaded) = match &jwt.kid {
            Some(kid) => (kid.as_str(), token_age, loaded),
            // Such a token is more likely forged, so one load after its arrival decides.
            None => {
                (jwt.signature, arrived.elapsed(), Loaded { max_age: Duration::ZERO, ..loaded })
            }
        };
        if keys.skips_key_of(jwt)
            || jwt.damage().is_some()
            || !loads.unknown_keys.may_come(name, token_age, loaded, Instant::now())
        {
            drop(loads);
            return keys.verify(jwt);
        }
        if WARNINGS.admit("unknown key") {
            let kid = jwt.kid.as_deref().map(|kid| kid.chars().take(64).collect::<String>());
            warn!(?kid, "a token has a key that auth.jwks lacks; its client will try again");
        }
        Err(TokenRefusal::UnknownKey)
    }

    async fn load(&self, loads: &mut Loads) {
        let began = Instant::now();
        let read = jwks_source::read(&self.config).await;
        match read.and_then(|it| Ok((KeySet::of_jwks(&it.json)?, it.max_age))) {
            Ok((keys, max_age)) => {
                loads.last_good = Some(Loaded { began, max_age });
                loads.next = Some(Instant::now() + INTERVAL);
                JWKS_LOADS.loaded.add(1);
                self.install(keys);
            }
            Err(LoadFailure { reason, retry_after }) => {
                loads.next = Some(Instant::now() + retry_after.max(RETRY));
                JWKS_LOADS.failed.add(1);
                if WARNINGS.admit("jwks") {
                    let has_old_keys = self.keys.load().is_some();
                    warn!(reason, has_old_keys, "cannot load the keys of auth.jwks");
                }
                self.failure.store(Some(Arc::new(reason)));
            }
        }
    }

    /// Uses these keys from now on, and logs what is new.
    fn install(&self, keys: KeySet) {
        let keys = Arc::new(keys);
        let (old, failure) = (self.keys.swap(Some(keys.clone())), self.failure.swap(None));
        if old.is_none() || failure.is_some() {
            info!(keys = keys.len(), "loaded the keys of auth.jwks");
        }
        let old = old.unwrap_or_default();
        for key in keys.skipped.iter().filter(|key| !old.skipped.contains(key)) {
            if key.is_usual() {
                info!(%key, "a key in auth.jwks is skipped");
            } else {
                warn!(%key, "a key in auth.jwks is skipped");
            }
        }
    }
}

fn age_of(jwt: &Jwt<'_>, config: &AuthConfig, now: Duration) -> Duration {
    let issued = issued_at(&jwt.claims, config, now.as_secs_f64());
    let age = issued.and_then(|at| Duration::try_from_secs_f64(now.as_secs_f64() - at).ok());
    age.unwrap_or_default()
}
