//! Tests of the log and the disk.

mod compaction;
mod damage;
mod slow_disks;
mod storage_suite;
