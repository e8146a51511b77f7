//! The operating system's limits for this process, and the operator's limits for clients.

mod rates;
mod warning_limit;

use std::io::stderr;
use std::os::fd::{AsFd as _, AsRawFd as _};

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use tracing::{info, warn};

pub use rates::RateLimits;
pub(crate) use rates::{ConnectionRates, ExceededRate};
#[doc(hidden)]
pub use rates::{Rate, RateUsage};
pub(crate) use warning_limit::{WarningLimit, shorten};

/// Files that are reserved for the log, its snapshots, other nodes and operators. Clients never
/// get them.
const RESERVED_FILES: u64 = 256;

/// Raises the soft limit of open files to the hard limit, because each client is an open file.
/// Logs and returns the new limit, which is `None` if the number is unlimited.
///
/// The soft limit is 1024 on most systems, for the sake of programs that use `select`. This
/// program does not. The binary calls this function at its start. A program that embeds a node
/// decides for itself.
pub fn raise_open_files() -> Option<u64> {
    let before = getrlimit(Resource::Nofile);
    let raised = Rlimit { current: before.maximum, maximum: before.maximum };
    let limit = match setrlimit(Resource::Nofile, raised) {
        Ok(()) => before.maximum,
        Err(error) => {
            warn!(%error, "limit of open files could not be raised");
            before.current
        }
    };
    info!(limit, "open files are limited");
    limit
}

/// How many files may be open when a new client is accepted. This leaves [`RESERVED_FILES`] free,
/// or a quarter of the limit if that is less.
pub(crate) fn max_files_with_clients() -> u64 {
    let limit = getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX);
    limit - RESERVED_FILES.min(limit / 4)
}

/// Whether a new client would still be accepted, by the number of open files.
pub(crate) fn have_room_for_clients() -> bool {
    // The system assigns the lowest free descriptor, which shows how many files are open. If it
    // fails, no descriptor is free.
    let file = stderr().as_fd().try_clone_to_owned();
    file.is_ok_and(|file| u64::from(file.as_raw_fd().unsigned_abs()) < max_files_with_clients())
}
