//! What consensus needs to start, and why a start can fail.

use std::io;
use std::path::PathBuf;

use crate::net::Dialer;
use crate::raft::base::cluster_clock::Clock;
use crate::raft::config::{ClusterConfig, InvalidRaftSetting, RaftConfig};
use crate::raft::membership::SessionLimit;
use crate::raft::parcels::ParcelSettings;
use crate::raft::storage::MemoryDisk;
use crate::state::SessionKeys;
use crate::util::errors::FULL_DISK_REMEDY;

/// The threads on which consensus runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Threads {
    /// As many threads as `raft.threads` says. With a thread of its own, consensus sends and
    /// answers heartbeats in time, however busy the other threads are.
    Own,
    /// The threads of the caller, for simulations, which have only one.
    #[cfg(feature = "planted-bugs")]
    Shared,
}

/// Everything that consensus needs to start.
#[derive(Clone)]
pub struct Options {
    pub raft: RaftConfig,
    pub cluster: ClusterConfig,
    /// The operator's name for the node.
    pub name: String,
    pub version: String,
    /// `host:port` at which other nodes reach the gRPC services of this node.
    pub address: String,
    pub data_dir: PathBuf,
    pub dialer: Dialer,
    pub threads: Threads,
    /// Used in place of `data_dir`. It outlives the node, as the disk of a simulated machine.
    pub disk: Option<MemoryDisk>,
    /// The session keys that applications often filter by. This node keeps an index of them.
    pub session_keys: SessionKeys,
    pub session_limit: SessionLimit,
    pub parcels: ParcelSettings,
    /// Used in place of the system clock.
    pub clock: Option<Clock>,
}

/// Why consensus did not start.
#[derive(Debug, thiserror::Error)]
pub enum RaftStartError {
    #[error(transparent)]
    InvalidSetting(#[from] InvalidRaftSetting),
    #[error(
        "{} is in use by another process; stop that process, or set another data_dir",
        directory.display()
    )]
    InUse { directory: PathBuf },
    #[error(
        "the data in {} is damaged; to let this node rejoin its cluster as a new member, \
         move the contents of the directory away and start again",
        directory.display()
    )]
    Damaged {
        directory: PathBuf,
        #[source]
        source: io::Error,
    },
    #[error("{} cannot be used as data_dir", directory.display())]
    Storage {
        directory: PathBuf,
        #[source]
        source: io::Error,
    },
    #[error("consensus could not be started: {reason}")]
    Consensus { reason: String },
}

impl RaftStartError {
    pub(in crate::raft) fn storage(directory: PathBuf, source: io::Error) -> Self {
        match source.kind() {
            io::ErrorKind::WouldBlock => Self::InUse { directory },
            io::ErrorKind::InvalidData | io::ErrorKind::UnexpectedEof => {
                Self::Damaged { directory, source }
            }
            kind @ (io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded) => {
                let source = io::Error::new(kind, format!("{source}; {FULL_DISK_REMEDY}"));
                Self::Storage { directory, source }
            }
            _ => Self::Storage { directory, source },
        }
    }
}
