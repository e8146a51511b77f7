//! The setting `admin.token`.

use std::fmt;

use serde::Deserialize;
use sha2::{Digest as _, Sha256};

/// The secret that operators send with requests that change something (`admin.token`). Its `Debug`
/// output does not show it.
#[derive(Clone, PartialEq, Eq, Deserialize)]
#[serde(transparent)]
pub struct AdminToken(String);

impl AdminToken {
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Whether the token is long enough, and fits into a header.
    pub(crate) fn is_usable(&self) -> bool {
        (16..=256).contains(&self.0.len()) && self.0.bytes().all(|byte| byte.is_ascii_graphic())
    }

    /// Returns the value of the header `Authorization` that carries this token.
    pub fn authorization(&self) -> String {
        format!("Bearer {}", self.0)
    }

    pub(crate) fn matches(&self, offered: &str) -> bool {
        // The hashes are compared, so the time that this takes tells nothing about the token.
        Sha256::digest(offered) == Sha256::digest(&self.0)
    }
}

impl<T: Into<String>> From<T> for AdminToken {
    fn from(text: T) -> Self {
        Self(text.into())
    }
}

impl fmt::Debug for AdminToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("AdminToken(…)")
    }
}
