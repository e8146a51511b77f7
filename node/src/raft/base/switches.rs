//! Turns changes off, so that they can be measured in one build.

use std::sync::LazyLock;

/// Whether the environment variable `ROUND_OFF` contains `name`.
fn is_off(name: &str) -> bool {
    std::env::var_os("ROUND_OFF").is_some_and(|names| names.to_string_lossy().contains(name))
}

pub(in crate::raft) static NO_DELAY: LazyLock<bool> = LazyLock::new(|| is_off("delay"));
pub(in crate::raft) static ALL_ACKS: LazyLock<bool> = LazyLock::new(|| is_off("acks"));
pub(in crate::raft) static OLD_SENDERS: LazyLock<bool> = LazyLock::new(|| is_off("sender"));
