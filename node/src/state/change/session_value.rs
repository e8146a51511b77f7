//! The value of a session.

use std::sync::{Arc, LazyLock};

use bytestring::ByteString;

/// A session's JSON object, both as text and parsed for filters.
#[derive(Clone, Debug, PartialEq)]
pub struct SessionValue {
    pub text: ByteString,
    pub object: serde_json::Map<String, serde_json::Value>,
}

impl SessionValue {
    /// The empty object. All sessions that nobody has written share this value.
    pub(crate) fn empty() -> Arc<Self> {
        static EMPTY: LazyLock<Arc<SessionValue>> = LazyLock::new(|| {
            let text = ByteString::from_static("{}");
            Arc::new(SessionValue { text, object: serde_json::Map::new() })
        });
        EMPTY.clone()
    }

    /// None if the text is not a JSON object. The function copies the text: a slice would keep the
    /// whole log entry in memory.
    pub fn parse(text: &str) -> Option<Self> {
        let object = serde_json::from_str(text).ok()?;
        Some(Self { text: ByteString::from(text.to_owned()), object })
    }
}
