//! Decides which names a parent of dynamic namespaces allows.

use std::future::Future;
use std::panic::AssertUnwindSafe;
use std::pin::Pin;

use bytestring::ByteString;
use futures_util::FutureExt as _;
use regex::Regex;
use serde_json::Value;
use tracing::error;

use super::rejection::Rejection;

type Allowed = Pin<Box<dyn Future<Output = Result<bool, Undecided>> + Send>>;

/// No worker is there to decide. That will pass, so the client must not be refused.
#[derive(Clone, Copy, Debug)]
pub(crate) struct NoWorker;

/// Why a function has neither accepted a name nor passed it on to the next parent.
pub(crate) enum Undecided {
    NoWorker,
    Rejected(Rejection),
    Panicked,
}

/// Decides which names a parent allows.
pub(crate) enum Rule {
    Pattern(Regex),
    When(Box<dyn Fn(String, Value) -> Allowed + Send + Sync>),
}

impl Rule {
    pub(crate) fn when<Fut>(allows: impl Fn(String, Value) -> Fut + Send + Sync + 'static) -> Self
    where
        Fut: Future<Output = Result<bool, Undecided>> + Send + 'static,
    {
        Self::When(Box::new(move |name, auth| Box::pin(allows(name, auth))))
    }

    pub(in crate::server) async fn allows(
        &self,
        name: &str,
        auth: Option<&ByteString>,
    ) -> Result<bool, Undecided> {
        match self {
            Self::Pattern(pattern) => Ok(pattern.is_match(name)),
            Self::When(allows) => {
                let auth = auth.and_then(|auth| serde_json::from_str(auth).ok());
                let auth = auth.unwrap_or_default();
                let allowed = AssertUnwindSafe(async { allows(name.to_owned(), auth).await });
                allowed.catch_unwind().await.unwrap_or_else(|_panic| {
                    error!(namespace = name, "a dynamic namespace predicate panicked");
                    Err(Undecided::Panicked)
                })
            }
        }
    }
}
