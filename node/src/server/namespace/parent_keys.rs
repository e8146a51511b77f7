//! Tells the other nodes which parent a dynamic namespace has.
//!
//! A node can match a pattern by itself, but it cannot ask a function of `of_when` without a client.
//! So each new socket stores a key of its parent (`SocketUp::parent`). The key of a function is the
//! hash of its given name. Without a name, it is its position among the application's functions and
//! their number, so that a version with more or fewer functions does not mistake it for another.
//!
//! Nodes of 0.2.0 expect a hash of the function's path instead, so that hash is written below
//! feature level 12. It stays in the state until the namespace gets a new socket.

use std::sync::Arc;

use sha2::{Digest as _, Sha256};

use crate::server::objects::namespace_object::ParentInner;
use crate::server::objects::server_object::Io;
use crate::state::{FeatureLevel, State};

/// The key of a namespace without a parent, and of the children of built-in parents.
const NO_KEY: u64 = 0;

/// The key of each parent with a pattern. The name of a child tells which one it is.
const PATTERN_KEY: u64 = 1;

const FIRST_POSITION_KEY: u64 = 2;

/// Hashes have 56 bits, so in practice none is below this value.
const FIRST_HASH_KEY: u64 = 1 << 16;

/// Above all hashes of paths.
const FIRST_NAME_KEY: u64 = 1 << 62;

fn hash(text: &str) -> u64 {
    Sha256::digest(text).into_iter().take(7).fold(0, |number, byte| number << 8 | u64::from(byte))
}

pub(super) fn name_key(name: &str) -> u64 {
    FIRST_NAME_KEY + hash(name)
}

fn position_key(position: usize, count: usize) -> u64 {
    FIRST_POSITION_KEY + (count << 8 | position) as u64
}

impl Io {
    /// The key that 0.2.0 gives to the function with this path. The closures of one function have
    /// the same path, and get consecutive keys.
    pub(super) fn new_path_hash(&self, path: &str) -> u64 {
        let first = 1 + hash(path);
        let parents = self.parents();
        (first..)
            .find(|key| parents.iter().all(|parent| parent.path_hash != Some(*key)))
            .expect("the range is open")
    }

    fn function_parents(&self) -> Vec<Arc<ParentInner>> {
        self.parents().iter().filter(|parent| parent.checks_each_client()).cloned().collect()
    }

    /// The key for the next socket of `name`, which is a child of `parent`.
    pub(super) fn key_to_store(&self, name: &str, parent: &Arc<ParentInner>) -> u64 {
        let Some(path_hash) = parent.path_hash else {
            return if parent.matches(name) { PATTERN_KEY } else { NO_KEY };
        };
        let raft = self.cluster().raft();
        let functions = self.function_parents();
        if raft.feature_level() >= FeatureLevel::TWELFTH {
            let earlier = functions.iter().take_while(|other| !Arc::ptr_eq(other, parent));
            let by_position = position_key(earlier.count(), functions.len());
            return parent.name_key.get().copied().unwrap_or(by_position);
        }
        // The function may have had another path in the version that the old nodes run.
        let hash_in_use = |state: &State| {
            let others = state.namespaces().map(|other| state.parent_key(other));
            std::iter::once(state.parent_key(name)).chain(others).find(|key| *key >= FIRST_HASH_KEY)
        };
        let is_only_function = functions.len() == 1;
        is_only_function.then(|| raft.read_state(hash_in_use)).flatten().unwrap_or(path_hash)
    }

    /// The parent of the namespace `name`, whose sockets have stored `key`.
    pub(super) fn parent_by_key(&self, name: &str, key: u64) -> Option<Arc<ParentInner>> {
        match key {
            NO_KEY => self.parent_by_name(name),
            PATTERN_KEY => self.parent_by_pattern(name),
            FIRST_POSITION_KEY..FIRST_HASH_KEY => {
                let functions = self.function_parents();
                let count = functions.len();
                let position = (0..count).find(|position| position_key(*position, count) == key)?;
                functions.into_iter().nth(position)
            }
            FIRST_NAME_KEY.. => {
                self.function_parents().into_iter().find(|it| it.name_key.get() == Some(&key))
            }
            FIRST_HASH_KEY..FIRST_NAME_KEY => {
                let functions = self.function_parents();
                let is_only_function = functions.len() == 1;
                functions.into_iter().find(|it| is_only_function || it.path_hash == Some(key))
            }
        }
    }

    pub(super) fn stored_key(&self, name: &str) -> u64 {
        self.cluster().raft().read_state(|state| state.parent_key(name))
    }
}
