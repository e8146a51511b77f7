//! Decides whether a key that the JWKS lacks may still come. It does no I/O.
//!
//! A provider can sign with a new key before its caches serve that key. So one load proves nothing.
//! A key is missing for good only if a load lacks it although it is older than any cache.

use std::collections::VecDeque;
use std::time::Duration;

use sha2::{Digest as _, Sha256};
use tokio::time::Instant;

/// How old the answer of a cache may be, if it names no longer `max-age`.
const MIN_CACHE_AGE: Duration = Duration::from_secs(2 * 60);

const MAX_CACHE_AGE: Duration = Duration::from_secs(24 * 60 * 60);

/// Any client can name unknown keys. If the list forgets one, its clients only try for longer.
const MAX_KEYS: usize = 256;

/// A successful load of the JWKS.
#[derive(Clone, Copy)]
pub(super) struct Loaded {
    pub(super) began: Instant,
    /// How old the answer may have been.
    pub(super) max_age: Duration,
}

/// When this node first saw each unknown key, the oldest first.
#[derive(Default)]
pub(super) struct UnknownKeys(VecDeque<([u8; 32], Instant)>);

impl UnknownKeys {
    /// `name` identifies the key that `loaded` lacks. The key is at least as old as its token, so
    /// `token_age` can decide at once.
    pub(super) fn may_come(
        &mut self,
        name: &str,
        token_age: Duration,
        loaded: Loaded,
        now: Instant,
    ) -> bool {
        let name = Sha256::digest(name).into();
        let seen = self.0.iter().find(|(known, _)| *known == name).map(|(_, seen)| *seen);
        if seen.is_none() {
            if self.0.len() == MAX_KEYS {
                self.0.pop_front();
            }
            self.0.push_back((name, now));
        }
        let age = token_age.max(now - seen.unwrap_or(now));
        age.saturating_sub(now - loaded.began) <= loaded.max_age
    }
}

/// How old an answer with this `Cache-Control` header may be (RFC 9111, RFC 5861).
pub(super) fn max_age(cache_control: &str) -> Duration {
    let seconds = |wanted: &str| {
        let mut directives = cache_control.split(',').filter_map(|part| part.split_once('='));
        let (_, value) = directives.find(|(name, _)| name.trim().eq_ignore_ascii_case(wanted))?;
        value.trim().trim_matches('"').parse::<u32>().ok()
    };
    let [own, shared, stale] = ["max-age", "s-maxage", "stale-while-revalidate"]
        .map(|name| u64::from(seconds(name).unwrap_or(0)));
    Duration::from_secs(own.max(shared) + stale).clamp(MIN_CACHE_AGE, MAX_CACHE_AGE)
}

#[cfg(test)]
mod tests {
    use super::*;

    const MINUTE: Duration = Duration::from_secs(60);

    #[test]
    fn key_is_missing_for_good_only_after_a_load_that_no_cache_can_explain() {
        let (mut keys, start) = (UnknownKeys::default(), Instant::now());
        let mut may_come = |name, loaded_at: u32, max_age: u32, now: u32| {
            let loaded = Loaded { began: start + MINUTE * loaded_at, max_age: MINUTE * max_age };
            keys.may_come(name, Duration::ZERO, loaded, start + MINUTE * now)
        };
        assert!(may_come("a", 0, 2, 0) && may_come("a", 1, 2, 1));
        assert!(may_come("a", 1, 2, 9), "the keys are as old as before");
        assert!(may_come("a", 9, 10, 9), "the provider allows ten minutes");
        assert!(!may_come("a", 9, 2, 9));
        assert!(may_come("b", 9, 2, 9), "each key has its own time");
    }

    #[test]
    fn old_token_of_a_retired_key_is_refused_at_once() {
        let now = Instant::now();
        let loaded = Loaded { began: now, max_age: Duration::ZERO };
        let mut keys = UnknownKeys::default();
        assert!(!keys.may_come("retired", MINUTE * 30, loaded, now));
        assert!(
            keys.may_come("retired", Duration::ZERO, loaded, now),
            "one token decides no other"
        );
    }

    #[test]
    fn list_is_bounded() {
        let now = Instant::now();
        let loaded = Loaded { began: now, max_age: Duration::ZERO };
        let mut keys = UnknownKeys::default();
        assert!((0..1000).all(|n| keys.may_come(&n.to_string(), Duration::ZERO, loaded, now)));
        assert_eq!(keys.0.len(), MAX_KEYS);
    }

    #[test]
    fn age_of_caches_is_read_from_the_header() {
        let headers = [
            ("public, Max-Age=150, stale-while-revalidate=150", 300),
            ("max-age=5,s-maxage=\"900\"", 900),
            ("max-age=-1", 120),
            ("max-age=31536000", 86_400),
        ];
        for (header, seconds) in headers {
            assert_eq!(max_age(header).as_secs(), seconds, "{header}");
        }
    }
}
