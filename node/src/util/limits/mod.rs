//! The operating system's limits for this process, and the operator's limits for clients.

mod rates;
mod warning_limit;

use tracing::{info, warn};

use crate::util::system;

pub use rates::RateLimits;
pub(crate) use rates::{ConnectionRates, ExceededRate};
pub(crate) use rates::{Rate, RateUsage};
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
    if let Err(error) = system::raise_open_file_limit() {
        warn!(%error, "limit of open files could not be raised");
    }
    let limit = system::open_file_limit();
    if limit.is_some() {
        info!(limit, "open files are limited");
    }
    limit
}

/// How many files may be open when a new client is accepted. This leaves [`RESERVED_FILES`] free,
/// or a quarter of the limit if that is less.
pub(crate) fn max_files_with_clients() -> u64 {
    let limit = system::open_file_limit().unwrap_or(u64::MAX);
    limit - RESERVED_FILES.min(limit / 4)
}

/// Whether a new client would still be accepted, by the number of open files.
pub(crate) fn have_room_for_clients() -> bool {
    system::files_before_next().is_ok_and(|files| files < max_files_with_clients())
}
