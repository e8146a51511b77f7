//! Types that all other folders of `raft` use. They import nothing from those folders.

pub(super) mod agreed_level;
pub(super) mod cluster_clock;
pub(super) mod disk_times;
mod election_pace;
pub(super) mod failure_cause;
pub(super) mod lag;
pub(super) mod markers;
pub(super) mod planted;
pub(super) mod receipt;
pub(super) mod runtime;
pub(super) mod threads;
pub(super) mod types;
