//! Decides which names a parent of dynamic namespaces allows.

use std::future::Future;
use std::panic::AssertUnwindSafe;
use std::pin::Pin;

use bytestring::ByteString;
use futures_util::FutureExt as _;
use regex::Regex;
use serde_json::Value;
use tracing::error;

type Allowed = Pin<Box<dyn Future<Output = Result<bool, NoWorker>> + Send>>;

/// No worker is there to decide. That will pass, so the client must not be refused.
#[derive(Clone, Copy, Debug)]
pub(crate) struct NoWorker;

/// Decides which names a parent allows.
pub(crate) enum Rule {
    Pattern(Regex),
    When(Box<dyn Fn(String, Value) -> Allowed + Send + Sync>),
}

impl Rule {
    pub(crate) fn when<F, Fut>(allows: F) -> Self
    where
        F: Fn(String, Value) -> Fut + Send + Sync + 'static,
        Fut: Future<Output = bool> + Send + 'static,
    {
        Self::When(Box::new(move |name, auth| Box::pin(allows(name, auth).map(Ok))))
    }

    pub(in crate::server) async fn allows(
        &self,
        name: &str,
        auth: Option<&ByteString>,
    ) -> Result<bool, NoWorker> {
        match self {
            Self::Pattern(pattern) => Ok(pattern.is_match(name)),
            Self::When(allows) => {
                let auth = auth.and_then(|auth| serde_json::from_str(auth).ok());
                let auth = auth.unwrap_or_default();
                let allowed = AssertUnwindSafe(async { allows(name.to_owned(), auth).await });
                allowed.catch_unwind().await.unwrap_or_else(|_panic| {
                    error!(namespace = name, "a predicate of dynamic namespaces panicked");
                    Ok(false)
                })
            }
        }
    }
}
