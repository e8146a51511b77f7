//! What clients may send to each other: the section `[publish]`.

use crate::server::auth::MayJoin;
use crate::util::limits::Rate;

pub(crate) struct PublishRules {
    pub(crate) events: Vec<String>,
    pub(crate) rooms: MayJoin,
    /// The session keys that recipients get as `info`.
    pub(crate) keys: Vec<String>,
    /// For each socket.
    pub(crate) rate: Rate,
}
