//! Caches the compiled queries of a node's subscribers, so that equal queries are compiled once.

use std::collections::{HashMap, VecDeque};
use std::sync::{Arc, Mutex, MutexGuard, Weak};

use serde_json::Value;

use super::{Query, QueryError, QueryLimits};
use crate::util::lock::Lock as _;

/// Compiled queries by their JSON text. A query stays here as long as a subscription uses it.
///
/// Regular expressions can make the compilation of a query take a millisecond. A query is compiled
/// when a client subscribes, in the task of that client. So no emit has to wait for it.
#[derive(Debug)]
pub(in crate::dialects::api) struct QueryCache {
    limits: QueryLimits,
    cache: Mutex<CacheEntries>,
}

#[derive(Debug, Default)]
struct CacheEntries {
    by_text: HashMap<Box<str>, Weak<Query>>,
    /// The queries that were compiled last. They stay in the cache even if no subscription uses
    /// them: when a client reconnects, its queries are looked up again for each packet that it
    /// missed.
    recent: VecDeque<Arc<Query>>,
    /// The size of `by_text` at which the entries of unused queries are removed.
    sweep_at: usize,
}

/// The maximum length of `CacheEntries::recent`.
const RECENT: usize = 64;

/// The lowest size of `CacheEntries::by_text` at which unused entries are removed.
const FIRST_SWEEP: usize = 1024;

impl QueryCache {
    pub(in crate::dialects::api) fn new(limits: QueryLimits) -> Self {
        Self { limits, cache: Mutex::default() }
    }

    /// Checks and compiles the query of a client. Also returns its JSON text.
    pub(in crate::dialects::api) fn compile(
        &self,
        query: &Value,
    ) -> Result<(String, Arc<Query>), QueryError> {
        // Checked first, so that a huge query is refused before it is copied.
        Query::check_length(query, &self.limits)?;
        let text = query.to_string();
        if let Some(known) = self.find(&text) {
            return Ok((text, known));
        }
        let query = Arc::new(Query::parse(query, &self.limits)?);
        self.cache().add(&text, &query);
        Ok((text, query))
    }

    /// Returns the query from the name of a subscription room. `None` if it is not valid with the
    /// limits of this node.
    pub(in crate::dialects::api) fn compile_text(&self, text: &str) -> Option<Arc<Query>> {
        self.find(text).or_else(|| Some(self.compile(&serde_json::from_str(text).ok()?).ok()?.1))
    }

    fn find(&self, text: &str) -> Option<Arc<Query>> {
        self.cache().by_text.get(text).and_then(Weak::upgrade)
    }

    fn cache(&self) -> MutexGuard<'_, CacheEntries> {
        self.cache.locked()
    }
}

impl Default for QueryCache {
    fn default() -> Self {
        Self::new(QueryLimits::default())
    }
}

impl CacheEntries {
    fn add(&mut self, text: &str, query: &Arc<Query>) {
        if self.by_text.len() >= self.sweep_at.max(FIRST_SWEEP) {
            self.by_text.retain(|_, query| query.strong_count() > 0);
            self.sweep_at = 2 * self.by_text.len();
        }
        self.by_text.insert(text.into(), Arc::downgrade(query));
        if self.recent.len() == RECENT {
            self.recent.pop_front();
        }
        self.recent.push_back(query.clone());
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn equal_queries_are_compiled_once() {
        let queries = QueryCache::default();
        let (text, query) = queries.compile(&json!({"$regex": "a"})).unwrap();
        assert!(Arc::ptr_eq(&queries.compile(&json!({"$regex": "a"})).unwrap().1, &query));
        assert!(Arc::ptr_eq(&queries.compile_text(&text).unwrap(), &query));
        assert!(
            queries.compile_text("{").is_none()
                && queries.compile_text(r#"{"$where":"1"}"#).is_none()
        );
    }

    #[test]
    fn unused_queries_are_removed() {
        let queries = QueryCache::default();
        let kept = queries.compile(&json!(0)).unwrap().1;
        for n in 1..10 * FIRST_SWEEP {
            queries.compile(&json!(n)).unwrap();
        }
        assert!(Arc::ptr_eq(&queries.compile(&json!(0)).unwrap().1, &kept));
        assert!(queries.cache().by_text.len() <= FIRST_SWEEP + 1);
    }
}
