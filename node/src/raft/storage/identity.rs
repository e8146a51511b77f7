//! The identity of a node, which is stored in its data directory. Raft's promises, such as votes,
//! are made under this identity.
//!
//! A node id is a random number of 48 bits, which is drawn at each start until the node has
//! promised something (`fresh_id`). So it exists before there is a log, and is almost certainly
//! never used again.

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::Path;

use serde::{Deserialize, Serialize};

use crate::state::NodeId;
use crate::util::{random, system};

/// The identity of this node. It is created when the node first starts on an empty disk.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Identity {
    /// The id belongs to one log. A node that loses its log gets a new id.
    pub(crate) node: NodeId,
    /// The cluster that this node belongs to, or has pledged to join. 0: none yet.
    pub(crate) cluster: u64,
    /// The node that forms the cluster which this node has pledged to join.
    pub(crate) founder: NodeId,
    /// The members of the cluster that this node is forming: id, name and address.
    #[serde(default)]
    pub(crate) founding: Vec<(NodeId, String, String)>,
    /// This node has begun to found a cluster, and has given up. Nodes that have pledged themselves
    /// to that cluster wait until they learn this from a node with this id.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) has_aborted: bool,
    /// The log holds entries that are durable. A node that has lost them must not take part: it no
    /// longer knows its votes, nor which entries it promised to keep.
    #[serde(default)]
    pub(crate) joined: bool,
    /// The boot id of the machine, if parts of the log may only be in the machine's memory.
    /// `None`: the log counts as synced. It is also `None` if the machine has no boot id
    /// (`machine_boot`).
    #[serde(default)]
    pub(crate) machine: Option<String>,
}

/// How much is left of the data that an earlier process wrote.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::raft) enum DataState {
    /// All data is on disk.
    Synced,
    /// All data is there, but the operating system may not have written all of it to the disk yet.
    Cached,
    /// The machine was restarted. The end of the log may be missing, and votes too.
    MayBeTruncated,
}

impl Identity {
    pub(in crate::raft) const FILE: &str = "identity.json";
    pub(super) const UNFINISHED_FILE: &str = "identity.tmp";

    /// Creates an identity with a random id. `machine`: see the field.
    pub(in crate::raft) fn new(machine: Option<String>) -> Self {
        let node = loop {
            // JavaScript numbers represent 48 bits exactly.
            let id = random::number() >> 16;
            if id != 0 {
                break id;
            }
        };
        Self {
            node,
            cluster: 0,
            founder: 0,
            founding: Vec::new(),
            has_aborted: false,
            joined: false,
            machine,
        }
    }

    /// How much is left of the data, if `boot` is the machine's current boot id. This depends on
    /// how the data was written, not on the current settings.
    pub(in crate::raft) fn data_state(&self, boot: Option<&str>) -> DataState {
        match self.machine.as_deref() {
            None => DataState::Synced,
            machine if machine == boot => DataState::Cached,
            Some(_) => DataState::MayBeTruncated,
        }
    }

    /// Reads the identity in the directory, if there is one.
    pub(in crate::raft) fn read(directory: &Path) -> io::Result<Option<Self>> {
        let path = directory.join(Self::FILE);
        let named = |kind, error: &dyn std::fmt::Display| {
            io::Error::new(kind, format!("{}: {error}", path.display()))
        };
        match fs::read(&path) {
            Ok(json) => serde_json::from_slice(&json)
                .map(Some)
                .map_err(|error| named(io::ErrorKind::InvalidData, &error)),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(named(error.kind(), &error)),
        }
    }

    /// Stores the identity. It is durable once this returns.
    pub(in crate::raft) fn write(&self, directory: &Path) -> io::Result<()> {
        let temporary = directory.join(Self::UNFINISHED_FILE);
        let mut file = File::create(&temporary)?;
        file.write_all(&serde_json::to_vec_pretty(self)?)?;
        file.sync_all()?;
        fs::rename(&temporary, directory.join(Self::FILE))?;
        system::sync_directory(directory)
    }

    /// The error for a log without an identity.
    pub(in crate::raft) fn missing() -> io::Error {
        io::Error::new(
            io::ErrorKind::InvalidData,
            format!("{} is missing beside a log", Self::FILE),
        )
    }
}
