//! The errors of a node's start, with what an operator can do about each.

use std::fmt;
use std::io;
use std::path::PathBuf;

use crate::config::ConfigError;
use crate::net::listen_advice;
use crate::raft::RaftStartError;
use crate::util::errors::{FULL_DISK_REMEDY, write_with_causes};
use crate::util::system::names_full_disk;

/// Why a node does not start.
#[derive(thiserror::Error)]
pub enum StartError {
    #[error(transparent)]
    Setting(#[from] ConfigError),
    #[error("cannot listen on {address} ({setting}); {}", listen_advice(.source))]
    Listen { setting: &'static str, address: String, source: io::Error },
    #[error("cannot write {}; {}", path.display(), write_advice(.source))]
    Write { path: PathBuf, source: io::Error },
    #[error(transparent)]
    Raft(#[from] RaftStartError),
    #[error(
        "cannot read the client bundle; set socketio.client_dir to the directory `dist` of the \
         npm package `socket.io-client`"
    )]
    Pages(#[source] io::Error),
    #[error(
        "cannot read the admin UI; set admin_ui.dir to the directory `ui/dist` of the npm package \
         `@socket.io/admin-ui`"
    )]
    AdminUi(#[source] io::Error),
}

fn write_advice(error: &io::Error) -> &'static str {
    if names_full_disk(&error.to_string()) {
        FULL_DISK_REMEDY
    } else {
        "set data_dir to a directory of this node"
    }
}

impl fmt::Debug for StartError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write_with_causes(self, f)
    }
}
