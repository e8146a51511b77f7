//! The temporary folder with the data of the nodes. Inside the project, their logs would restart
//! each reloader that watches it.

use std::fs::{self, File, TryLockError};
use std::io;
use std::path::{Path, PathBuf};

use crate::config::NODES_DIR;
use crate::node::StartError;
use crate::program::terminal::{Failure, random_digits};
use crate::util::system;

/// Each run has a new cluster, because the number of nodes and their ports may differ.
pub(in crate::program) struct NodesFolder {
    pub(in crate::program) path: PathBuf,
    /// The `addresses.json` of the project, by which other commands find the nodes, and its lock.
    addresses: Option<(PathBuf, File)>,
}

impl NodesFolder {
    /// Only one cluster runs for each `data_dir`.
    pub(in crate::program) fn create(data_dir: &Path) -> Result<Self, Failure> {
        let dir = data_dir.join(NODES_DIR);
        let failed = |source| StartError::Write { path: dir.clone(), source };
        fs::create_dir_all(&dir).map_err(failed)?;
        let lock = File::create(dir.join("lock")).map_err(failed)?;
        match lock.try_lock() {
            Ok(()) => {}
            Err(TryLockError::Error(error)) => return Err(failed(error).into()),
            Err(TryLockError::WouldBlock) => {
                let dir = dir.display();
                return Err(
                    format!("another cluster uses {dir}; stop it, or set --data-dir").into()
                );
            }
        }
        let mut folder = Self::temporary()?;
        folder.addresses = Some((data_dir.join("addresses.json"), lock));
        Ok(folder)
    }

    /// For nodes that other commands need not find. Any number of these can exist.
    pub(in crate::program) fn temporary() -> Result<Self, Failure> {
        let name = format!("flotilla-nodes-{}", &random_digits()[..16]);
        let path = std::path::absolute(std::env::temp_dir().join(name))?;
        system::create_directory(&path, 0o700)
            .map_err(|source| StartError::Write { path: path.clone(), source })?;
        Ok(Self { path, addresses: None })
    }

    pub(in crate::program) fn remove_data_of(&self, node: &str) -> Result<(), Failure> {
        let path = self.path.join(node);
        match fs::remove_dir_all(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            removed => removed.map_err(|source| StartError::Write { path, source }.into()),
        }
    }
}

impl Drop for NodesFolder {
    fn drop(&mut self) {
        // Both are of no further use, and do no harm if they stay.
        let _ = fs::remove_dir_all(&self.path);
        if let Some((addresses, _lock)) = &self.addresses {
            let _ = fs::remove_file(addresses);
        }
    }
}
