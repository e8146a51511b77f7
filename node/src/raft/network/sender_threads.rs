//! The threads on which the leader of a large cluster sends its log.
//!
//! Sending is the part of the leader's work that grows with each follower. On the consensus
//! thread, it would make nine nodes carry about half as many emits as three.

use std::sync::Mutex;

use tokio::runtime::Handle;
use tracing::warn;

use crate::raft::base::threads::OwnThreads;
use crate::util::interim_log;
use crate::util::lock::Lock as _;

/// In a smaller cluster, waking another thread costs about as much as it saves.
const MIN_MEMBERS: usize = 5;

/// So many followers share the wake-up of a thread.
const FOLLOWERS_PER_THREAD: usize = 4;

/// A thread starts with its first connection, so a node that has never led has none.
#[derive(Debug, Default)]
pub(crate) struct SenderThreads(Mutex<Pool>);

#[derive(Debug, Default)]
struct Pool {
    members: usize,
    max_threads: usize,
    threads: Vec<OwnThreads>,
    connections: usize,
}

impl Pool {
    fn is_used(&self) -> bool {
        self.members >= MIN_MEMBERS && self.max_threads > 0
    }
}

impl SenderThreads {
    /// Without this call, or with a single core, no thread starts.
    pub(crate) fn use_cores(&self, cores: usize) {
        self.0.locked().max_threads = if cores > 1 { cores } else { 0 };
    }

    pub(super) fn set_members(&self, members: usize) {
        self.0.locked().members = members;
    }

    pub(super) fn are_used(&self) -> bool {
        self.0.locked().is_used()
    }

    /// The runtime for a new connection to a follower. `None` means the caller's.
    pub(super) fn assign(&self) -> Option<Handle> {
        let mut pool = self.0.locked();
        if !pool.is_used() {
            return None;
        }
        let number = pool.connections / FOLLOWERS_PER_THREAD % pool.max_threads;
        if number == pool.threads.len() {
            let thread = OwnThreads::start("raft-send", 1)
                .inspect_err(|error| warn!(%error, "cannot start a thread for replication"))
                .ok()?;
            thread.handle().spawn(async { interim_log::use_on_runtime(&Handle::current()).await });
            pool.threads.push(thread);
        }
        pool.connections += 1;
        Some(pool.threads[number].handle().clone())
    }

    /// Ends the connections, whose streams keep the log open. No thread starts afterwards.
    pub(crate) fn stop(&self) {
        let pool = std::mem::take(&mut *self.0.locked());
        pool.threads.into_iter().for_each(OwnThreads::shutdown_background);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn threads_grow_with_the_followers_up_to_the_cores() {
        for (cores, members, threads) in [(8, 4, 0), (1, 9, 0), (8, 5, 1), (8, 9, 2), (2, 15, 2)] {
            let senders = SenderThreads::default();
            senders.use_cores(cores);
            senders.set_members(members);
            assert!((1..members).all(|_| senders.assign().is_some() == (threads > 0)));
            assert_eq!(senders.0.locked().threads.len(), threads);
            senders.stop();
            assert!(senders.assign().is_none());
        }
    }
}
