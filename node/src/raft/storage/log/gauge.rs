//! Measures how large a log is, without keeping it open.

use super::disk;
use super::memory::MemoryLog;

/// Clones measure the same log.
#[derive(Clone, Debug)]
pub(crate) enum LogGauge {
    Disk(disk::DiskGauge),
    Memory(MemoryLog),
}

impl LogGauge {
    /// The size in bytes of the entries from `start` to before `end`, as far as the log has them.
    /// A log on disk has 0 bytes once it is closed.
    pub(crate) fn bytes(&self, start: u64, end: u64) -> u64 {
        match self {
            Self::Disk(log) => log.bytes(start, end),
            Self::Memory(log) => log.bytes(start, end),
        }
    }
}
