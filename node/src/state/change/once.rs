//! The idempotency key of a push call, which needs feature level 3.

/// Makes the state skip the next `count` changes of the proposal, if it knows `key`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Once {
    pub(crate) key: [u8; 16],
    /// A hash of the call, which tells a repeat from another call with the same key.
    pub(crate) digest: u64,
    pub(crate) count: u32,
    /// `push.max_keys`. `None` below feature level 4.
    pub(crate) max_keys: Option<u32>,
}

impl Once {
    /// The state refuses a new key if it has this many. It never forgets a key early.
    pub(crate) fn limit(&self) -> usize {
        self.max_keys.unwrap_or(300_000) as usize
    }
}
