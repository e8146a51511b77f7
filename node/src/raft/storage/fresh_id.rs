//! Gives a node a new id at each start, until it has promised something under its id.
//!
//! So machines from an image that was taken while the node waited for its cluster are different
//! nodes.

use std::io;

use super::Storage;
use super::identity::Identity;
use crate::raft::base::types::is_placeholder;

/// Loads or creates the identity with which this process runs.
pub(in crate::raft) async fn identity_for_start(storage: &Storage) -> io::Result<Identity> {
    let stored_id = storage.stored_identity().ok().flatten().map(|stored| stored.node);
    let identity = storage.load_or_reset_identity()?;
    if stored_id != Some(identity.node) || is_needed_by_others(&identity) {
        return Ok(identity);
    }
    // The open log keeps other processes out. One of them may have changed the identity until now.
    let log = storage.open_log()?;
    let stored = storage.stored_identity()?.unwrap_or_else(|| identity.clone());
    let mut identity = Identity { machine: identity.machine, ..stored };
    let has_voted = log.vote().is_some_and(|vote| !is_placeholder(&vote));
    if !is_needed_by_others(&identity) && !has_voted && log.last_index().is_none() {
        identity.node = Identity::new(None).node;
        storage.store_identity(&identity)?;
    }
    let released = log.released();
    drop(log);
    released.cancelled().await;
    Ok(identity)
}

fn is_needed_by_others(identity: &Identity) -> bool {
    identity.cluster != 0 || identity.joined || identity.has_aborted
}

#[cfg(test)]
mod tests {
    use openraft::storage::RaftLogStorage as _;

    use super::*;
    use crate::raft::base::types::Vote;
    use crate::raft::config::Durability;
    use crate::raft::storage::MemoryDisk;

    #[tokio::test]
    async fn id_is_new_at_each_start_until_the_node_has_promised_something() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().to_owned();
        let on_disk = Storage::Directory { path, durability: Durability::Os };
        for storage in [on_disk, Storage::Memory(MemoryDisk::default())] {
            let first = identity_for_start(&storage).await.unwrap();
            let empty = identity_for_start(&storage).await.unwrap();
            assert_ne!(empty.node, first.node);
            assert_eq!(storage.stored_identity().unwrap().as_ref(), Some(&empty));

            let pledged = Identity { cluster: 7, ..empty.clone() };
            let former_founder = Identity { has_aborted: true, ..empty.clone() };
            for identity in [pledged, former_founder] {
                storage.store_identity(&identity).unwrap();
                assert_eq!(identity_for_start(&storage).await.unwrap(), identity);
            }

            for (term, keeps_id) in [(0, false), (1, true)] {
                storage.store_identity(&empty).unwrap();
                let mut log = storage.open_log().unwrap();
                log.save_vote(&Vote::new(term, empty.node)).await.unwrap();
                let released = log.released();
                drop(log);
                released.cancelled().await;
                assert_eq!(identity_for_start(&storage).await.unwrap() == empty, keeps_id);
            }
        }
    }

    #[tokio::test]
    async fn second_process_leaves_the_id_of_a_waiting_node_alone() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().to_owned();
        let storage = Storage::Directory { path, durability: Durability::Fsync };
        let identity = identity_for_start(&storage).await.unwrap();
        let _log = storage.open_log().unwrap();
        let error = identity_for_start(&storage).await.unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::WouldBlock);
        assert_eq!(storage.stored_identity().unwrap(), Some(identity));
    }
}
